#include "cluster/records/replicas.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "base/text/phrases.h"
#include "cluster/records/facts.h"
#include "cluster/records/host_health.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/path_policy.h"
#include "cluster/worker/replica/replica_files.h"
#include "vmm/config/path_rules.h"

void replica_lapse(struct replica_record *replica)
{
    replica->state = REPLICA_BEHIND;
    replica->reason[0] = 0;
}

void replica_follow_holder(struct owner_record *owner, const char *holder)
{
    replica_lapse(&owner->replica);
    if (strcmp(owner->replica.host, holder) == 0)
        memcpy(owner->replica.host, owner->holder.host, sizeof(owner->replica.host));
    if (strcmp(owner->replica.failover.snapshot_host, holder) == 0)
        owner->replica.failover.snapshot_host[0] = 0;
}

// ---- failover ----

bool replica_is_exact(const struct replica_record *replica)
{
    return replica->state == REPLICA_EXACT ||
           (replica->state == REPLICA_CHOSEN && replica->was_exact);
}

bool replica_is_exact_on(const struct owner_record *owner, const char *host)
{
    return owner->stage == OWNER_NONE && owner->replica.state == REPLICA_EXACT &&
           strcmp(owner->replica.host, host) == 0;
}

uint64_t replica_least_epoch(const struct owner_record *owner)
{
    const bool accepts_loss = owner->replica.state == REPLICA_CHOSEN && !owner->replica.was_exact;
    return accepts_loss ? 0 : owner->disks.epoch;
}

bool replica_holder_is_lost(const struct record_view *view, const struct owner_record *owner)
{
    const struct host_entry *holder = record_view_host(view, owner->holder.host);
    return owner->holder.host[0] && (!holder || !holder->status.mod || holder->status.fenced ||
                                     own_disks_holder_is_replaced(view, owner));
}

// If the whole cluster is being stopped, the machine waits for its own host instead.
static bool replica_holder_shuts_down(const struct record_view *view,
                                      const struct owner_record *owner)
{
    const struct host_entry *holder = record_view_host(view, owner->holder.host);
    return host_is_stopping(holder) && !holder->host.stop_boot_id[0];
}

static uint64_t replica_holder_incarnation(const struct record_view *view,
                                           const struct owner_record *owner)
{
    const struct host_entry *holder = record_view_host(view, owner->holder.host);
    return holder ? holder->status.incarnation : 0;
}

bool replica_takes_over(const struct record_view *view, const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const struct replica_record *replica = &owner->replica;
    if (!machine->replica[0] || replica->state == REPLICA_BEHIND || machine->restore[0] ||
        machine->end.snapshot[0])
        return false;
    // A user's decision expires if the machine is stopped, or if the holder returns.
    if (replica->state == REPLICA_CHOSEN)
        return replica->chosen_version == machine->desired_version &&
               replica->holder_incarnation == replica_holder_incarnation(view, owner);
    if (machine->no_ha || owner->new_disks)
        return false;
    if (replica->state == REPLICA_EXACT)
        return replica_holder_is_lost(view, owner) || replica_holder_shuts_down(view, owner);
    return replica_holder_is_lost(view, owner) && replica->max_loss_ns <= machine->max_loss_ns;
}

bool replica_is_starting(const struct owner_record *owner)
{
    return owner->stage == OWNER_STARTED && owner->replica.failover.epoch == owner->epoch &&
           owner->disks.epoch != owner->epoch;
}

bool replica_may_exist(const struct record_view *view, const struct machine_entry *entry)
{
    const struct host_entry *host = record_view_host(view, entry->owner.replica.host);
    return entry->machine.replica[0] && host && host->status.mod && !host->status.declared_dead;
}

bool replica_assume_swap(const struct record_view *view, struct owner_record *owner)
{
    const struct host_entry *recorded = record_view_host(view, owner->replica.host);
    const struct host_entry *holder = record_view_host(view, owner->holder.host);
    if (!owner->restored || !recorded || !recorded->status.fenced || !holder ||
        holder->status.fenced)
        return false;
    replica_follow_holder(owner, recorded->name);
    own_disks_set_holder(owner, recorded);
    return true;
}

int replica_check_reachable(const struct record_view *view, const struct machine_entry *entry,
                            struct error *err)
{
    const char *name = MACHINE_FULL_NAME(&entry->machine), *replica = entry->owner.replica.host;
    const struct host_entry *host = record_view_host(view, replica);
    if (!entry->machine.replica[0] || !replica[0])
        return error_set(err, EBUSY, "'%s' has no replica", name);
    if (!host || !host->status.mod || host->status.fenced)
        return error_set(err, EBUSY, "the replica of '%s' is on host '%s', which is down", name,
                         replica);
    if (host->host.draining && !own_disks_are_drained(host))
        return error_set(err, EBUSY,
                         "the replica of '%s' is on host '%s', which was shut down and hasn't "
                         "rejoined the cluster yet",
                         name, replica);
    if (host->host.draining)
        return error_set(err, EBUSY,
                         "the replica of '%s' is on host '%s', which is drained. First run: ferry "
                         "cluster undrain %s",
                         name, replica, replica);
    return 0;
}

int replica_check_stopped(const struct record_view *view, const struct machine_entry *entry,
                          struct error *err)
{
    const struct owner_record *owner = &entry->owner;
    const char *name = MACHINE_FULL_NAME(&entry->machine);
    if (owner->offline && !record_view_owner_is_over(view, owner))
        return error_set(
            err, EBUSY,
            "'%s' is being migrated offline. Try again when the migration finishes or fails", name);
    if (owner->stage != OWNER_NONE && !record_view_owner_is_over(view, owner))
        return error_set(
            err, EBUSY,
            "'%s' is still assigned to host '%s'. If that host is down, see `ferry cluster "
            "status`. If its disks are lost, run `ferry stop %s` and try again. Otherwise, use "
            "`ferry migrate`, which loses no data",
            name, owner->host, name);
    if (owner->stage != OWNER_NONE && !record_view_owner_has_stopped(view, owner))
        return error_set(err, EBUSY,
                         "'%s' may still be running on host '%s'. If you're sure that it has "
                         "stopped, run: ferry vm declare-dead %s",
                         name, owner->host, name);
    return 0;
}

int replica_choose(const struct record_view *view, const struct machine_entry *entry,
                   const struct machine_record *machine, struct change *change, struct error *err)
{
    struct machine_entry located = *entry; // borrows the strings
    const struct owner_record *owner = &located.owner;
    const bool swaps = replica_assume_swap(view, &located.owner);
    if (replica_check_reachable(view, &located, err) || replica_check_stopped(view, entry, err))
        return -EBUSY;
    if (swaps) // the assumption only holds until the fenced host returns
        change_compare(change, RECORD_HOST_STATUS, entry->owner.replica.host,
                       record_view_host(view, entry->owner.replica.host)->status.mod);
    change_compare(change, RECORD_OWNER, entry->uuid, owner->mod);
    struct owner_record *next = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    *next = *owner;
    next->replica.state = REPLICA_CHOSEN;
    next->replica.was_exact = replica_is_exact(&owner->replica);
    next->replica.chosen_version = machine->desired_version;
    next->replica.holder_incarnation = replica_holder_incarnation(view, owner);
    return 0;
}

// ---- the replica's host ----

const char *replica_named_host(const struct machine_entry *entry)
{
    const char *named = entry->machine.replica;
    return named[0] && strcmp(named, REPLICA_AUTO) != 0 &&
                   strcmp(named, entry->owner.holder.host) != 0
               ? named
               : NULL;
}

bool replica_is_unsettled(const struct record_view *view, const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *current = owner->replica.host, *named = replica_named_host(entry);
    const bool is_wanted = entry->machine.replica[0];
    if (!is_wanted && !current[0] && !owner->replica.reason[0])
        return false;
    // While the holder is lost, the replica may be all that's left.
    if (!owner->ran || owner->restored || entry->tombstone.mod || owner->stage == OWNER_ASSIGNED ||
        owner->offline || migration_is_under_way(owner) || replica_holder_is_lost(view, owner) ||
        replica_takes_over(view, entry))
        return false;
    if (!is_wanted || named)
        return !named || strcmp(named, current) != 0;
    const struct host_entry *host = record_view_host(view, current);
    return !host || strcmp(current, owner->holder.host) == 0 || host->status.fenced;
}

// ---- requirements ----

static int replica_check_resource(const struct whereabouts *where, const struct resource *one,
                                  struct error *err)
{
    const struct disk_config *disk =
        one->kind & (RESOURCE_DISK | RESOURCE_ISO) ? &where->spec.config.disks[one->disk] : NULL;
    if (one->kind & RESOURCES_DATA && one->class != RESOURCE_LOCAL)
        return error_set(err, EINVAL,
                         "'%s' isn't in a local directory pool. A replica must include everything "
                         "that the machine writes to",
                         one->name);
    if (one->class == RESOURCE_PINNED)
        return error_set(err, EINVAL, "the machine is pinned to its host because %s",
                         whereabouts_explain(where, one).why);
    if (disk && one->class == RESOURCE_LOCAL && (disk->is_qcow2 || (disk->read_only && disk->base)))
        return error_set(err, EINVAL,
                         "'%s' is %s. Convert it to a raw file with `ferry disk export`", one->name,
                         disk->is_qcow2 ? "a qcow2 image" : "a read-only overlay");
    return 0;
}

static int replica_check_hosts(const struct record_view *view, const struct machine_entry *entry,
                               const struct whereabouts *where, struct error *err)
{
    const char *named = replica_named_host(entry);
    unsigned candidates = 0;
    for (const struct host_entry *host = view->hosts; host && host < view->hosts + view->host_count;
         host++)
        candidates += host->host.mod && (!named || strcmp(named, host->name) == 0) &&
                      whereabouts_host_offers(where, host);
    if (named && !record_view_host(view, named))
        return error_set(err, EINVAL,
                         "host '%s' not found. To list hosts, run: ferry cluster hosts", named);
    if (named && !candidates)
        return error_set(err, EINVAL,
                         "host '%s' doesn't have all of the machine's pools and networks (see "
                         "`ferry cluster storage`)",
                         named);
    if (!named && candidates < 2)
        return error_set(err, EINVAL,
                         "no other host has all of the machine's pools and networks (see `ferry "
                         "cluster storage`)");
    return 0;
}

int replica_check(const struct record_view *view, const struct machine_entry *entry,
                  const char *text, bool needs_host, struct error *err)
{
    const struct machine_record *machine = &entry->machine;
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, view, entry, text, NULL);
    if (machine->host[0])
        return error_set(err, EINVAL, "the machine is pinned to host '%s' with --host",
                         machine->host);
    if (!where.count || where.resources[0].kind != RESOURCE_DISK)
        return error_set(err, EINVAL, "the machine has no writable disks");
    for (unsigned i = 0; i < where.count; i++)
        if (replica_check_resource(&where, &where.resources[i], err))
            return -EINVAL;
    return needs_host ? replica_check_hosts(view, entry, &where, err) : 0;
}

const char *replica_find_obstacle(const struct record_view *view, const struct owner_record *owner)
{
    const struct host_entry *host = record_view_host(view, owner->replica.host);
    if (owner->replica.host[0] && !host)
        return "its replica's host has left the cluster (choose another with `ferry set "
               "--replica`)";
    if (owner->replica.host[0] && host->status.fenced)
        return "its replica's host is down";
    return owner->ran && owner->stage == OWNER_NONE && owner->new_disks
               ? "its replica will only include the new disk after the next start"
               : NULL;
}

struct verdict replica_verdict(const struct record_view *view, const struct machine_entry *entry)
{
    const struct replica_record *replica = &entry->owner.replica;
    const struct host_entry *holder = record_view_host(view, entry->owner.holder.host);
    if (!entry->machine.replica[0] || !entry->owner.ran)
        return (struct verdict){0};
    if (replica_takes_over(view, entry)) {
        const bool is_gone = !holder || holder->status.declared_dead ||
                             own_disks_holder_is_replaced(view, &entry->owner);
        return is_gone && entry->machine.desired == DESIRED_STOPPED
                   ? verdict_make(VERDICT_STUCK,
                                  "its replica is the only copy of its disks, because host '%s' "
                                  "was lost. To replicate them again, run: ferry start %s",
                                  entry->owner.holder.host, MACHINE_FULL_NAME(&entry->machine))
                   : (struct verdict){0};
    }
    const char *obstacle = replica_find_obstacle(view, &entry->owner);
    if (obstacle)
        return verdict_make(VERDICT_STUCK, PHRASE_UNPROTECTED ", because %s", obstacle);
    if (replica->state == REPLICA_CURRENT || replica->state == REPLICA_EXACT)
        return (struct verdict){0};
    return replica->reason[0]
               ? verdict_make(VERDICT_STUCK,
                              PHRASE_UNPROTECTED ", because its replica is behind: %s",
                              replica->reason)
               : verdict_make(VERDICT_IN_PROGRESS, PHRASE_REPLICATING);
}

// ---- jobs ----

// Adds the local read-only files of the configuration `text` to the job: their paths to `files`,
// and their names to `contents`. Skips those that are among the `replicated` disks. The job's
// configuration, `replicated`, also receives the rules that confine these paths.
static int replica_list_files(const struct machine_entry *entry, const char *text,
                              struct machine_config *replicated, const json_t *facts, json_t *files,
                              json_t *contents, struct error *err)
{
    auto_spec struct machine_spec named = {0}, spec = {0};
    if (machine_spec_parse(&named, text, err) ||
        path_policy_describe(facts, entry->machine.path_policy, text, entry->uuid, &spec, err))
        return -err->code;
    const char *ruled;
    json_t *length;
    json_object_foreach (spec.config.path_rules, ruled, length)
        if (path_rules_add(&replicated->path_rules, ruled, (size_t)json_integer_value(length)) != 0)
            return error_set(err, ENOMEM, "out of memory");
    const char *names[MACHINE_DISKS_LIMIT + 2] = {named.config.kernel, named.config.initrd};
    const char *paths[MACHINE_DISKS_LIMIT + 2] = {spec.config.kernel, spec.config.initrd};
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        names[i + 2] = named.config.disks[i].path;
        paths[i + 2] = spec.config.disks[i].read_only ? spec.config.disks[i].path : NULL;
    }
    for (unsigned i = 0; i < spec.config.disk_count + 2; i++) {
        const struct disk_config *disk = machine_config_find_path(replicated, paths[i]);
        if (!paths[i] || !whereabouts_is_local(facts, paths[i]) || json_list_has(files, paths[i]) ||
            (disk && !disk->read_only))
            continue;
        json_array_append_new(files, json_string(paths[i]));
        json_array_append_new(contents, json_string(names[i]));
    }
    return 0;
}

// Returns the pools that can contain replicas, without members that change, such as the free space.
static json_t *replica_list_pools(const json_t *facts)
{
    json_t *pools = json_array(), *pool;
    size_t i;
    json_array_foreach (json_object_get(facts, "pools"), i, pool)
        if (facts_pool_has_copies(pool))
            json_array_append_new(pools, json_pack("{s:O}", "path", json_object_get(pool, "path")));
    return pools;
}

json_t *replica_describe_failover(const struct replica_failover *failover)
{
    return failover->epoch ? json_pack("{s:I, s:I, s:I}", "epoch", (json_int_t)failover->epoch,
                                       "time_ms", (json_int_t)failover->time_ms, "exact_epoch",
                                       (json_int_t)failover->exact_epoch)
                           : NULL;
}

json_t *replica_describe_job(const struct machine_entry *entry, const char *text,
                             uint32_t new_disks, const json_t *facts,
                             const struct disk_expectation *expected, struct error *err)
{
    auto_spec struct machine_spec named = {0}, spec = {0};
    json_auto_t *files = json_array(), *contents = json_array();
    const char *pool = NULL;
    uint32_t copied = 0;
    if (machine_spec_parse(&named, text, err) ||
        path_policy_describe(facts, entry->machine.path_policy, text, entry->uuid, &spec, err))
        return NULL;
    struct machine_config *config = &spec.config;
    const char *next = entry->machine.next; // a failover may apply the pending changes
    if (replica_list_files(entry, text, config, facts, files, contents, err) ||
        (next && replica_list_files(entry, next, config, facts, files, contents, err)))
        return NULL;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (disk->read_only || new_disks >> i & 1 || !whereabouts_is_local(facts, disk->path))
            continue;
        json_array_append_new(contents, json_sprintf("%u %s", i, named.config.disks[i].path));
        copied |= UINT32_C(1) << i;
        pool = pool ?: json_field_text(whereabouts_pool_of(facts, disk->path), "path");
    }
    // A replica that is missing a disk would be inconsistent.
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && !((copied | new_disks) >> i & 1))
            pool = NULL;
    if (!pool) {
        error_set(err, EINVAL, "not all of the machine's disks are in a local pool");
        return NULL;
    }
    json_t *job = json_from_fields((struct json_field[]){
        {"machine", json_string(entry->uuid)},
        {"description", machine_config_to_request(config, err)},
        {"disk_count", json_integer(config->disk_count)},
        {"copied", json_integer(copied)},
        {"new_disks", json_integer(new_disks)},
        {"files", json_incref(files)},
        {"contents", json_incref(contents)},
        {"pool", json_string(pool)},
        {"pools", replica_list_pools(facts)},
        {"expected", disk_expectation_to_json(expected)},
        {"directory", json_sprintf("%s/" REPLICA_DIRECTORY "/%s", pool, entry->uuid)},
        {0}});
    json_object_set_new(job, "failover", replica_describe_failover(&entry->owner.replica.failover));
    if (!job && !err->code)
        error_set(err, ENOMEM, "out of memory");
    return job;
}
