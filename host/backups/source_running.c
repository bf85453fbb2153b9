// The backup of a running machine: rounds that this process reads, and then the last changes, which
// the machine copies to a buffer as it does for a snapshot. The machine's answers may be hostile.
#include <fcntl.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/syscall.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/files/bounded_read.h"
#include "base/files/free_space.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/units.h"
#include "base/wait_ready.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/backups/source_internal.h"

enum {
    CALL_MS = 60000,
    BUFFER_MS = 1800000, // for the machine to fill the buffer
    BUSY_MS = 1800000,   // for a snapshot, a migration or another backup to end
    BUSY_POLL_MS = 100,
    SMALL_REST = 64 << 20, // bytes that aren't worth another round
    SETBACKS = 3,          // rounds without progress, or full buffers, before the backup fails
    SLOWED_SETBACKS = 24,
    COLLISIONS = 20,        // with a snapshot or backup that has begun just before the last changes
    LEAST_LIMIT = 16 << 10, // bytes per second
};

// ---- calls ----

static int source_running_interrupted(struct error *err, const char *what)
{
    return error_set(err, EAGAIN, "the copy was interrupted because %s. Try again", what);
}

// Gives the errors that another attempt may avoid the code EAGAIN.
static int source_running_explain(int result, struct error *err)
{
    const struct error why = *err;
    if (result == -ECONNRESET || result == -EPIPE)
        return source_running_interrupted(err, "the machine stopped or migrated");
    return result && (error_is(err, "wrong-state") || error_is(err, "busy") ||
                      error_is(err, "invalid-params"))
               ? source_running_interrupted(err, why.message)
               : result;
}

// Calls a method, and waits while the machine is busy. Takes over `params`.
static int source_running_call(const struct backup_reading *b, const char *method, json_t *params,
                               const int *fds, unsigned count, json_t **result, struct error *err)
{
    int r;
    struct retry retry = retry_begin(BUSY_MS, BUSY_POLL_MS);
    do {
        *err = (struct error){0};
        r = control_client_call(b->client, method, json_incref(params), fds, count, CALL_MS, result,
                                err);
    } while (r && error_is(err, "busy") && retry_pause(&retry));
    json_decref(params);
    return source_running_explain(r, err);
}

static int source_running_limit(struct backup_reading *b, uint64_t limit, struct error *err)
{
    b->limit = limit;
    b->limit_sent_ns = clock_monotonic_ns();
    return source_running_call(b, "changes.limit",
                               json_pack("{s:I}", "bytes_per_second", (json_int_t)limit), NULL, 0,
                               NULL, err);
}

int source_running_poll(struct backup_source *source, struct error *err)
{
    struct backup_reading *b = source->reading;
    if (!b->client || b->has_moment)
        return 0;
    struct pollfd machine = {.fd = control_client_descriptor(b->client), .events = POLLRDHUP};
    if (poll(&machine, 1, 0) > 0)
        return source_running_explain(-ECONNRESET, err);
    return b->limit && clock_monotonic_ns() - b->limit_sent_ns > NSEC_PER_SEC
               ? source_running_limit(b, b->limit, err)
               : 0;
}

int source_running_distrust(struct backup_source *source, unsigned index, struct error *err)
{
    const struct backup_reading *b = source->reading;
    return source_running_call(b, "changes.void",
                               json_pack("{s:s}", "path", b->disks[index].config->path), NULL, 0,
                               NULL, err);
}

// ---- deleted files ----

// The number comes from the machine, which must not get more into a backup than it can read itself.
// So the descriptor is copied first: /proc/PID/fd would also open what it has only a path to.
static int source_running_copy_descriptor(pid_t process, int number)
{
    auto_close int handle = (int)syscall(SYS_pidfd_open, process, 0);
    auto_close int copy = handle < 0 ? -1 : (int)syscall(SYS_pidfd_getfd, handle, number, 0);
    const int flags = copy < 0 ? O_PATH : fcntl(copy, F_GETFL);
    char path[32];
    struct stat st;
    if (flags & O_PATH || (flags & O_ACCMODE) == O_WRONLY || fstat(copy, &st) != 0 ||
        !S_ISREG(st.st_mode))
        return -1;
    snprintf(path, sizeof(path), "/proc/self/fd/%d", copy); // the copy shares the machine's locks
    return open(path, O_RDONLY | O_CLOEXEC);
}

int backup_source_borrow_file(struct control_client *client, const char *what, const char *path)
{
    json_auto_t *answer = NULL;
    struct stat held, named;
    if (!client || control_client_call(client, "changes.files", NULL, NULL, 0, CALL_MS, &answer,
                                       &(struct error){0}) != 0)
        return -1;
    const json_t *number = json_object_get(json_object_get(answer, "descriptors"), what);
    int fd = -1;
    if (json_is_integer(number))
        fd = source_running_copy_descriptor(control_client_peer_pid(client),
                                            (int)json_integer_value(number));
    if (fd >= 0 && fstat(fd, &held) == 0 && stat(path, &named) == 0 &&
        held.st_dev == named.st_dev && held.st_ino == named.st_ino) {
        close(fd);
        return -1;
    }
    return fd;
}

// ---- what has changed ----

static int source_running_take_point(struct source_disk *disk, const json_t *answer,
                                     struct error *err)
{
    struct uuid point;
    if (uuid_parse(json_field_text(answer, "point"), &point) != 0)
        return error_set(err, EPROTO, "the machine returned an invalid backup point");
    uuid_format(&point, disk->next_point);
    return 0;
}

static int source_running_check_file(const struct source_disk *disk, const json_t *answer,
                                     struct error *err)
{
    const int image = disk->files.fds[BLOCK_IN_IMAGE];
    struct stat st;
    if (fstat(image, &st) != 0 ||
        st.st_dev != (dev_t)json_integer_value(json_object_get(answer, "device")) ||
        st.st_ino != (ino_t)json_integer_value(json_object_get(answer, "inode")))
        return error_set(
            err, ESTALE,
            "'%s' was replaced while the machine was using it. Put the original file back",
            disk->config->path);
    if (disk->reader.layers->is_base &&
        (fstat(disk->files.fds[BLOCK_IN_MAP], &st) != 0 ||
         st.st_ino != (ino_t)json_integer_value(json_object_get(answer, "overlay_inode"))))
        return error_set(err, ESTALE,
                         "disk metadata file '%s.map' was replaced while the machine was using it. "
                         "Put the original file back",
                         disk->config->path);
    if (disk->config->is_qcow2) // only the machine can resize it, and its map is void then
        return 0;
    const uint64_t size = (uint64_t)lseek(image, 0, SEEK_END);
    return (disk->reader.layers->is_base ? overlay_disk_size(size) : size) == disk->reader.size
               ? 0
               : source_running_interrupted(err, "a disk was resized");
}

// Returns 1, 0 if the machine's map doesn't know `since`, or -errno with a message.
static int source_running_read_map(struct source_disk *disk, int fd, const char *since,
                                   struct error *err)
{
    struct change_map *map = change_map_create(disk->reader.size);
    auto_free char *data = NULL;
    size_t length = 0;
    int r = map ? bounded_read(fd, CHANGE_FILE_LIMIT, &data, &length) : -ENOMEM;
    if (!r && !change_map_merge(map, data, length))
        r = -EPROTO;
    const uint32_t generation = r ? 0 : change_map_find(map, since);
    r = r ? error_set_errno(err, -r, "cannot read the machine's change map")
          : backup_source_set_changes(disk, map, generation, err);
    change_map_free(map);
    return r ? r : generation != 0;
}

// Reads a replica's changes, which are pairs of a word's index and its bits. Returns 0 or -errno.
static int source_running_read_blocks(struct source_disk *disk, int fd, struct error *err)
{
    auto_free char *data = NULL;
    size_t length = 0;
    const int r = bounded_read(fd, CHANGE_FILE_LIMIT, &data, &length);
    if (r)
        return error_set_errno(err, -r, "cannot read the machine's change map");
    if (backup_source_set_changes(disk, NULL, 0, err))
        return -err->code;
    for (size_t at = 0; at + 16 <= length; at += 16)
        block_changes_mark_word(&disk->changes, bytes_get_u64((uint8_t *)data + at),
                                bytes_get_u64((uint8_t *)data + at + 8));
    return 0;
}

// Each bit of an overlay's map is among the unsaved ones, or was in its file before those.
static int source_running_read_overlay(struct source_disk *disk, int unsaved, struct error *err)
{
    struct block_layer *base = disk->reader.layers;
    if (!base->is_base)
        return 0;
    int r = block_map_reload(&base->map, unsaved, disk->config->path, err);
    return r ? r
             : block_map_reload(&base->map, disk->files.fds[BLOCK_IN_MAP], disk->config->path, err);
}

// Starts a generation, and plans the changes before it. *loss returns why they are unknown, or
// NULL.
static int source_running_ask(const struct backup_source *source, struct source_disk *disk,
                              const char *since, const char **loss, struct error *err)
{
    auto_close int map = memfd_create("changes", MFD_CLOEXEC);
    auto_close int overlay = memfd_create("overlay", MFD_CLOEXEC);
    json_auto_t *answer = NULL;
    if (map < 0 || overlay < 0)
        return error_set_errno(err, errno, "cannot create an in-memory file");
    if (!since || uuid_parse(since, &(struct uuid){0}) != 0)
        since = "";
    json_t *params =
        json_pack("{s:s, s:s, s:{s:i}, s:{s:i}, s:b}", "path", disk->config->path, "since", since,
                  "map", "fd", 0, "overlay", "fd", 1, "replica", source->is_for_replica);
    const int fds[] = {map, overlay};
    // A replica's sender reports a busy machine and tries again, unless it would lose its progress.
    int r =
        source->is_for_replica && !source->rounds
            ? source_running_explain(control_client_call(source->reading->client, "changes.since",
                                                         params, fds, 2, CALL_MS, &answer, err),
                                     err)
            : source_running_call(source->reading, "changes.since", params, fds, 2, &answer, err);
    if (!r)
        r = source_running_check_file(disk, answer, err);
    if (!r)
        r = source_running_take_point(disk, answer, err);
    if (!r)
        r = source_running_read_overlay(disk, overlay, err);
    if (!r && source->is_for_replica)
        r = source_running_read_blocks(disk, map, err) ?: json_field_flag(answer, "known");
    else if (!r)
        r = source_running_read_map(disk, map, since, err);
    block_reader_forget_holes(&disk->reader);
    *loss = r ? NULL : change_loss_text(json_field_number(answer, "loss"));
    return MIN(r, 0);
}

int source_running_plan(struct backup_source *source, unsigned index, const char *since,
                        struct error *err)
{
    return source_running_ask(source, &source->reading->disks[index], since,
                              &source->disks[index].why_everything, err);
}

static bool source_running_follows(const struct source_disk *disk)
{
    return disk->is_live && disk->is_planned;
}

// Plans what has changed since the beginning of the last round.
static int source_running_plan_round(struct backup_source *source, struct error *err)
{
    struct backup_reading *b = source->reading;
    const char *loss = NULL;
    int r = 0;
    for (unsigned i = 0; i < b->config->disk_count && !r && !loss; i++)
        if (source_running_follows(&b->disks[i]))
            r = source_running_ask(source, &b->disks[i], source->disks[i].point, &loss, err);
    return loss ? source_running_interrupted(err, loss) : r;
}

// ---- the last changes ----

// The files that the machine fills. The members that name a file are indexes of `fds`; 0: none.
struct source_buffer {
    int fds[DESCRIPTORS_IN_MESSAGE]; // the first one is the machine's end of the pause socket
    unsigned count;
    json_t *files; // of the request
    struct {
        unsigned layer, map, overlay;
        size_t entry; // in `files`
    } disks[MACHINE_DISKS_LIMIT];
    unsigned variables;
    const char *directory;
};

static const char *source_buffer_directory(const struct backup_source_options *options)
{
    const char *directory = options->buffer_directory ?: getenv("TMPDIR");
    return directory && directory[0] == '/' ? directory : "/var/tmp";
}

// Half of the free space stays, because the guest's disk may need it.
static uint64_t source_buffer_size(const struct backup_source_options *options)
{
    uint64_t size = options->buffer_size ? options->buffer_size : BACKUP_BUFFER_DEFAULT;
    struct free_space space;
    if (free_space_measure(-1, source_buffer_directory(options), &space) == 0)
        size = MIN(size, space.available / 2);
    return MAX(size, 1);
}

// Makes a file, and names it as `key` of the request's last entry. A failure stays in `err`.
static unsigned source_buffer_add(struct source_buffer *buffer, const char *key, bool is_large,
                                  struct error *err)
{
    if (buffer->count == DESCRIPTORS_IN_MESSAGE)
        error_set(err, E2BIG, "the machine has too many disks for a live backup");
    if (err->code)
        return 0;
    int fd = is_large ? open(buffer->directory, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600)
                      : memfd_create(key, MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (fd < 0) {
        error_set_errno(err, errno, "cannot create the change buffer in '%s' (TMPDIR)",
                        buffer->directory);
        return 0;
    }
    json_object_set_new(json_array_get(buffer->files, json_array_size(buffer->files) - 1), key,
                        json_pack("{s:i}", "fd", (int)buffer->count));
    buffer->fds[buffer->count] = fd;
    return buffer->count++;
}

static unsigned source_buffer_add_small(struct source_buffer *buffer, const char *path,
                                        struct error *err)
{
    json_array_append_new(buffer->files, json_pack("{s:s}", "path", path));
    return source_buffer_add(buffer, "copy", false, err);
}

// Call source_buffer_close() even after a failure.
static int source_buffer_create(struct source_buffer *buffer, const struct backup_source *source,
                                struct error *err)
{
    const struct backup_reading *b = source->reading;
    const struct block_map_header header = {
        .kind = BLOCK_MAP_OVERLAY,
        .block_size = source->is_for_replica ? DIRTY_BLOCK_SIZE : BACKUP_SOURCE_BLOB};
    char map[PATH_MAX];
    *buffer = (struct source_buffer){
        .count = 1, .files = json_array(), .directory = source_buffer_directory(b->options)};
    for (unsigned i = 0; i < b->config->disk_count; i++) {
        const char *path = b->disks[i].config->path;
        if (!source_running_follows(&b->disks[i]))
            continue;
        buffer->disks[i].entry = json_array_size(buffer->files);
        json_array_append_new(
            buffer->files, json_pack("{s:s, s:s}", "path", path, "since", source->disks[i].point));
        buffer->disks[i].layer = source_buffer_add(buffer, "copy", true, err);
        buffer->disks[i].map = source_buffer_add(buffer, "map", false, err);
        if (!err->code && block_map_write_header(buffer->fds[buffer->disks[i].map], &header))
            error_set(err, ENOMEM, "out of memory");
        if (b->disks[i].reader.layers->is_base && block_overlay_map_path(path, map) == 0)
            buffer->disks[i].overlay = source_buffer_add_small(buffer, map, err);
    }
    if (b->config->firmware_vars)
        buffer->variables = source_buffer_add_small(buffer, b->config->firmware_vars, err);
    return -err->code;
}

static void source_buffer_close(struct source_buffer *buffer)
{
    while (--buffer->count)
        cleanup_close(&buffer->fds[buffer->count]);
    json_decref(buffer->files);
}

static int source_buffer_await(int fd, struct error *err)
{
    return wait_ready(fd, POLLIN, clock_monotonic_ns() + BUFFER_MS * NSEC_PER_MSEC) < 0
               ? error_set(err, ETIMEDOUT,
                           "timed out waiting for the machine to copy its final changes")
               : 0;
}

// Freezes the guest's file systems when the machine asks to pause, and waits for its answer.
static int source_buffer_allow_pause(const struct backup_reading *b, int pause_socket,
                                     json_t **answer, struct error *err)
{
    const struct backup_source_options *options = b->options;
    char byte = 0;
    int r = source_buffer_await(pause_socket, err);
    // If the machine closes the socket, its answer has the reason.
    const bool freezes = !r && recv(pause_socket, &byte, 1, 0) == 1 && options->freeze;
    if (freezes)
        r = options->freeze(options->opaque, err);
    if (r)
        return r;
    send(pause_socket, &byte, 1, MSG_NOSIGNAL);
    r = source_buffer_await(control_client_descriptor(b->client), err);
    if (!r)
        r = control_client_await(b->client, answer, err);
    if (freezes && options->thaw)
        options->thaw(options->opaque);
    return r;
}

static int source_buffer_fill(struct source_buffer *buffer, const struct backup_source *source,
                              json_t **answer, struct error *err)
{
    const struct backup_reading *b = source->reading;
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(err, errno, "cannot create a socket");
    auto_close int pause_socket = ends[1];
    buffer->fds[0] = ends[0];
    json_t *params =
        json_pack("{s:O, s:{s:i}, s:I, s:i, s:b}", "files", buffer->files, "gate", "fd", 0,
                  "buffer", (json_int_t)source_buffer_size(b->options), "disk_count",
                  (int)b->config->disk_count, "replica", source->is_for_replica);
    const int r =
        control_client_send(b->client, "snapshot", params, buffer->fds, buffer->count, err);
    close(ends[0]);
    return r ? r : source_buffer_allow_pause(b, pause_socket, answer, err);
}

// Plans the blobs that the buffer has of a disk, and lets the disk's reader take them from there.
static int source_buffer_plan(const struct source_buffer *buffer, struct source_disk *disk,
                              unsigned index, struct error *err)
{
    const uint64_t size = disk->reader.size;
    const char *path = disk->config->path;
    const unsigned overlay = buffer->disks[index].overlay;
    const struct block_files files = {{[BLOCK_IN_IMAGE] = buffer->fds[buffer->disks[index].layer],
                                       [BLOCK_IN_BASE] = disk->files.fds[BLOCK_IN_BASE],
                                       [BLOCK_IN_MAP] = overlay ? buffer->fds[overlay] : -1}};
    struct block_files copy;
    struct block_map map = {0};
    bool is_marked;
    block_reader_close(&disk->reader);
    int r = block_files_duplicate(&files, &copy);
    r = r ? error_set_errno(err, -r, "cannot read the final changes")
          : block_reader_open(&disk->reader, &copy, path, err);
    if (!r && disk->reader.size != size)
        r = source_running_interrupted(err, "a disk was resized");
    if (!r)
        r = backup_source_set_changes(disk, NULL, 0, err);
    if (!r)
        r = block_map_load(&map, buffer->fds[buffer->disks[index].map], path, size, err);
    for (uint64_t at = 0, run; !r && at < size; at += run) {
        run = block_map_run(&map, at, size - at, &is_marked);
        if (is_marked)
            block_changes_mark(&disk->changes, at, run);
    }
    block_map_free(&map);
    return r;
}

static int source_buffer_take_variables(struct source_buffer *buffer, struct backup_source *source,
                                        struct error *err)
{
    int *fd = &buffer->fds[buffer->variables];
    if (fcntl(*fd, F_ADD_SEALS, F_SEAL_GROW) != 0 ||
        lseek(*fd, 0, SEEK_END) > BACKUP_VARIABLES_LIMIT)
        return error_set(err, EPROTO, "the machine's UEFI variables are too large");
    source->variables_fd = *fd;
    *fd = -1;
    return 0;
}

// Lets the machine copy its last changes and pause for a moment. They are the next round.
static int source_running_take_moment(struct backup_source *source, struct error *err)
{
    struct backup_reading *b = source->reading;
    json_auto_t *answer = NULL;
    struct source_buffer buffer;
    int r = source_buffer_create(&buffer, source, err);
    if (!r)
        r = source_buffer_fill(&buffer, source, &answer, err);
    for (unsigned i = 0; i < b->config->disk_count && !r; i++) {
        if (!source_running_follows(&b->disks[i]))
            continue;
        r = source_running_take_point(
            &b->disks[i], json_array_get(json_object_get(answer, "files"), buffer.disks[i].entry),
            err);
        if (!r)
            r = source_buffer_plan(&buffer, &b->disks[i], i, err);
    }
    source->paused_ns = json_field_number(answer, "paused_ns");
    if (!r && buffer.variables)
        r = source_buffer_take_variables(&buffer, source, err);
    b->has_moment = !r;
    source_buffer_close(&buffer);
    return r;
}

// ---- rounds ----

struct source_progress {
    uint64_t read_ns; // spent in all rounds
    uint64_t last;    // bytes of the last round, unless that was the first one
    unsigned setbacks, collisions;
};

static int source_running_refuse(const struct backup_reading *b, struct error *err)
{
    char size[32];
    return error_set(
        err, ENOBUFS,
        "the backup can't keep up with the guest's writes, and the remaining changes don't fit in "
        "the %s buffer. Increase --buffer (limited to half the free space in %s)%s",
        units_format_size(source_buffer_size(b->options), size, sizeof(size)),
        source_buffer_directory(b->options),
        b->options->slow_guest ? "" : ", or throttle the guest with --slow-guest");
}

// The rest is too large, and rounds don't make it smaller.
static int source_running_set_back(struct backup_source *source, struct source_progress *progress,
                                   struct error *err)
{
    struct backup_reading *b = source->reading;
    if (++progress->setbacks >= (b->options->slow_guest ? SLOWED_SETBACKS : SETBACKS))
        return source_running_refuse(b, err);
    if (!b->options->slow_guest)
        return 0;
    // The limit counts half blobs. So at a quarter of the rate, each round has at most half of the
    // one before.
    const uint64_t rate =
        (uint64_t)((unsigned __int128)source->read_bytes * NSEC_PER_SEC / (progress->read_ns | 1));
    if (!rate)
        return 0; // the next round will show the rate
    source->was_slowed = true;
    return source_running_limit(b, MAX(b->limit ? b->limit / 2 : rate / 4, LEAST_LIMIT), err);
}

// A replica's usual update is small enough for the buffer, so that each block is sent only once.
static bool source_running_skips_round(struct backup_source *source,
                                       const struct source_progress *progress)
{
    const struct backup_reading *b = source->reading;
    bool skips = source->is_for_replica && progress->last == UINT64_MAX;
    for (unsigned i = 0; i < b->config->disk_count; i++)
        skips &= !b->disks[i].is_whole;
    return skips &&
           backup_source_measure(source) <= MIN(SMALL_REST, source_buffer_size(b->options) / 2);
}

// Reads a round, plans the next one, and takes the backup's moment if the time has come.
static int source_running_step(struct backup_source *source, struct source_progress *progress,
                               struct error *err)
{
    const uint64_t began = clock_monotonic_ns();
    int r = 0;
    if (!source_running_skips_round(source, progress)) {
        r = backup_source_round(source, err);
        progress->read_ns += clock_monotonic_ns() - began;
        r = r ?: source_running_plan_round(source, err);
    }
    if (r)
        return r;
    const uint64_t rest = backup_source_measure(source);
    const uint64_t capacity = source_buffer_size(source->reading->options);
    const bool shrinks = rest < progress->last / 4 * 3;
    progress->last = rest;
    if (shrinks && rest > MIN(SMALL_REST, capacity / 2))
        return 0;
    if (rest > capacity)
        return source_running_set_back(source, progress, err);
    r = source_running_take_moment(source, err);
    const bool is_busy = r && error_is(err, "busy") && progress->collisions++ < COLLISIONS;
    if (!is_busy && !(r && error_is(err, "too-large")))
        return source_running_explain(r, err);
    *err = (struct error){0};
    r = is_busy ? 0 : source_running_set_back(source, progress, err);
    return r ? r : source_running_plan_round(source, err);
}

int source_running_copy(struct backup_source *source, struct error *err)
{
    struct backup_reading *b = source->reading;
    struct source_progress progress = {.last = UINT64_MAX};
    // If there can be no buffer, the backup fails before it has read for hours.
    struct source_buffer trial;
    int r = source_buffer_create(&trial, source, err);
    source_buffer_close(&trial);
    while (!r && !b->has_moment)
        r = source_running_step(source, &progress, err);
    if (b->limit) // after a failure, the limit ends automatically
        source_running_limit(b, 0, &(struct error){0});
    if (r)
        return r;
    source->buffered_bytes = backup_source_measure(source);
    return backup_source_round(source, err);
}
