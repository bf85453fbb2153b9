// What the host that keeps a replica may overwrite, rename, delete or start from. Each row changes
// one fact of a scene, so only one check stops it.
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_stamp.h"
#include "base/json_fields.h"
#include "cluster/worker/replica/replica_images.h"
#include "devices/block/block_create.h"
#include "devices/block/block_overlay.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"
#include "vmm/disks/variables_owner.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define WEB  "11111111-1111-4111-8111-111111111111"
#define DB   "22222222-2222-4222-8222-222222222222"
#define DISK "33333333-3333-4333-8333-333333333333"

// The scene's subject is the machine's second disk.
#define FIRST     "pool/first.img"
#define SECOND    "pool/web.img"
#define LOST      SECOND ".lost-5"
#define DIRECTORY "pool/.replicas/" WEB
#define LOG       DIRECTORY "/log"
#define STATE     DIRECTORY "/state"

#define IMAGE(index) "{'index': " #index ", 'size': 4, 'uuid': '" DISK "', 'branch': 3}"
#define FAILOVER(epoch, exact_epoch, time_ms)                                                      \
    "{'epoch': " #epoch ", 'exact_epoch': " #exact_epoch ", 'time_ms': " #time_ms "}"
#define EXACT_FAILOVER FAILOVER(6, 5, 99999999999999)

enum { FIRST_EPOCH = 5, FAILOVER_EPOCH = 6, LATER_EPOCH = 8 };

static struct replica_files replica;
static struct error err;
static struct uuid web;
static json_t *job, *request;
static uint64_t variables_size;
static bool reports_lost;    // whether a commit reports that the holder is missing the second disk
static const char *contents; // the four bytes that an update writes to each of its files

static void change(json_t *object, const char *text)
{
    json_auto_t *changes = scene_parse(text ? text : "{}");
    ck_assert_int_eq(json_object_update_recursive(object, changes), 0);
}

static void replicate_disks(unsigned count)
{
    change(job, count == 1 ? "{'copied': 1}" : "{'copied': 3}");
    change(request,
           count == 1 ? "{'images': [" IMAGE(0) "]}" : "{'images': [" IMAGE(0) ", " IMAGE(1) "]}");
}

static void set_up(void)
{
    scene_begin(SECOND);
    scene_put("@", SCENE_GONE);
    uuid_parse(WEB, &web);
    job =
        scene_parse("{'description': {'uuid': '" WEB "', 'kernel': '/dev/null', 'disks': "
                    "[{'path': '~/" FIRST "'}, {'path': '@'}]}, 'directory': '~/" DIRECTORY "', "
                    "'expected': {'machine': '" WEB "', 'replica': true, 'record': {'epoch': 8}}, "
                    "'pools': [{'name': 'ssd', 'path': '~/pool', 'shared': false}]}");
    request = scene_parse("{}");
    contents = "old!";
    reports_lost = false;
    variables_size = 0;
    replicate_disks(2);
}

static void tear_down(void)
{
    json_decref(job);
    json_decref(request);
}

// ---- workers ----

static int recover(void)
{
    return replica_files_open(&replica, job, &err);
}

static int begin(void)
{
    json_auto_t *reply = NULL;
    return replica_files_begin(&replica, request, &reply, &err);
}

static int begin_update(void)
{
    return recover() ?: begin();
}

static int write_update(void)
{
    int r = begin_update();
    for (uint32_t i = 0; i < REPLICA_FILES_LIMIT && !r; i++) {
        const struct replica_frame frame = {.type = REPLICA_DATA, .file = i, .length = 4};
        if (i == REPLICA_VARIABLES ? variables_size : replica.files[i].size)
            r = replica_files_write(&replica, &frame, (const uint8_t *)contents, &err);
    }
    return r;
}

static int commit(void)
{
    json_auto_t *moment = scene_parse("{'time_ms': 1000, 'points': ['p', 'q']}"), *reply = NULL;
    json_field_set_number(moment, "variables_size", variables_size);
    change(moment, reports_lost ? "{'lost': ['@']}" : NULL);
    return replica_files_commit(&replica, moment, &reply, &err);
}

static int commit_update(void)
{
    return write_update() ?: commit();
}

static int apply_update(void)
{
    return commit_update() ?: replica_files_apply(&replica, &err);
}

static int promote(void)
{
    uint64_t time_ms;
    return replica_files_promote(job, &time_ms, &(bool){0}, &err);
}

// A worker only releases the replica by exiting, so each one needs a process. Returns its errno.
static int run_worker(int (*work)(void), uint64_t epoch)
{
    int status;
    json_field_set_number(job, "epoch", epoch);
    const pid_t pid = fork();
    if (pid == 0)
        _exit(-work());
    ck_assert_int_eq(waitpid(pid, &status, 0), pid);
    ck_assert(WIFEXITED(status));
    return WEXITSTATUS(status);
}

// Creates a complete replica that contains "old!". Later updates write "new!".
static void make_replica(void)
{
    ck_assert_int_eq(run_worker(apply_update, FIRST_EPOCH), 0);
    contents = "new!";
}

// ---- files at the disks' paths ----

// The defaults describe a disk that ferry created, and that the machine last used in FIRST_EPOCH.
struct file {
    enum disk_copy copy;
    uint64_t epoch;
    const char *machine, *uuid;
    uint32_t branch;
    bool is_users, is_overlay, is_base, has_link;
    struct scene_step step; // happens after the file was marked
};

static void put_overlay(const char *name, const char *base)
{
    ck_assert_msg(block_create(scene_path(name), scene_path(base), 1 << 20, false, &err) == 1, "%s",
                  err.message);
}

static void put_epoch_file(const char *name, const struct file *file)
{
    const char *path = scene_path(name);
    const uint64_t epoch = file->epoch ?: FIRST_EPOCH;
    struct disk_label label = {.branch = file->branch ?: 3, .made_by_ferry = !file->is_users};
    struct uuid machine;
    uuid_parse(file->machine ?: WEB, &machine);
    uuid_parse(file->uuid ?: DISK, &label.uuid);
    auto_close int fd = disk_epoch_open(-1, path, true, &err);
    ck_assert(ftruncate(fd, 0) == 0 && disk_epoch_write_label(path, &label, &err) == 0);
    ck_assert_int_eq(disk_epoch_claim(fd, path, &machine, epoch, epoch, true, &err), 0);
    ck_assert(!file->copy || managed_disk_mark(path, &machine, file->copy, epoch, &err) == 0);
}

// Writes "mine" to a file, and sets it up as `file` describes.
static void put_file(const char *name, const struct file *file)
{
    if (file->is_overlay) {
        scene_put("base.img", "base");
        put_overlay(name, "base.img");
    }
    scene_put(name, "mine");
    if (file->has_link)
        ck_assert_int_eq(link(scene_path(name), "link.img"), 0);
    if (file->is_base) {
        put_overlay("pool/top.img", name);
        put_epoch_file("pool/top.img", &(struct file){.machine = DB});
    }
    put_epoch_file(name, file);
    scene_play((struct scene_step[SCENE_STEPS]){file->step});
}

static enum disk_copy find_mark(const char *name)
{
    return disk_epoch_find_copy(scene_path(name), &web);
}

// ---- the log ----

enum { FRAME_SIZE = REPLICA_HEADER_SIZE + 4, COMMIT_AT = 2 * FRAME_SIZE };

static const struct {
    const char *contents;
    off_t changed_byte, size; // counted from the end of the log if negative
} logs[] = {
    {.contents = "new!"},
    {"new!", .size = 1 << 20},
    {"old!", .size = FRAME_SIZE},
    {"old!", .size = COMMIT_AT},
    {"old!", .size = COMMIT_AT + REPLICA_HEADER_SIZE},
    {"old!", .size = -1},
    {"old!", .changed_byte = FRAME_SIZE + 8},                   // an offset
    {"old!", .changed_byte = FRAME_SIZE + 19, .size = 1 << 25}, // a length
    {"old!", .changed_byte = COMMIT_AT - 1},                    // the data
    {"old!", .changed_byte = -2},                               // a number in the new state
};

START_TEST(only_an_intact_log_is_replayed)
{
    const off_t size = logs[_i].size, changed = logs[_i].changed_byte;
    make_replica();
    ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    ck_assert(scene_reads(FIRST, "old!") && scene_reads("@", "old!"));
    auto_close int log = open(LOG, O_RDWR | O_CLOEXEC);
    const off_t end = lseek(log, 0, SEEK_END);
    ck_assert(!changed || pwrite(log, "1", 1, changed < 0 ? end + changed : changed) == 1);
    ck_assert_int_eq(ftruncate(log, size > 0 ? size : end + size), 0);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), 0);
    ck_assert(scene_reads(FIRST, logs[_i].contents) && scene_reads("@", logs[_i].contents));
    ck_assert_int_eq(lseek(log, 0, SEEK_END), 0);
}
END_TEST

START_TEST(a_new_update_drops_an_unfinished_one)
{
    const struct replica_frame zeros = {REPLICA_ZERO, .file = 1, .offset = 3, .length = 1};
    make_replica();
    ck_assert_int_eq(write_update(), 0);
    ck_assert_int_eq(begin(), 0);
    ck_assert_int_eq(replica_files_write(&replica, &zeros, NULL, &err), 0);
    ck_assert(commit() == 0 && replica_files_apply(&replica, &err) == 0);
    char found[4];
    auto_close int fd = open(SECOND, O_RDONLY | O_CLOEXEC);
    ck_assert(read(fd, found, sizeof(found)) == 4 && memcmp(found, "old\0", 4) == 0);
    ck_assert(scene_reads(FIRST, "old!"));
}
END_TEST

START_TEST(an_image_is_only_resized_when_the_log_is_replayed)
{
    make_replica();
    change(json_array_get(json_object_get(request, "images"), 1), "{'size': 8}");
    ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    ck_assert_uint_eq(file_stamp_read(SECOND).size, 4);
    ck_assert_int_eq(run_worker(recover, FIRST_EPOCH), 0);
    ck_assert_uint_eq(file_stamp_read(SECOND).size, 8);
}
END_TEST

START_TEST(the_log_is_locked_against_other_workers)
{
    ck_assert_int_eq(recover(), 0);
    auto_close int log = open(LOG, O_RDWR | O_CLOEXEC);
    ck_assert_int_ne(fcntl(log, F_OFD_SETLK, &(struct flock){.l_type = F_RDLCK}), 0);
}
END_TEST

static const struct file replacements[] = {
    {.copy = DISK_COPY_NONE}, // the machine has migrated to this host
    {.copy = DISK_COPY_UNDECIDED},
    {DISK_COPY_REPLICA, .machine = DB},
    {DISK_COPY_REPLICA, .uuid = DB},
    {DISK_COPY_REPLICA, .step = {"@", ""}},
    {DISK_COPY_REPLICA, .step = {"@", SCENE_GONE}},
};

// Each row runs once with an empty log, and once with an update that still has to be replayed.
START_TEST(a_replaced_image_is_neither_overwritten_nor_promoted)
{
    make_replica();
    ck_assert(_i % 2 || run_worker(commit_update, FIRST_EPOCH) == 0);
    put_file("@", &replacements[_i / 2]);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), ENOENT);
    ck_assert(scene_reads(FIRST, "old!") && !scene_reads("@", "new!"));
}
END_TEST

// The old state still matches the first disk, but a crash may have interrupted the replay.
START_TEST(an_update_that_cannot_be_replayed_invalidates_the_state)
{
    replicate_disks(1);
    make_replica();
    replicate_disks(2);
    ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    scene_put(FIRST, "ned!");
    scene_put("@", SCENE_GONE);
    replicate_disks(1);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), ENOENT);
}
END_TEST

// Otherwise, a partly written image would complete the old state again.
START_TEST(a_new_image_invalidates_the_state)
{
    make_replica();
    if (_i)
        change(json_array_get(json_object_get(request, "images"), 1), "{'uuid': '" DB "'}");
    else
        scene_put("@", SCENE_GONE);
    ck_assert_int_eq(run_worker(write_update, FIRST_EPOCH), 0);
    ck_assert(!scene_has(STATE));
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), ENOENT);
}
END_TEST

START_TEST(an_unreadable_state_blocks_updates)
{
    make_replica();
    scene_put(STATE, _i ? "{'version': 2}" : "{");
    ck_assert_int_eq(run_worker(write_update, FIRST_EPOCH), EIO);
    ck_assert(scene_reads("@", "old!"));
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), ENOENT);
}
END_TEST

START_TEST(a_lost_disk_is_only_set_aside_once_it_is_detached)
{
    make_replica();
    reports_lost = true;
    if (_i)
        replicate_disks(1);
    if (_i == 1) // in the last case, a new disk that isn't replicated yet has taken its path
        json_array_remove(json_object_get(json_object_get(job, "description"), "disks"), 1);
    ck_assert_int_eq(run_worker(apply_update, FIRST_EPOCH), 0);
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), 0);
    ck_assert_int_eq(access(scene_path(LOST), F_OK) == 0, _i > 0);
}
END_TEST

START_TEST(a_detached_disk_is_only_deleted_with_a_committed_update)
{
    make_replica();
    replicate_disks(1);
    ck_assert_int_eq(run_worker(write_update, FIRST_EPOCH), 0);
    ck_assert_int_eq(run_worker(recover, FIRST_EPOCH), 0);
    ck_assert(scene_reads(FIRST, "old!") && scene_reads("@", "old!"));
    ck_assert_int_eq(run_worker(apply_update, FIRST_EPOCH), 0);
    ck_assert(scene_reads(FIRST, "new!") && !scene_has("@"));
}
END_TEST

// ---- stable storage ----

static const char *failing_file; // can't be synced

int __wrap_fsync(int fd), __wrap_fdatasync(int fd);

// These tests never lose power, so the other files don't have to be synced.
int __wrap_fsync(int fd)
{
    struct stat status;
    if (!failing_file || fstat(fd, &status) != 0 ||
        status.st_ino != file_stamp_read(failing_file).inode)
        return 0;
    errno = EIO;
    return -1;
}

int __wrap_fdatasync(int fd)
{
    return __wrap_fsync(fd);
}

// The first update writes the images directly.
START_TEST(an_update_is_only_confirmed_once_it_is_durable)
{
    ck_assert_int_eq(write_update(), 0);
    failing_file = _i ? LOG : SECOND;
    ck_assert_int_eq(commit(), -EIO);
}
END_TEST

START_TEST(the_log_is_durable_until_the_images_are)
{
    make_replica();
    ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    failing_file = _i ? LOG : SECOND;
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), EIO);
    ck_assert(scene_reads("@", _i ? "old!" : "new!") && file_stamp_read(LOG).size);
}
END_TEST

START_TEST(a_stale_state_is_durably_deleted_before_an_update)
{
    make_replica();
    scene_put("@", SCENE_GONE);
    ck_assert_int_eq(recover(), 0);
    failing_file = DIRECTORY;
    ck_assert_int_eq(begin(), -EIO);
}
END_TEST

START_TEST(a_dropped_log_is_durably_emptied)
{
    make_replica();
    ck_assert_int_eq(run_worker(write_update, FIRST_EPOCH), 0);
    failing_file = LOG;
    ck_assert_int_eq(run_worker(recover, FIRST_EPOCH), EIO);
}
END_TEST

START_TEST(nothing_is_written_to_an_unrecognized_pool)
{
    change(job, "{'storage': [{'number': 0, 'directory': '~/pool', 'marker': 'm'}]}");
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), ESTALE);
    ck_assert(!scene_has(DIRECTORY) && !scene_has(FIRST));
}
END_TEST

// A forged log or state looks like a real one whose files are outside of the host's pools.
START_TEST(files_outside_the_pools_are_neither_written_nor_deleted)
{
    make_replica();
    if (_i)
        ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    change(job, "{'pools': [{'name': 'ssd', 'path': '~/poo', 'shared': false}]}");
    ck_assert_int_eq(_i ? recover()
                        : replica_files_remove(scene_path(DIRECTORY), json_object_get(job, "pools"),
                                               &web, NULL, &err),
                     0);
    ck_assert(scene_reads(SECOND, "old!"));
}
END_TEST

START_TEST(a_log_is_not_replayed_to_a_linked_or_private_file_that_is_no_configured_disk)
{
    make_replica();
    ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    ck_assert(_i ? private_directory_mark("pool") : link(SECOND, "outside") == 0);
    json_array_remove(json_object_get(json_object_get(job, "description"), "disks"), 1);
    replicate_disks(1);
    ck_assert_int_eq(recover(), _i ? -EPERM : -EMLINK);
    ck_assert(scene_reads(SECOND, "old!"));
}
END_TEST

START_TEST(planted_links_are_not_overwritten_as_side_files)
{
    scene_put("outside", "mine");
    ck_assert_int_eq(mkdir("pool/.replicas", 0700), 0);
    ck_assert_int_eq(link("outside", _i ? SECOND ".epoch" : "pool/.replicas/.ferry-private"), 0);
    ck_assert_int_eq(run_worker(apply_update, FIRST_EPOCH), _i ? EMLINK : 0);
    ck_assert(scene_reads("outside", "mine"));
}
END_TEST

// The pool is unmounted between two updates, or between a commit and its replay.
START_TEST(a_pool_that_disappears_keeps_its_replica)
{
    struct storage_marker marker;
    make_replica();
    auto_close int pool = open("pool", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    ck_assert_int_eq(storage_marker_create(pool), 0);
    close(storage_marker_open(pool, O_RDONLY, &marker));
    json_object_set_new(job, "storage",
                        json_pack("[{s:i, s:s, s:s}]", "number", 0, "directory", scene_path("pool"),
                                  "marker", marker.id));
    ck_assert_int_eq(_i ? commit_update() : apply_update(), 0);
    ck_assert(rename("pool", "unmounted") == 0 && mkdir("pool", 0700) == 0);
    ck_assert_int_eq(_i ? replica_files_apply(&replica, &err) : begin(), -ESTALE);
    ck_assert_int_eq(rename("unmounted", "pool"), 0); // fails unless the mount point is empty
    ck_assert_int_eq(replica_files_apply(&replica, &err), 0);
    ck_assert(scene_has(STATE) && scene_reads(SECOND, "new!"));
}
END_TEST

// ---- invalid requests ----

static const struct {
    const char *job, *request;
} invalid_requests[] = {
    {.job = "{'copied': 1}"},
    {.request = "{'images': [" IMAGE(0) "]}"},
    {.request = "{'images': [" IMAGE(0) ", " IMAGE(1) ", " IMAGE(1) "]}"},
    {"{'copied': 0}", "{'images': []}"},
    {"{'copied': 4}", "{'images': [" IMAGE(2) "]}"},
};

START_TEST(an_update_must_cover_exactly_the_jobs_disks)
{
    change(job, invalid_requests[_i].job);
    change(request, invalid_requests[_i].request);
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), EPROTO);
}
END_TEST

static const struct replica_frame invalid_frames[] = {
    {REPLICA_ZERO, .file = REPLICA_FILES_LIMIT, .length = 4},
    {REPLICA_ZERO, .file = 2, .length = 4},
    {REPLICA_ZERO, .length = 0},
    {REPLICA_ZERO, .offset = 1, .length = 4},
    {REPLICA_ZERO, .offset = 5, .length = 1},
};

START_TEST(a_frame_must_be_within_a_file_of_the_update)
{
    make_replica();
    ck_assert_int_eq(begin_update(), 0);
    ck_assert_int_eq(replica_files_write(&replica, &invalid_frames[_i], NULL, &err), -EPROTO);
}
END_TEST

START_TEST(a_commit_needs_an_update)
{
    ck_assert_int_eq(recover(), 0);
    ck_assert_int_eq(commit(), -EPROTO);
}
END_TEST

START_TEST(a_new_copy_only_starts_if_it_fits)
{
    make_replica();
    change(json_array_get(json_object_get(request, "images"), 1),
           "{'stored': 1000000000000000000}");
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), 0); // only an update
    scene_put("@", SCENE_GONE);
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), ENOSPC);
}
END_TEST

// ---- taking over a path ----

enum fate {
    ADOPTED,     // the file is a usable replica even before the update
    OVERWRITTEN, // in place, or after it was deleted
    MOVED,       // to LOST
    KEPT,        // and the update fails
};

// The first disk is always an old copy from FIRST_EPOCH.
static const struct {
    enum fate fate;
    struct file file;
    const char *job;
} takeovers[] = {
    {ADOPTED, .file = {.copy = DISK_COPY_OLD}},
    {ADOPTED, .file = {.copy = DISK_COPY_UNDECIDED}},
    {ADOPTED, .file = {DISK_COPY_OLD, .is_users = true}},
    {ADOPTED, .job = "{'failover': " EXACT_FAILOVER "}"},
    // The file has no data of its own, but isn't consistent with the first disk.
    {OVERWRITTEN, .file = {DISK_COPY_OLD, .epoch = FAILOVER_EPOCH}},
    {OVERWRITTEN, .file = {DISK_COPY_OLD, .epoch = LATER_EPOCH}},
    {OVERWRITTEN, .file = {DISK_COPY_OLD, .has_link = true}},
    {OVERWRITTEN, .file = {DISK_COPY_OLD, .is_overlay = true}},
    {OVERWRITTEN, .file = {DISK_COPY_OLD, .step = {"@", SCENE_GONE}}},
    {OVERWRITTEN, .file = {DISK_COPY_UNDECIDED, .epoch = FAILOVER_EPOCH}},
    {OVERWRITTEN, .file = {.copy = DISK_COPY_INCOMPLETE}},
    {OVERWRITTEN, .file = {DISK_COPY_REPLICA, .epoch = LATER_EPOCH, .branch = 4}},
    // The file may have writes that exist nowhere else.
    {MOVED, .file = {.copy = DISK_COPY_NONE}},
    {MOVED, .file = {.is_users = true}},
    {MOVED, .file = {.is_users = true, .is_overlay = true}},
    {MOVED, .file = {DISK_COPY_OLD, .step = {"@", SCENE_APPENDED}}},
    {MOVED, .file = {DISK_COPY_OLD, .step = {"@", SCENE_TOUCHED}}},
    {MOVED, .file = {DISK_COPY_OLD, .branch = 4}},
    {MOVED, .file = {DISK_COPY_OLD, .uuid = DB}},
    {MOVED, .file = {DISK_COPY_REPLICA, .uuid = DB}},
    {MOVED, .job = "{'failover': " FAILOVER(6, 5, 1000) "}"},
    {KEPT, .file = {.step = {LOST, "from an earlier failover"}}},
    // The file isn't a spare copy of this machine's disk, or something else depends on it.
    {KEPT, .file = {.epoch = LATER_EPOCH}},
    {KEPT, .file = {DISK_COPY_UNDECIDED, .epoch = LATER_EPOCH}},
    {KEPT, .file = {DISK_COPY_OLD, .machine = DB}},
    {KEPT, .file = {DISK_COPY_REPLICA, .machine = DB}},
    {KEPT, .file = {.step = {SECOND ".epoch", SCENE_GONE}}},
    {KEPT, .file = {.step = {SECOND ".epoch", "damaged"}}},
    {KEPT, .file = {DISK_COPY_INCOMPLETE, .step = {SECOND ".epoch", SCENE_LOCKED}}},
    {KEPT, .file = {.step = {"@", SCENE_LOCKED}}},
    {KEPT, .file = {DISK_COPY_REPLICA, .step = {"@", SCENE_LOCKED}}},
    {KEPT, .file = {DISK_COPY_OLD, .is_users = true, .has_link = true}},
    {KEPT, .file = {DISK_COPY_OLD, .is_users = true, .is_overlay = true}},
    {KEPT, .file = {DISK_COPY_OLD, .is_base = true}},
};

START_TEST(only_a_spare_file_becomes_the_replica)
{
    const enum fate fate = takeovers[_i].fate;
    const struct file *file = &takeovers[_i].file;
    struct disk_evidence found;
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    put_file("@", file);
    change(job, takeovers[_i].job);
    ck_assert_int_eq(run_worker(write_update, LATER_EPOCH) != 0, fate == KEPT);
    ck_assert_int_eq(scene_reads("@", "mine"), fate == ADOPTED || fate == KEPT);
    ck_assert_int_eq(scene_reads(LOST, "mine"), fate == MOVED);
    ck_assert(!file->has_link || scene_reads("link.img", "mine"));
    if (fate == KEPT)
        return;
    ck_assert_int_eq(block_overlay_has_map(scene_path(LOST)), fate == MOVED && file->is_overlay);
    ck_assert(!block_overlay_has_map(scene_path("@")));
    disk_epoch_examine(scene_path("@"), &found);
    ck_assert(found.copy == DISK_COPY_REPLICA && found.label.branch == 3);
    ck_assert_int_eq(found.label.made_by_ferry, fate == MOVED || !file->is_users);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), fate == ADOPTED ? 0 : ENOENT);
    ck_assert_int_eq(run_worker(apply_update, LATER_EPOCH + 2), 0);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 3), 0);
}
END_TEST

START_TEST(a_users_symbolic_link_is_not_replaced)
{
    scene_put("target.img", "mine");
    ck_assert_int_eq(symlink("../target.img", SECOND), 0);
    put_epoch_file("@", &(struct file){DISK_COPY_INCOMPLETE, .is_users = true});
    ck_assert_int_eq(run_worker(write_update, LATER_EPOCH), EEXIST);
    ck_assert(scene_reads("@", "mine") && find_mark("@") == DISK_COPY_INCOMPLETE);
}
END_TEST

START_TEST(the_map_of_a_renamed_overlay_is_kept)
{
    put_file("@", &(struct file){.is_overlay = true, .machine = DB});
    ck_assert_int_eq(rename(SECOND, "pool/kept.img"), 0);
    ck_assert_int_eq(run_worker(write_update, LATER_EPOCH), EEXIST);
    ck_assert(block_overlay_has_map(scene_path("@")));
}
END_TEST

START_TEST(an_interrupted_rename_is_finished)
{
    put_file("@", &(struct file){.is_overlay = true});
    ck_assert_int_eq(rename(SECOND, LOST), 0);
    ck_assert_int_eq(run_worker(apply_update, LATER_EPOCH), 0);
    ck_assert(scene_reads(LOST, "mine") && scene_has(LOST ".map") && scene_has(LOST ".epoch"));
}
END_TEST

static const struct {
    const char *failover;
    struct file file;
    enum disk_copy copy; // afterward, unless the file is moved
    bool is_moved;
} retirements[] = {
    {EXACT_FAILOVER, .copy = DISK_COPY_OLD},
    {FAILOVER(6, 0, 99999999999999), .is_moved = true},
    {FAILOVER(6, 4, 99999999999999), .is_moved = true},
    {FAILOVER(6, 5, 1000), .is_moved = true}, // modified after the last update
    {FAILOVER(6, 0, 0), .file.is_users = true, .is_moved = true},
    {.failover = NULL},
    {EXACT_FAILOVER, .file.epoch = FAILOVER_EPOCH},
    {EXACT_FAILOVER, .file.machine = DB},
    {EXACT_FAILOVER, .file.step = {SECOND ".epoch", SCENE_GONE}},
    {EXACT_FAILOVER, {.copy = DISK_COPY_INCOMPLETE}, .copy = DISK_COPY_INCOMPLETE},
    {FAILOVER(6, 0, 0), .file.step = {SECOND ".epoch", SCENE_LOCKED}},
};

START_TEST(only_a_disk_from_before_the_failover_is_retired)
{
    const __typeof__(retirements[0]) *row = &retirements[_i];
    json_auto_t *failover = row->failover ? scene_parse(row->failover) : NULL;
    struct disk_evidence found;
    put_file("@", &row->file);
    replica_image_retire(scene_path("@"), &web, failover, &err);
    ck_assert(scene_reads(row->is_moved ? LOST : "@", "mine"));
    ck_assert_int_eq(find_mark("@"), row->copy);
    disk_epoch_examine(scene_path(LOST), &found);
    ck_assert_int_eq(found.label.made_by_ferry, row->is_moved && !row->file.is_users);
}
END_TEST

static const struct {
    bool is_deleted;
    struct file file;
} removals[] = {
    {true, {.copy = DISK_COPY_REPLICA}},         {false, {DISK_COPY_REPLICA, .is_users = true}},
    {false, {DISK_COPY_REPLICA, .machine = DB}}, {false, {.copy = DISK_COPY_UNDECIDED}},
    {false, {.copy = DISK_COPY_NONE}}, // the machine has started from the replica
};

START_TEST(removing_a_replica_only_deletes_its_own_images)
{
    make_replica();
    put_file("@", &removals[_i].file);
    ck_assert_int_eq(replica_files_remove(scene_path(DIRECTORY), json_object_get(job, "pools"),
                                          &web, NULL, &err),
                     0);
    ck_assert(!scene_has(DIRECTORY) && !scene_has(FIRST));
    ck_assert_int_eq(!scene_has("@"), removals[_i].is_deleted);
}
END_TEST

// ---- read-only files and UEFI variables ----

static const struct {
    int result;
    const char *existing, *wanted;
} read_only_files[] = {
    {.result = 0},
    {0, .existing = "mine"},
    {EEXIST, "mine", "{'size': 5}"},
    {EEXIST, "mine", "{'digest': 1}"},
};

START_TEST(a_read_only_file_is_never_replaced)
{
    const char *existing = read_only_files[_i].existing;
    change(job, "{'files': ['~/pool/kernel']}");
    change(request, existing ? "{'files': [{'size': 4}]}" : "{'files': [{'size': 8}]}");
    if (existing) {
        scene_put("pool/kernel", existing);
        auto_close int fd = open("pool/kernel", O_RDONLY | O_CLOEXEC);
        json_t *wanted = json_array_get(json_object_get(request, "files"), 0);
        json_field_set_number(wanted, "digest", replica_image_identify(fd, "pool/kernel", &err));
        change(wanted, read_only_files[_i].wanted);
    }
    ck_assert_int_eq(run_worker(apply_update, FIRST_EPOCH), read_only_files[_i].result);
    ck_assert(scene_reads("pool/kernel", existing ?: contents));
    ck_assert_uint_eq(file_stamp_read("pool/kernel").size, existing ? 4 : 8); // with trailing zeros
}
END_TEST

enum { VARIABLES_SIZE = 128 << 10 };

static void use_variables(void)
{
    json_object_del(json_object_get(job, "description"), "kernel");
    change(job, "{'description': {'firmware': 'uefi', 'firmware_vars': '~/pool/vars'}}");
    variables_size = VARIABLES_SIZE;
}

static void put_variables(const char *owner)
{
    struct uuid machine;
    scene_put("pool/vars", "mine");
    auto_close int fd = variables_owner_open(scene_path("pool/vars"));
    uuid_parse(owner, &machine);
    variables_owner_claim(fd, &machine);
}

static const struct {
    const char *file;
    int (*work)(void);
    bool has_pending_update;
} linked_files[] = {
    {LOG, .work = apply_update},
    {DIRECTORY "/variables", .work = apply_update},
    {DIRECTORY "/variables", recover, .has_pending_update = true},
    {DIRECTORY "/variables", .work = promote},
    {SECOND, .work = apply_update},
    {SECOND, recover, .has_pending_update = true},
    {"pool/vars", .work = promote},
};

// `cp -al` makes such links, too.
START_TEST(hard_links_are_only_rejected_where_others_can_plant_them)
{
    const char *file = linked_files[_i].file;
    use_variables();
    make_replica();
    if (linked_files[_i].has_pending_update)
        ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), 0);
    put_variables(WEB);
    scene_put(file, "mine");
    ck_assert_int_eq(link(file, "outside"), 0);
    ck_assert(chmod("pool", 0775) == 0 && chmod(DIRECTORY, 0707) == 0);
    ck_assert_int_eq(run_worker(linked_files[_i].work, FIRST_EPOCH), EMLINK);
    ck_assert(scene_reads("outside", "mine"));
    ck_assert(chmod("pool", 0755) == 0 && chmod(DIRECTORY, 0700) == 0);
    ck_assert_int_eq(run_worker(linked_files[_i].work, FIRST_EPOCH), 0);
}
END_TEST

START_TEST(a_failover_only_replaces_the_machines_own_variables)
{
    const int result = _i ? EEXIST : 0;
    use_variables();
    make_replica();
    put_variables(_i ? DB : WEB);
    char last = 1; // where the replica's variables have a hole
    auto_close int fd = open("pool/vars", O_RDWR | O_CLOEXEC);
    ck_assert_int_eq(pwrite(fd, &last, 1, VARIABLES_SIZE - 1), 1);
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), result);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), result);
    ck_assert(scene_reads("pool/vars", _i ? "mine" : "old!"));
    ck_assert(pread(fd, &last, 1, VARIABLES_SIZE - 1) == 1 && last == _i);
}
END_TEST

START_TEST(a_replica_without_variables_leaves_the_file_alone)
{
    use_variables();
    variables_size = 0;
    make_replica();
    put_variables(WEB);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), 0);
    ck_assert(scene_reads("pool/vars", "mine"));
}
END_TEST

START_TEST(oversized_variables_are_rejected)
{
    use_variables();
    variables_size = 1000000000;
    ck_assert_int_eq(run_worker(commit_update, FIRST_EPOCH), EPROTO);
}
END_TEST

START_TEST(old_copies_are_only_adopted_with_their_variables)
{
    use_variables();
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    put_file("@", &(struct file){.copy = DISK_COPY_OLD});
    if (_i)
        put_variables(WEB);
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    ck_assert_int_eq(scene_reads(DIRECTORY "/variables", "mine"), _i);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), _i ? 0 : ENOENT);
}
END_TEST

START_TEST(old_copies_are_protected_even_if_a_disk_was_added)
{
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    ck_assert_int_eq(run_worker(write_update, LATER_EPOCH), 0);
    ck_assert(scene_reads(FIRST, "mine"));
}
END_TEST

START_TEST(old_copies_are_protected_after_an_interrupted_takeover)
{
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    put_file("@", &(struct file){.copy = DISK_COPY_OLD});
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    put_epoch_file("@", &(struct file){.copy = DISK_COPY_OLD});
    ck_assert_int_eq(run_worker(write_update, LATER_EPOCH), 0);
    ck_assert(scene_reads(FIRST, "mine") && scene_reads("@", "mine"));
}
END_TEST

START_TEST(a_seeded_image_does_not_inherit_an_adopted_state)
{
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    put_file("@", &(struct file){.copy = DISK_COPY_OLD});
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    put_epoch_file("@", &(struct file){.copy = DISK_COPY_OLD, .branch = 4}); // so it has diverged
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    ck_assert(scene_reads(LOST, "mine"));
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), ENOENT);
}
END_TEST

// ---- failovers ----

static void record_both_disks(void)
{
    change(job, "{'expected': {'record': {'list': [{'number': 0, 'uuid': '" DISK "', 'branch': 3}, "
                "{'number': 1, 'uuid': '" DISK "', 'branch': 3}]}}}");
}

START_TEST(a_failover_can_use_the_copies_of_an_interrupted_switchover)
{
    record_both_disks();
    put_file(FIRST, &(struct file){.copy = DISK_COPY_UNDECIDED});
    put_file("@", &(struct file){.copy = _i ? DISK_COPY_INCOMPLETE : DISK_COPY_UNDECIDED});
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), _i ? ENOENT : 0);
}
END_TEST

START_TEST(a_rejected_failover_leaves_the_earlier_disks_unmarked)
{
    record_both_disks();
    change(job, "{'failover': " EXACT_FAILOVER "}");
    put_file(FIRST, &(struct file){0});
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), ENOENT);
    ck_assert_int_eq(find_mark(FIRST), DISK_COPY_NONE);
    put_file("@", &(struct file){0});
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
}
END_TEST

// The second run finds one image promoted, as if the first had been killed. With _i, the other one
// was modified in between.
START_TEST(a_failover_from_old_copies_can_be_resumed)
{
    record_both_disks();
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    put_file("@", &(struct file){.copy = DISK_COPY_OLD});
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
    put_epoch_file("@", &(struct file){.copy = DISK_COPY_OLD});
    if (_i)
        ck_assert_int_eq(truncate(scene_path("@"), 2), 0);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), _i ? ENOENT : 0);
    ck_assert_int_eq(find_mark("@"), _i ? DISK_COPY_OLD : DISK_COPY_UNDECIDED);
}
END_TEST

static const struct {
    int result;
    const char *job;
} promotions[] = {
    {0, "{'least_epoch': 5}"},
    {ESTALE, "{'least_epoch': 6}"},
    {ENOENT, "{'copied': 3}"},
    {ENOENT, "{'new_disks': 2}"}, // an existing file that was attached on the holder
};

START_TEST(a_failover_needs_every_disk_from_the_expected_epoch)
{
    json_auto_t *result = NULL;
    replicate_disks(1);
    make_replica();
    change(job, promotions[_i].job);
    ck_assert_int_eq(-replica_files_describe(job, &result, &err), promotions[_i].result);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), promotions[_i].result);
    ck_assert_int_eq(find_mark(FIRST), _i ? DISK_COPY_REPLICA : DISK_COPY_UNDECIDED);
}
END_TEST

// After an exact failover, the old holder discards its disks unless they changed after this time.
START_TEST(a_noted_time_only_applies_to_the_state_that_was_exact)
{
    json_auto_t *result = NULL;
    change(job, "{'runtime_dir': '~/run', 'machine': '" WEB "'}");
    scene_put("run/.replicas/listener.job", "");
    make_replica();
    ck_assert_int_eq(recover(), 0);
    if (_i)
        change(replica.state, "{'time_ms': 999}");
    replica_files_note_time(&replica, 2000);
    ck_assert_int_eq(replica_files_describe(job, &result, &err), 0);
    ck_assert_uint_eq(json_field_number(result, "time_ms"), _i ? 1000 : 2000);
}
END_TEST

START_TEST(a_promoted_overlay_does_not_need_its_base)
{
    change(json_array_get(json_object_get(json_object_get(job, "description"), "disks"), 1),
           "{'base': '~/base.img'}");
    make_replica();
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), 0);
    ck_assert_int_eq(block_overlay_find_kind(scene_path("@"), NULL), BLOCK_OVERLAY_COPY);
    ck_assert(scene_has(SECOND ".map") && !scene_has(FIRST ".map"));
}
END_TEST

// Creates old copies, of which the second is an overlay whose only block is in its base.
static void put_old_overlay(void)
{
    record_both_disks();
    change(json_array_get(json_object_get(json_object_get(job, "description"), "disks"), 1),
           "{'base': '~/base.img'}");
    put_file(FIRST, &(struct file){.copy = DISK_COPY_OLD});
    scene_put("base.img", "base");
    ck_assert_int_eq(truncate("base.img", 4096), 0);
    put_overlay("@", "base.img");
    put_epoch_file("@", &(struct file){.copy = DISK_COPY_OLD});
}

// The base isn't needed for updates, so with _i its drive isn't mounted at first.
START_TEST(an_old_overlay_is_protected_until_its_first_update)
{
    put_old_overlay();
    ck_assert(!_i || rename("base.img", "away.img") == 0);
    ck_assert_int_eq(run_worker(write_update, LATER_EPOCH), 0);
    ck_assert(!_i || rename("away.img", "base.img") == 0);
    ck_assert(scene_reads(FIRST, "mine") && !scene_reads("@", "old!"));
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
    ck_assert_int_eq(block_overlay_find_kind(scene_path("@"), NULL), BLOCK_OVERLAY_NEEDED);
}
END_TEST

START_TEST(a_committed_update_flattens_an_old_overlay)
{
    put_old_overlay();
    ck_assert_int_eq(run_worker(commit_update, LATER_EPOCH), 0);
    scene_put("base.img", SCENE_GONE);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
    ck_assert(scene_reads("@", "old!"));
    ck_assert_int_eq(block_overlay_find_kind(scene_path("@"), NULL), BLOCK_OVERLAY_COPY);
}
END_TEST

START_TEST(an_old_overlay_is_only_updated_if_its_base_fits)
{
    put_old_overlay();
    change(json_array_get(json_object_get(request, "images"), 1), "{'stored': 1000000000000000}");
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), ENOSPC);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
}
END_TEST

static const struct scene_step broken_overlays[] = {
    {"base.img", "another base"}, {"base.img", SCENE_GONE},
    {SECOND ".map", ""},          {SECOND ".map", "ferryMAP, but damaged"},
    {SECOND ".map", SCENE_GONE},
};

START_TEST(a_broken_overlay_is_only_promoted_after_an_update)
{
    put_old_overlay();
    scene_play((struct scene_step[SCENE_STEPS]){broken_overlays[_i]});
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), ENOENT);
    ck_assert_int_eq(run_worker(apply_update, LATER_EPOCH + 2), 0);
    ck_assert(scene_reads("@", "old!") && !scene_has(SECOND ".map"));
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 3), 0);
}
END_TEST

static void make_promoted_replica(void)
{
    make_replica();
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), 0);
}

START_TEST(the_old_epoch_leaves_a_promoted_replica_ready_for_a_start)
{
    make_promoted_replica();
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), EAGAIN);
    ck_assert_int_eq(find_mark("@"), DISK_COPY_UNDECIDED);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH), 0);
}
END_TEST

START_TEST(a_later_epoch_takes_a_promoted_replica_back_without_a_gap)
{
    make_promoted_replica();
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    ck_assert_int_eq(find_mark("@"), DISK_COPY_REPLICA);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
    ck_assert(scene_reads("@", "old!"));
}
END_TEST

static const struct file changes_after_promotion[] = {
    {DISK_COPY_UNDECIDED, FAILOVER_EPOCH, .step = {"@", SCENE_APPENDED}},
    {DISK_COPY_UNDECIDED, .epoch = FAILOVER_EPOCH + 1}, // left by a later migration
    {DISK_COPY_UNDECIDED, FAILOVER_EPOCH, .machine = DB},
    {DISK_COPY_NONE, .epoch = FAILOVER_EPOCH}, // the failover did take place
};

START_TEST(a_promoted_image_that_has_changed_is_not_taken_back)
{
    const struct file *file = &changes_after_promotion[_i];
    make_promoted_replica();
    put_file("@", file);
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), file->machine ? EEXIST : 0);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), ENOENT);
}
END_TEST

START_TEST(a_disk_that_the_machine_has_used_is_not_promoted_again)
{
    make_promoted_replica();
    put_file("@", &(struct file){.epoch = FAILOVER_EPOCH});
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH), ENOENT);
    ck_assert_int_eq(find_mark("@"), DISK_COPY_NONE);
}
END_TEST

// ---- the only copy of a disk ----

static void set_deleted(bool is_deleted)
{
    for (size_t i = 0; i < 2; i++)
        json_set_change(json_array_get(json_object_get(request, "images"), i), "is_deleted",
                        is_deleted);
}

// The disks are deleted either before the replica's first update, or after it.
START_TEST(the_copies_of_deleted_disks_are_kept)
{
    set_deleted(_i);
    make_replica();
    set_deleted(true);
    if (!_i)
        ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), 0);
    set_deleted(false);
    ck_assert_int_eq(run_worker(apply_update, LATER_EPOCH), 0);
    ck_assert(scene_reads(FIRST ".lost-5", "old!") && scene_reads(LOST, "old!"));
    ck_assert(scene_reads(FIRST, "new!") && scene_reads("@", "new!"));
}
END_TEST

// The base is lost, and then either returns or doesn't before the replica is removed.
START_TEST(a_replica_is_kept_while_its_base_is_missing)
{
    json_t *image = json_array_get(json_object_get(request, "images"), 1);
    make_replica();
    json_set_change(image, "is_base_missing", true);
    ck_assert_int_eq(run_worker(apply_update, FIRST_EPOCH), 0);
    json_set_change(image, "is_base_missing", !_i);
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), 0);
    ck_assert(scene_reads("@", "new!") && !scene_has(LOST));
    ck_assert_int_eq(replica_files_remove(scene_path(DIRECTORY), json_object_get(job, "pools"),
                                          &web, NULL, &err),
                     0);
    ck_assert_int_eq(scene_reads(LOST, "new!"), !_i);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("a replica's files");
    TCase *tests = tcase_create("replica");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_loop_test(tests, only_an_intact_log_is_replayed, 0, COUNT(logs));
    tcase_add_loop_test(tests, a_replaced_image_is_neither_overwritten_nor_promoted, 0,
                        2 * COUNT(replacements));
    tcase_add_loop_test(tests, files_outside_the_pools_are_neither_written_nor_deleted, 0, 2);
    tcase_add_loop_test(
        tests, a_log_is_not_replayed_to_a_linked_or_private_file_that_is_no_configured_disk, 0, 2);
    tcase_add_loop_test(tests, planted_links_are_not_overwritten_as_side_files, 0, 2);
    tcase_add_loop_test(tests, hard_links_are_only_rejected_where_others_can_plant_them, 0,
                        COUNT(linked_files));
    tcase_add_loop_test(tests, a_replica_is_kept_while_its_base_is_missing, 0, 2);
    tcase_add_test(tests, a_new_update_drops_an_unfinished_one);
    tcase_add_test(tests, an_image_is_only_resized_when_the_log_is_replayed);
    tcase_add_test(tests, the_log_is_locked_against_other_workers);
    tcase_add_test(tests, an_update_that_cannot_be_replayed_invalidates_the_state);
    tcase_add_loop_test(tests, a_new_image_invalidates_the_state, 0, 2);
    tcase_add_loop_test(tests, an_unreadable_state_blocks_updates, 0, 2);
    tcase_add_loop_test(tests, a_lost_disk_is_only_set_aside_once_it_is_detached, 0, 3);
    tcase_add_test(tests, a_detached_disk_is_only_deleted_with_a_committed_update);
    tcase_add_loop_test(tests, an_update_is_only_confirmed_once_it_is_durable, 0, 2);
    tcase_add_loop_test(tests, the_log_is_durable_until_the_images_are, 0, 2);
    tcase_add_test(tests, a_stale_state_is_durably_deleted_before_an_update);
    tcase_add_test(tests, a_dropped_log_is_durably_emptied);
    tcase_add_test(tests, nothing_is_written_to_an_unrecognized_pool);
    tcase_add_loop_test(tests, a_pool_that_disappears_keeps_its_replica, 0, 2);
    tcase_add_loop_test(tests, an_update_must_cover_exactly_the_jobs_disks, 0,
                        COUNT(invalid_requests));
    tcase_add_loop_test(tests, a_frame_must_be_within_a_file_of_the_update, 0,
                        COUNT(invalid_frames));
    tcase_add_test(tests, a_commit_needs_an_update);
    tcase_add_test(tests, a_new_copy_only_starts_if_it_fits);
    tcase_add_loop_test(tests, only_a_spare_file_becomes_the_replica, 0, COUNT(takeovers));
    tcase_add_test(tests, a_users_symbolic_link_is_not_replaced);
    tcase_add_test(tests, the_map_of_a_renamed_overlay_is_kept);
    tcase_add_test(tests, an_interrupted_rename_is_finished);
    tcase_add_loop_test(tests, the_copies_of_deleted_disks_are_kept, 0, 2);
    tcase_add_loop_test(tests, only_a_disk_from_before_the_failover_is_retired, 0,
                        COUNT(retirements));
    tcase_add_loop_test(tests, removing_a_replica_only_deletes_its_own_images, 0, COUNT(removals));
    tcase_add_loop_test(tests, a_read_only_file_is_never_replaced, 0, COUNT(read_only_files));
    tcase_add_loop_test(tests, a_failover_only_replaces_the_machines_own_variables, 0, 2);
    tcase_add_test(tests, a_replica_without_variables_leaves_the_file_alone);
    tcase_add_test(tests, oversized_variables_are_rejected);
    tcase_add_loop_test(tests, old_copies_are_only_adopted_with_their_variables, 0, 2);
    tcase_add_test(tests, old_copies_are_protected_even_if_a_disk_was_added);
    tcase_add_test(tests, old_copies_are_protected_after_an_interrupted_takeover);
    tcase_add_test(tests, a_seeded_image_does_not_inherit_an_adopted_state);
    tcase_add_loop_test(tests, a_failover_can_use_the_copies_of_an_interrupted_switchover, 0, 2);
    tcase_add_test(tests, a_rejected_failover_leaves_the_earlier_disks_unmarked);
    tcase_add_loop_test(tests, a_failover_from_old_copies_can_be_resumed, 0, 2);
    tcase_add_loop_test(tests, a_failover_needs_every_disk_from_the_expected_epoch, 0,
                        COUNT(promotions));
    tcase_add_loop_test(tests, a_noted_time_only_applies_to_the_state_that_was_exact, 0, 2);
    tcase_add_test(tests, a_promoted_overlay_does_not_need_its_base);
    tcase_add_loop_test(tests, an_old_overlay_is_protected_until_its_first_update, 0, 2);
    tcase_add_test(tests, a_committed_update_flattens_an_old_overlay);
    tcase_add_test(tests, an_old_overlay_is_only_updated_if_its_base_fits);
    tcase_add_loop_test(tests, a_broken_overlay_is_only_promoted_after_an_update, 0,
                        COUNT(broken_overlays));
    tcase_add_test(tests, the_old_epoch_leaves_a_promoted_replica_ready_for_a_start);
    tcase_add_test(tests, a_later_epoch_takes_a_promoted_replica_back_without_a_gap);
    tcase_add_loop_test(tests, a_promoted_image_that_has_changed_is_not_taken_back, 0,
                        COUNT(changes_after_promotion));
    tcase_add_test(tests, a_disk_that_the_machine_has_used_is_not_promoted_again);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
