// cluster.balance_plan, cluster.balance, and what cluster.status says about capacity and load
#include "cluster/api/balance/survey.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/phrases.h"
#include "base/units.h"
#include "cluster/api/methods.h"
#include "cluster/api/slow_result.h"
#include "cluster/manager/restart.h"
#include "cluster/records/loads.h"
#include "cluster/records/whereabouts.h"

enum {
    NAMES_PER_HOST = 20, // of the machines that would stay down, so that an answer fits into a line
    NAMES_IN_ALL = 500,
    WARNINGS_LIMIT = 20,
};

// What is kept of the view.
struct survey {
    struct api_call *call;
    struct placement *placement;
    struct settings_record settings;
    struct overload_record overload;
    uint64_t now_ms;
    struct balance_report *reports; // own their names
    size_t report_count, report_capacity;
};

static int survey_no_memory(struct api_call *call)
{
    return error_set(&call->err, ENOMEM, "out of memory");
}

static void survey_end(struct survey *survey)
{
    for (size_t i = 0; i < survey->report_count; i++) {
        free((void *)(uintptr_t)survey->reports[i].host);
        load_free(&survey->reports[i].load);
    }
    free(survey->reports);
    placement_destroy(survey->placement);
}

#define auto_survey __attribute__((cleanup(survey_end)))

static int survey_begin(struct survey *survey, struct api_call *call,
                        const struct machine_entry *tried)
{
    *survey = (struct survey){.call = call,
                              .settings = call->view.settings,
                              .overload = call->view.overload,
                              .now_ms = record_client_time_ms(&call->records)};
    survey->placement = api_take_placement(call, tried);
    return survey->placement && capacity_anticipate(survey->placement) == 0
               ? 0
               : survey_no_memory(call);
}

// ---- capacity ----

struct survey_capacity {
    json_t *hosts;
    unsigned named[2]; // machines without capacity, and bound ones
};

static void survey_add_loss(void *opaque, const struct capacity_loss *loss)
{
    struct survey_capacity *capacity = opaque;
    json_t *machines = json_array();
    unsigned counts[2] = {0};
    for (unsigned i = 0; i < loss->stranded_count; i++) {
        const struct capacity_stranded *stranded = &loss->stranded[i];
        const bool is_bound = stranded->is_bound;
        if (counts[is_bound]++ < NAMES_PER_HOST && capacity->named[is_bound]++ < NAMES_IN_ALL)
            json_array_append_new(machines,
                                  json_pack("{s:s, s:b, s:s}", "name", stranded->name, "bound",
                                            is_bound, "reason", stranded->reason));
    }
    json_array_append_new(capacity->hosts,
                          json_pack("{s:s, s:i, s:i, s:i, s:o}", "host", loss->host, "machines",
                                    loss->machines, "unplaced", counts[0], "bound", counts[1],
                                    "stranded", machines));
}

static json_t *survey_capacity(struct survey *survey)
{
    struct survey_capacity capacity = {.hosts = json_array()};
    if (capacity_simulate_losses(survey->placement, survey_add_loss, &capacity) == 0)
        return capacity.hosts;
    json_decref(capacity.hosts);
    return NULL;
}

void survey_add_warning(const json_t *survey, json_t *warnings)
{
    const json_t *host;
    size_t i;
    json_array_foreach (json_object_get(survey, "room"), i, host) {
        if (!json_field_number(host, "unplaced"))
            continue;
        json_array_append_new(
            warnings,
            json_sprintf("the cluster is set to reserve failover capacity but doesn't have enough "
                         "to cover the loss of host '%s'. Add a host or stop some machines",
                         json_field_text(host, "host")));
        return;
    }
}

// ---- new starts ----

static bool survey_may_use_capacity(const struct api_call *call)
{
    return !call->caller->tenant[0] && json_is_true(json_object_get(call->params, "use_room"));
}

static int survey_refuse_start(struct api_call *call, const char *name, const char *reason)
{
    bool has_option = false;
    for (const struct api_field *param = call->method->params; param->name; param++)
        has_option |= strcmp(param->name, "use_room") == 0;
    return error_refuse(
        &call->err, "no-room", EBUSY,
        "machine '%s' would use up the capacity reserved for failover: %s. Add capacity, or %s",
        name, reason,
        has_option ? "pass --use-room to override" : "run: ferry cluster set --keep-room off");
}

// No machine finds a host in a stopped cluster, so all starts would seem harmless.
static int survey_check_not_stopped(struct api_call *call)
{
    for (size_t i = 0; i < call->view.host_count; i++)
        if (restart_misses_host(&call->view.hosts[i]))
            return error_refuse(&call->err, "no-room", EBUSY,
                                "failover capacity can't be checked while the cluster is stopped. "
                                "Try again once it has started");
    return 0;
}

int survey_serialize(struct api_call *call, struct change *change)
{
    struct record admission;
    for (unsigned i = 0; i < change->compare_count; i++)
        if (change->compares[i].key.kind == RECORD_ADMISSION)
            return 0;
    const int r = record_client_get(&call->records, RECORD_ADMISSION, "", &admission, &call->err);
    if (r)
        return r;
    change_compare(change, RECORD_ADMISSION, "", admission.value.mod);
    for (unsigned i = 0; i < change->put_count; i++)
        if (change->puts[i].key.kind == RECORD_ADMISSION)
            return 0; // an inbound migration already rewrites it
    change_put(change, RECORD_ADMISSION, "");
    return 0;
}

int survey_admit(struct api_call *call, const struct machine_entry *before, const char *uuid,
                 struct change *change)
{
    struct machine_entry after = *before;
    struct record_view own;
    char reason[CAPACITY_REASON_SIZE];
    if (survey_may_use_capacity(call))
        return 0;
    snprintf(after.uuid, sizeof(after.uuid), "%.36s", uuid);
    for (unsigned i = 0; i < change->put_count; i++) {
        if (change->puts[i].key.kind == RECORD_MACHINE)
            after.machine = change->puts[i].value.machine;
        else if (change->puts[i].key.kind == RECORD_OWNER)
            after.owner = change->puts[i].value.owner;
    }
    after.machine.mod = after.owner.mod = 1;
    int r = survey_serialize(call, change);
    if (r)
        return r;
    r = api_all_begin(call, &own);
    if (!r)
        r = survey_check_not_stopped(call);
    struct placement *placement = r ? NULL : api_take_placement(call, &after);
    api_all_end(call, &own);
    if (r)
        return r;
    r = placement ? capacity_admit(placement, uuid, reason) : -ENOMEM;
    placement_destroy(placement);
    if (r == -ENOSPC)
        return survey_refuse_start(call, after.machine.name, reason);
    return r ? survey_no_memory(call) : 0;
}

// ---- balancing ----

// A report that can't be read counts as missing, so that no host can break the status of all.
static int survey_take_report(void *opaque, const struct store_key_value *kv, struct error *err)
{
    struct survey *survey = opaque;
    struct record record;
    if (record_key_parse(kv->key, &record.key) ||
        record_decode(RECORD_LOAD, kv->value, &record.value, &(struct error){0}))
        return 0;
    struct balance_report report = {.host = strdup(record.key.name)};
    if (report.host &&
        loads_are_recent(&survey->settings, record.value.load.time_ms, survey->now_ms) &&
        loads_decode(record.value.load.report, &report.load) == 0 &&
        array_reserve(survey->reports, survey->report_count, survey->report_capacity) == 0) {
        survey->reports[survey->report_count++] = report;
    } else {
        free((void *)(uintptr_t)report.host);
        load_free(&report.load);
    }
    record_free(RECORD_LOAD, &record.value);
    return 0;
}

// The plan points into the survey. `refill` may be NULL.
static int survey_plan(struct survey *survey, const char *refill, struct balance_plan *plan)
{
    struct api_call *call = survey->call;
    if (survey->overload.mod && !survey->settings.held &&
        loads_are_recent(&survey->settings, survey->overload.time_ms, survey->now_ms) &&
        record_client_scan(&call->records, RECORD_LOAD, 0, survey_take_report, survey, &call->err))
        return -call->err.code;
    const struct balance_question question = {.reports = survey->reports,
                                              .report_count = (unsigned)survey->report_count,
                                              .now_ms = survey->now_ms,
                                              .patience_ms = loads_patience_ms(&survey->settings),
                                              .refill = refill};
    int r = balance_plan(survey->placement, &question, plan);
    if (r == -ENOENT)
        return api_refuse_host(call, refill);
    return r ? survey_no_memory(call) : 0;
}

static json_t *survey_describe_plan(const struct survey *survey, const struct balance_plan *plan)
{
    json_t *moves = json_array(), *overloaded = json_array();
    for (unsigned i = 0; i < plan->move_count; i++) {
        const struct balance_move *move = &plan->moves[i];
        json_array_append_new(moves, json_pack("{s:s, s:s, s:s, s:s, s:I, s:s}", "name", move->name,
                                               "uuid", move->id, "from", move->from, "to", move->to,
                                               "disk_bytes", (json_int_t)move->disk_bytes, "reason",
                                               move->reason));
    }
    for (unsigned i = 0; i < plan->overload_count; i++) {
        const struct balance_overload *overload = &plan->overloads[i];
        json_array_append_new(overloaded,
                              json_pack("{s:s, s:s, s:s}", "host", overload->host, "symptom",
                                        overload->symptom, "obstacle", overload->obstacle));
    }
    return json_pack("{s:s, s:o, s:o, s:s}", "mode", balance_mode_name(survey->settings.balance),
                     "overloaded", overloaded, "moves", moves, "refill_obstacle",
                     plan->refill_obstacle);
}

// Requests a move. Returns 1 if the machine has changed meanwhile, else 0 or an error.
static int survey_request_move(struct api_call *call, const struct balance_move *move)
{
    struct change change;
    uint64_t revision;
    if (record_client_read_machine(&call->records, move->id, &call->view, &call->err))
        return -call->err.code;
    call->view.time_ms = record_client_time_ms(&call->records);
    if (!loads_request_move(&call->view, record_view_machine(&call->view, move->id), move, &change))
        return 1;
    enum change_outcome outcome =
        record_client_commit(&call->records, &change, &revision, &call->err);
    if (outcome == CHANGE_UNKNOWN)
        return error_prefix(&call->err, "'%s' may or may not migrate", move->name);
    if (outcome == CHANGE_COMMITTED)
        log_info("balancing: migrating '%s' to host '%s' because %s", move->name, move->to,
                 move->reason);
    return outcome == CHANGE_REFUSED;
}

// Later moves count on earlier ones, so the first one that fails ends the plan.
static int survey_apply(struct api_call *call, const struct balance_plan *plan)
{
    for (unsigned i = 0; i < plan->move_count; i++) {
        int r = survey_request_move(call, &plan->moves[i]);
        if (r > 0)
            r = error_refuse(&call->err, "changed", EAGAIN,
                             "'%s' was modified by another request. Try again",
                             plan->moves[i].name);
        if (r && i)
            return error_prefix(&call->err, "only %u of %u migrations were requested", i,
                                plan->move_count);
        if (r)
            return r;
    }
    return 0;
}

int api_cluster_balance(struct api_call *call)
{
    auto_survey struct survey survey = {0};
    auto_free struct balance_plan *plan = malloc(sizeof(*plan));
    struct record_view own;
    if (!plan)
        return survey_no_memory(call);
    int r = api_all_begin(call, &own);
    if (!r)
        r = survey_begin(&survey, call, NULL);
    api_all_end(call, &own);
    if (!r)
        r = survey_plan(&survey, api_text(call, "refill"), plan);
    if (!r && api_method_changes(call->method))
        r = survey_apply(call, plan);
    if (!r)
        call->result = survey_describe_plan(&survey, plan);
    return r;
}

// ---- the status ----

static void survey_add_violation(void *warnings, const char *name, const char *relation,
                                 const char *object)
{
    json_array_append_new(warnings,
                          json_sprintf("'%s' violates a placement rule: it must run %s '%s'. "
                                       "Change the rule, or run: ferry migrate %s",
                                       name, relation, object, name));
}

// Shortens a list of warnings about machines, so that the status remains readable.
static void survey_limit_warnings(json_t *warnings)
{
    size_t omitted = 0;
    while (json_array_remove(warnings, WARNINGS_LIMIT) == 0)
        omitted++;
    if (omitted)
        json_array_append_new(warnings,
                              json_sprintf("%zu more machines have similar problems", omitted));
}

static json_t *survey_compute(struct api_call *call)
{
    auto_survey struct survey survey = {0};
    auto_free struct balance_plan *plan = calloc(1, sizeof(*plan));
    if (survey_begin(&survey, call, NULL))
        return NULL;
    json_t *warnings = json_array();
    placement_visit_violations(survey.placement, NULL, survey_add_violation, warnings);
    json_t *capacity = survey_capacity(&survey);
    survey_limit_warnings(warnings);
    // The status matters most when the store is in trouble, so it does without the loads then.
    if (plan && !call->records.stale && survey_plan(&survey, NULL, plan))
        plan->move_count = plan->overload_count = 0;
    call->err = (struct error){0};
    json_t *result = json_pack("{s:o, s:o, s:o}", "warnings", warnings, "room", capacity, "balance",
                               plan ? survey_describe_plan(&survey, plan) : NULL);
    if (!result)
        survey_no_memory(call);
    return result;
}

json_t *survey_cluster(struct api_call *call)
{
    return slow_result_get(call->api->surveys, survey_compute, call);
}

bool survey_store_needs(const json_t *store, const char *host)
{
    // The members of etcd aren't hosts.
    const json_t *members =
        json_object_get(store, "etcd") ? NULL : json_object_get(store, "members");
    const json_t *member = json_list_find(members, "name", host);
    size_t i, voters = 0, alive = 0;
    if (!member || !api_member_votes(member) || !api_member_is_alive(member))
        return false;
    json_array_foreach (members, i, member) {
        voters += api_member_votes(member);
        alive += api_member_votes(member) && api_member_is_alive(member);
    }
    return alive <= voters / 2 + 1;
}

// ---- one machine ----

// The fate names only the first obstacle, which isn't always `tie` (NULL: there is none to show).
static json_t *survey_describe_fate(const struct capacity_fate *fate,
                                    const struct machine_record *machine,
                                    const struct whereabouts *where, const struct resource *tie)
{
    char loss[32];
    if (!fate->reason[0] && machine->replica[0])
        return json_sprintf(PHRASE_BY_REPLICA " up to %s of writes",
                            units_format_duration(machine->max_loss_ns, loss, sizeof(loss)));
    if (!fate->reason[0])
        return json_string(PHRASE_PROTECTED);
    if (!tie || machine->replica[0])
        return json_sprintf("not %s: %s", PHRASE_PROTECTED, fate->reason);
    const struct tie_text text = whereabouts_explain(where, tie);
    const bool is_named = strcmp(fate->reason, text.why) == 0;
    const bool can_replicate = tie->kind == RESOURCE_DISK && tie->class == RESOURCE_LOCAL;
    return json_sprintf("not %s: %s%s%s. To fix this, %s%s", PHRASE_PROTECTED, fate->reason,
                        is_named ? "" : ", and ", is_named ? "" : text.why,
                        can_replicate ? "replicate it with `ferry set --replica auto`, or " : "",
                        text.fix);
}

int survey_add_protection(struct api_call *call, const struct machine_entry *entry)
{
    auto_whereabouts struct whereabouts where = {0};
    auto_survey struct survey survey = {0};
    struct machine_entry started = *entry;
    struct capacity_fate fate;
    started.machine.desired = DESIRED_RUNNING;
    whereabouts_of_next(&where, &call->view, entry);
    if (survey_begin(&survey, call, &started) ||
        capacity_simulate_fate(survey.placement, started.uuid, &fate))
        return survey_no_memory(call);
    if (!fate.reason[0] && strstr(entry->state.reason, MISSING_FILE_REASON))
        snprintf(fate.reason, sizeof(fate.reason), "%s", entry->state.reason);
    json_auto_t *store = fate.reason[0] ? NULL : api_store_json(call, REQUEST_MEMBERS);
    if (!fate.reason[0] && !store)
        strcpy(fate.reason, "the cluster store isn't responding");
    if (survey_store_needs(store, fate.host))
        strcpy(fate.reason, "the cluster would lose quorum. Add another voter or a witness");
    json_t *violations = json_array();
    const struct resource *tie = whereabouts_tie(&where, RESOURCES_ALL);
    placement_visit_violations(survey.placement, fate.name, survey_add_violation, violations);
    json_object_set_new(call->result, "violations", violations);
    json_object_set_new(call->result, "protected", json_boolean(!fate.reason[0]));
    json_object_set_new(call->result, "protection",
                        survey_describe_fate(&fate, &entry->machine, &where, tie));
    return 0;
}
