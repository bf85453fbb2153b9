// Finds what would keep a running machine from starting again, so that it isn't stopped for
// nothing. Any host checks the placement, and the chosen host runs a trial start.
#include "cluster/api/methods/api_restart.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/message.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/balance/survey.h"
#include "cluster/api/reach.h"
#include "cluster/api/tenant_view.h"
#include "cluster/placement/placement.h"
#include "cluster/records/facts.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/quota.h"
#include "cluster/records/storage_proofs.h"
#include "vmm/config/machine_spec.h"
#include "vmm/runtime_dir.h"

struct restart_place api_restart_place(struct api_call *call, const struct machine_entry *entry,
                                       const struct machine_record *record, const char *preferred)
{
    struct machine_entry stopped = *entry;
    stopped.machine = *record;
    stopped.machine.end.is_requested = true; // so that a pending size counts
    stopped.owner.stage = OWNER_NONE;
    snprintf(stopped.owner.home, sizeof(stopped.owner.home), "%s", owner_last_host(&entry->owner));
    struct restart_place place = {.fits = true};
    struct placement_decision decision = {0};
    struct placement *placement = api_placement(call, &stopped);
    if (!placement)
        return place;
    struct placement_verdict verdict;
    const bool is_known = placement_explain_host(placement, entry->uuid, preferred, &verdict) == 0;
    place.obstacle = is_known ? verdict.reason : PLACEMENT_UNHEALTHY;
    if (place.obstacle == PLACEMENT_FITS) {
        snprintf(place.host, sizeof(place.host), "%s", preferred);
        return place;
    }
    if (placement_decide(placement, entry->uuid, &decision))
        return place;
    place.fits = decision.host != NULL;
    if (place.fits)
        snprintf(place.host, sizeof(place.host), "%s", decision.host);
    else
        placement_summary(&decision, place.reason, sizeof(place.reason));
    return place;
}

// Checks the tenant's limits, too. Sets `chosen` to the host on which the machine would start, or
// to "".
static int restart_check_placement(struct api_call *call, const struct machine_entry *entry,
                                   char chosen[NAME_LIMIT + 1], struct error *obstacle)
{
    struct record_view own;
    const int r = api_all_begin(call, &own);
    if (!r && quota_check_restart(&call->view, entry, obstacle) == 0) {
        const struct restart_place place =
            api_restart_place(call, entry, &entry->machine, entry->owner.host);
        if (!place.fits)
            error_set(obstacle, EBUSY, "%s", place.reason);
        snprintf(chosen, NAME_LIMIT + 1, "%s", place.host);
    }
    api_all_end(call, &own);
    return r;
}

int api_restart_check_growth(struct api_call *call, const struct machine_entry *entry,
                             struct error *obstacle)
{
    const struct machine_record *machine = &entry->machine;
    const bool grows = machine->next_cpus > machine->cpus || machine->next_memory > machine->memory;
    char host[NAME_LIMIT + 1];
    if (!grows || machine->desired == DESIRED_STOPPED)
        return 0;
    return restart_check_placement(call, entry, host, obstacle);
}

int api_restart_still_fits(struct api_call *call, const struct machine_entry *entry,
                           const char *host, struct change *change, enum placement_reason *obstacle)
{
    struct record_view own;
    if (change && survey_serialize(call, change))
        return -call->err.code;
    int r = api_all_begin(call, &own);
    if (!r) {
        const struct restart_place place = api_restart_place(call, entry, &entry->machine, host);
        r = strcmp(place.host, host) == 0;
        if (obstacle)
            *obstacle = place.obstacle;
    }
    api_all_end(call, &own);
    return r;
}

// Lists the volumes that a start with this configuration would make on this host.
static json_t *restart_list_volumes(struct api_call *call, const char *text, uint32_t new_disks)
{
    const struct host_entry *host = record_view_host(&call->view, call->api->host);
    json_auto_t *facts = host && host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, text, NULL);
    return facts_list_volumes(facts, &spec.config, new_disks);
}

json_t *api_restart_describe_trial(struct api_call *call, const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const char *next = machine->next ?: machine->config_text;
    const bool runs = owner->stage == OWNER_STARTED;
    const uint32_t new_disks =
        owner->ran ? machine_record_new_disks(machine, owner->new_disks) : UINT32_MAX;
    const struct disk_expectation expected = own_disks_expect(&call->view, entry, call->api->host);
    json_t *request = json_from_fields((struct json_field[]){
        {"next", api_worker_config_json(call, entry, next, NULL)},
        {"description", api_worker_config_json(call, entry, machine->config_text, NULL)},
        {"runs", json_boolean(runs)},
        {"runs_here", json_boolean(runs && strcmp(owner->host, call->api->host) == 0)},
        {"has_locks", json_boolean(machine_may_migrate_live(&call->view, entry))},
        {"expected", disk_expectation_to_json(&expected)},
        {"markers", storage_expect(&call->view, entry, call->api->host, next, new_disks, false)},
        {"next_new_disks", json_integer(new_disks)},
        {"volumes", restart_list_volumes(call, next, new_disks)},
        {"cluster_cards", networks_nics(entry, true) ?: json_array()},
        {"runtime_dir", json_string(call->api->dir->path)},
        {0}});
    if (!request && !call->err.code)
        error_set(&call->err, ENOMEM, "out of memory");
    return request;
}

static void restart_try_here(struct api_call *call, const struct machine_entry *entry,
                             struct restart_trial *trial)
{
    json_t *request = api_restart_describe_trial(call, entry);
    json_object_set_new(request, "restore", json_boolean(trial->is_restore));
    json_object_set_new(request, "disks_only", json_boolean(trial->is_of_disks));
    json_auto_t *result =
        request ? api_ask_worker(call, "trial", request, "cannot run the trial start") : NULL;
    const char *why = json_field_text(result, "replaced");
    if (!result && !trial->is_of_disks)
        why = call->err.message;
    if (why[0])
        error_set(&trial->obstacle, EBUSY, "on host '%s': %s", call->api->host, why);
    snprintf(trial->untried, sizeof(trial->untried), "%s", json_field_text(result, "untried"));
}

static void restart_ask_host(struct api_call *call, const struct machine_entry *entry,
                             struct restart_trial *trial)
{
    json_t *params = json_pack("{s:s, s:b, s:b, s:b}", "name", entry->uuid, "here", true, "restore",
                               trial->is_restore, "disks_only", trial->is_of_disks);
    const int r = reach_host(call, trial->host, "vm.check_restart", params);
    json_auto_t *answer = call->result;
    call->result = NULL;
    snprintf(trial->untried, sizeof(trial->untried), "%s", json_field_text(answer, "untried"));
    if (json_field_text(answer, "obstacle")[0])
        error_set(&trial->obstacle, EBUSY, "%s", json_field_text(answer, "obstacle"));
    else if (r && trial->needs_answer)
        error_set(&trial->obstacle, EBUSY,
                  "failed to check whether it would start on host '%s' (%s). Retry from that host, "
                  "or pass --no-trial to skip this check",
                  trial->host, call->err.message);
    else if (r)
        message_format(trial->untried, sizeof(trial->untried),
                       "the whole start, because host '%s' is unavailable: %s", trial->host,
                       call->err.message);
}

static void restart_try_on_host(struct api_call *call, const struct machine_entry *entry,
                                struct restart_trial *trial)
{
    if (strcmp(trial->host, call->api->host) == 0)
        restart_try_here(call, entry, trial);
    else
        restart_ask_host(call, entry, trial);
    call->err = (struct error){0}; // a failed trial is reported in `trial`
}

// Only the host that runs the machine can tell whether the files at its disks' paths are still
// those that it writes to. If that host can't tell, the restart may be the way to leave it.
static void restart_check_open_disks(struct api_call *call, const struct machine_entry *entry,
                                     struct error *obstacle)
{
    struct restart_trial own = {.is_of_disks = true};
    snprintf(own.host, sizeof(own.host), "%s", entry->owner.host);
    restart_try_on_host(call, entry, &own);
    *obstacle = own.obstacle;
}

// Whether the machine has a guest that a failed restart would cost. Its host may be unresponsive.
static bool restart_has_guest(const struct record_view *view, const struct machine_entry *entry)
{
    const char *state = entry->state.state;
    return entry->owner.stage == OWNER_STARTED && !record_view_owner_is_over(view, &entry->owner) &&
           (strcmp(state, "running") == 0 || strcmp(state, "paused") == 0);
}

int api_restart_try(struct api_call *call, const struct machine_entry *entry,
                    struct restart_trial *trial)
{
    const struct host_entry *host = record_view_host(&call->view, entry->owner.host);
    // A machine that still runs on a drained host usually fits nowhere else.
    if (!trial->host[0] && host && host->host.draining) {
        error_set(
            &trial->obstacle, EBUSY,
            "its host is drained. Migrate the machine first, or run: ferry cluster undrain %s",
            entry->owner.host);
        return 0;
    }
    if (!restart_has_guest(&call->view, entry))
        return api_restart_check_growth(call, entry, &trial->obstacle);
    const bool chooses_host = !trial->host[0];
    const int r =
        chooses_host ? restart_check_placement(call, entry, trial->host, &trial->obstacle) : 0;
    if (r || trial->obstacle.code || !trial->host[0])
        return r;
    if (trial->is_tried_on_own_host && strcmp(trial->host, entry->owner.host) == 0)
        return 0;
    restart_try_on_host(call, entry, trial);
    if (chooses_host && !trial->obstacle.code && strcmp(trial->host, entry->owner.host) != 0)
        restart_check_open_disks(call, entry, &trial->obstacle);
    return 0;
}

int api_vm_check_restart(struct api_call *call)
{
    struct restart_trial trial = {.is_restore = json_field_flag(call->params, "restore"),
                                  .is_of_disks = json_field_flag(call->params, "disks_only")};
    if (json_field_flag(call->params, "here"))
        snprintf(trial.host, sizeof(trial.host), "%s", call->api->host);
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    if (!entry || api_restart_try(call, entry, &trial))
        return -call->err.code;
    tenant_view_error(call->caller->tenant, call->method->name, &trial.obstacle);
    call->result =
        json_pack("{s:s, s:s}", "obstacle", trial.obstacle.message, "untried", trial.untried);
    return 0;
}
