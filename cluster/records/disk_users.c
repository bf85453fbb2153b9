#include "cluster/records/disk_users.h"

#include <string.h>

#include "base/json_fields.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/whereabouts.h"
#include "vmm/config/machine_spec.h"

struct disk_request {
    const char *host;
    const json_t *facts; // of that host
    json_t *machines, *uses;
    bool is_incomplete; // memory was short, so a needed file could be mistaken for unused
};

// Records that the machine uses the file `path`. Returns the new entry of request->uses, or NULL if
// the path doesn't resolve to a file that the machine may use on this host.
static json_t *disk_users_add_use(struct disk_request *request, const struct machine_entry *entry,
                                  const char *path)
{
    char file[PATH_MAX];
    if (!path || !path[0])
        return NULL;
    if (path_policy_resolve(request->facts, entry->machine.path_policy, path, file, NULL, NULL)) {
        const json_t *machine = json_object_get(request->machines, entry->uuid);
        json_object_set(json_object_get(machine, "unresolved"), strchr(path, ':'), json_true());
        return NULL;
    }
    json_t *use = json_pack("{s:s, s:s, s:s, s:b}", "machine", entry->uuid, "path", path, "file",
                            file, "local", whereabouts_is_local(request->facts, path));
    if (path[0] == '/' && !whereabouts_pool_of(request->facts, path))
        json_object_set(use, "pinned", json_true());
    if (json_array_append_new(request->uses, use) == 0)
        return use;
    request->is_incomplete = true;
    return NULL;
}

static void disk_users_add_config(struct disk_request *request, const struct machine_entry *entry,
                                  const char *text)
{
    auto_spec struct machine_spec spec = {0};
    const struct owner_record *owner = &entry->owner;
    json_t *attached = json_object_get(json_object_get(request->machines, entry->uuid), "attached");
    char uuid[UUID_TEXT_SIZE];
    request->is_incomplete |= machine_spec_parse(&spec, text, NULL) == -ENOMEM;
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        const char *base = disk->base ? disk->base : "";
        json_t *use = disk_users_add_use(request, entry, disk->path);
        json_object_set_new(use, "writes", json_boolean(!disk->read_only));
        if (text == entry->machine.config_text)
            json_object_update_new(use, json_pack("{s:i, s:b, s:s}", "number", (int)disk->number,
                                                  "new", !owner->ran || owner->new_disks >> i & 1,
                                                  "base", base));
        json_object_set(use, "base_file",
                        json_object_get(disk_users_add_use(request, entry, base), "file"));
        const struct recorded_disk *known = disk_record_find(&owner->disks, disk->number);
        if (known && !(owner->new_disks >> i & 1))
            json_array_append_new(attached, json_string(uuid_format(&known->uuid, uuid)));
    }
    disk_users_add_use(request, entry, spec.config.kernel);
    disk_users_add_use(request, entry, spec.config.initrd);
}

static void disk_users_add_machine(struct disk_request *request, const struct record_view *view,
                                   const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *here = request->host;
    const struct disk_expectation expected = own_disks_expect(view, entry, here);
    const struct host_entry *holder =
        record_view_host(view, expected.holder[0] ? expected.holder : here);
    bool is_alive = holder && holder->status.mod && !holder->status.fenced &&
                    !own_disks_holder_is_replaced(view, owner);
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
        {"attached", json_array()},
        {"unresolved", json_object()},
        {"deleted", json_boolean(entry->tombstone.mod)},
        {0},
    });
    request->is_incomplete |= json_object_set_new(request->machines, entry->uuid, machine) != 0;
    disk_users_add_config(request, entry, entry->machine.config_text);
    disk_users_add_config(request, entry, entry->machine.next);
}

json_t *disk_users_describe(const struct record_view *view, const char *host, const json_t *facts,
                            const char *runtime_dir)
{
    json_auto_t *machines = json_object(), *uses = json_array();
    struct disk_request request = {
        .host = host, .facts = facts, .machines = machines, .uses = uses};
    for (size_t i = 0; i < view->machine_count; i++)
        if (view->machines[i].machine.mod)
            disk_users_add_machine(&request, view, &view->machines[i]);
    if (request.is_incomplete)
        return NULL;
    return json_pack("{s:O*, s:O, s:O, s:s}", "pools", json_object_get(facts, "pools"), "machines",
                     machines, "uses", uses, "runtime_dir", runtime_dir);
}
