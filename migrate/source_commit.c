// The switch of a migration's source: COMMIT, and what follows if an answer does not arrive.
#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <time.h>

#include "base/log.h"
#include "base/retry.h"
#include "migrate/source_internal.h"
#include "vmm/machine_lease.h"

#define UNHEARD_LIMIT (3 * NSEC_PER_SEC) // how long a paused guest waits for a restart of ferryd

// Reads the outcome from the target: 1 started, 0 not started (with its reason), or -errno.
static int read_outcome(struct channel *channel, char *reason, size_t size)
{
    struct byte_writer frame = {0};
    uint32_t type;
    int rc = channel_receive_frame(channel, MIGRATE_TEXT_LIMIT + 4, &type, &frame);
    if (rc == 0 && type == MIGRATE_STARTED)
        rc = 1;
    else if (rc == 0 && type == MIGRATE_NOT_STARTED)
        source_read_reason(&frame, reason, size);
    else if (rc == 0)
        rc = -EPROTO;
    byte_writer_free(&frame);
    return rc;
}

// The link was lost after COMMIT may have been sent. Asks until the target answers or the limit has
// passed.
static int ask_outcome(struct migration_source *s, char *reason, size_t size)
{
    uint64_t limit = s->arbiter.present ? ASK_LIMIT_WITH_ARBITER : ASK_LIMIT;
    struct retry retry = retry_begin(limit / NSEC_PER_MSEC, 200);
    int rc;
    do {
        struct channel query = {.fd = -1};
        struct error err = {0};
        rc = source_open(s, &query, MIGRATE_ROLE_QUERY, 0, QUESTION_LIMIT, &err);
        if (rc == 0) {
            channel_set_deadline(&query, QUESTION_LIMIT);
            rc = read_outcome(&query, reason, size);
        }
        channel_close(&query);
    } while (rc < 0 && retry_pause(&retry));
    return rc;
}

// The last check before COMMIT. The target should have sent nothing: any input is its refusal or
// the end of the stream. Found now, it only costs this attempt. After COMMIT it would leave the
// outcome unknown.
static int check_target(struct migration_source *s, struct error *err)
{
    struct byte_writer frame = {0};
    // With an arbiter, only the target's lease limits its time.
    if (!s->arbiter.present && clock_boottime_ns() - s->loaded_ns > COMMIT_WINDOW)
        return error_set(err, ETIMEDOUT, "flushing the disks took longer than %" PRIu64 " s",
                         COMMIT_WINDOW / NSEC_PER_SEC);
    if (!channel_has_input(&s->control))
        return 0;
    int rc = source_expect(s, MIGRATE_ABORT, &frame,
                           err); // any frame is a failure, and this one has a reason
    byte_writer_free(&frame);
    return rc < 0 ? rc : error_set(err, EPROTO, "the destination aborted before COMMIT");
}

// The outcome is unknown, so the machine stays paused. The message is set before the phase, because
// a client may read it immediately.
static int stay_in_doubt(struct migration_source *s)
{
    source_set_phase(s, PHASE_IN_DOUBT);
    return -EOWNERDEAD;
}

// Enters a phase that can no longer be canceled, unless the migration was canceled already.
static int enter_phase(struct migration_source *s, enum phase phase, struct error *err)
{
    pthread_mutex_lock(&s->lock);
    bool interrupted = s->cancelled || s->timed_out;
    if (!interrupted)
        s->phase = phase;
    pthread_mutex_unlock(&s->lock);
    return interrupted ? source_interruption(s, err) : 0;
}

static void source_commit_ask_on_main(void *opaque)
{
    struct migration_source *s = opaque;
    s->was_heard |= s->listener.ask(s->listener.opaque, s->arbiter.question);
}

// Repeats a question and waits a little longer for the answer than the last time.
static enum arbiter_decision source_commit_ask(struct migration_source *s,
                                               enum arbiter_question question, uint64_t *wait_ns)
{
    *wait_ns = arbiter_backoff(*wait_ns);
    arbiter_pose(&s->arbiter, question);
    loop_call(s->main, source_commit_ask_on_main, s);
    return arbiter_await(&s->arbiter, *wait_ns);
}

static bool may_go_on_asking(struct migration_source *s)
{
    return machine_lease_holds(s->machine) && !atomic_load(&s->abandoned);
}

// After a commit question the arbiter may have assigned the machine to the target. Only the
// arbiter's answer gives it back. Returns 0 if it belongs to the target; `err` holds the reason for
// the failure.
static int ask_to_abort(struct migration_source *s, struct error *err)
{
    uint64_t wait_ns = 0;
    while (may_go_on_asking(s)) {
        enum arbiter_decision decision = source_commit_ask(s, ARBITER_ABORT, &wait_ns);
        if (decision == ARBITER_SOURCE)
            return -err->code;
        if (decision == ARBITER_TARGET)
            return 0;
    }
    error_prefix(
        err,
        "the machine remains paused because the cluster hasn't confirmed whether it moved to '%s'",
        s->params.target.text);
    return stay_in_doubt(s);
}

// Returns 0 if COMMIT may be sent, -EOWNERDEAD if the owner is unknown, or another failure after
// which the machine continues here.
static int ask_to_commit(struct migration_source *s, struct error *err)
{
    int rc = enter_phase(s, PHASE_ASKING, err);
    if (rc == 0)
        rc = check_target(s, err);
    if (rc < 0)
        return rc; // the arbiter was not asked yet
    log_info("migration: waiting for the arbiter");
    const uint64_t give_up = clock_monotonic_ns() + UNHEARD_LIMIT;
    uint64_t wait_ns = 0;
    while (may_go_on_asking(s)) {
        enum arbiter_decision decision = source_commit_ask(s, ARBITER_COMMIT, &wait_ns);
        if (decision == ARBITER_TARGET)
            return 0;
        if (decision == ARBITER_SOURCE)
            error_set(err, ECANCELED, "the cluster canceled the migration");
        else if (!s->was_heard && clock_monotonic_ns() >= give_up)
            error_set(err, ENOTCONN, "ferryd wasn't running on the source during switchover");
        else if (source_interruption(s, err) == 0 && check_target(s, err) == 0)
            continue;
        // Only this question makes the arbiter give the machine to the target.
        return s->was_heard ? ask_to_abort(s, err) : -err->code;
    }
    error_set(
        err, EOWNERDEAD,
        "the machine remains paused because the cluster hasn't confirmed whether it moved to '%s'",
        s->params.target.text);
    return stay_in_doubt(s);
}

// The arbiter assigned the machine to the target, which did not start it. The source may resume it
// only after the arbiter has given it back.
static int fail_assigned_to_target(struct migration_source *s, const char *reason,
                                   struct error *err)
{
    error_set(err, EOWNERDEAD,
              "the machine was assigned to '%s' but failed to start there (%s). It remains paused "
              "on the source until the cluster reinstates it",
              s->params.target.text, reason);
    return stay_in_doubt(s);
}

int source_commit(struct migration_source *s, struct error *err)
{
    char reason[MIGRATE_TEXT_LIMIT] = "";
    int rc;
    if (s->arbiter.present) {
        rc = ask_to_commit(s, err);
        if (rc == 0)
            source_set_phase(s, PHASE_COMMITTING); // a later cancel is refused
    } else {
        rc = enter_phase(s, PHASE_COMMITTING, err);
    }
    if (rc < 0)
        return rc;
    *err = (struct error){0};
    rc = s->arbiter.present ? 0 : check_target(s, err);
    if (rc < 0)
        return rc;
    // COMMIT counts as sent from its first byte on.
    channel_set_limit(&s->control, STARTED_LIMIT);
    channel_set_deadline(&s->control,
                         STARTED_LIMIT); // also against an answer that arrives byte by byte
    rc = channel_send_frame(&s->control, MIGRATE_COMMIT, NULL);
    if (rc == 0)
        rc = read_outcome(&s->control, reason, sizeof(reason));
    if (rc < 0)
        rc = ask_outcome(s, reason, sizeof(reason));
    if (rc == 0 && s->arbiter.present)
        return fail_assigned_to_target(s, reason, err);
    if (rc == 0)
        return error_set(err, ECONNREFUSED, "the machine failed to start on the destination: %s",
                         reason);
    if (rc < 0) {
        error_set(
            err, EOWNERDEAD,
            "the connection dropped during switchover and '%s' isn't responding. The machine may "
            "be running there, so it remains paused on the source. Check `ferry ps -a` on the "
            "destination, and run `ferry resume --force` only if the machine didn't arrive",
            s->params.target.text);
        return stay_in_doubt(s);
    }
    return 0;
}
