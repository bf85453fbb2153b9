// vm.start, vm.stop, vm.restart and vm.restore. Each makes one change of the machine's record,
// which the agents carry out. A restart and a restore try the next start before they commit.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/retry.h"
#include "cluster/api/methods/api_restart.h"
#include "cluster/records/replicas.h"
#include "cluster/records/verdict.h"
#include "host/pools/pools.h"
#include "host/snapshots/snapshots.h"

enum { POLL_MS = 200, TRIALS = 3 };

// Returns NULL with an error if the machine doesn't exist, or is being deleted.
static const struct machine_entry *api_power_find(struct api_call *call)
{
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry || !entry->tombstone.mod)
        return entry;
    api_refuse(call, EBUSY, "the machine is being deleted");
    return NULL;
}

// ---- start and stop ----

// Finishes a start request. A machine without an owner has no agent to apply its pending changes,
// so they're applied here. Also resets `is_forced`, so that an abandoned forced start doesn't
// affect this one.
static void api_power_request_start(const struct machine_entry *entry, bool force,
                                    struct machine_record *machine, struct change *change)
{
    struct owner_record owner = entry->owner;
    if (entry->machine.desired == DESIRED_STOPPED)
        owner.disks.is_forced = force;
    if (force)
        owner.disks.forced_epoch = owner.epoch;
    const bool applies = owner.stage == OWNER_NONE && machine->next && !machine->restore[0];
    if (applies)
        machine_record_apply_next(machine, &owner);
    if (!applies && !force && owner.disks.is_forced == entry->owner.disks.is_forced)
        return;
    change_compare(change, RECORD_OWNER, entry->uuid, owner.mod);
    change_put(change, RECORD_OWNER, entry->uuid)->owner = owner;
}

int api_vm_start_read(struct api_call *call)
{
    return json_field_flag(call->params, "from_replica") ? api_read(call) : api_read_tenant(call);
}

int api_vm_start(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_power_find(call);
    if (!entry)
        return -call->err.code;
    const bool force = json_field_flag(call->params, "force");
    if (force && call->caller->tenant[0])
        return api_refuse(call, EPERM, "only a cluster operator can force a start");
    if (force && (entry->owner.stage != OWNER_NONE || entry->machine.desired != DESIRED_STOPPED))
        return api_refuse(call, EBUSY, "'%s' must be stopped first. To stop it, run: ferry stop %s",
                          entry->machine.name, entry->machine.name);
    // Such a restore ends with a stop, which would undo this start.
    if (entry->machine.desired == DESIRED_RUNNING &&
        entry->machine.restore_mode == RESTORE_AND_STOP)
        return api_refuse(call, EBUSY,
                          "'%s' is being restored. Try again when the restore finishes. If its "
                          "host is lost, stop the machine first",
                          entry->machine.name);
    const bool from_replica = json_field_flag(call->params, "from_replica");
    // The disks that this leaves behind don't count toward any quota.
    if (from_replica && call->caller->tenant[0] &&
        !replica_holder_is_lost(&call->view, &entry->owner))
        return api_refuse(
            call, EPERM,
            "only a cluster operator can start a machine from its replica while its host is up");
    // Before the record relies on an assumed swap, check that the replica is there.
    struct owner_record assumed = entry->owner;
    json_auto_t *replica = NULL;
    if (from_replica && replica_assume_swap(&call->view, &assumed) &&
        api_step(call, "vm.replica", json_pack("{s:s}", "name", entry->uuid), &replica))
        return -call->err.code;
    if (entry->machine.desired == DESIRED_RUNNING && !from_replica) {
        if (strcmp(entry->state.state, "failed") != 0)
            return 1;
        api_vm_edit(entry, change); // a new revision of the record ends the agent's backoff
        return 0;
    }
    struct machine_record *machine = api_vm_edit(entry, change);
    machine_record_set_desired(machine, DESIRED_RUNNING);
    if (from_replica)
        return api_blame_caller(call,
                                replica_choose(&call->view, entry, machine, change, &call->err));
    api_power_request_start(entry, force, machine, change);
    return 0;
}

// Sets the grace period in `end` to that of the parameter "timeout_ns". If the guest is stopping
// already, the request can only shorten its grace period.
static void api_power_set_grace(struct api_call *call, const struct machine_entry *entry,
                                struct end_request *end)
{
    const struct end_request *earlier = &entry->machine.end;
    const bool has_guest = entry->owner.stage == OWNER_STARTED && !entry->owner.offline;
    const bool is_ending = has_guest && machine_record_ends_guest(&entry->machine);
    const bool had_grace = is_ending && earlier->has_grace;
    const bool has_timeout = json_object_get(call->params, "timeout_ns");
    end->has_grace = has_timeout || had_grace;
    end->has_default_grace =
        !has_timeout || (is_ending && (!had_grace || earlier->has_default_grace));
    end->grace_ns =
        MIN(api_number(call, "timeout_ns", UINT64_MAX), had_grace ? earlier->grace_ns : UINT64_MAX);
    if (!end->has_grace)
        end->grace_ns = 0;
    call->operation.had_guest = has_guest && strcmp(entry->state.state, "failed") != 0;
}

int api_vm_stop_read(struct api_call *call)
{
    return json_object_get(call->params, "timeout_ns") ? api_read_machine_and_hosts(call)
                                                       : api_read_machine(call);
}

int api_vm_stop(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_power_find(call);
    if (!entry)
        return -call->err.code;
    // A stop of a machine that has been given up accepts its failure.
    const bool is_stopped =
        entry->machine.desired == DESIRED_STOPPED && !machine_is_given_up(entry);
    if (is_stopped && !owner_is_for_guest(&entry->owner))
        return 1;
    struct machine_record *machine = api_vm_edit(entry, change);
    if (!is_stopped) {
        machine_record_set_desired(machine, DESIRED_STOPPED);
        machine->migrate_to[0] = 0; // otherwise the next start would migrate the machine
    }
    api_power_set_grace(call, entry, &machine->end);
    return 0;
}

// ---- the trial ----

// What was tried for a restart or a restore.
struct restart_plan {
    const char *snapshot, *file; // what a restore brings back; NULL for a restart
    enum restore_mode mode;
    struct restart_trial trial;
    // The state of the machine that the trial has seen. The commit compares it.
    char uuid[UUID_TEXT_SIZE], host[NAME_LIMIT + 1];
    uint64_t mod, desired_version;
    bool is_outdated; // the commit has found another state
};

static int api_power_refuse_state(struct api_call *call, const struct machine_entry *entry,
                                  const struct restart_plan *plan)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    if (owner->offline || migration_is_under_way(owner) || host_is_cluster(owner->host))
        return api_refuse(call, EBUSY,
                          "'%s' is migrating. Wait for the migration to finish, or cancel it",
                          machine->name);
    if (plan->file && owner->stage != OWNER_NONE)
        return error_set(&call->err, EBUSY,
                         "'%s' must be stopped first. To stop it, run: ferry stop %s",
                         machine->name, machine->name);
    if (!plan->snapshot && !plan->file && (machine->end.snapshot[0] || machine->restore[0]))
        return api_refuse(call, EBUSY,
                          "'%s' is being restored. Try again when the restore finishes",
                          machine->name);
    return 0;
}

// Lets the host of the disks verify the snapshot, and run a trial start from it.
static int api_power_verify_snapshot(struct api_call *call, struct restart_plan *plan)
{
    const bool may_continue = plan->mode == RESTORE_AND_START;
    json_auto_t *result = NULL;
    int r = api_step(call, "vm.snapshot.verify",
                     json_from_fields((struct json_field[]){
                         {"name", json_string(plan->uuid)},
                         {"snapshot", json_string(plan->snapshot)},
                         {"restore", json_true()},
                         {"partial", json_boolean(json_field_flag(call->params, "force"))},
                         {may_continue ? "keep_description" : NULL, json_true()},
                         {0}}),
                     &result);
    if (r)
        return r;
    if (json_is_true(json_object_get(result, "keeps_description")))
        plan->mode = RESTORE_AND_CONTINUE;
    struct retry retry = retry_begin(RETRY_FOREVER, POLL_MS);
    retry.longest_pause_ns = 5 * NSEC_PER_SEC;
    for (bool is_done = json_is_true(json_object_get(result, "done")); !is_done;) {
        json_auto_t *job = NULL;
        retry_pause(&retry);
        if (api_is_stopping(call->api))
            return error_refuse(&call->err, "busy", EBUSY,
                                "ferryd is shutting down, so no changes were made. Try again");
        r = api_step(call, "vm.snapshot.list", json_pack("{s:s}", "name", plan->uuid), &job);
        if (r)
            return r;
        if (json_field_text(job, "failure")[0])
            return error_set(&call->err, EIO, "%s", json_field_text(job, "failure"));
        is_done = !json_field_text(job, "busy")[0];
    }
    return 0;
}

// A stopped machine only starts if the snapshot has memory to continue from.
static int api_power_choose_mode(struct api_call *call, const struct machine_record *machine,
                                 struct restart_plan *plan)
{
    json_auto_t *list = NULL;
    plan->mode = json_field_flag(call->params, "disks_only") ? RESTORE_AND_STOP : RESTORE_AND_START;
    if (!plan->snapshot || plan->mode == RESTORE_AND_STOP ||
        (machine->desired == DESIRED_RUNNING && machine->restore_mode != RESTORE_AND_STOP))
        return 0;
    int r = api_step(call, "vm.snapshot.list", json_pack("{s:s}", "name", plan->uuid), &list);
    const json_t *snapshot =
        json_list_find(json_object_get(list, "snapshots"), "name", plan->snapshot);
    if (!json_is_true(json_object_get(snapshot, "memory")))
        plan->mode = RESTORE_AND_STOP;
    return r;
}

// Completes the plan. Changes nothing.
static int api_power_try(struct api_call *call, struct restart_plan *plan)
{
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_power_find(call);
    if (!entry || api_check_revision(call, entry) || api_power_refuse_state(call, entry, plan))
        return -call->err.code;
    if (plan->is_outdated && plan->desired_version != entry->machine.desired_version)
        return error_refuse(&call->err, "changed", EAGAIN,
                            "the desired state of '%s' was changed by another request",
                            entry->machine.name);
    memcpy(plan->uuid, entry->uuid, sizeof(plan->uuid));
    memcpy(plan->host, entry->owner.host, sizeof(plan->host));
    plan->mod = entry->machine.mod;
    plan->desired_version = entry->machine.desired_version;
    plan->is_outdated = false;
    if (api_power_choose_mode(call, &entry->machine, plan))
        return -call->err.code;
    if (plan->snapshot && api_power_verify_snapshot(call, plan))
        return -call->err.code;
    struct machine_entry restarted = *entry; // borrows the strings
    restarted.machine.restore_mode = plan->mode;
    plan->trial =
        (struct restart_trial){.is_restore = plan->snapshot,
                               .is_tried_on_own_host = plan->snapshot,
                               .needs_answer = !json_field_flag(call->params, "no_trial")};
    if (api_restart_try(call, &restarted, &plan->trial))
        return -call->err.code;
    if (plan->trial.obstacle.code) // tenants see the message only if they may see the obstacle
        return error_refuse(&call->err, plan->trial.obstacle.answer ? "wrong-state" : NULL, EBUSY,
                            "cannot %s '%s'%s %s", plan->snapshot ? "restore" : "restart",
                            entry->machine.name,
                            strncmp(plan->trial.obstacle.message, "on host ", 8) ? ":" : "",
                            plan->trial.obstacle.message);
    return 0;
}

// ---- the commit ----

// Returns the machine if the trial still holds for it. Otherwise returns NULL with an error.
static const struct machine_entry *api_power_find_tried(struct api_call *call,
                                                        struct change *change)
{
    struct restart_plan *plan = call->restart;
    const struct machine_entry *entry = api_power_find(call);
    if (!entry || api_power_refuse_state(call, entry, plan))
        return NULL;
    struct machine_entry restarted = *entry;
    restarted.machine.restore_mode = plan->mode;
    plan->is_outdated =
        entry->machine.mod != plan->mod || strcmp(entry->owner.host, plan->host) != 0;
    // Other machines may have taken the capacity during the trial.
    const bool needs_more = entry->machine.next || strcmp(plan->trial.host, plan->host) != 0;
    if (!plan->is_outdated && plan->trial.host[0])
        plan->is_outdated = api_restart_still_fits(call, &restarted, plan->trial.host,
                                                   needs_more ? change : NULL, NULL) <= 0;
    if (!plan->is_outdated)
        return entry;
    error_refuse(&call->err, "changed", EAGAIN, "'%s' was modified by another request. Try again",
                 entry->machine.name);
    return NULL;
}

// Makes the next start restore what the plan names. The machine has no process.
static int api_power_begin_restore(struct api_call *call, const struct machine_entry *entry,
                                   struct machine_record *machine)
{
    const struct restart_plan *plan = call->restart;
    if (plan->snapshot) {
        machine_record_begin_restore(machine, plan->snapshot, entry->owner.epoch);
        return 0;
    }
    snprintf(machine->restore, sizeof(machine->restore), "%s", plan->file);
    machine->restore_force = json_field_flag(call->params, "force");
    free(call->text);
    machine->path_policy = call->text =
        path_policy_update(&entry->machine, machine, api_trust_level(call));
    return call->text ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}

static int api_power_fill_restart(struct api_call *call, struct change *change)
{
    const struct restart_plan *plan = call->restart;
    const struct machine_entry *entry = api_power_find_tried(call, change);
    if (!entry)
        return -call->err.code;
    const bool restores = plan->snapshot || plan->file;
    struct machine_record *machine = api_vm_edit(entry, change);
    // A second restart joins the first one, which must not fail for that.
    if (restores || !machine->end.is_requested)
        machine_record_set_desired(machine, DESIRED_RUNNING);
    machine->restore_mode = plan->mode;
    // The machine must not start to migrate meanwhile.
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    if (entry->owner.stage == OWNER_NONE) {
        const int r = restores ? api_power_begin_restore(call, entry, machine) : 0;
        api_power_request_start(entry, false, machine, change);
        return r;
    }
    struct end_request *end = &machine->end;
    end->is_requested = true;
    memcpy(end->host, plan->trial.host, sizeof(end->host));
    api_power_set_grace(call, entry, end);
    if (restores) { // what the guest could still write is lost anyway
        snprintf(end->snapshot, sizeof(end->snapshot), "%s", plan->snapshot);
        end->has_grace = true;
        end->grace_ns = 0;
    }
    return 0;
}

// ---- restart and restore ----

static int api_power_restart(struct api_call *call, struct restart_plan *plan)
{
    int r = 0;
    call->restart = plan;
    call->read = api_read_tenant;
    for (int i = 0; i < TRIALS && (i == 0 || plan->is_outdated); i++) {
        call->err = (struct error){0};
        r = api_power_try(call, plan);
        if (r)
            break;
        r = api_change(call, api_power_fill_restart);
    }
    call->restart = NULL;
    if (!r)
        json_object_set_new(call->result, "untried", json_string(plan->trial.untried));
    return r;
}

int api_vm_restart(struct api_call *call)
{
    return api_power_restart(call, &(struct restart_plan){0});
}

int api_vm_restore(struct api_call *call)
{
    const char *snapshot = api_text(call, "snapshot"), *file = api_text(call, "file");
    if (!snapshot == !file)
        return error_set(&call->err, EINVAL, "specify either \"snapshot\" or \"file\"");
    if (snapshot && !snapshot_name_is_valid(snapshot))
        return error_set(&call->err, EINVAL, "invalid snapshot name '%s'", snapshot);
    if (file && (strlen(file) >= RECORD_FILES_SIZE || (file[0] != '/' && !pool_name_length(file))))
        return error_set(&call->err, EINVAL,
                         "invalid snapshot file '%.60s': expected an absolute path or POOL:FILE",
                         file);
    if (file && json_field_flag(call->params, "disks_only"))
        return error_set(&call->err, EINVAL,
                         "snapshot files don't contain disks. Specify a snapshot name instead");
    return api_power_restart(call, &(struct restart_plan){.snapshot = snapshot, .file = file});
}
