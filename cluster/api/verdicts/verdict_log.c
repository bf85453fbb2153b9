#include "cluster/api/verdicts/verdict_log.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/clock.h"
#include "cluster/api/tenant_view.h"
#include "cluster/api/verdicts/verdicts.h"
#include "cluster/records/backup_records.h"
#include "cluster/records/shared_view.h"

enum {
    RECORDS_LIMIT = 1000, // further machines get no events, so that an outage doesn't fill the log
    IDLE_SECONDS = 30,    // between two rounds if no record changes; some verdicts depend on time
    REST_FACTOR = 20,     // a round is followed by a pause of so many times its CPU time
    TIMEOUT_SECONDS = 2,
};

struct verdict_round {
    struct api_call call;
    struct record_list old;  // the records in the store
    struct record_list next; // the records to write, with the revisions that they replace
    json_t *seen;            // set of the names of records whose objects aren't fine
};

// A machine's record has the machine's UUID as its name, like all others that make its events.
static struct record_key verdict_log_key_of(const struct judged *judged)
{
    char name[RECORD_NAME_SIZE];
    snprintf(name, sizeof(name), "%s.%s", judged_kind_name(judged->kind), judged->id);
    return record_key_of(RECORD_VERDICT, judged->kind == JUDGED_MACHINE ? judged->id : name);
}

// Hosts that still run 0.4.0 send a record's reason to the machine's tenant without filtering it.
static struct verdict verdict_log_mask(struct api_call *call, const struct judged *judged)
{
    const struct verdict *verdict = &judged->verdict;
    const struct machine_entry *entry = record_view_machine(&call->view, judged->id);
    if (!entry || !entry->machine.tenant[0] || !api_check_format(call, FORMAT_EDITS, "filter"))
        return *verdict;
    return verdict_make(verdict->kind, "%s",
                        tenant_view_text(verdict->reason, verdict_name(verdict->kind)));
}

// Does nothing if out of memory, because the next round tries again.
static void verdict_round_plan(struct verdict_round *round, struct record record,
                               const struct verdict *verdict)
{
    struct verdict_record *value = &record.value.verdict;
    snprintf(value->verdict, sizeof(value->verdict), "%s", verdict_name(verdict->kind));
    memcpy(value->reason, verdict->reason, sizeof(value->reason));
    record_list_add(&round->next, &record, &round->call.err);
}

static void verdict_round_visit(void *opaque, const struct judged *judged)
{
    struct verdict_round *round = opaque;
    const struct verdict verdict = verdict_log_mask(&round->call, judged);
    struct record record = {.key = verdict_log_key_of(judged)};
    struct verdict_record *value = &record.value.verdict;
    const struct verdict_record *old =
        &record_list_find(&round->old, record.key.name)->value.verdict;
    const bool is_full = round->old.count + round->next.count >= RECORDS_LIMIT;
    json_object_set_new(round->seen, record.key.name, json_true());
    if (!old->mod && (!verdict_is_bad(verdict.kind) || (is_full && judged->kind == JUDGED_MACHINE)))
        return;
    if (verdict_parse(old->verdict) == verdict.kind &&
        (!verdict_is_bad(verdict.kind) || strcmp(old->reason, verdict.reason) == 0))
        return;
    value->mod = old->mod;
    snprintf(value->kind, sizeof(value->kind), "%s", judged_kind_name(judged->kind));
    snprintf(value->name, sizeof(value->name), "%s", judged->name);
    verdict_round_plan(round, record, &verdict);
}

// A record says "fine" for one round, which makes the event. Then it is removed, for which its
// verdict in `next` is "". The record of a deleted machine is removed immediately.
static void verdict_round_plan_ends(struct verdict_round *round)
{
    for (size_t i = 0; i < round->old.count; i++) {
        struct record record = round->old.items[i];
        struct verdict_record *value = &record.value.verdict;
        const struct machine_entry *entry = record_view_machine(&round->call.view, record.key.name);
        const bool is_deleted = strcmp(value->kind, judged_kind_name(JUDGED_MACHINE)) == 0 &&
                                (!entry || !entry->machine.mod);
        if (json_object_get(round->seen, record.key.name))
            continue;
        if (is_deleted || verdict_parse(value->verdict) == VERDICT_FINE) {
            value->verdict[0] = 0;
            record_list_add(&round->next, &record, &round->call.err);
        } else {
            verdict_round_plan(round, record, &(struct verdict){0});
        }
    }
}

static void verdict_log_commit(struct verdict_log *log, const struct record_list *next)
{
    struct record_client records = log->api->records;
    struct change change;
    uint64_t revision;
    records.timeout_ns = TIMEOUT_SECONDS * NSEC_PER_SEC;
    for (size_t at = 0; at < next->count && !atomic_load(&log->thread.stop);) {
        change_clear(&change);
        for (; at < next->count && change.put_count < CHANGE_PUTS; at++) {
            const struct record *record = &next->items[at];
            change_compare(&change, RECORD_VERDICT, record->key.name, record->value.mod);
            if (record->value.verdict.verdict[0])
                *change_put(&change, RECORD_VERDICT, record->key.name) = record->value;
            else
                change_remove(&change, RECORD_VERDICT, record->key.name);
        }
        if (record_client_commit(&records, &change, &revision, &(struct error){0}) !=
            CHANGE_COMMITTED)
            break;
    }
    record_client_close(&records);
}

static void verdict_log_play_round(struct verdict_log *log)
{
    json_auto_t *seen = json_object();
    struct verdict_round round = {.seen = seen};
    struct api_call *call = &round.call;
    api_call_open(call, log->api, TIMEOUT_SECONDS * NSEC_PER_SEC);
    call->caller = &log->api->here;
    json_auto_t *store = api_store_json(call, REQUEST_MEMBERS);
    if (store &&
        !record_client_visit(&call->records, RECORD_VERDICT, "", "", 0, record_list_add, &round.old,
                             &call->err) &&
        !verdicts_visit(call, store, verdict_round_visit, &round))
        verdict_round_plan_ends(&round);
    api_call_close(call); // the shared view must continue while the records are written
    verdict_log_commit(log, &round.next);
    record_list_free(&round.old);
    record_list_free(&round.next);
}

static void *verdict_log_main(void *opaque)
{
    struct verdict_log *log = opaque;
    shared_view_set_follower(log->api->shared, FOLLOWS_VERDICTS, &log->thread.sleeper);
    while (!atomic_load(&log->thread.stop)) {
        const uint64_t cpu_ns = clock_read_ns(CLOCK_THREAD_CPUTIME_ID);
        if (atomic_load(log->manages))
            verdict_log_play_round(log);
        const uint64_t rest_ns = REST_FACTOR * (clock_read_ns(CLOCK_THREAD_CPUTIME_ID) - cpu_ns);
        const uint64_t now = clock_boottime_ns();
        sleeping_thread_rest(&log->thread, now + MAX(rest_ns, NSEC_PER_SEC),
                             now + IDLE_SECONDS * NSEC_PER_SEC);
    }
    shared_view_set_follower(log->api->shared, FOLLOWS_VERDICTS, NULL);
    return NULL;
}

int verdict_log_start(struct verdict_log *log, const struct api *api, const atomic_bool *manages,
                      struct error *err)
{
    *log = (struct verdict_log){.api = api, .manages = manages};
    return sleeping_thread_start(&log->thread, verdict_log_main, log, "the verdict thread", err);
}
