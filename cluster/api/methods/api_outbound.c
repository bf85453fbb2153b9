// vm.migrate and vm.cancel_migration, for another cluster (cluster/records/cross_cluster.h)
#include <stdio.h>

#include "base/log.h"
#include "cluster/api/methods.h"
#include "cluster/records/cross_cluster.h"

// Returns why the machine can't leave the cluster now, or NULL.
static const char *outbound_find_obstacle(const struct api_call *call,
                                          const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    if (json_is_true(json_object_get(call->params, "offline")))
        return "offline migration between clusters isn't supported";
    if (entry->tombstone.mod || machine->desired != DESIRED_RUNNING ||
        owner->stage != OWNER_STARTED || !owner->ran || owner->offline ||
        record_view_owner_is_over(&call->view, owner))
        return "it doesn't run";
    if (machine->migrate_to[0] || migration_is_under_way(owner) ||
        owner->migration.stage == MIGRATION_DONE)
        return "it is migrating";
    if (machine->no_ha)
        return "it has no deadline (--no-ha)";
    if (machine->host[0])
        return "it may run on one host only (`ferry vm set --any-host` changes that)";
    if (machine->next)
        return "it has changes that wait for its next start (`ferry vm restart`)";
    return NULL;
}

int api_outbound_begin(struct api_call *call, const struct machine_entry *entry, const char *to,
                       struct change *change)
{
    const char *obstacle = outbound_find_obstacle(call, entry);
    char name[NAME_LIMIT + 1], id[UUID_TEXT_SIZE];
    struct uuid random;
    if (!cross_cluster_name(to, name))
        return error_set(&call->err, EINVAL, "'%s' is not the name of a cluster", to);
    if (obstacle)
        return error_set(&call->err, EBUSY, "'%s' can't migrate to another cluster: %s",
                         entry->machine.name, obstacle);
    if (uuid_generate_random(&random))
        return error_set(&call->err, EIO, "getrandom() failed");
    outbound_begin(&call->view, entry, to, uuid_format(&random, id), change);
    snprintf(call->operation.host, sizeof(call->operation.host), "%s", to);
    json_decref(call->result);
    call->result = json_pack("{s:s}", "to", to);
    return 0;
}

int api_outbound_take_back(struct api_call *call, const struct machine_entry *entry,
                           struct change *change)
{
    const char *name = entry->machine.name, *other = entry->owner.host;
    if (!owner_is_transferred(&entry->owner) || entry->tombstone.mod)
        return error_set(&call->err, EBUSY,
                         "'%s' belongs to '%s': `ferry vm delete` removes this cluster's copy",
                         name, other);
    if (!json_is_true(json_object_get(call->params, "force")))
        return error_set(&call->err, EBUSY,
                         "'%s' may already be running in '%s', which hasn't answered yet. Use "
                         "--cancel --force only after you have deleted the machine there",
                         name, other);
    log_warning("an operator takes machine '%s' back from '%s'", name, other);
    outbound_settle(entry, DECISION_TO_SOURCE, "an operator has taken the machine back", change);
    return 0;
}
