// replica.list and vm.replica, and the checks of a machine's replication settings
#include "cluster/api/methods/api_replicas.h"

#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/text/shell.h"
#include "base/units.h"
#include "cluster/agent/deadline.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/reach.h"
#include "cluster/records/host_health.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/tombstones.h"
#include "cluster/worker/replica/replica_job.h"
#include "vmm/runtime_dir.h"

// ---- settings ----

int api_replicas_read_params(struct api_call *call, struct machine_record *machine)
{
    const char *replica = api_text(call, "replica");
    if (replica && !name_is_valid(replica))
        return api_refuse(call, EINVAL, "invalid replica '%s': expected auto, off or a host's name",
                          replica);
    if (replica)
        snprintf(machine->replica, sizeof(machine->replica), "%s",
                 strcmp(replica, "off") ? replica : "");
    if (!machine->replica[0] && json_object_get(call->params, "max_loss_ns"))
        return api_refuse(call, EINVAL, "--max-loss requires a replica. Add --replica auto");
    machine->max_loss_ns =
        machine->replica[0]
            ? api_number(call, "max_loss_ns", machine->max_loss_ns ?: REPLICA_DEFAULT_LOSS_NS)
            : 0;
    return 0;
}

static int api_replicas_check_rules(struct api_call *call, const struct machine_entry *entry,
                                    const struct machine_entry *old, struct error *why)
{
    const struct machine_record *machine = &entry->machine, *before = &old->machine;
    const char *holder = entry->owner.holder.host;
    char least[32];
    // A shorter limit would leave too little time to record a lapse before the guest is paused.
    if (machine->max_loss_ns != before->max_loss_ns &&
        machine->max_loss_ns < call->view.settings.lease_ns)
        return error_set(why, EINVAL,
                         "--max-loss must be at least %s, the length of this cluster's lease",
                         units_format_duration(call->view.settings.lease_ns, least, sizeof(least)));
    if (strcmp(machine->replica, holder) == 0 && strcmp(before->replica, holder) != 0)
        return error_set(why, EINVAL, "host '%s' has the machine's own disks. Choose another host",
                         holder);
    if (holder[0] && !machine->host[0] && deadline_machine_is_bound(machine, holder))
        return error_set(why, EINVAL, "a placement rule pins the machine to host '%s'", holder);
    // A machine that has lost its second host can still be changed.
    const bool needs_host =
        strcmp(machine->replica, before->replica) != 0 ||
        replica_check(&call->view, old, before->config_text, true, &(struct error){0}) == 0;
    const int r = replica_check(&call->view, entry, machine->config_text, needs_host, why);
    return r || !machine->next ? r
                               : replica_check(&call->view, entry, machine->next, needs_host, why);
}

int api_replicas_check(struct api_call *call, const struct machine_entry *entry,
                       const struct machine_record *after)
{
    struct machine_entry edited = *entry; // borrows the strings
    struct record_view own;
    struct error why = {0};
    edited.machine = *after;
    int r = api_all_begin(call, &own);
    if (!r)
        r = api_check_format(call, FORMAT_REPLICAS, "replication");
    if (!r && api_replicas_check_rules(call, &edited, entry, &why)) {
        const bool is_unrelated = strcmp(entry->machine.replica, after->replica) == 0 &&
                                  entry->machine.max_loss_ns == after->max_loss_ns;
        r = is_unrelated ? error_set(&call->err, EINVAL,
                                     "this change would break the replication of '%s': %s. To stop "
                                     "replicating, run: ferry set %s --replica off",
                                     after->name, why.message, after->name)
                         : error_set(&call->err, EINVAL, "cannot replicate '%s': %s", after->name,
                                     why.message);
        api_blame_caller(call, call->caller->tenant[0] && strchr(why.message, '/')
                                   ? 0
                                   : r); // host paths are private
    }
    api_all_end(call, &own);
    return r;
}

// Asks the holder about the machine's writable disks, or only about the disk `id`. Fails if one
// is lost or damaged, or if the holder can't tell.
static int api_replicas_check_holder(struct api_call *call, const struct machine_entry *entry,
                                     const char *id)
{
    const char *holder = entry->owner.holder.host;
    auto_spec struct machine_spec spec = {0};
    json_auto_t *result = NULL;
    const char *machine = MACHINE_FULL_NAME(&entry->machine);
    char name[RECORD_NAME_SIZE + DEVICE_ID_SIZE];
    if (api_step(call, "disk.list", json_pack("{s:s, s:s}", "host", holder, "name", entry->uuid),
                 &result)) {
        const struct error why = call->err;
        return api_refuse(call, EBUSY, "host '%s' couldn't check the machine's disks (%s)", holder,
                          why.message);
    }
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const char *disk = DISK_ID(spec.config.disks[i].number);
        if (spec.config.disks[i].read_only || entry->owner.new_disks >> i & 1 ||
            (id && strcmp(disk, id) != 0))
            continue;
        snprintf(name, sizeof(name), "%s/%s", machine, disk);
        const json_t *found = json_list_find(json_object_get(result, "disks"), "name", name);
        const char *problem = found ? json_field_text(found, "problem") : "its pool is missing";
        const char *advice = strstr(problem, ". ") ?: strchr(problem, 0);
        if (problem[0])
            return error_refuse(&call->err, "wrong-state", ESTALE,
                                "the replica may have the only copy of %s, which is unusable on "
                                "host '%s' (%.*s). Restore the disk's files, or run `ferry start "
                                "%s --from-replica` once the machine has stopped",
                                disk, holder, (int)(advice - problem), problem, machine);
    }
    return 0;
}

int api_replicas_check_removal(struct api_call *call)
{
    const char *setting = api_text(call, "replica");
    if (!setting || strcmp(setting, REPLICA_AUTO) == 0 || json_field_flag(call->params, "force"))
        return 0;
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    if (!entry)
        return -call->err.code;
    const struct owner_record *owner = &entry->owner;
    // In the last two cases, the replica is kept until a start has claimed the machine's disks.
    if (!replica_may_exist(&call->view, entry) || strcmp(setting, owner->replica.host) == 0 ||
        owner->restored || replica_holder_is_lost(&call->view, owner) ||
        api_replicas_check_holder(call, entry, NULL) == 0)
        return 0;
    error_append(&call->err, "To discard the replica anyway, pass --force");
    return error_prefix(&call->err, "cannot change the replica of '%s'",
                        MACHINE_FULL_NAME(&entry->machine));
}

int api_replicas_check_growth(struct api_call *call, const struct machine_entry *entry,
                              const char *id)
{
    return replica_may_exist(&call->view, entry) && api_replicas_check_holder(call, entry, id)
               ? error_prefix(&call->err, "cannot grow %s of '%s'", id,
                              MACHINE_FULL_NAME(&entry->machine))
               : 0;
}

int api_replicas_check_deletion(struct api_call *call, const struct machine_entry *entry,
                                bool keeps_all)
{
    const char *name = MACHINE_FULL_NAME(&entry->machine);
    if (!entry->machine.replica[0] || !entry->owner.replica.host[0])
        return 0;
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        // The records can't prove that the holder still has the disk, for example on a new drive.
        if (!disk->read_only &&
            (keeps_all || !tombstone_deletes_disk(disk->path, entry->machine.name)))
            return api_refuse(
                call, EBUSY,
                "cannot delete '%s': disk '%s' would be kept on host '%s', but its replica would "
                "be deleted. If that host lost the disk, recover it with `ferry start %s "
                "--from-replica`. Otherwise, first run `ferry set %s --replica off`",
                name, disk->path, entry->owner.holder.host, name, name);
    }
    return 0;
}

// ---- the state ----

json_t *api_replicas_describe(const struct machine_entry *entry)
{
    const struct replica_record *replica = &entry->owner.replica;
    if (!entry->machine.replica[0])
        return NULL;
    return json_from_fields(
        (struct json_field[]){{"setting", json_string(entry->machine.replica)},
                              {"max_loss_ns", json_integer(entry->machine.max_loss_ns)},
                              {"host", json_string(replica->host)},
                              {"state", json_string(replica_state_name(replica->state))},
                              {"failover_ms", json_integer(replica->failover.time_ms)},
                              {0}});
}

json_t *api_replica_progress(const char *runtime_dir, const char *uuid)
{
    json_auto_t *report = replica_job_read_report(runtime_dir, uuid, REPLICA_SENDER);
    const uint64_t time_ms = json_field_number(report, "time_ms"),
                   now_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    if (!report)
        return NULL;
    return json_pack("{s:o*, s:O*, s:O*, s:O*}", "lag_ms",
                     time_ms ? json_integer((json_int_t)(now_ms - MIN(time_ms, now_ms))) : NULL,
                     "percent", json_object_get(report, "percent"), "sent_bytes",
                     json_object_get(report, "sent_bytes"), "paused_ns",
                     json_object_get(report, "paused_ns"));
}

// Returns a text such as "h2, 3 s", "h2, copying 40%" or "h2, behind 4 min".
static json_t *api_replicas_summarize(const json_t *replica)
{
    const char *host = json_field_text(replica, "host"), *state = json_field_text(replica, "state");
    const uint64_t seconds = json_field_number(replica, "lag_ms") / 1000;
    const bool is_current = strcmp(state, "current") == 0;
    if (!host[0])
        return json_string("no host yet");
    if (strcmp(state, "exact") == 0)
        return json_sprintf("%s, in sync", host);
    if (json_object_get(replica, "percent"))
        return json_sprintf("%s, copying %" PRIu64 "%%", host,
                            json_field_number(replica, "percent"));
    if (!json_object_get(replica, "lag_ms"))
        return json_sprintf("%s, %s", host, is_current ? "current" : "behind");
    const char *behind = is_current ? "" : "behind ";
    if (seconds < 120)
        return json_sprintf("%s, %s%" PRIu64 " s", host, behind, seconds);
    return seconds < 7200 ? json_sprintf("%s, %s%" PRIu64 " min", host, behind, seconds / 60)
                          : json_sprintf("%s, %s%" PRIu64 " h", host, behind, seconds / 3600);
}

// Adds the live numbers from one other host. If it doesn't respond, only the recorded state is
// shown.
static void api_replicas_ask_holder(struct api_call *call, const char *host, json_t *list)
{
    json_t *params = json_pack("{s:s}", "live", "here");
    json_t *replica;
    size_t i;
    if (api_text(call, "name"))
        json_object_set(params, "name", json_object_get(json_array_get(list, 0), "uuid"));
    reach_host(call, host, "replica.list", params);
    json_array_foreach (list, i, replica)
        json_object_update_missing(replica,
                                   json_list_find(json_object_get(call->result, "replicas"), "uuid",
                                                  json_field_text(replica, "uuid")));
    json_decrefp(&call->result);
    call->err = (struct error){0};
}

int api_replica_list(struct api_call *call)
{
    const char *live = api_text(call, "live") ?: "all", *host;
    json_auto_t *list = json_array(), *holders = json_object();
    json_t *replica;
    size_t i;
    if (api_text(call, "name") ? api_read_machine_and_hosts(call) : api_read(call))
        return -call->err.code;
    const struct machine_entry *only = api_text(call, "name") ? api_find_machine(call) : NULL;
    if (call->err.code)
        return -call->err.code;
    for (i = 0; i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        if (!entry->machine.replica[0] || (only && entry != only) ||
            !api_sees(call, entry->machine.tenant))
            continue;
        const struct host_entry *holder = record_view_host(&call->view, entry->owner.holder.host);
        replica = api_replicas_describe(entry);
        json_object_update_new(
            replica, json_pack("{s:s, s:s, s:s, s:s, s:b}", "uuid", entry->uuid, "name",
                               entry->machine.name, "tenant", entry->machine.tenant, "holder",
                               entry->owner.holder.host, "catching_up",
                               replica_verdict(&call->view, entry).kind == VERDICT_IN_PROGRESS));
        if (strcmp(entry->owner.holder.host, call->api->host) == 0)
            json_object_update_new(replica,
                                   api_replica_progress(call->api->dir->path, entry->uuid));
        else if (holder && host_health_of(holder).takes_machines && strcmp(live, "all") == 0)
            json_set_change(holders, holder->name, true);
        json_array_append_new(list, replica);
    }
    json_object_foreach (holders, host, replica)
        api_replicas_ask_holder(call, host, list);
    json_array_foreach (list, i, replica)
        json_object_set_new(replica, "summary", api_replicas_summarize(replica));
    call->result = json_pack("{s:O}", "replicas", list);
    return 0;
}

// Reads the replica itself, since its holder is usually lost when a user asks.
int api_vm_replica(struct api_call *call)
{
    const struct machine_entry *recorded =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    if (!recorded)
        return -call->err.code;
    struct machine_entry located = *recorded; // borrows the strings
    const struct machine_entry *entry = &located;
    const bool is_swapped = replica_assume_swap(&call->view, &located.owner);
    if (api_blame_caller(call, replica_check_reachable(&call->view, entry, &call->err)))
        return -call->err.code;
    const char *host = entry->owner.replica.host;
    if (strcmp(host, call->api->host) != 0)
        return reach_host(call, host, "vm.replica", json_pack("{s:s}", "name", entry->uuid));
    json_auto_t *facts = networks_facts_of(record_view_host(&call->view, host));
    struct machine_entry started = *entry; // borrows the strings
    started.machine.desired = DESIRED_RUNNING;
    if (machine_record_takes_next(&started.machine, true))
        machine_record_apply_next(&started.machine, &started.owner);
    const struct disk_expectation expected = own_disks_expect(&call->view, entry, host);
    json_t *job = replica_describe_job(&started, started.machine.config_text,
                                       started.owner.new_disks, facts, &expected, &call->err);
    json_auto_t *known =
        json_pack("{s:s, s:s, s:b}", "host", host, "holder", entry->owner.holder.host, "exact",
                  replica_is_exact(&entry->owner.replica));
    json_object_set_new(job, "runtime_dir", json_string(call->api->dir->path));
    call->result = job ? api_ask_worker(call, "replica", job, "cannot read the replica") : NULL;
    json_object_update(call->result, known);
    if (!call->result && is_swapped) // so the records were right
        return api_blame_caller(call, replica_check_reachable(&call->view, recorded, &call->err));
    if (!call->result)
        return error_prefix(&call->err, "cannot start from the replica on host '%s'", host);
    // This comes last, so that nobody declares a machine dead for a replica that is unusable.
    return api_blame_caller(call, replica_check_stopped(&call->view, entry, &call->err));
}

static json_t *api_replicas_describe_lost_disk(const char *host, const json_t *pool)
{
    return json_sprintf("host '%s' kept disks from before a failover or a disk replacement, which "
                        "may have the only copy of some writes. Delete each one when you no longer "
                        "need it, starting with: ferry disk rm --host %s %s:%s",
                        host, host, shell_plain_or(json_field_text(pool, "name"), "POOL"),
                        shell_plain_or(json_field_text(pool, "lost_disk"), "FILE"));
}

void api_replicas_warn_of_lost_disks(const struct record_view *view, json_t *warnings)
{
    for (size_t h = 0; h < view->host_count; h++) {
        const struct host_entry *host = &view->hosts[h];
        json_auto_t *facts =
            strstr(host->host.facts ?: "", "\"lost_disk\"") ? networks_facts_of(host) : NULL;
        const json_t *pool;
        size_t i;
        json_array_foreach (json_object_get(facts, "pools"), i, pool)
            if (json_object_get(pool, "lost_disk"))
                json_array_append_new(warnings, api_replicas_describe_lost_disk(host->name, pool));
    }
}
