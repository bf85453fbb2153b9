#include "cluster/records/shared_view.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "base/ids.h"
#include "base/log.h"
#include "base/wait_ready.h"
#include "cluster/records/shared_view_sets.h"

enum {
    CATCH_UP_MS = 500,
    DOUBLINGS_MAX = 5, // backoff steps after a failed full read
    RESUMES_MAX = 3,   // consecutive silent watches before a full read
};
#define ANSWER_NS (3 * NSEC_PER_SEC) // timeout of a progress request on the watch
#define RETRY_NS  (200 * NSEC_PER_MSEC)
#define CHECK_NS  (60 * NSEC_PER_SEC)  // interval for checking an idle watch
#define ALL_NS    (300 * NSEC_PER_SEC) // how long a client host keeps an unfiltered view

// A generous estimate of the time that a new leader needs for one client host's connections.
#define HOST_TURN_NS (10 * NSEC_PER_MSEC)

// ---- the watch ----

static bool concerns_machines(enum record_kind kind)
{
    return kind == RECORD_SETTINGS || kind == RECORD_HOST || kind == RECORD_HOST_STATUS ||
           kind == RECORD_MACHINE || kind == RECORD_OWNER || kind == RECORD_TOMBSTONE;
}

// Whether this host's agent has to know a change of this record. New machines of other hosts count
// too, because this host's networks give them names.
static bool concerns_host(const struct shared_view *shared, const struct record_key *key)
{
    const char *host = atomic_load(&shared->host);
    const struct machine_entry *entry =
        key->kind == RECORD_OWNER ? record_view_machine(&shared->view, key->name) : NULL;
    if (key->kind == RECORD_HOST || key->kind == RECORD_HOST_STATUS) {
        // Ignore other client hosts if possible, or each of them would wake the agents of all
        // hosts. They can't fence this host, so they matter only for migrations and the cluster's
        // networks.
        const struct host_entry *other = record_view_host(&shared->view, key->name);
        return !host || !other || !other->host.client || strcmp(key->name, host) == 0 ||
               atomic_load(&shared->migrates) ||
               (shared->view.network_count && !shared->is_filtered);
    }
    // The cluster's networks depend on where their machines run, and on their tenants' limits.
    if (key->kind == RECORD_NETWORK || (entry && entry->machine.addresses) ||
        (key->kind == RECORD_TENANT && shared->view.network_count && !shared->is_filtered))
        return true;
    if (key->kind != RECORD_OWNER)
        return concerns_machines(key->kind);
    return host && entry &&
           (strcmp(entry->owner.host, host) == 0 ||
            strcmp(entry->owner.migration.target, host) == 0 ||
            strcmp(entry->owner.migration.source, host) == 0 ||
            strcmp(entry->owner.replica.host, host) == 0 ||
            (entry->owner.replica.host[0] && strcmp(entry->owner.holder.host, host) == 0));
}

static bool is_job_for_host(const struct shared_view *shared, const struct record_key *key)
{
    const char *host = atomic_load(&shared->host);
    size_t length = strcspn(key->name, "/");
    return key->kind == RECORD_IMAGE_JOB && host && strlen(host) == length &&
           memcmp(host, key->name, length) == 0;
}

static void report_operation(struct shared_view *shared, const struct record_key *key,
                             const struct store_key_value *kv)
{
    struct record record = {.key = *key};
    if (!shared->operation || record_decode(key->kind, kv->value, &record.value, NULL))
        return;
    record.value.mod = kv->mod_revision;
    shared->operation(shared->context, &record);
    record_free(key->kind, &record.value);
}

// Counts a change. `entry` is the machine if one of its records is replaced, else NULL.
static void shared_view_note_change(struct shared_view *shared, const struct machine_entry *entry)
{
    strcpy(shared->recent[shared->changes++ % SHARED_VIEW_RECENT],
           entry && entry->machine.mod ? entry->uuid : "");
}

// Each host answers the proofs of the others, also those of client hosts (storage_proofs.h).
static uint32_t shared_view_sum_storage(const struct shared_view *shared,
                                        const struct record_key *key)
{
    const struct host_entry *host =
        key->kind == RECORD_HOST ? record_view_host(&shared->view, key->name) : NULL;
    const char *text = host ? host->host.storage : NULL;
    return text ? crc32c(0, text, strlen(text)) : 0;
}

static int shared_view_take_event(struct shared_view *shared, uint8_t kind,
                                  const struct store_key_value *kv, struct error *err)
{
    struct record_key key;
    bool gone = kind == STORE_DELETE;
    if (record_key_parse(kv->key, &key))
        return 0; // ignore a kind of record that only a later version knows
    if (kind == PROTOCOL_EVENT_MIGRATES)
        return record_view_take(&shared->migrations, kv, err);
    if (kind == PROTOCOL_EVENT_MIGRATED)
        record_view_remove(&shared->migrations, &key);
    if (kind != STORE_PUT && !gone)
        return 0;
    // Remember that the machine no longer exists. If out of memory, shared_view_knows() just
    // returns false.
    if (gone && shared->is_filtered && (key.kind == RECORD_OWNER || key.kind == RECORD_TOMBSTONE))
        json_object_set_new(shared->absent, key.name, json_true());
    if (key.kind != RECORD_RENEWAL && key.kind != RECORD_MANAGER && key.kind != RECORD_LOAD)
        shared->changed_at = kv->mod_revision;
    bool replaces = !gone && (key.kind == RECORD_MACHINE || key.kind == RECORD_OWNER ||
                              key.kind == RECORD_TOMBSTONE);
    if (concerns_machines(key.kind))
        shared_view_note_change(shared,
                                replaces ? record_view_machine(&shared->view, key.name) : NULL);
    if (!gone && is_job_for_host(shared, &key))
        shared->image_jobs++;
    shared->backup_changes +=
        key.kind == RECORD_REPOSITORY || key.kind == RECORD_SCHEDULE || key.kind == RECORD_BACKUP;
    if (key.kind == RECORD_OPERATION) {
        if (!gone)
            report_operation(shared, &key, kv);
        return 0;
    }
    bool here = concerns_host(shared, &key);
    const size_t host_count = shared->view.host_count;
    const uint32_t storage = shared_view_sum_storage(shared, &key);
    int r = 0;
    shared_view_count(shared, &key, -1);
    if (gone)
        record_view_remove(&shared->view, &key);
    else
        r = record_view_take(&shared->view, kv, err);
    shared_view_count(shared, &key, 1);
    if (shared->view.host_count != host_count) // the rules of any machine may name that host
        shared->has_counts = false;
    shared->changes_here +=
        here || concerns_host(shared, &key) || storage != shared_view_sum_storage(shared, &key);
    return r;
}

// Takes one frame of the watch. It has all changes of some revisions, or says up to which revision
// there were none.
static int shared_view_take_frame(struct shared_view *shared, struct watch_frame frame,
                                  struct error *err)
{
    struct store_key_value kv;
    if (frame.status == STORE_COMPACTED)
        shared->resumes = 0;
    if (frame.status != STORE_OK)
        return error_set(err, EAGAIN, "store: %s", store_status_text(frame.status));
    int r = 0;
    while (!r && watch_frame_next(&frame, &kv))
        r = shared_view_take_event(shared, frame.kind, &kv, err);
    if (frame.bytes.failed)
        r = error_set(err, EBADMSG, "malformed event from the cluster store");
    shared->resumes = r ? 0 : RESUMES_MAX;
    shared->silent_since = clock_boottime_ns();
    if (!r)
        shared->view.revision = frame.through;
    return r;
}

// Takes what has arrived, without waiting.
static int take_changes(struct shared_view *shared, struct error *err)
{
    int r = 0;
    while (!r) {
        struct byte_reader payload;
        uint16_t type;
        r = store_client_next(shared->watch, 0, &type, &payload, err);
        if (!r && type == PROTOCOL_EVENTS)
            r = shared_view_take_frame(shared, watch_frame_open(payload), err);
    }
    if (r != -ETIMEDOUT)
        return r;
    // A member that has lost its power doesn't close the connection.
    if (shared->view.revision < shared->asked &&
        clock_boottime_ns() >= shared->silent_since + ANSWER_NS)
        return error_set(err, ETIMEDOUT, "the store watch isn't responding");
    return 0;
}

// ---- the thread ----

// What replaces the view when a watch starts.
struct fresh_view {
    struct record_view view, migrations;
    json_t *absent; // NULL: the view has all records
    bool has_jobs;  // this host has image jobs; only set for a filtered view
};

// Replaces the view, unless its read failed with the error `r`. Frees what isn't needed.
static int shared_view_replace(struct shared_view *shared, struct fresh_view *fresh, int r,
                               struct error *err)
{
    const struct fresh_view old = {
        .view = shared->view, .migrations = shared->migrations, .absent = shared->absent};
    // An etcd member that was paused can return an older state. Reject it, or changes that this
    // host has already seen would appear to be undone.
    if (!r && fresh->view.revision < old.view.revision &&
        fresh->view.settings.generation == old.view.settings.generation)
        r = error_set(err, EAGAIN, "the store revision went backward");
    if (!r) {
        pthread_rwlock_wrlock(&shared->lock);
        shared->view = fresh->view;
        shared->migrations = fresh->migrations;
        shared->absent = fresh->absent;
        shared->is_filtered = fresh->absent != NULL;
        shared->changed_at = shared->view.revision;
        shared_view_note_change(shared, NULL);
        shared->changes_here++;
        shared->image_jobs += !shared->is_filtered || fresh->has_jobs;
        shared->backup_changes++;
        shared->rereads++;
        shared->has_counts = false;
        shared_view_drop_sets(shared);
        pthread_rwlock_unlock(&shared->lock);
        *fresh = old;
        record_client_learn(&shared->records, &shared->view, err);
        shared->resumes = RESUMES_MAX;
    }
    record_view_free(&fresh->view);
    record_view_free(&fresh->migrations);
    json_decref(fresh->absent);
    shared->failures = r ? shared->failures + 1 : 0;
    return r;
}

static int shared_view_read_all(struct shared_view *shared, struct error *err)
{
    struct fresh_view fresh = {0};
    int r = record_client_read(&shared->records, &fresh.view, err);
    return shared_view_replace(shared, &fresh, r, err);
}

static void shared_view_end_watch(struct shared_view *shared)
{
    store_client_destroy(shared->watch);
    shared->watch = NULL;
}

static int fresh_view_take_filtered(struct fresh_view *fresh, struct watch_frame *frame,
                                    const json_t *machines, struct error *err)
{
    struct store_key_value kv;
    const json_t *uuid;
    size_t at;
    fresh->absent = json_object();
    int r = fresh->absent ? 0 : error_set(err, ENOMEM, "out of memory");
    json_array_foreach (machines, at, uuid)
        json_object_set_new(fresh->absent, json_string_value(uuid), json_true());
    fresh->view.revision = frame->through;
    while (!r && watch_frame_next(frame, &kv)) {
        struct record_key key;
        if (record_key_parse(kv.key, &key))
            continue;
        fresh->has_jobs |= key.kind == RECORD_IMAGE_JOB;
        if (frame->kind == STORE_PUT)
            r = record_view_take(&fresh->view, &kv, err);
        else if (frame->kind == PROTOCOL_EVENT_MIGRATES)
            r = record_view_take(&fresh->migrations, &kv, err);
    }
    if (!r && frame->bytes.failed)
        r = error_set(err, EBADMSG, "cannot decode records from the store");
    return r;
}

// Starts a filtered watch of this host's records. Returns -EINVAL if the member refuses the filter.
static int shared_view_watch_filtered(struct shared_view *shared, struct error *err)
{
    struct fresh_view fresh = {0};
    struct byte_reader state;
    pthread_mutex_lock(&shared->progress);
    json_auto_t *machines = json_deep_copy(shared->machines);
    pthread_mutex_unlock(&shared->progress);
    int r = record_client_watch_filtered(&shared->records, atomic_load(&shared->host), machines,
                                         &shared->watch, &state, err);
    if (r == -EINVAL)
        return r;
    if (r)
        return shared_view_replace(shared, &fresh, r, err);
    struct watch_frame frame = watch_frame_open(state);
    r = fresh_view_take_filtered(&fresh, &frame, machines, err);
    if (!r)
        shared->client_hosts = byte_reader_u32(&frame.bytes);
    return shared_view_replace(shared, &fresh, r, err);
}

static bool shared_view_may_filter(const struct shared_view *shared)
{
    return shared->records.without_renewals && atomic_load(&shared->host);
}

static bool shared_view_filter_is_enough(const struct shared_view *shared)
{
    return shared_view_may_filter(shared) && clock_boottime_ns() >= atomic_load(&shared->all_until);
}

static bool shared_view_has_right_watch(struct shared_view *shared)
{
    const json_t *uuid;
    size_t i;
    bool right = shared_view_filter_is_enough(shared);
    if (!shared->is_filtered)
        return !right || shared->filter_refused;
    pthread_mutex_lock(&shared->progress);
    json_array_foreach (shared->machines, i, uuid)
        right = right && shared_view_knows(shared, json_string_value(uuid));
    pthread_mutex_unlock(&shared->progress);
    return right;
}

// Returns 1 if a new watch of all records can resume where the last watch ended, 0 if not, or an
// error. Client hosts resume, because many of them lose their watches together with the leader.
static int shared_view_may_resume(struct shared_view *shared, struct error *err)
{
    const struct settings_record *known = &shared->view.settings;
    struct record now;
    uint64_t revision = 0;
    if (!shared->records.without_renewals || !shared->resumes || shared->is_filtered)
        return 0;
    int r = record_client_get(&shared->records, RECORD_SETTINGS, "", &now, err);
    if (!r)
        r = record_client_revision(&shared->records, &revision, err);
    if (r)
        return r;
    shared->resumes--;
    return revision >= shared->view.revision &&
           now.value.settings.generation == known->generation &&
           strcmp(now.value.settings.cluster, known->cluster) == 0;
}

static int shared_view_watch_all(struct shared_view *shared, struct error *err)
{
    int r = shared_view_may_resume(shared, err);
    if (r == 0)
        r = shared_view_read_all(shared, err);
    if (r < 0)
        return r;
    // If the watch can't be started, the thread's loop tries again soon.
    record_client_watch(&shared->records, shared->view.revision + 1, &shared->watch, err);
    return 0;
}

static int shared_view_connect(struct shared_view *shared, struct error *err)
{
    // The agent needs its filtered view first, even if other threads wait for all records.
    bool filtered = shared_view_filter_is_enough(shared) ||
                    (shared_view_may_filter(shared) && (shared->is_filtered || !shared->resumes));
    int r = filtered ? shared_view_watch_filtered(shared, err) : 0;
    shared->filter_refused = r == -EINVAL;
    if (!filtered || shared->filter_refused)
        r = shared_view_watch_all(shared, err);
    shared->asked = 0;
    if (!r && shared->watch)
        record_client_close(&shared->records);
    return r;
}

static void learn_time(struct shared_view *shared)
{
    const char *host = atomic_load(&shared->host);
    if (!host)
        return;
    common_clock_learn(&shared->clock, &shared->view, host, clock_boottime_ns(),
                       clock_realtime_ns() / NSEC_PER_MSEC);
    long error = shared->clock.error_ms;
    if (error && !atomic_load(&shared->clock_error))
        log_warning("this host's clock is %ld s %s most other hosts. Correct it with timedatectl",
                    labs(error) / 1000, error > 0 ? "ahead of" : "behind");
    atomic_store(&shared->clock_error, error);
    atomic_store(&shared->clock_offset, shared->clock.offset_ms);
}

// Tells the other threads up to which revision the view is complete. 0: it isn't.
static void shared_view_publish(struct shared_view *shared, uint64_t through,
                                const bool changed[SHARED_VIEW_FOLLOWERS])
{
    pthread_mutex_lock(&shared->progress);
    shared->through = through;
    shared->has_all = !shared->is_filtered;
    shared->generation = shared->view.settings.generation;
    pthread_cond_broadcast(&shared->progressed);
    for (int i = 0; i < SHARED_VIEW_FOLLOWERS; i++)
        if (changed[i] && shared->followers[i])
            sleeper_wake(shared->followers[i]);
    pthread_mutex_unlock(&shared->progress);
}

static void shared_view_ask(struct shared_view *shared, uint64_t revision)
{
    if (shared->asked <= shared->view.revision)
        shared->silent_since = clock_boottime_ns();
    shared->asked = revision;
    store_client_ask_progress(shared->watch, revision);
}

// Without renewals, the watch delivers nothing for most revisions. So a progress report is
// requested when a thread waits for a revision.
static void ask_for_wanted(struct shared_view *shared)
{
    pthread_mutex_lock(&shared->progress);
    uint64_t wanted = shared->wanted;
    shared->wanted = 0;
    pthread_mutex_unlock(&shared->progress);
    if (wanted && shared->watch)
        shared_view_ask(shared, wanted);
}

// After a power failure, thousands of client hosts may want all records at the same time. Those
// that don't get them in time retry with exponential backoff and jitter.
static uint64_t shared_view_retry_ns(const struct shared_view *shared)
{
    uint64_t random = 0;
    if (!shared->records.without_renewals || !shared->failures ||
        random_bytes(&random, sizeof(random)))
        return RETRY_NS;
    return RETRY_NS + random % (RETRY_NS << (shared->failures < DOUBLINGS_MAX ? shared->failures
                                                                              : DOUBLINGS_MAX));
}

static void shared_view_init(struct shared_view *shared, const struct record_client *records)
{
    pthread_rwlockattr_t attributes;
    shared->records = *records;
    record_view_init(&shared->view);
    // Prefer writers. Otherwise a steady stream of readers would keep the view from being updated.
    pthread_rwlockattr_init(&attributes);
    pthread_rwlockattr_setkind_np(&attributes, PTHREAD_RWLOCK_PREFER_WRITER_NONRECURSIVE_NP);
    pthread_rwlock_init(&shared->lock, &attributes);
    pthread_rwlockattr_destroy(&attributes);
    pthread_mutex_init(&shared->progress, NULL);
    pthread_cond_init(&shared->progressed, NULL);
}

static void shared_view_free(struct shared_view *shared)
{
    shared_view_end_watch(shared);
    record_client_close(&shared->records);
    record_view_free(&shared->view);
    record_view_free(&shared->migrations);
    json_decref(shared->absent);
    json_decref(shared->machines);
    json_decref(shared->counts.doubtful);
    json_decref(shared->sets);
    pthread_cond_destroy(&shared->progressed);
    pthread_mutex_destroy(&shared->progress);
    pthread_rwlock_destroy(&shared->lock);
}

// ---- switching between filtered and unfiltered views ----

// A read can wait long for its turn, and the agent needs the records meanwhile. So another thread
// reads the next view, which replaces the current view when its watch has caught up.
struct successor {
    struct shared_view next;
    const struct sleeper *sleeper; // of the view's thread
    pthread_t reader;
    atomic_bool is_read; // also set after a failure; then `next` has no watch
    bool joined;
};

static void *successor_read(void *opaque)
{
    struct successor *successor = opaque;
    struct error err = {0};
    if (shared_view_connect(&successor->next, &err))
        shared_view_end_watch(&successor->next);
    atomic_store(&successor->is_read, true);
    sleeper_wake(successor->sleeper);
    return NULL;
}

static void successor_end(struct shared_view *shared)
{
    if (!shared->successor->joined)
        pthread_join(shared->successor->reader, NULL);
    shared_view_free(&shared->successor->next);
    free(shared->successor);
    shared->successor = NULL;
}

// Starts the thread that reads the next view. After a failure, follow_store() tries again soon.
static void successor_begin(struct shared_view *shared)
{
    struct successor *successor = shared->successor = calloc(1, sizeof(*successor));
    if (!successor)
        return;
    struct shared_view *next = &successor->next;
    shared_view_init(next, &shared->records);
    next->records.client = NULL;
    next->host = shared_view_filter_is_enough(shared) ? atomic_load(&shared->host) : NULL;
    pthread_mutex_lock(&shared->progress);
    next->machines = json_deep_copy(shared->machines);
    pthread_mutex_unlock(&shared->progress);
    successor->sleeper = &shared->thread.sleeper;
    successor->joined = pthread_create(&successor->reader, NULL, successor_read, successor) != 0;
    if (successor->joined)
        successor_end(shared);
}

static int successor_take_over(struct shared_view *shared, struct shared_view *next,
                               struct error *err)
{
    struct fresh_view fresh = {next->view, next->migrations, next->absent, next->image_jobs != 0};
    next->view = next->migrations = (struct record_view){0};
    next->absent = NULL;
    int r = shared_view_replace(shared, &fresh, 0, err);
    if (r)
        return r;
    shared_view_end_watch(shared);
    shared->watch = next->watch;
    next->watch = NULL;
    shared->filter_refused = next->filter_refused;
    shared->client_hosts = shared->is_filtered ? next->client_hosts : shared->client_hosts;
    shared->silent_since = clock_boottime_ns();
    if (shared->asked > shared->view.revision)
        shared_view_ask(shared, shared->asked);
    return 0;
}

// Switches to the successor once it is read and has caught up. Never blocks.
static void successor_continue(struct shared_view *shared)
{
    struct successor *successor = shared->successor;
    struct shared_view *next = &successor->next;
    struct error err = {0};
    if (!atomic_load(&successor->is_read))
        return;
    if (!successor->joined) {
        pthread_join(successor->reader, NULL);
        successor->joined = true;
        if (next->watch)
            sleeper_add(&shared->thread.sleeper, store_client_descriptor(next->watch));
    }
    bool good = next->watch && !take_changes(next, &err) &&
                next->view.settings.generation == shared->view.settings.generation;
    if (good && next->view.revision < shared->view.revision) {
        if (next->asked < shared->view.revision)
            shared_view_ask(next, shared->view.revision);
        return;
    }
    if (!good || successor_take_over(shared, next, &err)) {
        shared->failures++;
        shared->successor_after = clock_boottime_ns() + shared_view_retry_ns(shared);
    }
    successor_end(shared);
}

// ---- the thread's loop ----

static void shared_view_update(struct shared_view *shared)
{
    struct error err = {0};
    uint64_t before = shared->changes, before_here = shared->changes_here;
    uint64_t image_jobs = shared->image_jobs, changed_at = shared->changed_at;
    uint64_t backup_changes = shared->backup_changes;
    int r = 0;
    if (shared->successor)
        successor_continue(shared);
    if (!shared->watch) {
        r = shared_view_connect(shared, &err);
        if (!r && shared->watch)
            sleeper_add(&shared->thread.sleeper, store_client_descriptor(shared->watch));
    }
    ask_for_wanted(shared);
    pthread_rwlock_wrlock(&shared->lock);
    if (!r && shared->watch)
        r = take_changes(shared, &err);
    learn_time(shared);
    pthread_rwlock_unlock(&shared->lock);
    const bool changed[] = {[FOLLOWS_HOST] = shared->changes_here != before_here,
                            [FOLLOWS_ALL] = shared->changes != before,
                            [FOLLOWS_IMAGE_JOBS] = shared->image_jobs != image_jobs,
                            [FOLLOWS_RECORDS] = shared->changed_at != changed_at,
                            [FOLLOWS_VERDICTS] = shared->changed_at != changed_at,
                            [FOLLOWS_BACKUPS] = shared->backup_changes != backup_changes};
    shared_view_publish(shared, r ? 0 : shared->view.revision, changed);
    if (r)
        shared_view_end_watch(shared);
}

// All client hosts lose their watches with the leader. Their renewals are more urgent, so the
// watches reconnect at different times. A thread that needs the view ends the pause.
static void shared_view_await_turn(struct shared_view *shared)
{
    uint64_t random = 0, most = shared->client_hosts * HOST_TURN_NS;
    most = most < shared->view.settings.lease_ns ? most : shared->view.settings.lease_ns;
    if (most && !random_bytes(&random, sizeof(random)))
        sleeper_sleep(&shared->thread.sleeper, clock_boottime_ns() + random % most);
}

static void *follow_store(void *opaque)
{
    struct shared_view *shared = opaque;
    while (!atomic_load(&shared->thread.stop)) {
        bool followed = shared->watch;
        shared_view_update(shared);
        if (followed && !shared->watch) { // the watch has closed
            shared_view_await_turn(shared);
            continue;
        }
        bool right = shared->watch && shared_view_has_right_watch(shared);
        if (shared->watch && !right && !shared->successor &&
            clock_boottime_ns() >= shared->successor_after)
            successor_begin(shared);
        bool asks = shared->watch && shared->view.revision < shared->asked;
        uint64_t until = shared->silent_since + ANSWER_NS;
        if (!asks)
            until = clock_boottime_ns() + (right ? CHECK_NS : shared_view_retry_ns(shared));
        sleeper_sleep(&shared->thread.sleeper, until);
    }
    if (shared->successor)
        successor_end(shared);
    return NULL;
}

int shared_view_start(struct shared_view *shared, const struct record_client *records,
                      struct error *err)
{
    shared_view_init(shared, records);
    return sleeping_thread_start(&shared->thread, follow_store, shared, "the store watcher thread",
                                 err);
}

void shared_view_stop(struct shared_view *shared)
{
    if (!shared->thread.running)
        return;
    sleeping_thread_stop(&shared->thread);
    shared_view_free(shared);
}

// ---- other threads ----

void shared_view_set_follower(struct shared_view *shared, enum shared_view_follower which,
                              const struct sleeper *sleeper)
{
    pthread_mutex_lock(&shared->progress);
    shared->followers[which] = sleeper;
    pthread_mutex_unlock(&shared->progress);
}

void shared_view_report_operations(struct shared_view *shared,
                                   void (*operation)(void *context, const struct record *record),
                                   void *context)
{
    pthread_rwlock_wrlock(&shared->lock);
    shared->operation = operation;
    shared->context = context;
    pthread_rwlock_unlock(&shared->lock);
}

void shared_view_follow_machines(struct shared_view *shared, json_t *uuids)
{
    bool any = json_array_size(uuids);
    pthread_mutex_lock(&shared->progress);
    json_decref(shared->machines);
    shared->machines = uuids;
    pthread_mutex_unlock(&shared->progress);
    if (any)
        sleeper_wake(&shared->thread.sleeper);
}

void shared_view_follow_all(struct shared_view *shared)
{
    uint64_t now = clock_boottime_ns();
    if (atomic_exchange(&shared->all_until, now + ALL_NS) <= now + NSEC_PER_SEC)
        sleeper_wake(&shared->thread.sleeper);
}

bool shared_view_knows(const struct shared_view *shared, const char *uuid)
{
    return !shared->is_filtered || record_view_machine(&shared->view, uuid) ||
           json_object_get(shared->absent, uuid);
}

const char *shared_view_changed_machine(const struct shared_view *shared, uint64_t number)
{
    const char *uuid = shared->recent[number % SHARED_VIEW_RECENT];
    return shared->changes - number <= SHARED_VIEW_RECENT && uuid[0] ? uuid : NULL;
}

// Waits until the view has reached the store's current revision.
static int await_present(struct shared_view *shared, struct record_client *records,
                         const struct record_view *last, bool all, struct error *err)
{
    uint64_t revision, limit;
    if (!shared->thread.running)
        return error_set(err, EBUSY, "ferryd isn't watching the store");
    if (all)
        shared_view_follow_all(shared);
    int r = record_client_revision(records, &revision, err);
    if (r)
        return r;
    limit = clock_monotonic_ns() + CATCH_UP_MS * NSEC_PER_MSEC;
    pthread_mutex_lock(&shared->progress);
    // A stale read may be older than the caller's own changes. After a restore, revisions aren't
    // comparable.
    if (revision < last->revision && last->settings.generation == shared->generation)
        revision = last->revision;
    if (shared->records.without_renewals && shared->through < revision) {
        shared->wanted = revision > shared->wanted ? revision : shared->wanted;
        sleeper_wake(&shared->thread.sleeper);
    }
    while (!r && (!shared->through || shared->through < revision || (all && !shared->has_all)))
        r = wait_condition(&shared->progressed, &shared->progress, limit) ? 0 : -ETIMEDOUT;
    pthread_mutex_unlock(&shared->progress);
    return r ? error_set(err, EBUSY, "ferryd hasn't caught up with the store yet") : 0;
}

static int shared_view_lock(struct shared_view *shared, struct record_client *records,
                            struct record_view *view, bool all, int (*lock)(pthread_rwlock_t *lock),
                            struct error *err)
{
    int r = await_present(shared, records, view, all, err);
    if (r)
        return r;
    lock(&shared->lock);
    if (all && shared->is_filtered) {
        pthread_rwlock_unlock(&shared->lock);
        return error_set(err, EBUSY, "ferryd is still loading records from the store");
    }
    *view = shared->view;
    return 0;
}

int shared_view_begin(struct shared_view *shared, struct record_client *records,
                      struct record_view *view, struct error *err)
{
    return shared_view_lock(shared, records, view, true, pthread_rwlock_rdlock, err);
}

int shared_view_begin_alone(struct shared_view *shared, struct record_client *records,
                            struct record_view *view, struct error *err)
{
    return shared_view_lock(shared, records, view, true, pthread_rwlock_wrlock, err);
}

int shared_view_begin_filtered(struct shared_view *shared, struct record_client *records,
                               struct record_view *view, struct error *err)
{
    return shared_view_lock(shared, records, view, false, pthread_rwlock_rdlock, err);
}

void shared_view_end(struct shared_view *shared)
{
    pthread_rwlock_unlock(&shared->lock);
}
