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
        return "it isn't running";
    if (machine->migrate_to[0] || migration_is_under_way(owner) ||
        owner->migration.stage == MIGRATION_DONE)
        return "it is already migrating";
    if (machine->no_ha)
        return "it has no deadline (--no-ha)";
    if (machine->replica[0] || owner->replica.host[0])
        return "it has a replica. To remove the replica, use `ferry vm set --replica off`";
    if (machine->host[0])
        return "it is pinned to a host. To unpin it, use `ferry vm set --any-host`";
    if (machine->next)
        return "it has pending changes. To apply them, use `ferry vm restart`";
    return NULL;
}

int api_outbound_begin(struct api_call *call, const struct machine_entry *entry, const char *to,
                       struct change *change)
{
    const char *obstacle = outbound_find_obstacle(call, entry);
    char name[NAME_LIMIT + 1], id[UUID_TEXT_SIZE];
    struct uuid random;
    if (!cross_cluster_name(to, name))
        return error_set(&call->err, EINVAL, "invalid cluster name '%s'", to);
    if (obstacle)
        return error_set(&call->err, EBUSY, "cannot migrate '%s' to another cluster: %s",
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
        return error_set(
            &call->err, EBUSY,
            "'%s' belongs to '%s'. To remove this cluster's copy, use `ferry vm delete`", name,
            other);
    if (!json_is_true(json_object_get(call->params, "force")))
        return error_set(&call->err, EBUSY,
                         "cannot cancel the migration because cluster '%s' isn't responding and "
                         "may already be running machine '%s'. Make sure the machine is deleted "
                         "from that cluster, then retry with --cancel --force",
                         other, name);
    log_warning("reclaiming machine '%s' from '%s' at an operator's request", name, other);
    outbound_settle(entry, DECISION_TO_SOURCE, "an operator reclaimed the machine", change);
    return 0;
}
