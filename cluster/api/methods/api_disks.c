// disk.list, remove, prune and outdate. Each host answers for the disks that it reaches. This file
// tells its worker what the records say (cluster/worker/cluster_inventory.h).
#include <string.h>

#include "base/json_fields.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/methods.h"
#include "cluster/api/reach.h"
#include "cluster/records/facts.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/tombstones.h"
#include "cluster/worker/cluster_snapshots.h"
#include "vmm/config/cluster_description.h"

struct disk_request {
    const json_t *facts; // this host's facts
    json_t *machines, *uses;
    bool is_incomplete; // memory was short, so a needed file could be mistaken for unused
};

// Records that the machine uses the file `path`. Returns the new entry of request->uses, or NULL if
// the path doesn't resolve to a file that the machine may use on this host.
static json_t *api_disks_add_use(struct disk_request *request, const struct machine_entry *entry,
                                 const char *path)
{
    char file[PATH_MAX];
    if (!path[0] || path_policy_resolve(request->facts, entry->machine.path_policy, path, file,
                                        NULL, NULL) != 0)
        return NULL;
    json_t *use = json_pack(
        "{s:s, s:s, s:s, s:b}", "machine", entry->uuid, "path", path, "file", file, "local",
        json_is_false(json_object_get(facts_find_pool(request->facts, path), "shared")));
    if (json_array_append_new(request->uses, use) == 0)
        return use;
    request->is_incomplete = true;
    return NULL;
}

static void api_disks_add_description(struct disk_request *request,
                                      const struct machine_entry *entry, const char *text)
{
    auto_description struct cluster_description description = {0};
    const struct owner_record *owner = &entry->owner;
    request->is_incomplete |= cluster_description_parse(&description, text, NULL) == -ENOMEM;
    for (unsigned i = 0; i < description.config.disk_count; i++) {
        const struct disk_config *disk = &description.config.disks[i];
        const char *base = disk->base ? disk->base : "";
        json_t *use = api_disks_add_use(request, entry, disk->path);
        json_object_set_new(use, "writes", json_boolean(!disk->read_only));
        if (text == entry->machine.description)
            json_object_update_new(use, json_pack("{s:i, s:b, s:s}", "number", (int)disk->number,
                                                  "new", !owner->ran || owner->new_disks >> i & 1,
                                                  "base", base));
        api_disks_add_use(request, entry, base);
    }
}

static void api_disks_add_machine(struct disk_request *request, const struct api_call *call,
                                  const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *here = call->api->host;
    const struct disk_expectation expected = own_disks_expect(&call->view, entry, here);
    const struct host_entry *holder = record_view_host(&call->view, own_disks_holder(owner));
    bool is_alive = holder && holder->status.mod && !holder->status.fenced &&
                    !own_disks_holder_is_replaced(&call->view, owner);
    bool is_busy = strcmp(owner->host, here) == 0 || migration_is_under_way(owner) ||
                   owner->migration.stage == MIGRATION_DONE;
    char name[RECORD_NAME_SIZE];
    record_name_of(entry->machine.tenant, entry->machine.name, name);
    json_t *machine = json_from_fields((struct json_field[]){
        {"name", json_string(name)},
        {"epoch", json_integer((json_int_t)owner->epoch)},
        {"expected", disk_expectation_to_json(&expected)},
        {"home", json_boolean(!expected.holder[0])},
        {"alive", json_boolean(is_alive)},
        {"busy", json_boolean(is_busy)},
        {0},
    });
    request->is_incomplete |= json_object_set_new(request->machines, entry->uuid, machine) != 0;
    api_disks_add_description(request, entry, entry->machine.description);
    api_disks_add_description(request, entry, entry->machine.next);
}

static int api_disks_ask_worker(struct api_call *call, const struct host_entry *host,
                                const char *action)
{
    json_auto_t *facts = host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
    json_auto_t *machines = json_object(), *uses = json_array();
    struct disk_request request = {.facts = facts, .machines = machines, .uses = uses};
    for (size_t i = 0; i < call->view.machine_count; i++)
        if (call->view.machines[i].machine.mod)
            api_disks_add_machine(&request, call, &call->view.machines[i]);
    if (request.is_incomplete)
        return error_set(&call->err, ENOMEM, "out of memory");
    json_t *task = json_pack("{s:s, s:O*, s:O, s:O}", "action", action, "pools",
                             json_object_get(facts, "pools"), "machines", machines, "uses", uses);
    json_object_update_missing(task, (json_t *)(uintptr_t)call->params);
    call->result = api_ask_worker(call, "disks", task, "reading the host's pools");
    return call->result ? 0 : -call->err.code;
}

static int api_disks_call(struct api_call *call, const char *action)
{
    const char *name = api_text(call, "host");
    const bool is_here = strcmp(name, call->api->host) == 0;
    int r = is_here ? api_read(call) : api_read_hosts(call);
    const struct host_entry *host = r ? NULL : record_view_host(&call->view, name);
    if (!host || !host->host.mod)
        return r ? r : api_refuse_host(call, name);
    if (is_here)
        return api_disks_ask_worker(call, host, action);
    if (host->status.fenced)
        return error_refuse(&call->err, "wrong-state", EHOSTUNREACH,
                            "'%s' is down, and only the host itself knows its disks", name);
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

// ---- for vm.delete ----

// A clone's disks are copied at its first start, from a template among the original's snapshots.
static bool api_disks_is_unstarted_clone(const struct machine_entry *clone, const char *original)
{
    return !clone->owner.ran && clone->machine.desired == DESIRED_STOPPED &&
           clone->machine.description && strstr(clone->machine.description, original);
}

int api_disks_check_clones(struct api_call *call, const struct machine_entry *entry)
{
    struct record_view own;
    char directory[sizeof(CLUSTER_SNAPSHOTS_INFIX) + UUID_TEXT_SIZE];
    if (!entry->owner.ran)
        return 0;
    snprintf(directory, sizeof(directory), CLUSTER_SNAPSHOTS_INFIX "%s", entry->uuid);
    int r = api_all_begin(call, &own);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct machine_entry *other = &call->view.machines[i];
        if (!other->tombstone.mod && api_disks_is_unstarted_clone(other, directory))
            r = error_set(&call->err, EBUSY,
                          "the clone '%s' gets its disks from '%s' at its first start: start the "
                          "clone once, or delete it",
                          other->machine.name, entry->machine.name);
    }
    api_all_end(call, &own);
    return r;
}

int api_disks_check_deletion(struct api_call *call, const struct machine_entry *entry,
                             bool all_disks)
{
    struct record_view own;
    if (!all_disks && !tombstone_deletes_disk_of(entry, &entry->machine))
        return 0;
    int r = api_all_begin(call, &own);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct machine_entry *other = &call->view.machines[i];
        if (other->machine.mod && !other->tombstone.mod && strcmp(other->uuid, entry->uuid) != 0 &&
            tombstone_deletes_disk_of(entry, &other->machine))
            r = error_set(&call->err, EBUSY,
                          "'%s' needs a disk that would be deleted with '%s': remove it from that "
                          "machine, or use --keep-disks",
                          api_sees(call, other->machine.tenant) ? other->machine.name
                                                                : "another machine",
                          entry->machine.name);
    }
    api_all_end(call, &own);
    return r;
}
