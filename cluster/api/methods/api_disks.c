// disk.list, remove, prune and outdate. Each host answers for the disks that it reaches. This file
// tells its worker what the records say (cluster/worker/cluster_inventory.h).
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/methods.h"
#include "cluster/api/reach.h"
#include "cluster/records/disk_users.h"
#include "cluster/records/facts.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "cluster/worker/cluster_snapshots.h"
#include "host/pools/pools.h"
#include "vmm/config/machine_spec.h"
#include "vmm/runtime_dir.h"

// Limits the task to one machine's writable disks, so that other storage can't delay it.
static void api_disks_narrow_task(json_t *task, const char *machine)
{
    json_t *uses = json_object_get(task, "uses");
    for (size_t i = json_array_size(uses); i-- > 0;) {
        const json_t *use = json_array_get(uses, i);
        if (!json_field_flag(use, "writes") ||
            strcmp(json_field_text(use, "machine"), machine) != 0)
            json_array_remove(uses, i);
    }
    json_object_del(task, "pools");
}

static int api_disks_ask_worker(struct api_call *call, const struct host_entry *host,
                                const char *action)
{
    json_auto_t *facts = networks_facts_of(host);
    const bool is_probe = strcmp(action, "probe") == 0;
    // The host's own machines only matter for a complete list.
    const char *runtime_dir =
        api_text(call, "file") || api_text(call, "name") || is_probe ? "" : call->api->dir->path;
    json_auto_t *task = disk_users_describe(&call->view, call->api->host, facts, runtime_dir);
    if (json_object_set_new(task, "action", json_string(action)) != 0)
        return error_set(&call->err, ENOMEM, "out of memory");
    if (api_text(call, "name") && !api_find_machine(call))
        return -call->err.code;
    if (api_text(call, "name"))
        api_disks_narrow_task(task, call->found);
    if (is_probe) {
        // A client host can't vouch for paths outside what this host offers to operators.
        const char *origins = call->caller->is_client_host ? "{}" : api_text(call, "origins");
        char file[PATH_MAX] = "";
        json_auto_t *rules = NULL;
        const char *path = api_text(call, "path");
        const bool lacks_pool = pool_name_length(path) && !facts_find_pool(facts, path);
        if (!lacks_pool && path_policy_resolve(facts, origins, path, file, &rules, &call->err))
            return -call->err.code;
        json_object_update_new(task, json_pack("{s:s, s:O*}", "file", file, "rules", rules));
    }
    json_object_update_missing(task, (json_t *)(uintptr_t)call->params);
    call->result = api_ask_worker(call, "disks", json_incref(task), "cannot read the host's pools");
    return call->result ? 0 : -call->err.code;
}

// A link or a mount can give a shared file a name that only one host can resolve. This asks each
// host that holds a machine with a pinned disk, and fails unless all report the file as unused.
static int api_disks_check_other_names(struct api_call *call, const char *path)
{
    json_auto_t *asked = json_pack("[s]", call->api->host);
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        auto_whereabouts struct whereabouts where = {0};
        json_auto_t *result = NULL;
        char file[PATH_MAX];
        const struct host_entry *host = whereabouts_declared(
            &where, &call->view, entry, entry->machine.next ?: entry->machine.config_text, NULL);
        if (!host || host->status.declared_dead || json_list_has(asked, host->name) ||
            !whereabouts_disks(&where, RESOURCES_ALL, RESOURCE_PINNED) ||
            whereabouts_is_local(where.facts, path) || facts_resolve(where.facts, path, file, NULL))
            continue;
        json_array_append_new(asked, json_string(host->name));
        if (api_step(call, "disk.list", json_pack("{s:s, s:s}", "host", host->name, "file", file),
                     &result))
            return error_prefix(&call->err, "cannot remove '%s', which may be in use by '%s'", path,
                                entry->machine.name);
        const json_t *disk = json_array_get(json_object_get(result, "disks"), 0);
        const char *user = json_string_value(json_array_get(json_object_get(disk, "used_by"), 0));
        if (user)
            return error_set(&call->err, EBUSY, "machine '%s' is using '%s'. Detach the disk first",
                             user, path);
    }
    return 0;
}

static int api_disks_call(struct api_call *call, const char *action)
{
    const char *name = api_text(call, "host");
    const bool is_here = strcmp(name, call->api->host) == 0;
    int r = !is_here || strcmp(action, "probe") == 0 ? api_read_hosts(call)
            : api_text(call, "name")                 ? api_read_machine_and_hosts(call)
                                                     : api_read(call);
    const struct host_entry *host = r ? NULL : record_view_host(&call->view, name);
    if (!host || (is_here && !host->host.mod))
        return r ? r : api_refuse_host(call, name);
    if (is_here && strcmp(action, "remove") == 0 &&
        api_disks_check_other_names(call, api_text(call, "path")))
        return -call->err.code;
    if (is_here)
        return api_disks_ask_worker(call, host, action);
    if (host->status.fenced || !host->host.mod) // a restored cluster has no records of dead hosts
        return error_refuse(&call->err, "wrong-state", EHOSTUNREACH, "host '%s' is down", name);
    json_t *params = json_deep_copy(call->params);
    json_object_del(params, "request");
    return reach_host(call, name, call->method->name, params);
}

int api_disk_list(struct api_call *call)
{
    return api_disks_call(call, "list");
}

int api_disk_remove(struct api_call *call)
{
    return api_disks_call(call, "remove");
}

int api_disk_prune(struct api_call *call)
{
    return api_disks_call(call, "prune");
}

int api_disk_outdate(struct api_call *call)
{
    return api_disks_call(call, "outdate");
}

int api_disk_probe(struct api_call *call)
{
    return api_check_caller_is_host(call) ?: api_disks_call(call, "probe");
}

// ---- for vm.delete ----

// A clone's disks are copied at its first start, from a template among the original's snapshots.
static bool api_disks_is_unstarted_clone(const struct machine_entry *clone, const char *original)
{
    auto_spec struct machine_spec spec = {0};
    if (clone->owner.ran || clone->machine.desired != DESIRED_STOPPED)
        return false;
    // Tenants choose other parts of their configuration, but not the sources of its copy.
    machine_spec_parse(&spec, clone->machine.config_text, NULL);
    auto_free char *sources = json_dumps(cluster_copy_of(&spec), JSON_COMPACT);
    return sources && strstr(sources, original);
}

int api_disks_check_deletion(struct api_call *call, const struct machine_entry *entry,
                             bool deletes_disks)
{
    struct record_view own;
    char directory[sizeof(CLUSTER_SNAPSHOTS_INFIX) + UUID_TEXT_SIZE];
    if (!deletes_disks && !own_disks_may_have_data(entry))
        return 0;
    snprintf(directory, sizeof(directory), CLUSTER_SNAPSHOTS_INFIX "%s", entry->uuid);
    int r = api_all_begin(call, &own);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct machine_entry *other = &call->view.machines[i];
        if (!other->machine.mod || other->tombstone.mod || strcmp(other->uuid, entry->uuid) == 0)
            continue;
        if (api_disks_is_unstarted_clone(other, directory))
            r = api_refuse(call, EBUSY,
                           "clone '%s' hasn't been started yet, so it still needs the disks from "
                           "'%s'. Start or delete the clone first",
                           other->machine.name, entry->machine.name);
        else if (deletes_disks && tombstone_deletes_disk_of(entry, &other->machine))
            r = error_set(&call->err, EBUSY,
                          "cannot delete machine '%s' because it shares a disk with machine '%s'. "
                          "Detach the disk from either machine, or pass --keep-disks",
                          entry->machine.name, other->machine.name);
    }
    api_all_end(call, &own);
    return r;
}
