// vm.snapshot.list, create and remove. The snapshots are beside the machine's disks
// (cluster/worker/cluster_snapshots.h), so a host that has those disks answers. vm.restore is a
// change of the machine's record, which the agent carries out.
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/methods.h"
#include "cluster/api/methods/api_restart.h"
#include "cluster/api/reach.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/storage_proofs.h"
#include "cluster/records/whereabouts.h"
#include "vmm/config/machine_spec.h"
#include "vmm/runtime_dir.h"

// Classifies the machine, and clears the kind of each resource that isn't read. Returns one bit for
// each disk that isn't.
static uint32_t api_snapshots_select(struct whereabouts *where, const struct record_view *view,
                                     const struct machine_entry *entry, const char *reads)
{
    whereabouts_declared(where, view, entry, entry->machine.config_text, NULL);
    const struct machine_config *config = &where->spec.config;
    const bool is_backup = strcmp(reads, READS_BACKUP) == 0,
               is_all = strcmp(reads, READS_DATA) == 0;
    uint32_t disks = 0;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        const bool is_wanted = is_all || (!disks && strcmp(reads, READS_SNAPSHOTS) == 0);
        if ((is_backup && !disk->no_backup) || (is_wanted && !disk->read_only) ||
            strcmp(reads, DISK_ID(disk->number)) == 0)
            disks |= 1u << i;
    }
    for (struct resource *one = where->resources; one < where->resources + where->count; one++) {
        const bool is_read = (one->disk >= 0 && disks >> one->disk & 1) ||
                             (one->kind == RESOURCE_VARIABLES && (is_backup || is_all)) ||
                             (one->kind == RESOURCE_KERNEL && is_backup);
        one->kind = is_read ? one->kind : 0;
    }
    return ~disks;
}

const char *api_choose_reader(struct api_call *call, const struct machine_entry *entry,
                              const char *reads)
{
    auto_whereabouts struct whereabouts where = {0};
    const bool is_stopped = entry->owner.stage == OWNER_NONE;
    api_snapshots_select(&where, &call->view, entry, reads);
    if (!where.holder[0]) // other hosts haven't proved that they see the same imported disks
        strcpy(where.holder, entry->machine.host);
    const struct host_entry *host =
        is_stopped ? whereabouts_find_host(&where, &call->view, RESOURCES_ALL, call->api->host)
                   : record_view_host(&call->view, entry->owner.host);
    const struct resource *tie = whereabouts_tie(&where, RESOURCES_ALL);
    if (entry->tombstone.mod)
        api_refuse(call, EBUSY, "the machine is being deleted");
    else if (host && host->host.mod && !host->status.fenced)
        return host->name;
    else if (is_stopped && !own_disks_may_have_data(entry))
        return call->api->host; // there is nothing to read yet
    else if (is_stopped && replica_takes_over(&call->view, entry))
        error_set(&call->err, EBUSY,
                  "host '%s' has the disks of '%s' but is unreachable. To use the replica on host "
                  "'%s', first run: ferry start %s",
                  entry->owner.holder.host, entry->machine.name, entry->owner.replica.host,
                  entry->machine.name);
    else
        error_set(&call->err, EBUSY, "host '%s' has the latest data for '%s' but %s%s%s",
                  is_stopped ? where.holder : entry->owner.host, entry->machine.name,
                  where.lacks_pool ? "no longer has the machine's pool configured"
                                   : "is unreachable",
                  tie ? ". No other host can be used because " : "",
                  tie ? whereabouts_explain(&where, tie).why : "");
    return NULL;
}

json_t *api_snapshots_make_request(struct api_call *call, const struct machine_entry *entry,
                                   const char *reads)
{
    const struct owner_record *owner = &entry->owner;
    const struct disk_expectation expected = own_disks_expect(&call->view, entry, call->api->host);
    auto_whereabouts struct whereabouts where = {0};
    const uint32_t unread = api_snapshots_select(&where, &call->view, entry, reads);
    const uint32_t unused = owner->ran ? owner->new_disks | unread : UINT32_MAX;
    json_t *config_json = api_worker_config_json(call, entry, entry->machine.config_text, &where);
    if (!config_json)
        return NULL;
    // A running machine has its disks open, which makes a proof unnecessary.
    json_t *storage =
        storage_expect(&call->view, entry, call->api->host, entry->machine.config_text,
                       owner->stage == OWNER_STARTED ? UINT32_MAX : unused, false);
    const struct machine_config *config = &where.spec.config;
    for (size_t i = json_array_size(storage); i-- > 0;) {
        const unsigned number = (unsigned)json_field_number(json_array_get(storage, i), "number");
        if (unread >> (machine_config_find_disk(config, number) - config->disks) & 1)
            json_array_remove(storage, i);
    }
    json_t *request = json_from_fields((struct json_field[]){
        {"machine", json_string(entry->machine.name)},
        {"runtime_dir", json_string(call->api->dir->path)},
        {"description", config_json},
        {"runs", json_boolean(entry->owner.stage == OWNER_STARTED)},
        {"expected", disk_expectation_to_json(&expected)},
        {"storage", storage},
        {"new_disks", json_integer(unused)},
        {"absent_disks", json_integer(owner->restored ? 0 : owner->new_disks)},
        {0},
    });
    if (!request)
        error_set(&call->err, ENOMEM, "out of memory");
    return request;
}

static int api_snapshots_ask_worker(struct api_call *call, const struct machine_entry *entry,
                                    const char *action, const char *reads)
{
    json_t *request = api_snapshots_make_request(call, entry, reads);
    if (!request)
        return -call->err.code;
    char name[RECORD_NAME_SIZE];
    record_name_of(entry->machine.tenant, entry->machine.name, name);
    json_object_update_new(request, json_pack("{s:s, s:s}", "action", action, "full_name", name));
    if (json_field_flag(call->params, "restore") &&
        json_object_update_new(request, api_restart_describe_trial(call, entry)) != 0) {
        json_decref(request);
        return -call->err.code;
    }
    json_object_update_missing(request, (json_t *)(uintptr_t)call->params);
    call->result = api_ask_worker(call, "snapshots", request, "cannot read the machine's pool");
    if (!call->result && call->err.code == ENOMEDIUM)
        call->err.answer = "no-storage";
    const struct host_entry *old =
        record_view_host(&call->view, entry->owner.replica.failover.snapshot_host);
    if (strcmp(action, "list") == 0 && old && !old->status.declared_dead)
        json_object_set_new(call->result, "old_host", json_string(old->name));
    return call->result ? 0 : -call->err.code;
}

// Writes the directory of the first writable disk, as the configuration names it: "POOL:",
// "POOL:DIR/" or "/DIR/".
static void api_snapshots_find_directory(const char *text, char out[PATH_MAX])
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, text, NULL);
    out[0] = 0;
    for (unsigned i = 0; i < spec.config.disk_count && !out[0]; i++) {
        const char *path = spec.config.disks[i].path;
        const char *end = strrchr(path, strchr(path, '/') ? '/' : ':');
        if (end && !spec.config.disks[i].read_only)
            snprintf(out, PATH_MAX, "%.*s", (int)(end + 1 - path), path);
    }
}

// Whether the machine would no longer find its snapshots with the configuration `next`.
static bool api_snapshots_get_lost(const struct machine_entry *entry, const char *next,
                                   char directory[PATH_MAX])
{
    char later[PATH_MAX];
    api_snapshots_find_directory(entry->machine.config_text, directory);
    api_snapshots_find_directory(next, later);
    return next && directory[0] && strcmp(directory, later) != 0;
}

// An error in listing the snapshots is ignored: if their host is lost, the operator must still be
// able to switch to disks from a backup.
int api_snapshots_check_change(struct api_call *call, const struct machine_entry *entry,
                               const char *next)
{
    char directory[PATH_MAX];
    json_auto_t *list = NULL;
    if (!own_disks_may_have_data(entry) || !api_snapshots_get_lost(entry, next, directory))
        return 0;
    api_step(call, "vm.snapshot.list", json_pack("{s:s}", "name", entry->uuid), &list);
    call->err = (struct error){0};
    if (!json_array_size(json_object_get(list, "snapshots")) && !json_field_text(list, "busy")[0])
        return 0;
    return error_set(
        &call->err, EBUSY,
        "cannot move or remove the first writable disk because the machine's snapshots are stored "
        "next to it (in '%.100s'). Remove the snapshots first (see `ferry snapshot ls %s`)",
        directory, entry->machine.name);
}

int api_snapshots_check_state(const struct machine_entry *entry, struct error *err)
{
    const struct owner_record *owner = &entry->owner;
    const char *name = entry->machine.name;
    if (!own_disks_may_have_data(entry))
        return error_refuse(err, "wrong-state", EBUSY,
                            "'%s' hasn't run yet, so there is nothing to save", name);
    if (migration_is_under_way(owner) || owner->offline)
        return error_refuse(err, "wrong-state", EBUSY,
                            "'%s' is migrating. Try again when the migration finishes", name);
    if (entry->machine.restore[0] || entry->machine.end.is_requested ||
        owner->stage == OWNER_ASSIGNED || (owner->stage == OWNER_STARTED && !owner->ran))
        return error_refuse(err, "wrong-state", EBUSY, "'%s' is still starting. Try again shortly",
                            name);
    return 0;
}

// Fails unless a snapshot can be made now.
static int api_snapshots_refuse_state(struct api_call *call, const struct machine_entry *entry)
{
    const char *name = entry->machine.name;
    char directory[PATH_MAX];
    if (api_snapshots_get_lost(entry, entry->machine.next, directory))
        return api_refuse(call, EBUSY,
                          "cannot take a snapshot because the disk that would hold it will be "
                          "removed the next time '%s' starts. Restart the machine first",
                          name);
    return api_snapshots_check_state(entry, &call->err);
}

static int api_snapshots_call(struct api_call *call, const char *action)
{
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    const bool reads_disks =
        strcmp(action, "create") == 0 || json_is_true(json_object_get(call->params, "restore"));
    const char *reads = reads_disks ? READS_DATA : READS_SNAPSHOTS;
    const char *host = entry ? api_choose_reader(call, entry, reads) : NULL;
    if (!host)
        return -call->err.code;
    if (strcmp(action, "create") == 0 && api_snapshots_refuse_state(call, entry))
        return -call->err.code;
    const char *snapshot = api_text(call, "snapshot");
    if (strcmp(action, "remove") == 0 && machine_record_needs_snapshot(&entry->machine, snapshot))
        return error_set(&call->err, EBUSY,
                         "'%s' is being restored from snapshot '%s'. Wait for the restore to "
                         "finish, or cancel it with: ferry stop %s",
                         entry->machine.name, snapshot, entry->machine.name);
    if (strcmp(host, call->api->host) == 0)
        return api_snapshots_ask_worker(call, entry, action, reads);
    if (json_is_true(json_object_get(call->params, "here")))
        return error_set(&call->err, EAGAIN, "'%s' moved to another host. Try again",
                         entry->machine.name);
    json_t *params = json_copy((json_t *)(uintptr_t)call->params);
    json_object_del(params, "request");
    json_object_update_new(params, json_pack("{s:s, s:b}", "name", entry->uuid, "here", true));
    return reach_host(call, host, call->method->name, params);
}

int api_vm_snapshot_list(struct api_call *call)
{
    return api_snapshots_call(call, "list");
}

int api_vm_snapshot_create(struct api_call *call)
{
    return api_snapshots_call(call, "create");
}

// Puts the ID of a removed snapshot into the machine's record, where the targets of migrations can
// trust it. The oldest IDs drop out. Returns whether the change was committed.
static bool api_snapshots_record_removal(struct api_call *call, uint64_t id)
{
    struct change change;
    uint64_t revision;
    const struct machine_entry *entry = api_read_machine(call) ? NULL : api_find_machine(call);
    if (!entry)
        return false;
    change_clear(&change);
    change_compare(&change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    const char *earlier = entry->machine.removed_snapshots;
    if (snprintf(machine->removed_snapshots, REMOVED_SNAPSHOTS_SIZE, "%" PRIu64 "%s%s", id,
                 *earlier ? " " : "", earlier) >= REMOVED_SNAPSHOTS_SIZE)
        *strrchr(machine->removed_snapshots, ' ') = 0;
    return record_client_commit(&call->records, &change, &revision, &call->err) == CHANGE_COMMITTED;
}

int api_vm_snapshot_remove(struct api_call *call)
{
    enum { TRIES = 3 };
    int r = api_snapshots_call(call, "remove");
    const uint64_t id = json_field_number(call->result, "copied_id");
    json_object_del(call->result, "copied_id");
    if (r || !id)
        return r;
    bool is_recorded = false;
    for (unsigned i = 0; i < TRIES && !is_recorded; i++)
        is_recorded = api_snapshots_record_removal(call, id);
    if (!is_recorded)
        log_warning("copies of removed snapshot '%s' will remain on other hosts: %s",
                    api_text(call, "snapshot"), call->err.message);
    call->err = (struct error){0};
    return 0;
}

int api_vm_snapshot_verify(struct api_call *call)
{
    return api_snapshots_call(call, "verify");
}

int api_vm_disk_locate(struct api_call *call)
{
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    const char *reads = api_text(call, "disk") ?: READS_SNAPSHOTS;
    const char *host = entry ? api_choose_reader(call, entry, reads) : NULL;
    if (!host)
        return -call->err.code;
    if (strcmp(host, call->api->host) != 0)
        return error_set(&call->err, EBUSY, "the disks for '%s' are on host '%s'",
                         entry->machine.name, host);
    json_t *request = api_snapshots_make_request(call, entry, reads);
    call->result = json_pack("{s:o}", "source", request);
    return request ? 0 : -call->err.code;
}
