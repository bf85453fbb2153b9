// vm.check_restart: finds what would keep a running machine from starting again, so that clients
// don't stop it for nothing. Any host checks the placement, and the chosen host runs a trial start.
#include "cluster/api/methods/api_restart.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/reach.h"
#include "cluster/placement/placement.h"
#include "cluster/records/facts.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/quota.h"
#include "host/machines/machine_trial.h"
#include "vmm/config/cluster_description.h"
#include "vmm/runtime_dir.h"

struct restart_place api_restart_place(struct api_call *call, const struct machine_entry *entry,
                                       const struct machine_record *record)
{
    struct machine_entry ended = *entry;
    ended.machine = *record;
    ended.owner.stage = OWNER_NONE;
    snprintf(ended.owner.home, sizeof(ended.owner.home), "%s", owner_last_host(&entry->owner));
    struct restart_place place = {.fits = true};
    struct placement_decision decision = {0};
    struct placement *placement = api_placement(call, &ended);
    if (!placement || placement_decide(placement, entry->uuid, &decision))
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
        const struct restart_place place = api_restart_place(call, entry, &entry->machine);
        if (!place.fits)
            error_set(obstacle, EBUSY, "%s", place.reason);
        snprintf(chosen, NAME_LIMIT + 1, "%s", place.host);
    }
    api_all_end(call, &own);
    return r;
}

// Lists the volumes that a start with this description would make on this host.
static json_t *restart_list_volumes(struct api_call *call, const char *text, uint32_t new_disks)
{
    const struct host_entry *host = record_view_host(&call->view, call->api->host);
    json_auto_t *facts = host && host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
    auto_description struct cluster_description description = {0};
    cluster_description_parse(&description, text, NULL);
    return facts_list_volumes(facts, &description.config, new_disks);
}

json_t *api_restart_describe_trial(struct api_call *call, const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const char *next = machine->next ?: machine->description;
    const bool runs = owner->stage == OWNER_STARTED;
    const uint32_t new_disks =
        owner->ran ? machine_record_new_disks(machine, owner->new_disks) : UINT32_MAX;
    const struct disk_expectation expected = own_disks_expect(&call->view, entry, call->api->host);
    json_t *request = json_from_fields((struct json_field[]){
        {"next", api_worker_description(call, entry, next)},
        {"description", api_worker_description(call, entry, machine->description)},
        {"runs", json_boolean(runs)},
        {"runs_here", json_boolean(runs && strcmp(owner->host, call->api->host) == 0)},
        {"has_locks", json_boolean(machine_may_migrate_live(&call->view, entry))},
        {"expected", disk_expectation_to_json(&expected)},
        {"next_new_disks", json_integer(new_disks)},
        {"volumes", restart_list_volumes(call, next, new_disks)},
        {"cluster_cards", networks_cards(entry, true) ?: json_array()},
        {"runtime_dir", json_string(call->api->dir->path)},
        {0}});
    if (!request && !call->err.code)
        error_set(&call->err, ENOMEM, "out of memory");
    return request;
}

static void restart_try_here(struct api_call *call, const struct machine_entry *entry,
                             struct error *obstacle, char untried[TRIAL_UNTRIED_SIZE])
{
    json_t *request = api_restart_describe_trial(call, entry);
    json_object_set(request, "restore", json_object_get(call->params, "restore"));
    json_auto_t *result =
        request ? api_ask_worker(call, "trial", request, "trying the machine's start") : NULL;
    if (!result)
        error_set(obstacle, EBUSY, "on host '%s': %s", call->api->host, call->err.message);
    snprintf(untried, TRIAL_UNTRIED_SIZE, "%s", json_field_text(result, "untried"));
}

// A host that doesn't answer is no obstacle: the machine may start on another one.
static void restart_ask_host(struct api_call *call, const struct machine_entry *entry,
                             const char *host, struct error *obstacle,
                             char untried[TRIAL_UNTRIED_SIZE])
{
    if (reach_host(call, host, call->method->name,
                   json_pack("{s:s, s:b, s:O*}", "name", entry->uuid, "here", true, "restore",
                             json_object_get(call->params, "restore"))) != 0) {
        snprintf(untried, TRIAL_UNTRIED_SIZE,
                 "the whole start, because host '%s' can't be asked: %.250s", host,
                 call->err.message);
        return;
    }
    snprintf(untried, TRIAL_UNTRIED_SIZE, "%s", json_field_text(call->result, "untried"));
    const char *text = json_field_text(call->result, "obstacle");
    if (text[0])
        error_set(obstacle, EBUSY, "%s", text);
    json_decref(call->result);
}

// Returns an error only if the records can't be read.
static int restart_find_obstacle(struct api_call *call, const struct machine_entry *entry,
                                 struct error *obstacle, char untried[TRIAL_UNTRIED_SIZE])
{
    const char *state = machine_state_of(&call->view, entry);
    const struct host_entry *host = record_view_host(&call->view, entry->owner.host);
    const bool checks_placement = !json_is_true(json_object_get(call->params, "here"));
    // A machine that still runs on a drained host usually fits nowhere else.
    if (checks_placement && host && host->host.draining) {
        error_set(
            obstacle, EBUSY,
            "its host is drained: migrate the machine first, or run `ferry cluster undrain %s`",
            entry->owner.host);
        return 0;
    }
    if (!host || (strcmp(state, "running") != 0 && strcmp(state, "paused") != 0))
        return 0;
    char chosen[NAME_LIMIT + 1];
    snprintf(chosen, sizeof(chosen), "%s", call->api->host);
    const int r = checks_placement ? restart_check_placement(call, entry, chosen, obstacle) : 0;
    if (r || obstacle->code || !chosen[0])
        return r;
    if (strcmp(chosen, call->api->host) == 0)
        restart_try_here(call, entry, obstacle, untried);
    else
        restart_ask_host(call, entry, chosen, obstacle, untried);
    return 0;
}

int api_vm_check_restart(struct api_call *call)
{
    struct error obstacle = {0};
    char untried[TRIAL_UNTRIED_SIZE] = "";
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    if (!entry || restart_find_obstacle(call, entry, &obstacle, untried))
        return -call->err.code;
    // Other details than a tenant's own limits would reveal resources and paths.
    if (obstacle.code && obstacle.code != EDQUOT && call->caller->tenant[0])
        error_set(&obstacle, EBUSY, "no host fits: ask an operator");
    if (untried[0] && call->caller->tenant[0])
        snprintf(untried, sizeof(untried), "a part of the start, or all of it");
    call->err = (struct error){0};
    call->result = json_pack("{s:s, s:s}", "obstacle", obstacle.message, "untried", untried);
    return 0;
}
