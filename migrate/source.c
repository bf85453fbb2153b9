#include "migrate/source.h"

#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/filter/thread_filter.h"
#include "base/ids.h"
#include "base/log.h"
#include "migrate/source_internal.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_state.h"

enum { WATCHDOG_MS = 100 };

const char *const source_phase_names[] = {
    "connecting", "preparing", "rounds", "frozen",   "asking",
    "committing", "completed", "failed", "in-doubt",
};

// ---- phases ----

void source_set_phase(struct migration_source *s, enum phase phase)
{
    pthread_mutex_lock(&s->lock);
    s->phase = phase;
    pthread_mutex_unlock(&s->lock);
    log_info("migration: %s", source_phase_names[phase]);
}

// -errno and the reason if the migration was canceled or a time limit has passed; 0 otherwise.
int source_interruption(struct migration_source *s, struct error *err)
{
    pthread_mutex_lock(&s->lock);
    bool cancelled = s->cancelled, timed_out = s->timed_out, frozen = s->phase >= PHASE_FROZEN;
    pthread_mutex_unlock(&s->lock);
    if (timed_out && frozen)
        return error_set(err, ETIMEDOUT, "the destination timed out during switchover");
    if (timed_out)
        return source_explain_failure(s, true, err);
    if (cancelled && atomic_load(&s->abandoned))
        return error_set(err, ECANCELED,
                         "the machine stopped during the migration (see `ferry why`)");
    return cancelled ? error_set(err, ECANCELED, "cancelled") : 0;
}

static void cut_connections(struct migration_source *s)
{
    send_rate_cancel(&s->snapshot_rate);
    channel_shutdown(&s->control);
    channel_shutdown(&s->network);
    for (unsigned i = 0; i < MIGRATE_STREAMS_LIMIT; i++)
        channel_shutdown(&s->data[i]);
}

// ---- the switch ----

struct freeze_call {
    struct migration_source *source;
    struct error *err;
    int result;
};

static void source_freeze_on_main(void *opaque)
{
    struct freeze_call *call = opaque;
    struct migration_source *s = call->source;
    pthread_mutex_lock(&s->lock);
    s->frozen_ns = clock_monotonic_ns();
    pthread_mutex_unlock(&s->lock);
    call->result = machine_freeze(s->machine, &s->was_running, call->err);
    s->frozen = call->result == 0;
    s->clock_read_ns = clock_boottime_ns(); // first, because it is read before the state is saved
    if (!s->frozen)
        return;
    machine_announce_stop(s->machine);
    call->result = machine_state_save(s->machine, &s->state, call->err);
}

static void release_on_main(void *opaque)
{
    struct freeze_call *call = opaque;
    struct migration_source *s = call->source;
    call->result = machine_disks_release(s->machine, call->err);
    s->disks_released = call->result == 0;
    // If this host never learns the outcome, its copies must not be mistaken for the machine's
    // disks.
    if (s->disks_released)
        call->result = machine_disks_complete(s->machine, s->new_disks, call->err);
}

static int source_freeze(struct migration_source *s, struct error *err)
{
    struct freeze_call call = {.source = s, .err = err};
    // Includes everything that was written up to the last run of the last vCPU. The state is sent
    // first because it takes longest to load.
    byte_writer_u32(&s->state, s->round + 1);
    byte_writer_u8(&s->state, 0); // running: known after the freeze
    loop_call(s->main, source_freeze_on_main, &call);
    if (call.result < 0)
        return call.result;
    s->state.data[4] = s->was_running;
    return dirty_log_read(&s->log, &s->pages, err);
}

static int release_disks(struct migration_source *s, struct error *err)
{
    struct freeze_call call = {.source = s, .err = err};
    loop_call(s->main, release_on_main, &call);
    return call.result;
}

// The guest's clock must advance by the time for which it was stopped. Each host measures its own
// part, because the hosts' dates may differ.
static int send_paused_time(struct migration_source *s, struct error *err)
{
    uint8_t bytes[8];
    struct byte_writer w;
    byte_writer_init_fixed(&w, bytes, sizeof(bytes));
    byte_writer_u64(&w, clock_boottime_ns() - s->clock_read_ns + s->round_trip_ns / 2);
    return source_send(s, MIGRATE_PAUSED, &w, err);
}

static int send_rest(struct migration_source *s, struct error *err)
{
    struct byte_writer frame = {0};
    // Behind the last round, PAUSED would wait in the link's queues for an unknown time.
    int rc = send_paused_time(s, err);
    if (rc == 0)
        rc = source_send_round(s, false, err);
    if (rc == 0)
        rc = source_send(s, MIGRATE_STATE, &s->state, err);
    if (rc == 0)
        rc = source_wait_round_done(s, err);
    if (rc == 0)
        rc = source_expect(s, MIGRATE_LOADED, &frame, err);
    s->loaded_ns = clock_boottime_ns();
    byte_writer_free(&frame);
    return rc;
}

static int switch_over(struct migration_source *s, struct error *err)
{
    int rc = source_freeze(s, err);
    source_set_phase(s, PHASE_FROZEN);
    if (rc == 0)
        rc = source_check_frozen_disks(s, err);
    if (rc == 0)
        rc = send_rest(s, err);
    if (rc == 0)
        rc = release_disks(s, err);
    if (rc == 0)
        rc = source_commit(s, err);
    return rc;
}

// ---- the end ----

static void source_record(const struct migration_source *s, enum migration_outcome outcome)
{
    const struct migration_recorder *recorder = &s->listener.recorder;
    if (recorder->settled)
        recorder->settled(recorder->opaque, &s->params, outcome);
}

// Main thread. The machine resumes here after a failure, stops for good after a success, or stays
// paused if the outcome is unknown.
static void settle_on_main(void *opaque)
{
    struct migration_source *s = opaque;
    struct error err = {0};
    bool is_in_doubt = s->phase == PHASE_IN_DOUBT;
    source_networks_settle(s);
    source_commands_settle(s);
    if (s->result == 0) {
        machine_disks_disown(s->machine, s->new_disks | s->equal_disks);
        source_record(s, MIGRATION_OUTCOME_LEFT);
        machine_migrated(s->machine);
    } else if (is_in_doubt) {
        machine_set_doubt(s->machine, true);
        machine_unfreeze(s->machine, false);
    } else if (s->frozen) {
        if (s->disks_released && machine_disks_acquire(s->machine, &err) < 0) {
            log_error("migration failed and the machine remains paused: %s", err.message);
            error_prefix(
                &s->err,
                "the machine remains paused because its disk locks couldn't be reacquired (%s)",
                err.message);
            is_in_doubt = true;
            machine_set_doubt(s->machine, true);
            machine_unfreeze(s->machine, false);
        } else {
            machine_unfreeze(s->machine, s->was_running);
        }
    }
    if (s->result < 0) // the guest has already resumed, so it doesn't wait for the sync
        source_record(s, is_in_doubt ? MIGRATION_OUTCOME_UNKNOWN : MIGRATION_OUTCOME_STAYED);
    machine_disks_unmark(s->machine);
    disk_sender_untrack(s->disk_sender);
    if (s->result < 0 && s->log_started) // the guest may change its memslots once it's released
        dirty_log_stop(&s->log);
    if (s->held)
        machine_hold(s->machine, false);
    s->held = false;
}

static void notify_target(struct migration_source *s)
{
    struct byte_writer w = {0};
    byte_writer_string(&w, s->err.message);
    channel_set_limit(&s->control, NSEC_PER_SEC);
    channel_send_frame(&s->control, MIGRATE_ABORT, &w);
    byte_writer_free(&w);
}

static void *source_main(void *opaque)
{
    struct migration_source *s = opaque;
    pthread_setname_np(pthread_self(), "migrate");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    int rc = source_prepare(s, &s->err);
    if (rc == 0)
        rc = source_run_rounds(s, &s->err);
    if (rc == 0)
        rc = switch_over(s, &s->err);
    s->result = rc;
    uint64_t now = clock_monotonic_ns();
    machine_throttle(s->machine, 0);
    // No pass is under way while the guest is frozen, so this waits only beside a running guest.
    write_back_free(s->write_back);
    // The guest comes first: it is waiting, the cleanup is not.
    if (rc == 0)
        source_networks_pass_frames(s, false);
    loop_call(s->main, settle_on_main, s);
    if (rc == 0)
        source_networks_pass_frames(s, true);
    if (rc < 0 && s->phase != PHASE_IN_DOUBT && s->control.fd >= 0)
        notify_target(s);
    snapshot_carrier_finish(&s->params.snapshots, rc == 0);
    if (rc == 0 && s->log_started)
        dirty_log_stop(&s->log);
    pthread_mutex_lock(&s->lock);
    s->finished_ns = now;
    if (rc == 0 && s->was_running) // the guest ran while STARTED was on its way
        s->downtime_ns = now - s->frozen_ns - MIN(s->round_trip_ns, now - s->frozen_ns) / 2;
    pthread_mutex_unlock(&s->lock);
    if (rc == 0)
        source_send_result(s);
    if (rc == 0)
        log_info("migration: completed; downtime %" PRIu64 " us", s->downtime_ns / NSEC_PER_USEC);
    else
        log_error("migration: %s", s->err.message);
    if (s->params.tls) // no handshake follows
        tls_credentials_end_signing(s->params.tls);
    uv_async_send(s->finished);
    return NULL;
}

// Rounds and waits have limits on silence. The watchdog is for peers that are slow without being
// silent.
static void on_watchdog(uv_timer_t *watchdog)
{
    struct migration_source *s = watchdog->data;
    uint64_t now = clock_monotonic_ns();
    if (!s)
        return;
    pthread_mutex_lock(&s->lock);
    bool rounds_late = s->phase <= PHASE_ROUNDS && s->params.timeout_ns &&
                       !s->params.force_on_timeout && now - s->started_ns > s->params.timeout_ns;
    bool switch_late = s->phase == PHASE_FROZEN && !s->params.force_on_timeout &&
                       now - s->frozen_ns > FROZEN_LIMIT &&
                       now - s->frozen_ns - FROZEN_LIMIT > s->params.downtime_limit_ns;
    if (!s->timed_out && (rounds_late || switch_late)) {
        s->timed_out = true;
        s->cancelled = true; // like a cancellation, but with another message
        cut_connections(s);
        if (s->sender)
            ram_sender_cancel(s->sender);
    }
    pthread_mutex_unlock(&s->lock);
}

static void source_free_handle(uv_handle_t *handle)
{
    free(handle);
}

static void source_on_finished(uv_async_t *finished)
{
    struct migration_source *s = finished->data;
    if (!s || !s->thread_started)
        return;
    pthread_join(s->thread, NULL);
    s->thread_started = false;
    uv_timer_stop(s->watchdog);
    // No connection follows. A guest that takes over this process later must not find the
    // connector.
    descriptor_close(&s->params.connector);
    // Only at the end: a client that reads "failed" may start the next migration immediately.
    if (s->phase != PHASE_IN_DOUBT)
        source_set_phase(s, s->result == 0 ? PHASE_COMPLETED : PHASE_FAILED);
    if (s->listener.done)
        s->listener.done(s->listener.opaque, s->result, &s->err);
}

void migration_params_free(struct migration_params *params)
{
    descriptor_close(&params->connector);
    migration_helper_close(&params->commands);
    migration_helper_close(&params->boot_files);
    free(params->command);
    free(params->moves_command);
    params->command = params->moves_command = NULL;
    migration_helper_close(&params->snapshots);
    tls_credentials_free(params->tls);
    params->tls = NULL;
}

int migration_source_start(struct migration_source **source, struct machine *machine,
                           uv_loop_t *loop, const struct migration_params *params,
                           const struct migration_listener *listener, struct error *err)
{
    struct migration_source *s = calloc(1, sizeof(*s));
    if (!s) {
        struct migration_params unused = *params;
        migration_params_free(&unused);
        return error_set_errno(err, ENOMEM, "cannot start the migration");
    }
    s->machine = machine;
    s->loop = loop;
    s->params = *params;
    s->listener = *listener;
    s->control.fd = s->network.fd = -1;
    source_networks_list(s);
    for (unsigned i = 0; i < MIGRATE_STREAMS_LIMIT; i++)
        s->data[i].fd = -1;
    s->started_ns = clock_monotonic_ns();
    s->convergence = (struct convergence){
        .downtime_aim_ns = params->downtime_aim_ns,
        .downtime_limit_ns = params->downtime_limit_ns,
        .timeout_ns = params->timeout_ns,
        .stall_timeout_ns = params->stall_timeout_ns,
        .force_on_timeout = params->force_on_timeout,
        .throttle_limit = params->throttle_limit,
    };
    pthread_mutex_init(&s->lock, NULL);
    send_rate_init(&s->snapshot_rate, params->bandwidth);
    s->snapshot_rate.capped = true;
    byte_writer_init(&s->state);
    arbiter_init(&s->arbiter);
    s->arbiter.present = machine_is_managed(machine);
    int rc = 0;
    if (params->has_id)
        memcpy(s->id, params->id, sizeof(s->id));
    else
        rc = random_bytes(s->id, sizeof(s->id));
    if (rc == 0)
        rc = loop_call_create(&s->main, loop);
    s->finished = calloc(1, sizeof(*s->finished));
    s->watchdog = calloc(1, sizeof(*s->watchdog));
    if (rc == 0)
        rc = s->finished && s->watchdog ? uv_async_init(loop, s->finished, source_on_finished)
                                        : -ENOMEM;
    if (rc < 0) {
        free(s->finished);
        free(s->watchdog);
        s->finished = NULL;
        s->watchdog = NULL;
        migration_source_free(s);
        return error_set_errno(err, -rc, "cannot start the migration");
    }
    s->finished->data = s;
    s->watchdog->data = s;
    uv_timer_init(loop, s->watchdog);
    uv_timer_start(s->watchdog, on_watchdog, WATCHDOG_MS, WATCHDOG_MS);
    machine_hold(machine, true);
    s->held = true;
    rc = -pthread_create(&s->thread, NULL, source_main, s);
    if (rc < 0) {
        machine_hold(machine, false);
        migration_source_free(s);
        return error_set_errno(err, -rc, "cannot start the migration thread");
    }
    s->thread_started = true;
    *source = s;
    return 0;
}

int migration_source_cancel(struct migration_source *s, struct error *err)
{
    pthread_mutex_lock(&s->lock);
    bool late = s->phase >= PHASE_COMMITTING;
    if (!late) {
        s->cancelled = true;
        if (s->phase != PHASE_ASKING) { // a COMMIT may still have to be sent
            cut_connections(s);
            if (s->sender)
                ram_sender_cancel(s->sender);
        }
    }
    pthread_mutex_unlock(&s->lock);
    return late ? error_set(err, EBUSY, "it's too late to cancel the migration") : 0;
}

void migration_source_abandon(struct migration_source *s)
{
    struct error ignored;
    atomic_store(&s->abandoned, true);
    migration_source_cancel(s, &ignored);
}

void migration_source_decide(struct migration_source *s, enum arbiter_question question,
                             enum arbiter_decision decision)
{
    arbiter_decide(&s->arbiter, question, decision);
}

const uint8_t *migration_source_id(const struct migration_source *s)
{
    return s->id;
}

void migration_source_free(struct migration_source *s)
{
    if (!s)
        return;
    if (s->thread_started) {
        s->listener.done = NULL;
        migration_source_abandon(s);
        // The thread may be waiting for a call into this loop.
        while (s->thread_started)
            uv_run(s->loop, UV_RUN_ONCE); // at the latest the watchdog wakes it
    }
    if (s->finished) {
        s->finished->data = NULL;
        uv_close((uv_handle_t *)s->finished, source_free_handle);
    }
    if (s->watchdog) {
        s->watchdog->data = NULL;
        uv_close((uv_handle_t *)s->watchdog, source_free_handle);
    }
    loop_call_close(s->main);
    ram_sender_stop(s->sender);
    disk_sender_free(s->disk_sender);
    page_bitmap_free(&s->pages);
    byte_writer_free(&s->state);
    channel_close(&s->control);
    for (unsigned i = 0; i < MIGRATE_STREAMS_LIMIT; i++)
        channel_close(&s->data[i]);
    migration_params_free(&s->params);
    send_rate_destroy(&s->snapshot_rate);
    arbiter_destroy(&s->arbiter);
    pthread_mutex_destroy(&s->lock);
    free(s);
}
