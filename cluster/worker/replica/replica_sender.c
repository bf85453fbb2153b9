#include "cluster/worker/replica/replica_sender.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <sys/file.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/wait_ready.h"
#include "cluster/worker/replica/replica_files.h"
#include "cluster/worker/replica/replica_images.h"
#include "cluster/worker/replica/replica_job.h"
#include "cluster/worker/snapshot_op.h"
#include "devices/block/block_overlay.h"
#include "host/backups/backup_source.h"
#include "host/disks/managed_disks.h"
#include "host/machines/machine_client.h"
#include "migrate/disk_fingerprint.h"

enum { CONNECT_SECONDS = 3, FLUSH_BYTES = 256 << 10 };
#define BUFFER_BYTES (UINT64_C(1) << 30) // other operations wait while the machine fills the buffer

// The point in time that the current update captures.
struct replica_moment {
    uint64_t boottime_ns, time_ms;
};

struct replica_sender {
    struct replica_job job;
    struct replica_link link;
    uint8_t key[MIGRATE_COMPARE_KEY_SIZE];
    json_t *state; // the replica's, as last seen (replica_files.h); NULL: it's incomplete
    uint64_t confirmed_ns, time_ms, failing_ns, opening_ns, paused_ns; // see replica_sender.h
    uint64_t reported_ns;
    json_t *earlier_report; // of a previous process with this job, or NULL
    struct error problem;
    char missing_base[NAME_MAX + 1];
    unsigned broken_copies; // whole-disk copies that failed since the last successful update
    // The current update:
    struct snapshot_op op;
    struct backup_source source;
    struct replica_moment moment;
    uint64_t missing; // one bit for each file that has no contents on the replica
    bool is_whole;    // a disk has to be read completely
};

static void replica_sender_report(struct replica_sender *s)
{
    json_t *report = json_from_fields((struct json_field[]){
        {"confirmed_ns", json_integer(s->confirmed_ns)},
        {"time_ms", json_integer(s->time_ms)},
        {"problem", json_string(s->problem.message) ?: json_string(strerror(s->problem.code))},
        {"missing_base", json_string(s->missing_base)},
        {"failing_ns", json_integer(s->failing_ns)},
        {"opening_ns", json_integer(s->opening_ns)},
        {"sent_bytes", json_integer(s->link.sent_bytes)},
        {"paused_ns", json_integer(s->paused_ns)},
        {0}});
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        if (s->source.disks[i].is_deleted)
            json_set_change(report, "has_deleted_disk", true);
    if (s->is_whole)
        json_field_set_number(report, "percent",
                              MIN(99, s->source.read_bytes * 100 / (s->source.planned_bytes | 1)));
    replica_job_report(&s->job, report);
    s->reported_ns = clock_boottime_ns();
}

// Repeats a predecessor's report until this process has a result of its own.
static void replica_sender_report_opening(struct replica_sender *s, uint64_t since_ns)
{
    s->opening_ns = since_ns;
    if (s->reported_ns || !s->earlier_report) {
        replica_sender_report(s);
        return;
    }
    json_field_set_number(s->earlier_report, "opening_ns", since_ns);
    replica_job_report(&s->job, json_incref(s->earlier_report));
}

// ---- the connection ----

// The receiver may have to write a whole disk before it replies, so a long silence is only
// reported. TCP detects a host that has failed.
static int replica_sender_receive(struct replica_sender *s, struct replica_frame *frame,
                                  struct error *err)
{
    const uint64_t began_ns = clock_boottime_ns();
    if (replica_link_flush(&s->link, err))
        return -err->code;
    if (wait_ready(s->link.stream.fd, POLLIN, clock_monotonic_ns() + NSEC_PER_SEC) != 0) {
        error_set(&s->problem, ETIMEDOUT, "host '%s' or its storage is slow to respond",
                  json_field_text(s->job.request, "replica"));
        s->failing_ns = s->failing_ns ?: began_ns;
        replica_sender_report(s);
    }
    return replica_link_receive(&s->link, frame, UINT64_MAX, err);
}

// Waits for a frame of this type. *reply returns its JSON, unless `reply` is NULL.
static int replica_sender_await(struct replica_sender *s, enum replica_frame_type type,
                                json_t **reply, struct error *err)
{
    struct replica_frame frame = {0};
    int r = replica_sender_receive(s, &frame, err);
    json_auto_t *json = !r && frame.type == REPLICA_REPLY
                            ? json_loadb((const char *)s->link.payload, frame.length, 0, NULL)
                            : NULL;
    if (json_object_get(json, "error"))
        r = error_set(err, EREMOTEIO, "%s", json_field_text(json, "error"));
    else if (!r && (frame.type != type || (type == REPLICA_REPLY && !json)))
        r = error_set(err, EPROTO, "it sent an invalid response");
    if (r)
        return error_prefix(err, "host '%s'", json_field_text(s->job.request, "replica"));
    if (reply)
        *reply = json_incref(json);
    return 0;
}

static int replica_sender_connect(struct replica_sender *s, struct error *err)
{
    const json_t *job = s->job.request;
    const char *host = json_field_text(job, "replica"), *port = json_field_text(job, "port");
    if (s->link.stream.fd >= 0)
        return 0;
    if (!port[0])
        return error_set(
            err, ECONNREFUSED,
            "host '%s' isn't listening for replicas. Check its ferryd and its --migration-ports",
            host);
    const uint64_t deadline_ns = clock_monotonic_ns() + CONNECT_SECONDS * NSEC_PER_SEC;
    const int r = tls_stream_connect(&s->link.stream, json_field_text(job, "address"), port,
                                     deadline_ns, NULL);
    if (r)
        return error_set_errno(err, -r, "cannot reach host '%s' on TCP port %s", host, port);
    if (replica_link_secure(&s->link, job, false, err) ||
        replica_link_check_peer(&s->link, job, err)) {
        if (err->code == EIO) // GnuTLS's errors mustn't look like a failing drive
            err->code = EPROTO;
        return error_prefix(err, "host '%s'", host);
    }
    if (random_bytes(s->key, sizeof(s->key)) != 0)
        return error_set(err, EIO, "getrandom() failed");
    replica_link_queue_json(&s->link, REPLICA_HELLO,
                            json_pack("{s:i, s:O, s:O, s:O}", "version", REPLICA_VERSION, "machine",
                                      json_object_get(job, "machine"), "epoch",
                                      json_object_get(job, "epoch"), "contents",
                                      json_object_get(job, "contents")));
    replica_link_queue(
        &s->link, (struct replica_frame){.type = REPLICA_KEY, .length = sizeof(s->key)}, s->key);
    return replica_sender_await(s, REPLICA_REPLY, NULL, err);
}

// Queues a range, where NULL means zeroes, and sends the queue once it's long enough.
static int replica_sender_send(struct replica_sender *s, unsigned file, uint64_t offset,
                               const uint8_t *data, uint64_t length, struct error *err)
{
    replica_link_queue(
        &s->link, (struct replica_frame){data ? REPLICA_DATA : REPLICA_ZERO, file, offset, length},
        data);
    if (s->link.output.length < FLUSH_BYTES)
        return 0;
    // The receiver only interrupts an update to report an error.
    if (poll(&(struct pollfd){.fd = s->link.stream.fd, .events = POLLIN}, 1, 0) > 0)
        return replica_sender_await(s, REPLICA_DATA, NULL, err);
    return replica_link_flush(&s->link, err)
               ? error_prefix(err, "host '%s'", json_field_text(s->job.request, "replica"))
               : 0;
}

// ---- disks ----

enum block_action { BLOCK_SKIP, BLOCK_ZERO, BLOCK_SEND };

// `theirs` is the fingerprint of the replica's block, or NULL.
static enum block_action replica_sender_judge(const struct replica_sender *s, const uint8_t *block,
                                              const uint8_t *theirs)
{
    uint8_t ours[MIGRATE_FINGERPRINT_SIZE];
    if (theirs)
        disk_fingerprint(s->key, block, ours);
    if (theirs && memcmp(ours, theirs, sizeof(ours)) == 0)
        return BLOCK_SKIP;
    return bytes_are_zero(block, DIRTY_BLOCK_SIZE) ? BLOCK_ZERO : BLOCK_SEND;
}

// Receives the data from backup_source_copy(), which pads it with zeroes to whole blocks.
static int replica_sender_put(void *opaque, unsigned disk, uint64_t offset, const uint8_t *data,
                              uint64_t length, struct error *err)
{
    struct replica_sender *s = opaque;
    enum block_action actions[BACKUP_SOURCE_BLOB / DIRTY_BLOCK_SIZE];
    if (s->is_whole && clock_boottime_ns() - s->reported_ns > NSEC_PER_SEC / 2) {
        // A copy can take hours, so clear the old error unless the copy has failed repeatedly.
        if (s->broken_copies < 2) {
            s->problem = (struct error){0};
            s->failing_ns = 0;
        }
        replica_sender_report(s);
    }
    if (!data)
        return replica_sender_send(s, disk, offset, NULL, length, err);
    // In later rounds, the replica's image no longer shows what the update has already changed.
    const bool compares =
        s->source.rounds == 1 && s->source.disks[disk].why_everything && !(s->missing >> disk & 1);
    if (compares)
        replica_link_queue(&s->link, (struct replica_frame){REPLICA_COMPARE, disk, offset, length},
                           NULL);
    int r = compares ? replica_sender_await(s, REPLICA_FINGERPRINTS, NULL, err) : 0;
    const uint64_t count = howmany(length, DIRTY_BLOCK_SIZE);
    for (uint64_t i = 0; i < count; i++)
        actions[i] =
            replica_sender_judge(s, data + i * DIRTY_BLOCK_SIZE,
                                 compares ? s->link.payload + i * MIGRATE_FINGERPRINT_SIZE : NULL);
    for (uint64_t first = 0, end; first < count && !r; first = end) {
        for (end = first + 1; end < count && actions[end] == actions[first];)
            end++;
        const uint64_t at = first * DIRTY_BLOCK_SIZE;
        if (actions[first] != BLOCK_SKIP)
            r = replica_sender_send(s, disk, offset + at,
                                    actions[first] == BLOCK_SEND ? data + at : NULL,
                                    MIN(end * DIRTY_BLOCK_SIZE, length) - at, err);
    }
    return r;
}

// Measure the loss from just before the guest pauses, not from when the confirmation arrives.
static int replica_sender_note_moment(void *opaque, struct error *err)
{
    struct replica_sender *s = opaque;
    s->moment = (struct replica_moment){clock_boottime_ns(), clock_realtime_ns() / NSEC_PER_MSEC};
    return 0;
}

// ---- other files ----

static int replica_sender_open_file(const char *path, struct error *err)
{
    const int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY, 0);
    return fd < 0 ? error_set_errno(err, -fd, "cannot read '%s'", basename(path)) : fd;
}

static int replica_sender_send_file(struct replica_sender *s, unsigned file, int fd,
                                    struct error *err)
{
    static uint8_t buffer[FLUSH_BYTES];
    ssize_t n = 0;
    int r = 0;
    for (uint64_t at = 0; !r && (n = file_range_read(fd, buffer, sizeof(buffer), at)) > 0;
         at += (uint64_t)n)
        r = replica_sender_send(s, file, at, bytes_are_zero(buffer, (size_t)n) ? NULL : buffer,
                                (uint64_t)n, err);
    return n < 0 ? error_set_errno(err, (int)-n, "cannot read one of the machine's files") : r;
}

static int replica_sender_send_missing_files(struct replica_sender *s, struct error *err)
{
    const json_t *path;
    size_t i;
    json_array_foreach (json_object_get(s->job.request, "files"), i, path) {
        const unsigned file = REPLICA_FIRST_FILE + (unsigned)i;
        if (!(s->missing >> file & 1))
            continue;
        auto_close int fd = replica_sender_open_file(json_string_value(path), err);
        if (fd < 0 || replica_sender_send_file(s, file, fd, err))
            return -err->code;
    }
    return 0;
}

// ---- one update ----

// Returns the point in the disk's change map that the replica corresponds to, or NULL.
static const char *replica_sender_find_point(const struct replica_sender *s, unsigned disk)
{
    char uuid[UUID_TEXT_SIZE];
    const json_t *image =
        json_list_find(json_object_get(s->state, "images"), "uuid",
                       uuid_format(&s->op.config.disks[disk].identity.uuid, uuid));
    return json_string_value(json_object_get(image, "point"));
}

// Returns the request for replica_files_begin(), or NULL with an error.
static json_t *replica_sender_describe(struct replica_sender *s, struct error *err)
{
    json_auto_t *images = json_array(), *files = json_array();
    const json_t *path;
    char uuid[UUID_TEXT_SIZE];
    size_t i;
    for (unsigned disk = 0; disk < s->op.config.disk_count; disk++) {
        const struct disk_config *config = &s->op.config.disks[disk];
        const struct disk_identity *identity = &config->identity;
        if (config->no_backup)
            continue;
        // Counting is slow, and only a first copy needs the result.
        const uint64_t stored =
            replica_sender_find_point(s, disk) ? 0 : backup_source_count_data(&s->source, disk);
        json_array_append_new(
            images, json_pack("{s:i, s:s, s:s*, s:I, s:I, s:b, s:b, s:s, s:I}", "index", (int)disk,
                              "source", config->path, "base", s->source.disks[disk].base, "size",
                              (json_int_t)s->source.disks[disk].size, "stored", (json_int_t)stored,
                              "is_deleted", s->source.disks[disk].is_deleted, "is_base_missing",
                              s->source.disks[disk].is_base_missing, "uuid",
                              uuid_format(&identity->uuid, uuid), "branch",
                              (json_int_t)disk_identity_state(identity)));
    }
    json_array_foreach (json_object_get(s->job.request, "files"), i, path) {
        struct error why = {0};
        auto_close int fd = replica_sender_open_file(json_string_value(path), &why);
        const int64_t digest =
            fd < 0 ? fd : replica_image_identify(fd, json_string_value(path), &why);
        // The replica may have its copy already, so a lost ISO doesn't stop the updates.
        if (backup_source_is_gone(digest)) {
            json_array_append_new(files, json_null());
            continue;
        }
        if (digest < 0) {
            *err = why;
            return NULL;
        }
        json_array_append_new(files,
                              json_pack("{s:I, s:I}", "size", (json_int_t)lseek(fd, 0, SEEK_END),
                                        "digest", (json_int_t)digest));
    }
    return json_pack("{s:O, s:O}", "images", images, "files", files);
}

// Starts an update on the receiver, and learns what the replica has.
static int replica_sender_begin(struct replica_sender *s, struct error *err)
{
    json_auto_t *reply = NULL;
    json_auto_t *request = replica_sender_connect(s, err) ? NULL : replica_sender_describe(s, err);
    if (!request)
        return -err->code;
    replica_link_queue_json(&s->link, REPLICA_BEGIN, json_incref(request));
    if (replica_sender_await(s, REPLICA_REPLY, &reply, err))
        return -err->code;
    json_t *state = json_object_get(reply, "state");
    const uint64_t time_ms = json_field_number(state, "time_ms");
    if (time_ms < json_field_number(s->state, "time_ms")) // it lost an update that it had confirmed
        s->confirmed_ns = 0;
    if (!s->confirmed_ns)
        s->time_ms = time_ms;
    json_decref(s->state);
    s->state = json_incref(state);
    s->missing = json_field_number(reply, "missing");
    return 0;
}

static int replica_sender_plan(struct replica_sender *s, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < s->op.config.disk_count && !r; i++) {
        if (s->op.config.disks[i].no_backup)
            continue;
        r = backup_source_plan(&s->source, i, replica_sender_find_point(s, i), err);
        s->is_whole |= s->source.disks[i].why_everything != NULL;
    }
    return r;
}

static bool replica_sender_has_variables(const struct replica_sender *s, uint32_t digest)
{
    const json_t *stored = json_object_get(s->state, "variables");
    return stored && json_integer_value(stored) == digest;
}

static bool replica_sender_is_unchanged(const struct replica_sender *s)
{
    const char *path = s->op.config.firmware_vars;
    auto_close int variables = path ? replica_sender_open_file(path, NULL) : -1;
    return !s->missing && !backup_source_has_changes(&s->source) &&
           json_field_number(s->state, "epoch") == json_field_number(s->job.request, "epoch") &&
           json_array_size(json_object_get(s->state, "images")) ==
               (size_t)__builtin_popcountll(json_field_number(s->job.request, "copied")) &&
           replica_sender_has_variables(s, replica_files_digest(variables));
}

// Lets the machine run until the allowed loss has passed since the update's moment. If this fails,
// the machine keeps its earlier deadline, which is safe.
static void replica_sender_extend_deadline(const struct replica_sender *s)
{
    json_t *params = json_copy(json_object_get(s->job.request, "lease"));
    if (!params)
        return;
    json_object_set(params, "replica", json_object_get(s->job.request, "replica"));
    json_field_set_number(params, "confirmed_ns", s->moment.boottime_ns);
    control_client_call(s->op.client, "lease.confirm", params, NULL, 0, ACCESS_TIMEOUT_MS, NULL,
                        &(struct error){0});
}

// Senders take turns reading whole disks, so that a reboot doesn't overload the storage. Each
// receiving host has its own lock, so that a hung one doesn't block the others. Returns the lock.
static int replica_sender_await_turn(struct replica_sender *s)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%.*s%s.turn", (int)(basename(s->job.path) - s->job.path),
             s->job.path, json_field_text(s->job.request, "replica"));
    const int fd = path_open(path, O_RDONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    replica_sender_report(s);
    flock(fd, LOCK_EX);
    return fd;
}

// Returns a new list with the paths of the replica's images whose source is missing or truncated,
// or is a detached overlay whose base or map is damaged.
static json_t *replica_sender_list_lost(const struct replica_sender *s)
{
    json_t *lost = json_array();
    const json_t *image;
    size_t i;
    json_array_foreach (json_object_get(s->state, "images"), i, image) {
        const char *source = json_field_text(image, "source"),
                   *base = json_field_text(image, "base");
        const struct disk_config *disk = machine_config_find_path(&s->op.config, source);
        struct stat st;
        if (source[0] &&
            (stat(source, &st) != 0 || (uint64_t)st.st_size < json_field_number(image, "size") ||
             ((!disk || disk->no_backup) &&
              block_overlay_check_base(source, base, &(struct error){0}))))
            json_array_append(lost, json_object_get(image, "path"));
    }
    return lost;
}

static int replica_sender_copy(struct replica_sender *s, struct error *err)
{
    const struct backup_source_options options = {.buffer_size = BUFFER_BYTES,
                                                  .buffer_directory =
                                                      json_field_text(s->job.request, "pool"),
                                                  .freeze = replica_sender_note_moment,
                                                  .put = replica_sender_put,
                                                  .opaque = s};
    __attribute__((unused)) auto_close int turn = s->is_whole ? replica_sender_await_turn(s) : -1;
    int r =
        replica_sender_send_missing_files(s, err) ?: backup_source_copy(&s->source, &options, err);
    if (r == -ENOBUFS)
        return error_set(err, ENOBUFS,
                         "the guest writes faster than its changes can be sent, or this host's "
                         "pool is nearly full");
    s->paused_ns = MAX(s->paused_ns, s->source.paused_ns);
    const int variables = s->source.variables_fd;
    const uint32_t digest = replica_files_digest(variables);
    if (!r && variables >= 0 && !replica_sender_has_variables(s, digest))
        r = replica_sender_send_file(s, REPLICA_VARIABLES, variables, err);
    if (r)
        return r;
    json_t *points = json_array();
    for (unsigned i = 0; i < s->op.config.disk_count; i++)
        if (!s->op.config.disks[i].no_backup)
            json_array_append_new(points, json_string(s->source.disks[i].point));
    replica_link_queue_json(
        &s->link, REPLICA_COMMIT,
        json_pack("{s:o, s:I, s:o, s:I, s:I}", "lost", replica_sender_list_lost(s), "time_ms",
                  (json_int_t)s->moment.time_ms, "points", points, "variables", (json_int_t)digest,
                  "variables_size",
                  (json_int_t)(variables < 0 ? 0 : lseek(variables, 0, SEEK_END))));
    json_auto_t *reply = NULL;
    if (replica_sender_await(s, REPLICA_REPLY, &reply, err))
        return -err->code;
    json_decref(s->state);
    s->state = json_incref(json_object_get(reply, "state"));
    return 0;
}

// Checks that the process is the one that the job is about.
static int replica_sender_connect_machine(struct replica_sender *s, struct error *err)
{
    json_auto_t *query = NULL;
    if (snapshot_op_connect(&s->op, err) ||
        control_client_call(s->op.client, "query", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &query, err))
        return -err->code;
    if (!control_client_has_feature(s->op.client, "replica"))
        return error_set(
            err, ENOTSUP,
            "the machine was started by an older version of ferry. Restart or migrate it");
    if (json_field_number(json_object_get(query, "lease"), "epoch") !=
        json_field_number(s->job.request, "epoch"))
        return error_set(err, EAGAIN, "the machine is restarting");
    if (json_array_size(json_object_get(query, "disk_sizes")) != s->op.config.disk_count)
        return error_set(err, EAGAIN, "a disk is being added or removed");
    return 0;
}

static int replica_sender_bind(const struct replica_sender *s, struct error *err)
{
    // A stopped machine may still have an earlier replica's bindings, which a start would clear.
    const bool is_stale =
        !s->op.client && !json_field_flag(json_object_get(s->job.request, "expected"), "bound");
    int r = 0;
    for (unsigned i = 0; i < s->op.config.disk_count && !r; i++) {
        const struct disk_config *disk = &s->op.config.disks[i];
        if (disk->no_backup)
            continue;
        if (is_stale)
            r = disk_epoch_unbind(disk->path, err);
        r = r
                ?: managed_disk_bind(disk, s->source.disks[i].image_fd, s->source.disks[i].map_fd,
                                     s->op.client, err);
    }
    return r;
}

static int replica_sender_open(struct replica_sender *s, struct error *err)
{
    const json_t *job = s->job.request;
    struct machine_config *config = &s->op.config;
    int r = snapshot_op_open(&s->op, job, err);
    if (!r && json_object_get(job, "lease"))
        r = replica_sender_connect_machine(s, err);
    else if (!r) // connect first, because the source locks a stopped machine's disks
        r = snapshot_op_prepare_disks(&s->op, err) ?: replica_sender_connect(s, err);
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].no_backup = !(json_field_number(job, "copied") >> i & 1);
    r = r ?: backup_source_open(&s->source, &s->op.location.home, config, s->op.client, true, err);
    s->missing_base[0] = 0;
    for (unsigned i = 0; i < config->disk_count; i++)
        if (s->source.disks[i].is_base_missing)
            snprintf(s->missing_base, sizeof(s->missing_base), "%s",
                     basename(config->disks[i].base));
    return r ?: replica_sender_bind(s, err);
}

static int replica_sender_update(struct replica_sender *s, struct error *err)
{
    int r = replica_sender_open(s, err);
    s->opening_ns = 0;
    if (r)
        return r;
    replica_sender_report_opening(s, 0);
    // A guest that doesn't write has nothing to lose, even if the replica is unreachable.
    const int reached = replica_sender_begin(s, err);
    if (reached && !s->state)
        return reached;
    replica_sender_note_moment(s, NULL);
    r = replica_sender_plan(s, reached ? &(struct error){0} : err);
    const bool is_unchanged = !r && replica_sender_is_unchanged(s);
    if (is_unchanged)
        replica_sender_extend_deadline(s);
    if (reached || r)
        return reached ?: r;
    if (is_unchanged) {
        replica_link_queue(
            &s->link,
            (struct replica_frame){.type = REPLICA_UNCHANGED, .offset = s->moment.time_ms}, NULL);
        return replica_link_flush(&s->link, err);
    }
    r = replica_sender_copy(s, err);
    if (!r)
        replica_sender_extend_deadline(s);
    return r;
}

// Runs an update and reports its outcome. Returns whether it succeeded.
static bool replica_sender_try_update(struct replica_sender *s)
{
    struct error err = {0};
    replica_sender_report_opening(s, clock_boottime_ns()); // the last report if storage hangs
    s->source = (struct backup_source){0};
    s->missing = 0;
    const bool has_failed = replica_sender_update(s, &err) != 0;
    if (has_failed && err.code == EIO) // the receiver's and the link's errors have other codes
        error_append(
            &err, "If the drive has failed, stop the machine and run `ferry start --from-replica`");
    s->broken_copies = has_failed ? s->broken_copies + (s->is_whole && s->source.read_bytes) : 0;
    backup_source_close(&s->source);
    snapshot_op_close(&s->op);
    s->is_whole = false;
    s->problem = has_failed ? err : (struct error){0};
    s->failing_ns = has_failed ? s->failing_ns ?: clock_boottime_ns() : 0;
    if (has_failed) {
        replica_link_close(&s->link);
    } else {
        s->confirmed_ns = s->moment.boottime_ns;
        s->time_ms = s->moment.time_ms;
    }
    replica_sender_report(s);
    return !has_failed;
}

int replica_sender_run(json_t *request, struct error *err)
{
    static struct replica_sender sender = {.link.stream.fd = -1};
    struct replica_job *job = &sender.job;
    struct uuid machine;
    prctl(PR_SET_NAME, "ferry-replicate");
    signal(SIGPIPE, SIG_IGN);
    if (replica_job_open(job, json_field_text(request, "runtime_dir"),
                         json_field_text(request, "job"), "") ||
        !replica_job_claim(job, false) ||
        uuid_parse(json_field_text(job->request, "machine"), &machine))
        return 0;
    sender.earlier_report = replica_job_read_report(json_field_text(request, "runtime_dir"),
                                                    json_field_text(request, "job"), "");
    // This host may have kept the replica until it became the holder.
    replica_files_remove(json_field_text(job->request, "directory"),
                         json_object_get(job->request, "pools"), &machine, NULL,
                         &(struct error){0});
    const uint64_t interval_ns = json_field_number(job->request, "interval_ns");
    uint64_t retry_ns = 0;
    for (bool is_done = false; replica_job_is_current(job);) {
        const uint64_t began_ns = clock_boottime_ns();
        const bool has_succeeded = is_done || replica_sender_try_update(&sender);
        is_done = has_succeeded && !json_object_get(job->request, "lease");
        // A copy that keeps failing partway would otherwise wear out the replica's drive.
        const uint64_t longest_ns = sender.broken_copies > 2 ? 60 * NSEC_PER_SEC : interval_ns;
        retry_ns = has_succeeded ? 0 : MIN(2 * retry_ns + 100 * NSEC_PER_MSEC, longest_ns);
        const uint64_t next_ns =
            has_succeeded ? began_ns + interval_ns : clock_boottime_ns() + retry_ns;
        clock_sleep_ns(next_ns - MIN(next_ns, clock_boottime_ns()));
    }
    return 0;
}
