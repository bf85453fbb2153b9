#include "cluster/api/named_files.h"

#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "cluster/worker/cluster_inventory.h"
#include "host/pools/pools.h"

#define CHOOSE_HOST "Specify a host with --host"

struct file_search {
    struct api_call call;              // has its own view, with all hosts
    const struct machine_entry *entry; // as edited
    const char *text;                  // its newest configuration
    const char *host;                  // the host that must have the files, or ""
    bool is_fixed;                     // the machine was already tied to that host
    uint32_t found;                    // one bit for each checked disk that may exist
    uint32_t imported; // for each disk that the previous holder has, which must not be recreated
    uint32_t absent;   // for each disk that no host had when it was named
    bool is_repeated;  // see named_files_are_unchecked()
};

static bool named_file_has_owner(enum file_state state)
{
    return state == FILE_CLAIMED || state == FILE_STALE;
}

// Returns the file's state on a host, or FILE_UNKNOWN with the reason in search->call.err.
static enum file_state named_file_probe(struct file_search *search, const char *host,
                                        const struct resource *file)
{
    json_auto_t *result = NULL;
    api_step(&search->call, "disk.probe",
             json_pack("{s:s, s:s, s:s*}", "host", host, "path", file->name, "origins",
                       search->entry->machine.path_policy),
             &result);
    return (enum file_state)json_field_number(result, "state");
}

// Looks for a file in the local pools of all hosts, and sets search->host if one of them has it.
static int named_file_find(struct file_search *search, const struct resource *file,
                           struct error *err)
{
    const bool was_absent = file->kind == RESOURCE_DISK && search->absent >> file->disk & 1;
    // Replication copies read-only files, so a replicated machine can use any host's copy.
    const bool takes_any = search->entry->machine.replica[0] && !(file->kind & RESOURCES_DATA);
    const bool had_host = search->host[0];
    const char *unchecked = NULL;
    struct error why = {0};
    if ((search->is_fixed || (takes_any && had_host)) &&
        named_file_probe(search, search->host, file) != FILE_MISSING)
        return 0;
    for (size_t i = 0; i < search->call.view.host_count; i++) {
        const struct host_entry *host = &search->call.view.hosts[i];
        json_auto_t *facts = json_loads(host->host.facts, 0, NULL);
        if ((host->status.declared_dead && (!search->is_repeated || was_absent)) ||
            !whereabouts_is_local(facts, file->name))
            continue;
        const enum file_state state = named_file_probe(search, host->name, file);
        // Neither an unreachable host nor another machine's file blocks a machine that has a host.
        if (state == FILE_MISSING || (state == FILE_UNKNOWN && was_absent) ||
            (search->is_fixed && (named_file_has_owner(state) || state == FILE_UNKNOWN)))
            continue;
        if (state == FILE_UNKNOWN) {
            unchecked = host->name;
            why = search->call.err;
            if (takes_any)
                continue;
            break;
        }
        if (takes_any && !had_host && strcmp(host->name, search->entry->machine.replica) != 0) {
            search->host = host->name;
            return 0;
        }
        if (search->is_fixed && strcmp(search->host, host->name) != 0)
            return error_set(
                err, EINVAL,
                "the file is on host '%s', but the machine is on '%s'. Copy the file there first",
                host->name, search->host);
        if (search->host[0] && strcmp(search->host, host->name) != 0)
            return error_set(
                err, EINVAL, "the machine's files were found on both '%s' and '%s'. %s", host->name,
                search->host,
                search->entry->machine.replica[0]
                    ? "Rename any copy that you don't want to use, or move the files to one host"
                    : CHOOSE_HOST);
        search->host = host->name;
    }
    if (!unchecked)
        return 0;
    return error_set(
        err, EBUSY, "the file may be on host '%s', which can't be checked right now (%s). %s",
        unchecked, why.message,
        search->entry->machine.replica[0] ? "Try again when that host is reachable" : CHOOSE_HOST);
}

// Fails if hosts see different writable files in a pool that is declared as shared. Starts with
// this host, and skips the hosts that have the same proof as the first one that responds.
static int named_file_compare(struct file_search *search, unsigned index, struct error *err)
{
    const struct record_view *view = &search->call.view;
    auto_whereabouts struct whereabouts there = {0};
    const struct resource *file = &there.resources[index];
    char proof[DISK_PROOFS_SIZE] = "";
    bool is_found = false, is_split = false;
    for (size_t i = 0; i <= view->host_count; i++) {
        const char *host = i ? view->hosts[i - 1].name : search->call.api->host;
        whereabouts_declared(&there, view, search->entry, search->text, host);
        if (!file->proof || !whereabouts_pool_of(there.facts, file->name) ||
            strcmp(file->proof, proof) == 0)
            continue;
        const enum file_state state = named_file_probe(search, host, file);
        const bool has_proof = state != FILE_UNKNOWN && whereabouts_is_proof(file->proof);
        is_found |= state >= FILE_PRESENT;
        is_split |= state == FILE_MISSING || (has_proof && proof[0]);
        if (has_proof && !proof[0])
            snprintf(proof, sizeof(proof), "%s", file->proof);
    }
    if (!is_found || !is_split)
        return 0;
    return error_set(
        err, EINVAL,
        "the pool is marked as shared, but hosts see different files in it. " CHOOSE_HOST
        ". To fix the pool, mount it on every host or mark it as `local`");
}

// A host that can't be asked doesn't block the change, because the start checks the file again.
static int named_file_check(struct file_search *search, const struct resource *file,
                            const struct disk_config *disk, struct error *err)
{
    const struct record_view *view = &search->call.view;
    const char *host = search->host[0] ? search->host : search->call.api->host;
    const bool is_created =
        file->kind == RESOURCE_VARIABLES ||
        (disk && (disk->size || disk->base) && !(search->imported >> file->disk & 1));
    enum file_state state = named_file_probe(search, host, file);
    // Read-only files may have been copied to only some of the hosts.
    for (size_t i = 0; i < view->host_count && !search->host[0] && !is_created; i++)
        if (state == FILE_MISSING && view->hosts[i].host.mod)
            state = named_file_probe(search, view->hosts[i].name, file);
    if (state == FILE_MISSING && !is_created)
        return error_set(err, EINVAL,
                         "file not found on host '%s'. Copy the file to that host, or select "
                         "another host with --host",
                         host);
    if (state == FILE_STALE && file->kind == RESOURCE_DISK)
        return error_set(err, EINVAL,
                         "host '%s' only has a stale copy. Find the disk with `ferry disk ls "
                         "--cluster`, and migrate the machine to that host first",
                         host);
    // An existing overlay can't change its base, so it remains usable.
    if (named_file_has_owner(state) && file->kind == RESOURCE_BASE &&
        !(search->found >> file->disk & 1))
        return error_set(err, EINVAL,
                         "it's a machine's disk, so starting or deleting that machine would "
                         "corrupt the overlay. Use `ferry clone`, or base the overlay on a copy");
    if (disk && state != FILE_MISSING)
        search->found |= UINT32_C(1) << file->disk;
    if (state == FILE_QCOW2 && disk && !disk->base && !disk->is_raw)
        return error_set(
            err, EINVAL,
            "it looks like a qcow2 image, but clusters require raw disks. Convert it with "
            "`qemu-img convert -O raw`. If it really is raw, add ,format=raw to its --disk option");
    return 0;
}

// Whether ferry named the file and will create it: a new volume, or a file beside an image's disk.
static bool named_file_is_generated(const struct machine_spec *spec, const struct resource *file,
                                    const char *name)
{
    const size_t length = strcspn(file->name, "/");
    if (!tombstone_is_named_for(file->name, name))
        return false;
    if (!file->name[length])
        return file->disk >= 0 && spec->config.disks[file->disk].size;
    return spec->image &&
           strncmp(file->name, machine_config_first_disk(&spec->config), length) == 0;
}

static bool named_files_include(const struct whereabouts *where, const char *name)
{
    for (unsigned i = 0; i < where->count; i++)
        if (strcmp(where->resources[i].name, name) == 0)
            return true;
    return false;
}

// Leaves only the files that need a check in `where`, and only the resources that the machine keeps
// in `old`, by clearing the kinds of all others.
static void named_files_select(struct whereabouts *where, struct whereabouts *old, const char *name)
{
    for (struct resource *file = where->resources; file < where->resources + where->count; file++)
        if (named_files_include(old, file->name) || file->kind & (RESOURCE_SOCKET | RESOURCE_NIC) ||
            named_file_is_generated(&where->spec, file, name) ||
            (file->name[0] != '/' && !pool_name_length(file->name)))
            file->kind = 0;
    for (unsigned i = 0; i < old->count; i++)
        if (!named_files_include(where, old->resources[i].name))
            old->resources[i].kind = 0;
}

static int named_files_locate(struct file_search *search, const struct whereabouts *where,
                              struct error *err)
{
    const struct resource *files = where->resources;
    const bool has_host = search->entry->machine.host[0];
    for (unsigned i = 0; i < where->count && (!has_host || search->is_repeated); i++)
        if ((files[i].kind && named_file_find(search, &files[i], err)) ||
            (files[i].kind & RESOURCES_DATA && !has_host && named_file_compare(search, i, err)))
            return error_prefix(err, "cannot use '%s'", files[i].name);
    for (unsigned i = 0; i < where->count && !search->host[0]; i++)
        if (files[i].kind && !files[i].pool[0])
            search->host = search->call.api->host;
    for (unsigned i = 0; i < where->count; i++) {
        const struct disk_config *disk = files[i].kind & (RESOURCE_DISK | RESOURCE_ISO)
                                             ? &where->spec.config.disks[files[i].disk]
                                             : NULL;
        if (files[i].kind && named_file_check(search, &files[i], disk, err))
            return error_prefix(err, "cannot use '%s'", files[i].name);
    }
    return 0;
}

// Returns the machine's owner record in `change`, adding it if necessary.
static struct owner_record *named_files_edit_owner(const struct machine_entry *entry,
                                                   struct change *change)
{
    unsigned i = 0;
    while (i < change->put_count && change->puts[i].key.kind != RECORD_OWNER)
        i++;
    if (i == change->put_count) {
        change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
        change_put(change, RECORD_OWNER, entry->uuid)->owner = entry->owner;
    }
    return &change->puts[i].value.owner;
}

// Makes search->host the holder if a new file ties the machine to it. A holder needs no proof, so
// that host must already have the data of a machine that has run.
static int named_files_bind(const struct file_search *search, const struct whereabouts *where,
                            struct whereabouts *old, struct change *change, struct error *err)
{
    const struct owner_record *owner = &search->entry->owner;
    const struct host_entry *host = record_view_host(&search->call.view, search->host);
    const char *current = owner->stage == OWNER_NONE ? old->holder : owner->host;
    auto_whereabouts struct whereabouts there = {0};
    whereabouts_declared(&there, &search->call.view, search->entry, search->text, search->host);
    named_files_select(&there, old, search->entry->machine.name);
    const struct resource *tie = whereabouts_tie(&there, RESOURCES_ALL);
    if (!host || !tie)
        return 0;
    if (!owner->ran || (owner->stage == OWNER_NONE && !whereabouts_tie(old, RESOURCES_ALL) &&
                        whereabouts_host_has(old, host, RESOURCES_DATA)))
        own_disks_set_holder(named_files_edit_owner(search->entry, change), host);
    else if (strcmp(current, host->name) != 0 && !where->resources[tie - there.resources].is_waived)
        return error_set(
            err, EINVAL,
            "'%s' is on host '%s', but the machine is on '%s'. Migrate the machine first",
            tie->name, host->name, current);
    return 0;
}

bool named_files_are_unchecked(const struct machine_entry *entry)
{
    return !entry->owner.ran && !entry->owner.holder.host[0] && own_disks_may_have_data(entry);
}

int named_files_check(struct api_call *call, const struct machine_entry *entry,
                      const struct machine_record *after, struct change *change)
{
    const struct machine_record *before = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    auto_whereabouts struct whereabouts old = {0}, where = {0};
    struct machine_entry edited = *entry;
    edited.machine = *after;
    struct file_search search = {
        .entry = &edited, .text = after->next ?: after->config_text, .host = after->host};
    const struct record_view *view = &search.call.view;
    api_call_open(&search.call, call->api, call->records.timeout_ns);
    search.call.caller = &call->api->here;
    int r = api_read_hosts(&search.call);
    call->err = search.call.err;
    search.is_repeated = named_files_are_unchecked(entry);
    // Until its first run, a machine can be bound to any other host that has its files.
    if ((owner->ran || !after->host[0] || strcmp(before->host, after->host) == 0) &&
        !search.is_repeated)
        whereabouts_declared(&old, view, entry, before->next ?: before->config_text, NULL);
    const char *declarer = after->host[0] ? after->host : call->api->host;
    whereabouts_declared(&where, view, &edited, search.text, old.holder[0] ? NULL : declarer);
    named_files_select(&where, &old, after->name);
    const bool is_tied = whereabouts_tie(&old, RESOURCES_ALL);
    if (!search.host[0])
        search.host = is_tied && owner->stage == OWNER_NONE ? old.holder : owner->host;
    struct machine_record moved = {.config_text = before->config_text,
                                   .next = after->next ?: after->config_text};
    if (!owner->ran && owner->holder.host[0])
        search.imported = ~machine_record_new_disks(&moved, owner->new_disks);
    else if (search.is_repeated)
        search.absent = machine_record_new_disks(&moved, owner->new_disks) &
                        ~machine_record_new_disks(&moved, 0);
    search.is_fixed = search.host[0];
    r = r ?: named_files_locate(&search, &where, &call->err);
    r = r ?: named_files_bind(&search, &where, &old, change, &call->err);
    if (!r && !owner->ran && owner->stage == OWNER_NONE) {
        struct owner_record *next = named_files_edit_owner(entry, change);
        next->new_disks = (owner->mod ? next->new_disks : UINT16_MAX) & ~search.found;
    }
    api_call_close(&search.call);
    return r;
}
