#include "cluster/api/verdicts/verdicts.h"

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/methods/api_waits.h"
#include "cluster/api/slow_result.h"
#include "cluster/api/verdicts/host_verdict.h"
#include "cluster/records/shared_view.h"

enum { LISTED_LIMIT = 200 }; // objects of each kind in the status, which must fit into one line

const char *judged_kind_name(enum judged_kind kind)
{
    static const char *const names[] = {
        [JUDGED_HOST] = "host", [JUDGED_SCHEDULE] = "schedule", [JUDGED_MACHINE] = "machine"};
    return names[kind];
}

void verdict_to_json(json_t *row, const struct verdict *verdict)
{
    json_object_set_new(row, "verdict", json_string(verdict_name(verdict->kind)));
    json_object_set_new(row, "verdict_reason", json_string(verdict->reason));
}

// ---- all objects ----

struct verdicts_visitor {
    void (*visit)(void *opaque, const struct judged *judged);
    void *opaque;
};

static void verdicts_report(const struct verdicts_visitor *visitor, enum judged_kind kind,
                            const char *id, const char *name, struct verdict verdict)
{
    if (verdict.kind != VERDICT_FINE)
        visitor->visit(visitor->opaque, &(struct judged){kind, id, name, verdict});
}

static void verdicts_visit_hosts(const struct verdicts_visitor *visitor,
                                 const struct record_view *view, const json_t *store)
{
    const json_t *member;
    size_t i;
    for (i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        verdicts_report(visitor, JUDGED_HOST, host->name, host->name,
                        verdict_of_host(view, host, store));
    }
    json_array_foreach (json_object_get(store, "members"), i, member) {
        const char *name = json_field_text(member, "name");
        if (member_is_witness(view, member))
            verdicts_report(visitor, JUDGED_HOST, name, name, verdict_of_witness(member));
    }
}

// Returns the schedules that aren't fine, by the names of their records.
static json_t *verdicts_judge_schedules(struct api_call *call)
{
    json_t *rows = backup_schedules_judge(call), *row;
    const char *id;
    void *next;
    json_object_foreach_safe (rows, next, id, row)
        if (verdict_parse(json_field_text(row, "verdict")) == VERDICT_FINE)
            json_object_del(rows, id);
    return rows;
}

static void verdicts_visit_schedules(const struct verdicts_visitor *visitor, json_t *rows)
{
    const char *id;
    json_t *row;
    json_object_foreach (rows, id, row) {
        const char *machine = json_field_text(row, "machine");
        char name[VERDICT_NAME_SIZE];
        snprintf(name, sizeof(name), "%s to %s", machine[0] ? machine : "(all)",
                 json_field_text(row, "location"));
        verdicts_report(visitor, JUDGED_SCHEDULE, id, name,
                        verdict_make(verdict_parse(json_field_text(row, "verdict")), "%s",
                                     json_field_text(row, "verdict_reason")));
    }
}

static int verdicts_visit_machines(const struct verdicts_visitor *visitor, struct api_call *call)
{
    const struct machine_counts counts =
        call->shares ? shared_view_counts(call->api->shared) : machine_counts_of(&call->view);
    auto_free const struct machine_entry **machines =
        record_view_select(&call->view, counts.doubtful);
    struct waits waits = {.call = call};
    json_decref(counts.doubtful);
    for (size_t i = 0; machines && machines[i]; i++) {
        char name[RECORD_NAME_SIZE];
        record_name_of(machines[i]->machine.tenant, machines[i]->machine.name, name);
        verdicts_report(visitor, JUDGED_MACHINE, machines[i]->uuid, name,
                        waits_judge(&waits, machines[i]));
    }
    waits_free(&waits);
    return machines ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}

int verdicts_visit(struct api_call *call, const json_t *store,
                   void (*visit)(void *opaque, const struct judged *judged), void *opaque)
{
    const struct verdicts_visitor visitor = {visit, opaque};
    // The records of backups aren't in the view, and a large cluster has thousands of them.
    json_auto_t *schedules =
        slow_result_get(call->api->schedule_verdicts, verdicts_judge_schedules, call);
    const struct error failure = call->err;
    call->err = (struct error){0};
    if (api_read(call))
        return -call->err.code;
    if (!schedules) // the rest matters all the more
        verdicts_report(
            &visitor, JUDGED_SCHEDULE, SCHEDULE_ALL, "(all)",
            verdict_make(VERDICT_UNKNOWN, "cannot read its records: %s", failure.message));
    call->view.time_ms = record_client_time_ms(&call->records);
    verdicts_visit_hosts(&visitor, &call->view, store);
    verdicts_visit_schedules(&visitor, schedules);
    return verdicts_visit_machines(&visitor, call);
}

// ---- the status ----

struct verdicts_listing {
    json_t *list;
    unsigned counts[JUDGED_KINDS];
};

static json_t *verdicts_make_entry(const char *kind, const char *name,
                                   const struct verdict *verdict)
{
    json_t *entry = json_pack("{s:s, s:s}", "kind", kind, "name", name);
    verdict_to_json(entry, verdict);
    return entry;
}

static void verdicts_list_one(void *opaque, const struct judged *judged)
{
    struct verdicts_listing *listing = opaque;
    if (verdict_is_bad(judged->verdict.kind) && listing->counts[judged->kind]++ < LISTED_LIMIT)
        json_array_append_new(listing->list, verdicts_make_entry(judged_kind_name(judged->kind),
                                                                 judged->name, &judged->verdict));
}

json_t *verdicts_list(struct api_call *call, const json_t *store)
{
    static const char *const commands[] = {[JUDGED_HOST] = "cluster hosts",
                                           [JUDGED_SCHEDULE] = "backup schedule ls",
                                           [JUDGED_MACHINE] = "vm ls"};
    json_auto_t *list = json_array();
    struct verdicts_listing listing = {.list = list};
    if (verdicts_visit(call, store, verdicts_list_one, &listing))
        return NULL;
    for (enum judged_kind kind = 0; kind < JUDGED_KINDS; kind++) {
        if (listing.counts[kind] <= LISTED_LIMIT)
            continue;
        const struct verdict rest = verdict_make(
            VERDICT_STUCK, "%u more %ss are stuck or unknown (see `ferry %s`)",
            listing.counts[kind] - LISTED_LIMIT, judged_kind_name(kind), commands[kind]);
        json_array_append_new(list, verdicts_make_entry("cluster", "", &rest));
    }
    return json_incref(list);
}

static json_t *verdicts_write_sentence(const json_t *entry)
{
    const char *kind = json_field_text(entry, "kind"), *name = json_field_text(entry, "name");
    const char *reason = json_field_text(entry, "verdict_reason");
    if (!name[0])
        return json_string(reason);
    const char *verdict = json_field_text(entry, "verdict");
    return json_sprintf("%s '%s' is %s: %s", strcmp(kind, "schedule") ? kind : "backup schedule",
                        name, strcmp(verdict, "unknown") ? verdict : "in an unknown state", reason);
}

void verdicts_add_to_status(json_t *status, json_t *verdicts)
{
    json_t *warnings = json_object_get(status, "warnings"), *all = json_array(), *one;
    size_t i;
    json_array_foreach (warnings, i, one) {
        const struct verdict verdict = verdict_make(VERDICT_STUCK, "%s", json_string_value(one));
        json_array_append_new(all, verdicts_make_entry("cluster", "", &verdict));
    }
    json_array_foreach (verdicts, i, one)
        json_array_append_new(warnings, verdicts_write_sentence(one));
    json_array_extend(all, verdicts);
    json_object_set_new(status, "verdicts", all);
}
