// cluster.storage and cluster.adopt_storage (cluster/records/storage_proofs.h)
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/records/host_health.h"
#include "cluster/records/replicas.h"
#include "cluster/records/storage_proofs.h"
#include "cluster/records/whereabouts.h"

static const char *api_storage_state_of(const json_t *entry, const json_t *summary)
{
    const json_t *proof =
        json_object_get(json_object_get(summary, "proofs"), json_field_text(entry, "proof"));
    const bool is_pending =
        json_is_true(json_object_get(entry, "pending")) || json_object_get(entry, "adopt");
    return json_object_get(entry, "error")                  ? "missing"
           : is_pending                                     ? "pending"
           : !storage_entry_holds(entry)                    ? "unmarked"
           : json_is_true(json_object_get(entry, "local"))  ? "local"
           : json_is_true(json_object_get(proof, "shared")) ? "shared"
                                                            : "unshared";
}

static void api_storage_add_host(json_t *list, const struct host_entry *host, const json_t *survey)
{
    json_auto_t *directories = storage_directories_of(host);
    const char *key;
    json_t *entry;
    json_object_foreach (directories, key, entry) {
        if (json_object_get(entry, "exempt"))
            continue;
        const char *state = api_storage_state_of(entry, json_object_get(survey, key));
        json_array_append_new(list,
                              json_from_fields((struct json_field[]){
                                  {"storage", json_string(key)},
                                  {"host", json_string(host->name)},
                                  {"state", json_string(state)},
                                  {"directory", json_string(json_field_text(entry, "directory"))},
                                  {"marker", json_string(json_field_text(entry, "marker"))},
                                  {"proof", json_string(json_field_text(entry, "proof"))},
                                  {"problem", json_string(json_field_text(entry, "error"))},
                                  {0}}));
    }
}

int api_cluster_storage(struct api_call *call)
{
    const char *only = api_text(call, "host");
    int r = api_read(call);
    if (r)
        return r;
    if (only && !record_view_host(&call->view, only))
        return api_refuse_host(call, only);
    json_auto_t *survey = storage_survey(&call->view);
    json_t *list = json_array();
    for (size_t i = 0; i < call->view.host_count; i++)
        if (!only || strcmp(call->view.hosts[i].name, only) == 0)
            api_storage_add_host(list, &call->view.hosts[i], survey);
    call->result = json_pack("{s:o}", "storage", list);
    return 0;
}

// A machine's record doesn't show which proof belongs to which pool, so a host only inherits the
// proofs once it has adopted or proved all of the machine's pools.
static bool api_storage_completes(const struct whereabouts *where, const json_t *own,
                                  const char *key)
{
    bool uses_pool = false;
    for (const struct resource *one = where->resources; one < where->resources + where->count;
         one++) {
        const json_t *entry =
            json_object_get(own, storage_key_of(whereabouts_pool_of(where->facts, one->name)).text);
        if (one->proof && entry == json_object_get(own, key))
            uses_pool = true;
        else if (one->proof && !json_object_get(entry, "inherits") &&
                 !json_list_has(where->recorded, json_field_text(entry, "proof")))
            return false;
    }
    return uses_pool;
}

// Lists the proofs for a key that only dead hosts have. No host can still see their locks.
// After a host's removal or the cluster's restore, only the machines' records have such proofs.
static json_t *api_storage_list_lost(const struct record_view *view, const char *host,
                                     const json_t *own, const char *key)
{
    json_t *value;
    const char *name;
    size_t k;
    json_auto_t *dead = json_object(), *alive = json_object();
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        const struct host_entry *last = record_view_host(view, whereabouts_holder(&entry->owner));
        if (last && last->host.mod && !last->status.fenced)
            continue;
        auto_whereabouts struct whereabouts where = {0};
        whereabouts_declared(&where, view, entry, entry->machine.config_text, host);
        if (api_storage_completes(&where, own, key))
            json_array_foreach (where.recorded, k, value)
                json_set_change(dead, json_string_value(value), true);
    }
    for (size_t i = 0; i < view->host_count; i++) {
        json_auto_t *directories = storage_directories_of(&view->hosts[i]);
        const bool is_dead = view->hosts[i].status.fenced;
        json_object_foreach (directories, name, value)
            if (storage_entry_holds(value) && (!is_dead || strcmp(name, key) == 0))
                json_set_change(is_dead ? dead : alive, json_field_text(value, "proof"), true);
    }
    json_t *lost = json_array();
    json_object_foreach (dead, name, value)
        if (!json_object_get(alive, name) && whereabouts_is_proof(name))
            json_array_append_new(lost, json_string(name));
    return lost;
}

static bool api_storage_is_used_by(struct api_call *call, const struct machine_entry *entry,
                                   const char *host, const char *key)
{
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, &call->view, entry, entry->machine.config_text, host);
    for (unsigned k = 0; k < where.count; k++) {
        const json_t *pool = whereabouts_pool_of(where.facts, where.resources[k].name);
        if (where.resources[k].kind & RESOURCES_DATA && strcmp(storage_key_of(pool).text, key) == 0)
            return true;
    }
    return false;
}

// A running machine keeps writing to the original storage, so adopting a copy would lose its data.
static int api_storage_require_unused(struct api_call *call, const char *host, const char *key)
{
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        // The reported state isn't enough, because "starting" and "hung" may hide a running guest.
        if (strcmp(entry->owner.host, host) == 0 && entry->owner.stage == OWNER_STARTED &&
            api_storage_is_used_by(call, entry, host, key))
            return error_set(
                &call->err, EBUSY,
                "cannot adopt new storage while '%s' is still using the original storage. Stop "
                "the pool's machines, copy their disks to the new storage, then try again",
                entry->machine.name);
    }
    return 0;
}

static void api_storage_format_key(const struct api_call *call, char key[PATH_MAX])
{
    const char *pool = api_text(call, "storage");
    snprintf(key, PATH_MAX, "%s%s", pool, name_is_valid(pool) ? ":" : "");
}

static int api_storage_fill_adoption(struct api_call *call, struct change *change)
{
    const char *name = api_text(call, "host");
    const struct host_entry *host = record_view_host(&call->view, name);
    char key[PATH_MAX];
    if (!host || !host->host.mod)
        return api_refuse_host(call, name);
    if (!host_health_of(host).takes_machines)
        return error_set(&call->err, EBUSY, "host '%s' isn't responding", name);
    api_storage_format_key(call, key);
    json_auto_t *storage = host->host.storage ? json_loads(host->host.storage, 0, NULL) : NULL;
    json_t *directories = json_object_get(storage, "directories");
    json_t *old = json_object_get(directories, key), *directory = json_object_get(old, "directory");
    json_auto_t *lost = api_storage_list_lost(&call->view, name, directories, key);
    if (!directory)
        return error_set(
            &call->err, ENOENT,
            "host '%s' has no storage named '%.200s'. To list storage, run: ferry cluster storage",
            name, key);
    if (json_object_get(old, "marker") && json_object_get(old, "error") &&
        api_storage_require_unused(call, name, key))
        return -call->err.code;
    json_object_set_new(directories, key,
                        json_pack("{s:O, s:O*, s:b, s:O}", "directory", directory, "outside",
                                  json_object_get(old, "outside"), "adopt", true, "inherits",
                                  lost));
    // The result owns the text until the change is committed.
    auto_free char *text = json_dumps(storage, JSON_COMPACT | JSON_SORT_KEYS);
    json_decref(call->result);
    call->result = text ? json_string(text) : NULL;
    if (!call->result)
        return error_set(&call->err, ENOMEM, "out of memory");
    change_compare(change, RECORD_HOST, name, host->host.mod);
    struct host_record *next = &change_put(change, RECORD_HOST, name)->host;
    *next = host->host;
    next->storage = (char *)json_string_value(call->result);
    return 0;
}

// Exact replicas aren't resent, but the adopted storage may only have an outdated copy. Returns the
// next such machine whose holder can send it again, or NULL.
static const struct machine_entry *api_storage_find_exact_replica(struct api_call *call)
{
    const char *host = api_text(call, "host");
    char key[PATH_MAX];
    api_storage_format_key(call, key);
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        const struct owner_record *owner = &entry->owner;
        if (replica_is_exact_on(owner, host) && !replica_holder_is_lost(&call->view, owner) &&
            api_storage_is_used_by(call, entry, host, key))
            return entry;
    }
    return NULL;
}

static int api_storage_lapse_replicas(struct api_call *call)
{
    enum { CONFLICTS_LIMIT = 10 };
    for (unsigned conflicts = 0; conflicts < CONFLICTS_LIMIT;) {
        struct change change;
        uint64_t revision;
        if (api_read(call) != 0)
            return -call->err.code;
        const struct machine_entry *entry = api_storage_find_exact_replica(call);
        if (!entry)
            return 0;
        change_clear(&change);
        change_compare(&change, RECORD_OWNER, entry->uuid, entry->owner.mod);
        struct owner_record *owner = &change_put(&change, RECORD_OWNER, entry->uuid)->owner;
        *owner = entry->owner;
        replica_lapse(&owner->replica);
        conflicts += record_client_commit(&call->records, &change, &revision, &call->err) !=
                     CHANGE_COMMITTED;
    }
    return error_set(&call->err, EAGAIN,
                     "the storage was adopted, but its replicas weren't marked for an update. Run "
                     "this command again");
}

// Returns the names of the replicated machines whose own disks are on the adopted storage.
static json_t *api_storage_list_replicated(struct api_call *call)
{
    const char *host = api_text(call, "host");
    char key[PATH_MAX], name[RECORD_NAME_SIZE];
    json_t *names = json_array();
    api_storage_format_key(call, key);
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        record_name_of(entry->machine.tenant, entry->machine.name, name);
        if (strcmp(entry->owner.holder.host, host) == 0 && replica_may_exist(&call->view, entry) &&
            api_storage_is_used_by(call, entry, host, key))
            json_array_append_new(names, json_string(name));
    }
    return names;
}

int api_cluster_adopt_storage(struct api_call *call)
{
    const int r = api_change(call, api_storage_fill_adoption);
    json_decref(call->result);
    call->result = NULL;
    if (r || api_storage_lapse_replicas(call))
        return r ?: -call->err.code;
    call->result = json_pack("{s:o}", "replicated", api_storage_list_replicated(call));
    return 0;
}
