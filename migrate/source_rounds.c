// The rounds of a migration's source: sends them, measures them, and does what the policy
// (convergence.h) decides.
#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

#include "base/log.h"
#include "migrate/source_internal.h"
#include "vmm/machine_migration.h"

// A round that is shorter and smaller measures the latency, not the bandwidth.
#define TELLING_TIME (10 * NSEC_PER_MSEC)
enum { TELLING_BYTES = 1 << 20 };
// Shorter round trips may be due to the hosts' load, and are no reason to refuse a migration. The
// kernel's measurement hardly depends on the load, but ends at the nearest proxy.
#define FAR_BY_KERNEL (2 * NSEC_PER_MSEC)
#define FAR_BY_PING   (50 * NSEC_PER_MSEC)
#define IDLE_PAUSE    (10 * NSEC_PER_MSEC)  // between rounds that can't lead to a switch
#define STORAGE_PAUSE (500 * NSEC_PER_MSEC) // between rounds that wait for the storage
enum { LEAST_PINGS = 2, MOST_PINGS = 10 };

static uint64_t rate_of(uint64_t bytes, uint64_t ns)
{
    return (uint64_t)((unsigned __int128)bytes * NSEC_PER_SEC / (ns | 1));
}

static void ask_paused_on_main(void *opaque)
{
    struct migration_source *s = opaque;
    s->is_paused = machine_state(s->machine) == MACHINE_PAUSED;
}

// A paused guest notices no downtime.
static bool source_is_paused(struct migration_source *s)
{
    loop_call(s->main, ask_paused_on_main, s);
    return s->is_paused;
}

// ---- round trips ----

// How long the guest waits for the link at a switch without any page.
static uint64_t source_latency(const struct migration_source *s)
{
    // The last round and the state go there, LOADED comes back, and COMMIT goes there.
    unsigned ways = 3;
    if (s->arbiter.present)
        ways += 2; // the cluster's store is assumed to be as far away as the target
    return s->round_trip_ns * (ways + 2 * source_count_frozen_checks(s)) / 2;
}

static bool source_is_too_far(const struct migration_source *s)
{
    const bool is_far =
        s->round_trip_ns >= FAR_BY_PING || channel_round_trip_ns(&s->control) >= FAR_BY_KERNEL;
    return is_far && source_latency(s) + CONVERGENCE_FIXED_COST > s->params.downtime_limit_ns;
}

static int source_ping(struct migration_source *s, struct error *err)
{
    struct byte_writer frame = {0};
    const uint64_t start = clock_monotonic_ns();
    int rc = source_send(s, MIGRATE_PING, NULL, err);
    if (rc == 0)
        rc = source_expect(s, MIGRATE_PONG, &frame, err);
    s->round_trip_ns = MIN(s->round_trip_ns, clock_monotonic_ns() - start);
    byte_writer_free(&frame);
    return rc;
}

int source_check_latency(struct migration_source *s, struct error *err)
{
    // The kernel only knows the way to the nearest proxy, such as ssh.
    s->round_trip_ns = SILENCE_LIMIT;
    for (unsigned i = 0; i < MOST_PINGS && (i < LEAST_PINGS || source_is_too_far(s)); i++) {
        int rc = source_ping(s, err);
        if (rc < 0)
            return rc;
    }
    const bool will_force = s->params.timeout_ns && s->params.force_on_timeout;
    if (!source_is_too_far(s) || will_force || source_is_paused(s))
        return 0;
    return error_set(err, ERANGE,
                     "the round-trip time to the destination is %" PRIu64
                     " ms, so downtime would be at least %" PRIu64 " ms (limit: %" PRIu64
                     " ms). Increase --downtime",
                     s->round_trip_ns / NSEC_PER_MSEC,
                     (source_latency(s) + CONVERGENCE_FIXED_COST) / NSEC_PER_MSEC + 1,
                     s->params.downtime_limit_ns / NSEC_PER_MSEC);
}

// ---- before the first round ----

static void track_disks_on_main(void *opaque)
{
    struct migration_source *s = opaque;
    s->result = disk_sender_create(&s->disk_sender, s->machine, s->new_disks, &s->err);
}

static int start_disks(struct migration_source *s, struct error *err)
{
    if (!s->new_disks)
        return 0;
    loop_call(s->main, track_disks_on_main, s);
    if (s->result < 0)
        return s->result;
    disk_sender_find_data(s->disk_sender);
    int rc = source_find_difference(s, err);
    pthread_mutex_lock(&s->lock);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        if (s->new_disks & 1u << i)
            s->to_send[i] = block_changes_bytes(disk_sender_changes(s->disk_sender, i));
    pthread_mutex_unlock(&s->lock);
    return rc;
}

static int start_log(struct migration_source *s, struct error *err)
{
    struct guest_memory *memory = machine_memory(s->machine);
    int rc = page_bitmap_init(&s->pages, memory);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot set up the RAM transfer");
    page_bitmap_fill(&s->pages, memory);
    rc = dirty_log_start(&s->log, machine_kvm(s->machine), memory, DIRTY_LOG_GRADUAL, err);
    if (rc < 0)
        return rc;
    s->log_started = true;
    struct ram_sender *sender;
    const struct ram_sender_options options = {
        .log = &s->log,
        .bandwidth = s->params.bandwidth,
        .may_pack = s->target_features & MIGRATE_FEATURE_PACKED,
        .round_trip_ns = s->round_trip_ns,
        .open_stream = source_may_add_streams(s) ? source_add_stream : NULL,
        .opaque = s,
    };
    rc = ram_sender_start(&sender, memory, s->disk_sender, s->data, s->params.streams, &options,
                          err);
    if (rc < 0)
        return rc;
    pthread_mutex_lock(&s->lock);
    // From now on a cancel finds the sender. An earlier cancel has closed the connections.
    s->sender = sender;
    s->rounds_ns = clock_monotonic_ns();
    pthread_mutex_unlock(&s->lock);
    return 0;
}

// ---- one round ----

int source_send_round(struct migration_source *s, bool capped, struct error *err)
{
    int rc = source_send_changes(s, err);
    if (rc == 0)
        rc = ram_sender_round(s->sender, &s->pages, ++s->round, capped, err);
    if (rc < 0) {
        // The target sends its reason over the control connection, if it can.
        struct byte_writer frame = {0};
        struct error reason = {0};
        channel_set_limit(&s->control, NSEC_PER_SEC);
        if (source_expect(s, MIGRATE_ROUND_DONE, &frame, &reason) == -ECONNREFUSED)
            *err = reason;
        byte_writer_free(&frame);
        int interrupted = source_interruption(s, err);
        return interrupted < 0 ? interrupted : rc;
    }
    page_bitmap_clear(&s->pages);
    return 0;
}

int source_wait_round_done(struct migration_source *s, struct error *err)
{
    struct byte_writer frame = {0};
    int rc = source_expect(s, MIGRATE_ROUND_DONE, &frame, err);
    if (rc == 0 && (frame.length != 4 || bytes_get_u32(frame.data) != s->round))
        rc = error_set(err, EPROTO, "the destination acknowledged the wrong round");
    byte_writer_free(&frame);
    return rc;
}

// Sends a round while the guest runs, and fills in what that says about the link.
static int source_measure_round(struct migration_source *s, struct convergence_sample *sample,
                                struct error *err)
{
    const uint64_t start = clock_monotonic_ns();
    const struct ram_sender_totals before = ram_sender_totals(s->sender);
    int rc = dirty_log_read(&s->log, &s->pages, err);
    if (rc < 0)
        return rc;
    // Pages that the guest has zeroed cost nothing to send, but count as remaining.
    const uint64_t dirty = s->round ? page_bitmap_count(&s->pages) * GUEST_PAGE_SIZE : 0;
    const uint64_t queued = dirty + disk_sender_left(s->disk_sender);
    rc = source_send_round(s, true, err);
    const uint64_t flushed = clock_monotonic_ns();
    if (rc == 0)
        rc = source_wait_round_done(s, err);
    if (rc < 0)
        return rc;
    const uint64_t now = clock_monotonic_ns();
    const struct ram_sender_totals after = ram_sender_totals(s->sender);
    sample->elapsed_ns = now - s->started_ns;
    sample->round_ns = now - start;
    sample->sent = MAX(after.plain_bytes - before.plain_bytes, dirty);
    if (s->disk_sender && s->round > 1 && sample->sent > queued)
        sample->sent_at_once = sample->sent - queued;
    s->round_trip_ns = MIN(s->round_trip_ns, sample->round_ns);
    sample->latency_ns = source_latency(s);
    if (now - flushed > s->round_trip_ns)
        ram_sender_note_drain(s->sender, now - flushed - s->round_trip_ns);

    // The lower bound keeps the jitter of a long link from looking like a huge bandwidth.
    const uint64_t transfer_ns = MAX(sample->round_ns - s->round_trip_ns, sample->round_ns / 8);
    const bool tells = sample->sent >= TELLING_BYTES ||
                       (transfer_ns >= TELLING_TIME && sample->sent >= GUEST_PAGE_SIZE);
    sample->bandwidth = rate_of(sample->sent, transfer_ns);
    if (!tells)
        sample->bandwidth = MAX(sample->bandwidth, s->bandwidth);
    // The rate on the wire, for data that doesn't compress. A small rest takes one connection.
    if (sample->sent)
        sample->sure_bandwidth =
            (uint64_t)((unsigned __int128)sample->bandwidth * (after.bytes - before.bytes) /
                       sample->sent / ram_sender_active_streams(s->sender));
    return 0;
}

// Writes the disks back beside a round. If that takes longer, further rounds keep the rest small,
// and show the target that this side is alive.
static int source_measure_round_and_storage(struct migration_source *s,
                                            struct convergence_sample *sample, struct error *err)
{
    int rc = write_back_begin(s->write_back, err);
    while (rc == 0) {
        rc = write_back_wait(s->write_back, s->round ? STORAGE_PAUSE : 0, err);
        if (rc < 0)
            return rc;
        atomic_store(&s->awaits_storage, rc == 0 && s->round);
        *sample = (struct convergence_sample){0};
        rc = source_measure_round(s, sample, err);
        if (rc < 0)
            return rc;
        pthread_mutex_lock(&s->lock);
        s->bandwidth = sample->bandwidth;
        pthread_mutex_unlock(&s->lock);
        rc = write_back_wait(s->write_back, 0, err);
    }
    atomic_store(&s->awaits_storage, false);
    return rc < 0 ? rc : 0;
}

static void source_limit_disks(void *opaque)
{
    struct migration_source *s = opaque;
    log_info("migration: limiting guest disk changes to %" PRIu64 " KiB/s",
             s->convergence.disk_limit >> 10);
    disk_sender_limit(s->disk_sender, s->convergence.disk_limit);
}

// Publishes the policy's new state, and takes the steps that it has decided on.
static void source_apply(struct migration_source *s, const struct convergence *next,
                         const struct convergence_sample *sample)
{
    const struct convergence before = s->convergence;
    pthread_mutex_lock(&s->lock);
    s->convergence = *next;
    s->dirty_rate = rate_of(sample->remaining + sample->sent_at_once, sample->round_ns);
    if (!s->slowed_ns && (next->throttle || next->disk_limit || next->storage_limit))
        s->slowed_ns = clock_monotonic_ns();
    pthread_mutex_unlock(&s->lock);
    log_info("migration: round %u: %" PRIu64 " bytes in %" PRIu64 " us, %" PRIu64
             " bytes dirty, expected downtime %" PRIu64 " us, writers used %u, throttled by %u",
             s->round, sample->sent, sample->round_ns / NSEC_PER_USEC, sample->remaining,
             next->expected_downtime_ns / NSEC_PER_USEC, sample->cpu_share, next->throttle);
    if (next->grown_downtime_ns != before.grown_downtime_ns)
        log_info("migration: not converging; raising the downtime limit to %" PRIu64 " ms",
                 next->grown_downtime_ns / NSEC_PER_MSEC);
    if (next->throttle != before.throttle)
        machine_throttle(s->machine, next->throttle);
    if (next->disk_limit != before.disk_limit)
        loop_call(s->main, source_limit_disks, s);
    if (next->storage_limit != before.storage_limit) {
        log_info("migration: storage is slow; limiting guest writes to %" PRIu64 " KiB/s",
                 next->storage_limit >> 10);
        write_back_limit(s->write_back, next->storage_limit);
    }
}

// Sends one round, then decides how to continue.
static int run_round(struct migration_source *s, enum convergence_decision *decision,
                     struct error *err)
{
    struct convergence_sample sample = {0};
    int rc = source_measure_round_and_storage(s, &sample, err);
    if (rc == 0)
        rc = dirty_log_read(&s->log, &s->pages, err);
    if (rc < 0)
        return rc;
    sample.storage = write_back_sample(s->write_back);
    sample.cpu_share = machine_writers_share(s->machine);
    sample.disks = disk_sender_left(s->disk_sender);
    sample.remaining = page_bitmap_count(&s->pages) * GUEST_PAGE_SIZE + sample.disks;
    // Only a rest that resembles the last round can be expected to be as fast.
    if (s->round > 1 && sample.remaining / 2 <= sample.sent && sample.sent / 4 <= sample.remaining)
        sample.sure_bandwidth = 0;
    struct convergence next = s->convergence;
    *decision = convergence_decide(&next, &sample);
    source_apply(s, &next, &sample);
    const bool is_all_sent = sample.remaining == 0 && sample.storage.remaining == 0;
    if (*decision != CONVERGENCE_SWITCH && is_all_sent && source_is_paused(s))
        *decision = CONVERGENCE_SWITCH;
    if (*decision == CONVERGENCE_ROUND && s->params.downtime_limit_ns <= CONVERGENCE_FIXED_COST)
        clock_sleep_ns(IDLE_PAUSE);
    return 0;
}

// ---- all rounds ----

// The text is short, so that it fits a cluster's record.
int source_explain_failure(const struct migration_source *s, bool timed_out, struct error *err)
{
    const struct convergence *c = &s->convergence;
    const uint64_t least = source_latency(s) + CONVERGENCE_FIXED_COST;
    if (c->is_storage_slower && c->is_stuck)
        return error_set(
            err, ETIMEDOUT,
            "%sstorage can't keep up with the guest's writes, so the final pause (%" PRIu64
            " ms) would be too long. Increase --downtime",
            timed_out ? "timed out: " : "", c->expected_downtime_ns / NSEC_PER_MSEC);
    if (timed_out && atomic_load(&s->awaits_storage))
        return error_set(err, ETIMEDOUT,
                         "timed out flushing the guest's writes to storage. Increase --timeout");
    if (timed_out && !c->is_stuck)
        return error_set(err, ETIMEDOUT,
                         "timed out copying the machine. Increase --timeout, or use --on-timeout "
                         "force to switch over anyway");
    if (least > c->downtime_limit_ns && c->expected_downtime_ns / 2 < least)
        return error_set(err, ETIMEDOUT,
                         "the final pause (at least %" PRIu64
                         " ms) would exceed the downtime limit. Increase --downtime",
                         least / NSEC_PER_MSEC + 1);
    const bool can_throttle = c->throttle_limit < CONVERGENCE_STRONG_THROTTLE;
    const char *bandwidth = can_throttle ? "--bandwidth, " : "--bandwidth or ";
    return error_set(err, ETIMEDOUT,
                     "%sthe guest is writing data faster than %s, so the final pause (%" PRIu64
                     " ms) would be too long. Increase %s%s--downtime%s",
                     timed_out ? "timed out: " : "",
                     s->params.bandwidth ? "--bandwidth allows" : "the network can transfer it",
                     c->expected_downtime_ns / NSEC_PER_MSEC, s->params.bandwidth ? bandwidth : "",
                     can_throttle ? "--throttle or " : "",
                     timed_out ? ", or use --on-timeout force" : "");
}

// Sends rounds until the remainder is small enough for the switchover.
static int source_converge(struct migration_source *s, struct error *err)
{
    enum convergence_decision decision = CONVERGENCE_ROUND;
    int rc = 0;
    while (rc == 0 && decision == CONVERGENCE_ROUND) {
        rc = run_round(s, &decision, err);
        if (rc == 0)
            rc = source_interruption(s, err);
    }
    if (rc == 0 && (decision == CONVERGENCE_TIMEOUT || decision == CONVERGENCE_STALLED))
        rc = source_explain_failure(s, decision == CONVERGENCE_TIMEOUT, err);
    return rc;
}

// The guest keeps writing while the record is synced. After a slow sync, further rounds keep those
// writes out of the pause.
static int source_announce_switch(struct migration_source *s, struct error *err)
{
    const struct migration_recorder *recorder = &s->listener.recorder;
    const uint64_t start = clock_monotonic_ns();
    int rc = recorder->switching(recorder->opaque, &s->params, s->new_disks | s->equal_disks, err);
    if (rc < 0 || clock_monotonic_ns() - start <= s->params.downtime_aim_ns)
        return rc;
    rc = dirty_log_read(&s->log, &s->pages, err);
    return rc < 0 ? rc : source_converge(s, err);
}

int source_run_rounds(struct migration_source *s, struct error *err)
{
    source_set_phase(s, PHASE_ROUNDS);
    int rc = write_back_create(&s->write_back, s->machine, s->new_disks, err);
    if (rc == 0)
        rc = start_disks(s, err);
    if (rc == 0)
        rc = start_log(s, err);
    if (rc == 0)
        rc = source_converge(s, err);
    if (rc == 0 && s->listener.recorder.switching)
        rc = source_announce_switch(s, err);
    return rc;
}
