#include "cluster/api/named_files.h"

#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "cluster/worker/cluster_inventory.h"
#include "host/pools/pools.h"

struct file_search {
    struct api_call call; // has its own view, with all hosts
    const struct machine_record *machine;
    const char *uuid;
    const char *host; // the host that must have the files, or ""
    bool is_fixed;    // the machine was already tied to that host
};

// Returns the file's state on a host, or FILE_UNKNOWN with the reason in search->call.err.
static enum file_state named_file_probe(struct file_search *search, const char *host,
                                        const struct resource *file, bool release)
{
    json_auto_t *result = NULL;
    api_step(&search->call, "disk.probe",
             json_pack("{s:s, s:s, s:s*, s:s*}", "host", host, "path", file->name, "origins",
                       search->machine->path_policy, "heir", release ? search->uuid : NULL),
             &result);
    return (enum file_state)json_field_number(result, "state");
}

// Looks for a file in the local pools of all hosts, and sets search->host if one of them has it.
static int named_file_find(struct file_search *search, const struct resource *file,
                           struct error *err)
{
    if (search->is_fixed && named_file_probe(search, search->host, file, false) != FILE_MISSING)
        return 0;
    for (size_t i = 0; i < search->call.view.host_count; i++) {
        const struct host_entry *host = &search->call.view.hosts[i];
        json_auto_t *facts = json_loads(host->host.facts, 0, NULL);
        if (!json_is_false(json_object_get(whereabouts_pool_of(facts, file->name), "shared")))
            continue;
        const enum file_state state = named_file_probe(search, host->name, file, false);
        // A file that a machine left behind doesn't reserve its name on another machine's host.
        if (state == FILE_MISSING || (search->is_fixed && state == FILE_CLAIMED))
            continue;
        if (state == FILE_UNKNOWN)
            return error_set(err, EBUSY,
                             "host '%s' might have it, but can't be asked (%.200s). Choose the "
                             "machine's host with --host",
                             host->name, search->call.err.message);
        if (search->host[0] && strcmp(search->host, host->name) != 0)
            return error_set(err, EINVAL,
                             "it's on host '%s', but host '%s' also has files of this machine. "
                             "Choose the machine's host with --host",
                             host->name, search->host);
        search->host = host->name;
    }
    return 0;
}

// Returns the file's state or -errno. A host that can't be asked doesn't block the change, because
// the start checks the file again.
static int named_file_check(struct file_search *search, const struct resource *file,
                            const struct disk_config *disk, struct error *err)
{
    const struct record_view *view = &search->call.view;
    const char *host = search->host[0] ? search->host : search->call.api->host;
    const bool is_created =
        file->kind == RESOURCE_VARIABLES || (disk && (disk->size || disk->base));
    enum file_state state = named_file_probe(search, host, file, false);
    // Read-only files may have been copied to only some of the hosts.
    for (size_t i = 0; i < view->host_count && !search->host[0] && !is_created; i++)
        if (state == FILE_MISSING && view->hosts[i].host.mod)
            state = named_file_probe(search, view->hosts[i].name, file, false);
    if (state == FILE_MISSING && !is_created)
        return error_set(err, EINVAL,
                         "No such file on host '%s'. Copy it there, or choose the host that has "
                         "it with --host",
                         host);
    if (state == FILE_QCOW2 && disk && !disk->base && !disk->is_raw)
        return error_set(err, EINVAL,
                         "it looks like a qcow2 image, but a cluster needs raw disks. Convert it "
                         "with `qemu-img convert -O raw`, or add ,format=raw if it's raw");
    return state;
}

// Clears the kind of each resource that needs no check, including the files that ferry will create
// under names that it generated. Returns whether one of the old resources ties the machine.
static bool named_files_select(struct whereabouts *where, const struct whereabouts *old,
                               const char *name)
{
    bool is_tied = false;
    for (unsigned i = 0; i < where->count; i++) {
        struct resource *file = &where->resources[i];
        const bool is_generated =
            tombstone_is_named_for(file->name, name) &&
            (where->description.image ||
             (file->disk >= 0 && where->description.config.disks[file->disk].size));
        bool is_old = false;
        for (unsigned k = 0; k < old->count; k++)
            is_old |= strcmp(old->resources[k].name, file->name) == 0;
        is_tied |= is_old && file->class != RESOURCE_SHARED;
        if (is_old || is_generated || file->kind & (RESOURCE_SOCKET | RESOURCE_NIC) ||
            (file->name[0] != '/' && !pool_name_length(file->name)))
            file->kind = 0;
    }
    return is_tied;
}

static int named_files_locate(struct file_search *search, const struct whereabouts *where,
                              struct error *err)
{
    const struct resource *files = where->resources;
    int states[RESOURCES_LIMIT] = {0};
    for (unsigned i = 0; i < where->count && !search->machine->host[0]; i++)
        if (files[i].kind && named_file_find(search, &files[i], err))
            return error_prefix(err, "cannot use '%s'", files[i].name);
    for (unsigned i = 0; i < where->count && !search->host[0]; i++)
        if (files[i].kind && !files[i].pool[0])
            search->host = search->call.api->host;
    for (unsigned i = 0; i < where->count; i++) {
        const struct disk_config *disk = files[i].kind & (RESOURCES_DISKS | RESOURCE_ISO)
                                             ? &where->description.config.disks[files[i].disk]
                                             : NULL;
        states[i] = files[i].kind ? named_file_check(search, &files[i], disk, err) : 0;
        if (states[i] < 0)
            return error_prefix(err, "cannot use '%s'", files[i].name);
    }
    for (unsigned i = 0; i < where->count; i++)
        if (states[i] == FILE_CLAIMED && files[i].kind & RESOURCES_DISKS)
            named_file_probe(search, search->host[0] ? search->host : search->call.api->host,
                             &files[i], true);
    return 0;
}

static void named_files_set_holder(const struct machine_entry *entry, const struct host_entry *host,
                                   struct change *change)
{
    unsigned i = 0;
    while (i < change->put_count && change->puts[i].key.kind != RECORD_OWNER)
        i++;
    if (i == change->put_count) {
        change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
        change_put(change, RECORD_OWNER, entry->uuid)->owner = entry->owner;
    }
    own_disks_set_holder(&change->puts[i].value.owner, host);
}

int named_files_check(struct api_call *call, const struct machine_entry *entry,
                      const struct machine_record *after, struct change *change)
{
    const struct machine_record *before = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    auto_whereabouts struct whereabouts old = {0}, where = {0};
    struct file_search search = {.machine = after, .uuid = entry->uuid, .host = after->host};
    const struct record_view *view = &search.call.view;
    api_call_open(&search.call, call->api, call->records.timeout_ns);
    search.call.caller = &call->api->here;
    int r = api_read_hosts(&search.call);
    call->err = search.call.err;
    // Until its first run, a machine can be bound to any other host that has its files.
    if (owner->ran || !after->host[0] || strcmp(before->host, after->host) == 0)
        whereabouts_declared(&old, view, entry, before->next ?: before->description, NULL);
    const char *declarer = after->host[0] ? after->host : call->api->host;
    whereabouts_declared(&where, view, entry, after->next ?: after->description,
                         old.holder[0] ? NULL : declarer);
    const bool is_tied = named_files_select(&where, &old, after->name);
    if (!search.host[0])
        search.host = is_tied && owner->stage == OWNER_NONE ? old.holder : owner->host;
    search.is_fixed = search.host[0];
    if (!r)
        r = named_files_locate(&search, &where, &call->err);
    if (!r && search.host[0] && (!owner->ran || !search.is_fixed)) {
        whereabouts_declared(&where, view, entry, after->next ?: after->description, search.host);
        named_files_select(&where, &old, after->name);
        if (whereabouts_tie(&where, RESOURCES_ALL))
            named_files_set_holder(entry, record_view_host(view, search.host), change);
    }
    api_call_close(&search.call);
    return r;
}
