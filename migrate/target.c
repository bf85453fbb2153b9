#include "migrate/target.h"

#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/loop_call.h"
#include "base/retry.h"
#include "base/text/message.h"
#include "base/wait_ready.h"
#include "base/zstd_library.h"
#include "migrate/acceptor.h"
#include "migrate/target_internal.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_state.h"

#define DISK_LIMIT (10 * NSEC_PER_SEC) // for the source to release its disk locks
// The limit after LOADED was sent. A source is in doubt 30 s after it received LOADED at the
// earliest (source.c). So if this side has not started the machine by then, it never runs while a
// user resumes the other copy by force. The limit is longer than a source may take for COMMIT, plus
// the time for the disks.
#define START_LIMIT    (25 * NSEC_PER_SEC)
#define ANSWER_LIMIT   (70 * NSEC_PER_SEC) // answer questions for longer than a source asks
#define LINGER_LIMIT   (3 * NSEC_PER_SEC)  // after an answer, in case it was lost
#define COMMIT_TIMEOUT NSEC_PER_SEC        // before the arbiter is asked

enum { POLL_MS = 500, DECISION_POLL_MS = 20 };

// ---- frames on the control connection ----

int target_send(struct migration_target *t, uint32_t type, const struct byte_writer *w)
{
    pthread_mutex_lock(&t->send_lock);
    int rc = channel_send_frame(&t->control, type, w);
    pthread_mutex_unlock(&t->send_lock);
    return rc;
}

void target_send_text(struct channel *channel, uint32_t type, const char *text)
{
    struct byte_writer w = {0};
    char cut[MIGRATE_TEXT_LIMIT];
    message_format(cut, sizeof(cut), "%s", text);
    byte_writer_string(&w, cut);
    channel_send_frame(channel, type, &w);
    byte_writer_free(&w);
}

void migration_target_refuse(struct migration_target *t, const struct error *why)
{
    channel_set_limit(&t->control, NSEC_PER_SEC);
    pthread_mutex_lock(&t->send_lock);
    target_send_text(&t->control, MIGRATE_REFUSE, why->message);
    pthread_mutex_unlock(&t->send_lock);
    t->source_notified = true;
}

int target_source_error(int code, struct error *err)
{
    return channel_exchange_error(code, "cannot communicate with the source", err);
}

static int target_take_abort(struct migration_target *t, const struct byte_writer *frame,
                             struct error *err)
{
    char reason[MIGRATE_TEXT_LIMIT + 4];
    struct byte_reader r;
    byte_reader_init(&r, frame->data, frame->length);
    byte_reader_string(&r, reason, sizeof(reason));
    t->source_notified = true;
    return error_set(err, ECANCELED, "the source aborted the migration: %s", reason);
}

struct machine_config *migration_target_config(struct migration_target *t)
{
    return &t->description.config;
}

int migration_target_image(const struct migration_target *t, unsigned which)
{
    return t->image_fds[which];
}

void migration_target_give_images(struct migration_target *t, struct machine_files *files)
{
    files->kernel_fd = t->image_fds[0];
    files->initrd_fd = t->image_fds[1];
    t->image_fds[0] = t->image_fds[1] = -1;
}

// ---- data connections ----

// Accepts connections on a thread of its own: no unresponsive or slow peer can delay the migration.
static void *acceptor_main(void *opaque)
{
    struct migration_target *t = opaque;
    struct accepted one;
    const uint64_t more = 1;
    pthread_setname_np(pthread_self(), "migrate-accept");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    while (acceptor_next(t->acceptor, 0, t->acceptor_stop_fd, &one.channel, &one.hello)) {
        pthread_mutex_lock(&t->accepted_lock);
        bool fits = t->accepted_count < ACCEPTED_LIMIT;
        if (fits)
            t->accepted[t->accepted_count++] = one;
        pthread_mutex_unlock(&t->accepted_lock);
        if (!fits)
            channel_close(&one.channel);
        else if (write(t->accepted_fd, &more, sizeof(more)) < 0)
            log_error("receive: cannot hand off a connection: %s", strerror(errno));
    }
    return NULL;
}

static void stop_acceptor(struct migration_target *t)
{
    const uint64_t stop = 1;
    if (!t->acceptor_started)
        return;
    if (write(t->acceptor_stop_fd, &stop, sizeof(stop)) < 0)
        log_error("receive: cannot stop the acceptor thread: %s", strerror(errno));
    pthread_join(t->acceptor_thread, NULL);
    t->acceptor_started = false;
}

// The connections that DESCRIBE has named come before the first page. The source waits for an
// answer on each later one.
static void take_data(struct migration_target *t, struct channel *fresh, unsigned index)
{
    if (index >= (t->receiver ? MIGRATE_STREAMS_LIMIT : t->description.streams) ||
        t->data[index].fd >= 0) {
        channel_close(fresh);
        return;
    }
    // A round may take long. The control connection shows whether the source is alive.
    channel_set_limit(fresh, 0);
    t->data[index] = *fresh;
    if (t->receiver && (ram_receiver_add(t->receiver, index, &t->data[index]) < 0 ||
                        channel_send_frame(&t->data[index], MIGRATE_WELCOME, NULL) < 0))
        channel_shutdown(&t->data[index]);
}

// Handles an authenticated connection: data for this attempt, a question, or neither.
static void take_accepted(struct migration_target *t, const struct accepted *accepted)
{
    struct channel fresh = accepted->channel;
    const struct migrate_hello hello = accepted->hello;
    bool ours = memcmp(hello.id, t->hello.id, sizeof(hello.id)) == 0;
    if (hello.role == MIGRATE_ROLE_QUERY && !ours) {
        migration_answer_unauthenticated(&fresh);
    } else if (hello.role == MIGRATE_ROLE_QUERY && t->undecided) {
        // The source will ask again. It has an arbiter, which assigned the machine to this side:
        // otherwise the source would not ask.
        target_send_text(&fresh, MIGRATE_REFUSE, "the migration outcome is still pending");
        t->asked = true;
        channel_close(&fresh);
    } else if (hello.role == MIGRATE_ROLE_QUERY) {
        // A source that asks has lost its connection. A machine that was not started by now never
        // will be.
        if (t->outcome == OUTCOME_OPEN)
            t->outcome = OUTCOME_NOT_STARTED;
        if (t->outcome == OUTCOME_STARTED)
            channel_send_frame(&fresh, MIGRATE_STARTED, NULL);
        else
            target_send_text(&fresh, MIGRATE_NOT_STARTED,
                             t->err.message[0] ? t->err.message
                                               : "the connection dropped before COMMIT");
        t->answered_ns = clock_monotonic_ns();
        channel_close(&fresh);
    } else if (hello.role == MIGRATE_ROLE_DATA && ours && !t->loaded) {
        take_data(t, &fresh, hello.index);
    } else if ((hello.role == MIGRATE_ROLE_NETWORK || hello.role == MIGRATE_ROLE_COMMANDS) &&
               ours && !t->loaded) {
        target_networks_link(t, &fresh, &hello);
    } else {
        if (hello.role == MIGRATE_ROLE_CONTROL)
            target_send_text(&fresh, MIGRATE_REFUSE, "another incoming migration is in progress");
        channel_close(&fresh);
    }
}

static void take_all_accepted(struct migration_target *t)
{
    uint64_t count;
    struct accepted all[ACCEPTED_LIMIT];
    if (read(t->accepted_fd, &count, sizeof(count)) < 0)
        return;
    pthread_mutex_lock(&t->accepted_lock);
    unsigned n = t->accepted_count;
    memcpy(all, t->accepted, n * sizeof(all[0]));
    t->accepted_count = 0;
    pthread_mutex_unlock(&t->accepted_lock);
    for (unsigned i = 0; i < n; i++)
        take_accepted(t, &all[i]);
}

// Waits for the control connection and serves new connections. Returns 1 if control has input, 0
// otherwise, -ECANCELED if the process is exiting. Control comes first: a COMMIT that has arrived
// counts, even if the source has stopped waiting and asks.
static int wait_sockets(struct migration_target *t)
{
    struct pollfd fds[2] = {{.fd = t->accepted_fd, .events = POLLIN},
                            {.fd = t->control.fd, .events = POLLIN}};
    // With TLS, the next frame may have been read from the socket already.
    bool buffered = channel_has_input(&t->control);
    int n = buffered ? 0 : poll(fds, 2, t->undecided ? DECISION_POLL_MS : POLL_MS);
    if (atomic_load(&t->ending))
        return -ECANCELED;
    if (buffered)
        return 1;
    if (n > 0 && fds[1].revents)
        return 1;
    if (n > 0 && fds[0].revents)
        take_all_accepted(t);
    return 0;
}

static bool all_connected(const struct migration_target *t)
{
    for (unsigned i = 0; i < t->description.streams; i++)
        if (t->data[i].fd < 0)
            return false;
    return true;
}

static bool is_of_disks(uint32_t type)
{
    return type == MIGRATE_DISK_PROBES || type == MIGRATE_DISK_CHECK ||
           type == MIGRATE_DISK_COMPARE || type == MIGRATE_CHANGES;
}

static void target_send_pong(struct migration_target *t)
{
    t->pong_ns = clock_monotonic_ns();
    target_send(t, MIGRATE_PONG, NULL); // a failure shows on the connection
}

// Control has input before the data connections exist: a question about the disks, or the end of
// the source.
static int answer_early(struct migration_target *t, struct error *err)
{
    struct byte_writer frame = {0};
    uint32_t type;
    int rc = channel_receive_frame(&t->control, MIGRATE_STATE_LIMIT, &type, &frame);
    if (rc == 0 && is_of_disks(type))
        rc = target_answer_of_disks(t, type, &frame, err);
    else if (rc == 0 && type == MIGRATE_SNAPSHOTS)
        rc = target_receive_snapshots(t, err);
    else if (rc == 0 && type == MIGRATE_PING)
        target_send_pong(t);
    else if (rc == 0 && type == MIGRATE_ABORT)
        rc = target_take_abort(t, &frame, err);
    else
        rc = error_set(err, EPROTO, "the source aborted before opening its data connections");
    byte_writer_free(&frame);
    return rc;
}

static int accept_data(struct migration_target *t, struct error *err)
{
    uint64_t give_up = clock_monotonic_ns() + SILENCE_LIMIT;
    while (!all_connected(t)) {
        int rc = wait_sockets(t);
        if (rc < 0)
            return error_set(err, ECANCELED, "the process is exiting");
        if (rc > 0) {
            rc = answer_early(t, err);
            if (rc < 0)
                return rc;
            give_up = clock_monotonic_ns() + SILENCE_LIMIT;
        }
        if (clock_monotonic_ns() > give_up)
            return error_set(err, ETIMEDOUT,
                             "timed out waiting for data connections from the source");
    }
    return 0;
}

// ---- receiving ----

static void on_ram_failed(void *opaque, const struct error *err)
{
    struct migration_target *t = opaque;
    pthread_mutex_lock(&t->err_lock);
    t->ram_err = *err;
    pthread_cond_signal(&t->round_finished);
    pthread_mutex_unlock(&t->err_lock);
}

static void on_round_done(void *opaque, uint32_t round)
{
    struct migration_target *t = opaque;
    uint8_t number[4];
    struct byte_writer w;
    struct error err = {0};
    bytes_put_u32(number, round);
    byte_writer_init_fixed(&w, number, sizeof(number));
    w.length = sizeof(number);
    // The guest relies on what it has flushed, also on this host.
    if (disk_receiver_sync(&t->disks, &err) < 0) {
        on_ram_failed(t, &err);
        return;
    }
    target_send(t, MIGRATE_ROUND_DONE, &w); // a failure shows on the control connection
    pthread_mutex_lock(&t->err_lock);
    t->confirmed_round = round;
    pthread_cond_signal(&t->round_finished);
    pthread_mutex_unlock(&t->err_lock);
}

static int ram_failure(struct migration_target *t, struct error *err)
{
    pthread_mutex_lock(&t->err_lock);
    int code = t->ram_err.code;
    if (code)
        *err = t->ram_err;
    pthread_mutex_unlock(&t->err_lock);
    return -code;
}

// The source counts as alive as long as bytes arrive.
struct liveness {
    uint64_t bytes, since_ns;
};

// On a slow link, the queues of the kernel and of ssh can hold more of a round than arrives within
// the source's limit for silence. The source reads control only between rounds, so this must not
// fill that connection.
static void target_report_progress(struct migration_target *t, uint64_t now)
{
    if (t->pong_ns && now - t->pong_ns >= PROGRESS_INTERVAL && !t->loaded &&
        wait_ready(t->control.fd, POLLOUT, 0) == 0)
        target_send_pong(t);
}

static int check_receiver(struct migration_target *t, struct liveness *seen, struct error *err)
{
    const uint64_t bytes = ram_receiver_bytes(t->receiver), now = clock_monotonic_ns();
    int rc = ram_failure(t, err);
    if (bytes != seen->bytes && seen->since_ns)
        target_report_progress(t, now);
    if (bytes != seen->bytes || !seen->since_ns)
        *seen = (struct liveness){bytes, now};
    if (rc == 0 && now - seen->since_ns > SILENCE_LIMIT)
        rc = error_set(err, ETIMEDOUT, "no data received from the source for %" PRIu64 " s",
                       SILENCE_LIMIT / NSEC_PER_SEC);
    return rc;
}

// The state may overtake the last round. Waits until that round is complete, and on the disks.
static int wait_last_round(struct migration_target *t, uint32_t round, struct error *err)
{
    struct liveness seen = {0};
    for (;;) {
        pthread_mutex_lock(&t->err_lock);
        if (round > t->confirmed_round && !t->ram_err.code)
            wait_condition(&t->round_finished, &t->err_lock,
                           clock_monotonic_ns() + DECISION_POLL_MS * NSEC_PER_MSEC);
        const uint32_t confirmed = t->confirmed_round;
        pthread_mutex_unlock(&t->err_lock);
        if (round == confirmed)
            return 0;
        // The round before may be confirmed on the wire, and not yet here.
        if (round - confirmed > 2)
            return error_set(err, EPROTO,
                             "received the machine state before the RAM transfer finished");
        if (atomic_load(&t->ending))
            return error_set(err, ECANCELED, "the process is exiting");
        int rc = check_receiver(t, &seen, err);
        if (rc < 0)
            return rc;
    }
}

// Waits for a frame on control while RAM arrives.
static int wait_control(struct migration_target *t, struct error *err)
{
    struct liveness seen = {0};
    for (;;) {
        int rc = wait_sockets(t);
        if (rc < 0)
            return error_set(err, ECANCELED, "the process is exiting");
        // This comes before control: an answer that was given is final, whatever arrives later.
        if (t->outcome == OUTCOME_NOT_STARTED)
            return error_set(err, ECONNRESET,
                             "the source lost its connection and was notified that the machine "
                             "didn't start here");
        if (rc > 0)
            return 0;
        rc = check_receiver(t, &seen, err);
        if (rc < 0)
            return rc;
    }
}

// Records how long the guest's clock has been stopped: as PAUSED says, or from now on.
static void take_gap(struct migration_target *t, const struct byte_writer *paused)
{
    struct byte_reader r;
    t->gap = (struct machine_gap){MACHINE_GAP_MEASURED, .since_ns = clock_boottime_ns()};
    if (paused) {
        byte_reader_init(&r, paused->data, paused->length);
        t->gap.before_ns = byte_reader_u64(&r);
    }
}

// Handles a frame that may arrive before the expected one: 1 if it was such a frame, 0 if not.
static int handle_early_frame(struct migration_target *t, uint32_t type,
                              const struct byte_writer *frame, struct error *err)
{
    if (t->loaded)
        return 0;
    if (type == MIGRATE_PAUSED)
        take_gap(t, frame);
    else if (type == MIGRATE_STATE && !t->gap.since_ns)
        take_gap(t,
                 NULL); // an older source does not send PAUSED: the time that passed there is lost
    if (!is_of_disks(type))
        return type == MIGRATE_PAUSED;
    int rc = target_answer_of_disks(t, type, frame, err);
    return rc < 0 ? rc : 1;
}

// Receives the frame `wanted` on control, within the limit on silence.
static int expect(struct migration_target *t, uint32_t wanted, size_t limit,
                  struct byte_writer *frame, struct error *err)
{
    uint32_t type;
    int rc;
    do {
        rc = wait_control(t, err);
        if (rc < 0)
            return rc;
        rc = channel_receive_frame(&t->control, limit, &type, frame);
        if (rc < 0)
            return target_source_error(rc, err);
        rc = handle_early_frame(t, type, frame, err);
    } while (rc > 0);
    if (rc < 0)
        return rc;
    if (type == wanted)
        return 0;
    if (type != MIGRATE_ABORT)
        return error_set(err, EPROTO, "the source sent %s (expected %s)", migrate_frame_name(type),
                         migrate_frame_name(wanted));
    return target_take_abort(t, frame, err);
}

struct main_call {
    struct migration_target *target;
    const struct byte_writer *state;
    bool running;
    struct error *err;
    int result;
};

static void load_on_main(void *opaque)
{
    struct main_call *call = opaque;
    struct migration_target *t = call->target;
    struct byte_reader r;
    byte_reader_init(&r, call->state->data + 5, call->state->length - 5);
    call->result = machine_state_load(t->machine, &r, &t->gap, call->err);
    if (call->result == 0 && t->listener.loaded)
        call->result = t->listener.loaded(t->listener.opaque, call->err);
    // After LOADED the arbiter can give the machine to this side, whatever happens here.
    if (call->result == 0 && t->arbiter.present && t->listener.starting)
        call->result = t->listener.starting(t->listener.opaque, call->err);
    // The listener renames the new disks, which changes their stamps.
    if (call->result == 0 && t->arbiter.present)
        call->result = machine_disks_complete(t->machine, target_new_disks(t), call->err);
}

static void acquire_on_main(void *opaque)
{
    struct main_call *call = opaque;
    call->result = machine_disks_acquire(call->target->machine, call->err);
}

static void start_on_main(void *opaque)
{
    struct main_call *call = opaque;
    struct migration_target *t = call->target;
    // With an arbiter no other host can start the machine, and the lease sets the time limit.
    if (!t->arbiter.present && clock_boottime_ns() > t->start_by_ns)
        call->result =
            error_set(call->err, ETIMEDOUT, "timed out starting the machine after COMMIT");
    else {
        if (t->listener.starting && !t->arbiter.present)
            call->result = t->listener.starting(t->listener.opaque, call->err);
        if (call->result == 0 && t->listener.runs)
            call->result = t->listener.runs(t->listener.opaque, call->err);
        if (call->result == 0)
            call->result = machine_start_loaded(t->machine, call->running, call->err);
    }
    if (call->result == 0)
        machine_announce(t->machine);
    if (call->result == 0 && t->listener.arrived)
        t->listener.arrived(t->listener.opaque);
    // Unlocks the disks before the source learns of the failure, because the source locks them
    // again.
    struct error ignored;
    if (call->result < 0)
        machine_disks_release(t->machine, &ignored);
}

// Starts the machine after COMMIT: locks the disks, then runs the first instruction.
static int target_start_machine(struct migration_target *t, bool running, struct error *err)
{
    struct main_call call = {.target = t, .running = running, .err = err};
    struct retry retry =
        retry_begin(t->arbiter.present ? RETRY_FOREVER : DISK_LIMIT / NSEC_PER_MSEC, 20);
    for (;;) {
        // The source unlocked its disks before COMMIT, but another process may hold a lock.
        loop_call(t->main, acquire_on_main, &call);
        if (call.result == 0)
            break;
        // With a lease, this waits for the last I/O of the previous owner, however long it takes.
        bool is_hopeless = t->arbiter.present && call.result != -EAGAIN;
        if (is_hopeless || atomic_load(&t->ending) || !retry_pause(&retry))
            return call.result;
    }
    loop_call(t->main, start_on_main, &call);
    return call.result;
}

static void target_ask_on_main(void *opaque)
{
    struct migration_target *t = opaque;
    t->listener.ask(t->listener.opaque, t->arbiter.question);
}

// Reads control while nothing is decided. 1 for COMMIT, 0 if the link is closed (which decides
// nothing), or an error for the source's ABORT.
static int read_decision(struct migration_target *t, struct error *err)
{
    struct byte_writer frame = {0};
    uint32_t type;
    int rc = channel_receive_frame(&t->control, MIGRATE_TEXT_LIMIT + 4, &type, &frame);
    byte_writer_free(&frame);
    if (rc < 0) {
        // From now on poll() ignores the closed connection. If the source continues with rounds, a
        // thread of the receiver may be sending there, so this needs the lock.
        pthread_mutex_lock(&t->send_lock);
        channel_close(&t->control);
        pthread_mutex_unlock(&t->send_lock);
        return 0;
    }
    if (type == MIGRATE_COMMIT)
        return 1;
    t->source_notified = type == MIGRATE_ABORT;
    return error_set(err, ECANCELED, "the source aborted after LOADED");
}

// Returns what is known of the decision: 1 for this side, 0 for nothing yet, or an error if it is
// against this side.
static int poll_decision(struct migration_target *t, struct error *err)
{
    int rc = wait_sockets(t);
    if (rc < 0)
        return error_set(err, ECANCELED, "the process is exiting");
    if (rc > 0)
        rc = read_decision(t, err);
    if (rc != 0)
        return rc;
    enum arbiter_decision decision = arbiter_await(&t->arbiter, 0);
    if (decision == ARBITER_SOURCE)
        return error_set(err, ECANCELED, "the cluster canceled the migration");
    if (!machine_lease_holds(t->machine))
        return error_set(err, ETIMEDOUT,
                         "the lease expired while the migration outcome was pending");
    return decision == ARBITER_TARGET;
}

// Waits for COMMIT, or for the arbiter's answer if none arrives, as long as the lease holds.
static int await_decision(struct migration_target *t, struct error *err)
{
    uint64_t wait_ns = COMMIT_TIMEOUT, asked_ns = clock_monotonic_ns();
    bool asked = false;
    arbiter_pose(&t->arbiter, ARBITER_OUTCOME);
    for (;;) {
        int rc = poll_decision(t, err);
        if (rc != 0)
            return rc < 0 ? rc : 0;
        bool at_once = !asked && (t->asked || t->control.fd < 0); // no COMMIT will arrive
        uint64_t now = clock_monotonic_ns();
        if (!at_once && now - asked_ns < wait_ns)
            continue;
        wait_ns = arbiter_backoff(asked ? wait_ns : 0);
        asked_ns = now;
        asked = true;
        arbiter_pose(&t->arbiter, ARBITER_OUTCOME);
        loop_call(t->main, target_ask_on_main, t);
    }
}

// After LOADED: waits until it is certain that this side owns the machine.
static int await_commit(struct migration_target *t, struct error *err)
{
    struct byte_writer frame = {0};
    int rc;
    if (t->arbiter.present) {
        t->undecided = true;
        rc = await_decision(t, err);
        t->undecided = false;
        return rc;
    }
    rc = expect(t, MIGRATE_COMMIT, MIGRATE_TEXT_LIMIT + 4, &frame, err);
    byte_writer_free(&frame);
    return rc;
}

// Handles everything up to LOADED. `running` returns whether the machine ran on the source.
static int target_receive(struct migration_target *t, bool *running, struct error *err)
{
    struct byte_writer frame;
    struct main_call call = {.target = t, .state = &frame, .err = err};
    const struct ram_receiver_events events = {on_round_done, on_ram_failed, t};
    byte_writer_init(&frame);
    int rc = accept_data(t, err);
    if (rc == 0)
        rc = ram_receiver_start(
            &t->receiver, machine_memory(t->machine), machine_host_memory(t->machine),
            t->receives_disks ? &t->disks : NULL, t->data, t->description.streams, &events, err);
    if (rc == 0)
        rc = expect(t, MIGRATE_STATE, MIGRATE_STATE_LIMIT, &frame, err);
    if (rc == 0 && frame.length < 5)
        rc = error_set(err, EPROTO, "the machine state is truncated");
    if (rc == 0)
        rc = wait_last_round(t, bytes_get_u32(frame.data), err);
    if (rc == 0) {
        *running = frame.data[4] != 0;
        loop_call(t->main, load_on_main, &call);
        rc = call.result;
    }
    byte_writer_free(&frame);
    return rc;
}

static int target_run(struct migration_target *t, struct error *err)
{
    struct byte_writer frame = {0};
    bool running = false;
    t->disks.keeps_margin = !t->arbiter.present;
    if (disk_receiver_start(&t->disks, t->machine, err) < 0)
        return -err->code;
    byte_writer_u16(&frame, channel_address_port(&t->params.listen));
    byte_writer_u8(&frame, t->snapshots != 0);
    byte_writer_u8(&frame, MIGRATE_FEATURE_SHORT_SWITCH | MIGRATE_FEATURE_RESULT |
                               MIGRATE_FEATURE_COMMAND |
                               (t->has_second_port ? 0 : MIGRATE_FEATURE_ONE_PORT) |
                               (zstd_library_load() ? MIGRATE_FEATURE_PACKED : 0));
    int rc = target_send(t, MIGRATE_READY, &frame);
    if (rc < 0)
        rc = target_source_error(rc, err);
    else
        rc = target_receive(t, &running, err);
    if (rc == 0) {
        t->loaded = true;
        t->start_by_ns = clock_boottime_ns() + START_LIMIT;
        rc = target_send(t, MIGRATE_LOADED, NULL);
        if (rc < 0)
            rc = target_source_error(rc, err);
        if (rc == 0 || t->arbiter.present) // the source may still have received LOADED
            rc = await_commit(t, err);
    }
    byte_writer_free(&frame);
    if (rc < 0)
        return rc;
    migration_helper_close(&t->snapshots);
    // From its first instruction on the guest may attack this process. Signatures are still needed
    // to answer questions, and end with them.
    if (t->params.tls)
        tls_credentials_end_signing_soon(t->params.tls, 2 * ANSWER_LIMIT / NSEC_PER_SEC);
    rc = target_start_machine(t, running, err);
    if (rc < 0)
        return rc;
    t->outcome = OUTCOME_STARTED;
    target_measure_result(t, running);
    target_send(t, MIGRATE_STARTED, NULL); // if it gets lost, the source asks
    return 0;
}

// ---- the end ----

// Reads control after the end. With ABORT or RESULT, the source shows that it knows the outcome,
// and has no questions. Otherwise the link is closed.
static void read_final_message(struct migration_target *t)
{
    struct byte_writer frame = {0};
    uint32_t type;
    channel_set_deadline(&t->control, FINAL_MESSAGE_LIMIT);
    if (channel_receive_frame(&t->control, MIGRATE_NET_FRAMES_LIMIT, &type, &frame) < 0) {
        channel_close(&t->control); // from now on poll() ignores it
    } else if (type == MIGRATE_NET_FRAMES) {
        target_networks_take_frames(t, &frame);
    } else if (type == MIGRATE_ABORT) {
        t->source_notified = true;
    } else if (type == MIGRATE_RESULT) {
        target_take_result(t, &frame);
        t->source_notified = true;
    }
    byte_writer_free(&frame);
}

static void answer_questions(struct migration_target *t)
{
    uint64_t give_up = clock_monotonic_ns() + ANSWER_LIMIT;
    while (!t->source_notified && clock_monotonic_ns() < give_up) {
        int rc = wait_sockets(t);
        if (rc < 0)
            return;
        if (rc > 0)
            read_final_message(t);
        if (t->answered_ns && clock_monotonic_ns() - t->answered_ns > LINGER_LIMIT)
            return;
    }
}

static void started_on_main(void *opaque)
{
    struct migration_target *t = opaque;
    t->listener.started(t->listener.opaque);
}

static void failed_on_main(void *opaque)
{
    struct migration_target *t = opaque;
    t->listener.failed(t->listener.opaque, &t->err);
}

// No source has questions left: other processes may use the port.
static void close_listener(struct migration_target *t)
{
    if (t->owns_listen_fd)
        close(t->listen_fd);
    t->owns_listen_fd = false;
}

static void *target_main(void *opaque)
{
    struct migration_target *t = opaque;
    pthread_setname_np(pthread_self(), "migrate");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    int rc = target_run(t, &t->err);
    // Sent before the receiver's threads exit, so that their failures do not replace the reason.
    if (rc < 0) {
        if (t->outcome == OUTCOME_OPEN)
            t->outcome = OUTCOME_NOT_STARTED;
        if (!t->source_notified) {
            pthread_mutex_lock(&t->send_lock);
            channel_set_limit(&t->control, NSEC_PER_SEC);
            target_send_text(&t->control, t->loaded ? MIGRATE_NOT_STARTED : MIGRATE_REFUSE,
                             t->err.message);
            pthread_mutex_unlock(&t->send_lock);
        }
        log_error("receive: %s", t->err.message);
    }
    // After LOADED, an arbiter may give the machine to this host all the same.
    if (!t->loaded || !t->arbiter.present || t->source_notified)
        snapshot_carrier_finish(&t->snapshots, false);
    ram_receiver_stop(t->receiver);
    t->receiver = NULL;
    // The machine, whose guest may attack this process later, uses its own descriptors.
    disk_receiver_close(&t->disks);
    for (unsigned i = 0; i < MIGRATE_STREAMS_LIMIT; i++)
        channel_close(&t->data[i]);
    if (rc == 0)
        loop_call(t->main, started_on_main, t);
    // A source with an arbiter only needs to know that the machine runs here.
    if (t->loaded && !t->source_notified && (rc == 0 || !t->arbiter.present))
        answer_questions(t);
    stop_acceptor(t);
    if (t->params.tls) // no handshake follows
        tls_credentials_end_signing(t->params.tls);
    if (rc < 0 && !atomic_load(&t->ending))
        loop_call(t->main, failed_on_main, t);
    close_listener(t);
    atomic_store(&t->finished, true);
    return NULL;
}

int migration_target_start(struct migration_target *t, struct machine *machine, uv_loop_t *loop,
                           const struct migration_target_listener *listener, struct error *err)
{
    t->machine = machine;
    t->arbiter.present = machine_is_managed(machine);
    if (machine_guest_hub(machine))
        guest_hub_expect_clients(machine_guest_hub(machine), t->description.moves_command);
    for (unsigned i = 0; i < 2; i++) // frees the images that the machine didn't take
        descriptor_close(&t->image_fds[i]);
    t->loop = loop;
    t->listener = *listener;
    int rc = loop_call_create(&t->main, loop);
    if (rc == 0)
        rc = -pthread_create(&t->acceptor_thread, NULL, acceptor_main, t);
    t->acceptor_started = rc == 0;
    if (rc == 0)
        rc = -pthread_create(&t->thread, NULL, target_main, t);
    t->thread_started = rc == 0;
    return rc < 0 ? error_set_errno(err, -rc, "cannot start the migration thread") : 0;
}

void migration_target_stop(struct migration_target *t)
{
    if (!t || !t->thread_started)
        return;
    atomic_store(&t->ending, true);
    channel_shutdown(&t->control);
    // The thread may be waiting for a call into this loop.
    while (!atomic_load(&t->finished))
        uv_run(t->loop, UV_RUN_NOWAIT);
    pthread_join(t->thread, NULL);
    t->thread_started = false;
    loop_call_close(t->main);
    t->main = NULL;
}

void migration_target_free(struct migration_target *t)
{
    if (!t)
        return;
    stop_acceptor(t);
    acceptor_free(t->acceptor);
    for (unsigned i = 0; i < t->accepted_count; i++)
        channel_close(&t->accepted[i].channel);
    channel_close(&t->control);
    close_listener(t);
    descriptor_close(&t->accepted_fd);
    descriptor_close(&t->acceptor_stop_fd);
    migration_helper_close(&t->snapshots);
    disk_receiver_destroy(&t->disks);
    for (unsigned i = 0; i < 2; i++)
        descriptor_close(&t->image_fds[i]);
    migrate_description_free(&t->description);
    pthread_mutex_destroy(&t->accepted_lock);
    pthread_mutex_destroy(&t->send_lock);
    arbiter_destroy(&t->arbiter);
    pthread_mutex_destroy(&t->err_lock);
    pthread_cond_destroy(&t->round_finished);
    free(t);
}

void migration_target_decide(struct migration_target *t, enum arbiter_question question,
                             enum arbiter_decision decision)
{
    arbiter_decide(&t->arbiter, question, decision);
}

const uint8_t *migration_target_id(const struct migration_target *t)
{
    return t->hello.id;
}
