#include "cluster/agent/arbiter_listener.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/control/control_client.h"
#include "base/log.h"

enum { CALL_TIMEOUT_MS = 1000, CONNECT_MS = 20, TRIES = 3 };

struct question {
    const char *id, *ask_name;
    uint64_t epoch;
    enum arbiter_role role;
    enum arbiter_ask ask;
};

// Returns false if the question is malformed or unknown.
static bool parse_question(const json_t *data, struct question *question)
{
    static const char *const asks[] = {"commit", "abort", "outcome"};
    const char *role = json_string_value(json_object_get(data, "role"));
    const json_t *epoch = json_object_get(data, "epoch");
    int ask = -1;
    question->id = json_string_value(json_object_get(data, "migration_id"));
    question->ask_name = json_string_value(json_object_get(data, "ask"));
    if (!question->id || !question->ask_name || !role || !json_is_integer(epoch))
        return false;
    for (int i = 0; i < 3; i++)
        if (strcmp(asks[i], question->ask_name) == 0)
            ask = i;
    question->epoch = (uint64_t)json_integer_value(epoch);
    question->role = strcmp(role, "source") == 0 ? ARBITER_SOURCE : ARBITER_TARGET;
    question->ask = (enum arbiter_ask)ask;
    return ask >= 0;
}

static bool arbiter_listener_commit(struct arbiter_listener *listener, struct record_view *view,
                                    const struct change *change)
{
    struct error err;
    uint64_t revision;
    return record_client_commit(&listener->records, change, &revision, &err) == CHANGE_COMMITTED &&
           record_view_apply(view, change, revision) == 0;
}

// Transfers ownership of a machine to another cluster, and asks that cluster for its decision.
// Returns true if it has accepted the machine. Otherwise any decision is in the view.
static bool arbiter_listener_hand_over(struct arbiter_listener *listener, struct record_view *view,
                                       const struct question *question)
{
    struct change change;
    struct error reason = {0};
    change_clear(&change);
    if (question->ask == ASK_COMMIT &&
        outbound_transfer(view, record_view_machine(view, listener->uuid), question->epoch,
                          question->id, &change) &&
        !arbiter_listener_commit(listener, view, &change))
        return false;
    const struct machine_entry *entry = record_view_machine(view, listener->uuid);
    if (outbound_step(entry, question->id) != OUTBOUND_ASK)
        return false;
    enum cross_cluster_decision decision = other_cluster_ask(&listener->other, entry, &reason);
    if (decision == DECISION_TO_TARGET)
        return true; // to keep the downtime short, outbound.c records the decision later
    change_clear(&change);
    if (outbound_settle(entry, decision, reason.message, &change))
        arbiter_listener_commit(listener, view, &change);
    return false;
}

static enum switch_decision arbiter_listener_decide(struct arbiter_listener *listener,
                                                    const struct question *question)
{
    struct record_view view;
    struct change change;
    struct error err;
    uint64_t revision;
    enum switch_decision decision = SWITCH_UNKNOWN;
    record_view_init(&view);
    // If the change was refused, the record has changed. Then the next reading has the answer.
    for (int i = 0; i < TRIES && decision == SWITCH_UNKNOWN && !atomic_load(&listener->thread.stop);
         i++) {
        if (record_client_read_owner(&listener->records, listener->uuid, &view, &err) ||
            view.revision < atomic_load(&listener->seen))
            continue;
        view.time_ms = record_client_time_ms(&listener->records);
        if (question->role == ARBITER_SOURCE &&
            arbiter_listener_hand_over(listener, &view, question)) {
            decision = SWITCH_TO_TARGET;
            break;
        }
        decision = arbiter_step(&view, record_view_machine(&view, listener->uuid), question->epoch,
                                question->id, question->role, question->ask, &change);
        if (decision != SWITCH_NEEDS_COMMIT)
            continue;
        bool commits = question->ask == ASK_COMMIT;
        enum change_outcome outcome =
            record_client_commit(&listener->records, &change, &revision, &err);
        decision = arbiter_outcome(question->ask, outcome);
        if (outcome == CHANGE_COMMITTED)
            atomic_fetch_add(commits ? listener->migrations_done : listener->migrations_aborted, 1);
    }
    record_view_free(&view);
    return decision;
}

static void arbiter_listener_answer(struct arbiter_listener *listener,
                                    struct control_client *client, const json_t *data)
{
    static const char *const names[] = {
        [SWITCH_UNKNOWN] = "unknown", [SWITCH_TO_SOURCE] = "source", [SWITCH_TO_TARGET] = "target"};
    struct question question;
    struct error err;
    if (!parse_question(data, &question))
        return;
    enum switch_decision decision = arbiter_listener_decide(listener, &question);
    log_info("machine %s: migration %s sent request '%s', decision: %s", listener->uuid,
             question.role == ARBITER_SOURCE ? "source" : "destination", question.ask_name,
             names[decision]);
    control_client_call(client, "migration.decide",
                        json_pack("{s:s, s:s, s:s}", "migration_id", question.id, "ask",
                                  question.ask_name, "decision", names[decision]),
                        NULL, 0, CALL_TIMEOUT_MS, NULL, &err);
}

static void listen_to(struct arbiter_listener *listener, struct control_client *client)
{
    struct error err;
    if (control_client_call(client, "events.subscribe", NULL, NULL, 0, CALL_TIMEOUT_MS, NULL, &err))
        return;
    sleeper_add(&listener->thread.sleeper, control_client_descriptor(client));
    while (!atomic_load(&listener->thread.stop)) {
        json_auto_t *event = NULL;
        int r = control_client_next_event(client, 0, &event, &err);
        const char *name = json_string_value(json_object_get(event, "event"));
        if (name && strcmp(name, "migration.ask") == 0)
            arbiter_listener_answer(listener, client, json_object_get(event, "data"));
        if (r && r != -ETIMEDOUT)
            return;
        if (r)
            sleeper_sleep(&listener->thread.sleeper, UINT64_MAX);
    }
}

static void *listener_main(void *opaque)
{
    struct arbiter_listener *listener = opaque;
    while (!atomic_load(&listener->thread.stop)) {
        struct control_client *client = NULL;
        struct error err;
        if (control_client_connect(&client, listener->path, CALL_TIMEOUT_MS, &err) == 0)
            listen_to(listener, client);
        control_client_close(client);
        sleeper_sleep(&listener->thread.sleeper, clock_boottime_ns() + CONNECT_MS * NSEC_PER_MSEC);
    }
    return NULL;
}

int arbiter_listener_start(struct arbiter_listener *listener, struct error *err)
{
    if (listener->thread.running)
        return 0;
    return sleeping_thread_start(&listener->thread, listener_main, listener,
                                 "the migration arbiter thread", err);
}

void arbiter_listener_stop(struct arbiter_listener *listener)
{
    if (!listener->thread.running)
        return;
    sleeping_thread_stop(&listener->thread);
    record_client_close(&listener->records);
    other_cluster_close(&listener->other);
}
