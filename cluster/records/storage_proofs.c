#include "cluster/records/storage_proofs.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "cluster/records/host_health.h"
#include "cluster/records/networks.h"
#include "cluster/records/whereabouts.h"
#include "host/pools/pools.h"

enum { WITNESSES_LIMIT = 2 };

static json_t *storage_load(const struct host_entry *host)
{
    return host && host->host.storage ? json_loads(host->host.storage, 0, NULL) : NULL;
}

json_t *storage_directories_of(const struct host_entry *host)
{
    json_auto_t *storage = storage_load(host);
    json_t *directories = json_object_get(storage, "directories");
    return json_is_object(directories) ? json_incref(directories) : json_object();
}

bool storage_entry_holds(const json_t *entry)
{
    return *json_field_text(entry, "proof") && !json_object_get(entry, "error");
}

struct storage_key storage_key_of(const json_t *pool)
{
    struct storage_key key;
    snprintf(key.text, sizeof(key.text), "%s:", json_field_text(pool, "name"));
    return key;
}

struct storage_key storage_file_id(const char *name)
{
    struct storage_key id;
    snprintf(id.text, sizeof(id.text), "%llx", (unsigned long long)storage_hash(1, name));
    return id;
}

const json_t *storage_old_entry(const json_t *directories, const char *name)
{
    const size_t pool = pool_name_length(name), prefix = pool ? pool + 1 : 0;
    const json_t *entry =
        json_object_getn(directories, name, prefix + pool_storage_length(name + prefix));
    return json_object_get(entry, "marker") ? entry : NULL;
}

bool storage_is_outside(const json_t *directories, const json_t *pool, const char *name)
{
    const json_t *entry = json_object_get(directories, storage_key_of(pool).text);
    return json_object_get(json_object_get(entry, "outside"), storage_file_id(name).text);
}

const json_t *storage_entry_of(const json_t *directories, const json_t *pool, const char *name)
{
    const json_t *entry = json_object_get(directories, storage_key_of(pool).text);
    // 0.4.0 doesn't report "outside", so its proof of a pool says nothing about subdirectories.
    const bool is_settled = json_object_get(entry, "outside") && json_object_get(entry, "proof") &&
                            !json_field_flag(entry, "pending");
    if (is_settled || json_field_flag(entry, "local"))
        return entry;
    return storage_old_entry(directories, name) ?: entry;
}

json_t *storage_proofs_of_host(const struct host_entry *host, bool with_failing_pools)
{
    json_auto_t *directories = storage_directories_of(host);
    json_t *proofs = json_array(), *entry;
    const char *key;
    json_object_foreach (directories, key, entry) {
        if (!(with_failing_pools || storage_entry_holds(entry)) || json_field_flag(entry, "local"))
            continue;
        json_array_append(proofs, json_object_get(entry, "proof"));
        json_array_extend(proofs, json_object_get(entry, "inherits"));
    }
    return proofs;
}

// ---- the survey ----

static json_t *storage_obtain(json_t *object, const char *name)
{
    if (!json_object_get(object, name))
        json_object_set_new(object, name, json_object());
    return json_object_get(object, name);
}

static void storage_count(json_t *object, const char *name, uint64_t number)
{
    const uint64_t sum = json_field_number(object, name) + number;
    json_object_set_new(object, name, json_integer((json_int_t)(sum % (UINT64_C(1) << 52))));
}

uint64_t storage_hash(uint64_t hash, const char *text)
{
    for (; *text; text++)
        hash = (hash ^ (unsigned char)*text) * UINT64_C(0x100000001b3);
    return hash;
}

static void storage_survey_add_proof(json_t *summary, const struct host_entry *host,
                                     const json_t *entry)
{
    json_t *proof =
        storage_obtain(storage_obtain(summary, "proofs"), json_field_text(entry, "proof"));
    json_object_set_new(proof, "shared", json_boolean(json_object_size(proof)));
    json_object_set(proof, "marker", json_object_get(entry, "marker"));
    json_t *witnesses = storage_obtain(proof, "witnesses");
    if (host_health_of(host).takes_machines && json_object_size(witnesses) < WITNESSES_LIMIT)
        json_set_change(witnesses, host->name, true);
}

// Adds a host's entry to the summary of its key. `tally` has what only storage_survey() needs.
static void storage_survey_add(json_t *summary, json_t *tally, const struct host_entry *host,
                               const json_t *entry, uint64_t attempt)
{
    const bool answers = host_health_of(host).takes_machines;
    const bool holds = storage_entry_holds(entry) && !json_field_flag(entry, "local");
    const char *marker = json_field_text(entry, holds ? "marker" : "sees");
    const char *proof = holds ? json_field_text(entry, "proof") : DISK_NO_PROOF;
    if (holds)
        storage_survey_add_proof(summary, host, entry);
    if (!json_object_get(tally, "knows"))
        json_object_set_new(tally, "knows", json_array());
    storage_count(tally, "results", !json_field_flag(entry, "pending"));
    if (holds)
        json_set_change(storage_obtain(tally, "accepted"), marker, true);
    if (answers && json_object_get(entry, "knows"))
        json_array_append(json_object_get(tally, "knows"), json_object_get(entry, "knows"));
    else
        storage_count(tally, "answers", answers);
    if (!marker[0] || !answers)
        return;
    json_t *viewers = storage_obtain(storage_obtain(tally, "markers"), marker);
    json_set_change(storage_obtain(viewers, "proofs"), proof, true);
    storage_count(viewers, "round", storage_hash(storage_hash(attempt + 1, host->name), proof));
}

static void storage_survey_conclude(json_t *summary, json_t *tally, size_t answering)
{
    const char *marker;
    json_t *viewers, *value;
    size_t i;
    json_object_foreach (json_object_get(tally, "accepted"), marker, value)
        storage_count(summary, "markers", storage_hash(1, marker));
    json_array_foreach (json_object_get(tally, "knows"), i, value)
        storage_count(tally, "answers", json_equal(value, json_object_get(summary, "markers")));
    json_object_set_new(summary, "open",
                        json_boolean(json_field_number(tally, "answers") < answering));
    json_object_set_new(summary, "compared", json_boolean(json_field_number(tally, "results") > 1));
    json_object_foreach (json_object_get(tally, "markers"), marker, viewers)
        if (json_object_size(json_object_get(viewers, "proofs")) > 1)
            json_object_set(storage_obtain(summary, "rounds"), marker,
                            json_object_get(viewers, "round"));
}

json_t *storage_survey(const struct record_view *view)
{
    json_auto_t *tallies = json_object();
    json_t *survey = json_object(), *value;
    size_t answering = 0;
    const char *key;
    void *next;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        json_auto_t *storage = storage_load(host);
        answering += host_health_of(host).takes_machines;
        if (!storage)
            continue;
        json_object_foreach (json_object_get(storage, "directories"), key, value)
            storage_survey_add(storage_obtain(survey, key), storage_obtain(tallies, key), host,
                               value, json_field_number(storage, "attempt"));
    }
    json_object_foreach_safe (survey, next, key, value) {
        if (json_object_get(value, "proofs"))
            storage_survey_conclude(value, json_object_get(tallies, key), answering);
        else
            json_object_del(survey, key);
    }
    return survey;
}

bool storage_survey_shares(json_t *survey, const char *proof)
{
    const char *key;
    json_t *summary;
    json_object_foreach (survey, key, summary)
        if (json_field_flag(json_object_get(json_object_get(summary, "proofs"), proof), "shared"))
            return true;
    return false;
}

const struct host_entry *storage_surveyor(const struct record_view *view)
{
    for (size_t i = 0; i < view->host_count; i++)
        if (!view->hosts[i].host.client && host_health_of(&view->hosts[i]).takes_machines)
            return &view->hosts[i];
    return NULL;
}

// ---- machines ----

bool storage_has_all(const json_t *proofs, const json_t *needed)
{
    for (size_t i = 0; i < json_array_size(needed); i++)
        if (!json_list_has_value(proofs, json_array_get(needed, i)))
            return false;
    return json_array_size(needed);
}

// Whether the storage on which a machine has run is on another living host, and not on this one,
// unless an operator has adopted what is here. A host that has joined anew may have a copy.
static bool storage_is_elsewhere(const struct record_view *view, json_t *directories,
                                 const json_t *proofs, const json_t *recorded)
{
    const char *key;
    json_t *entry;
    if (!json_array_size(recorded) || storage_has_all(proofs, recorded))
        return false;
    json_object_foreach (directories, key, entry)
        if (json_object_get(entry, "inherits"))
            return false;
    for (size_t i = 0; i < view->host_count; i++) {
        json_auto_t *others = storage_proofs_of_host(&view->hosts[i], false);
        if (!view->hosts[i].status.fenced && storage_has_all(others, recorded))
            return true;
    }
    return false;
}

json_t *storage_expect(const struct record_view *view, const struct machine_entry *entry,
                       const char *name, const char *text, uint32_t new_disks, bool is_incoming)
{
    const struct host_entry *host = record_view_host(view, name);
    json_auto_t *directories = storage_directories_of(host);
    json_auto_t *proofs = storage_proofs_of_host(host, false),
                *facts = host ? networks_facts_of(host) : NULL;
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, view, entry, text, NULL);
    const bool needs_proofs = json_array_size(where.present);
    const bool is_exempt = is_incoming || entry->owner.disks.is_forced;
    const bool is_last = needs_proofs && strcmp(where.holder, name) == 0;
    const bool has_copy =
        is_last && !is_exempt && storage_is_elsewhere(view, directories, proofs, where.recorded);
    const bool must_prove = !is_incoming && needs_proofs && (!is_last || has_copy);
    // The host's proofs may have changed since placement has chosen it.
    const bool has_proofs = !has_copy && (storage_has_all(proofs, where.recorded) ||
                                          storage_has_all(proofs, where.present));
    json_t *list = json_array();
    for (unsigned i = 0; i < where.spec.config.disk_count; i++) {
        const struct disk_config *disk = &where.spec.config.disks[i];
        const json_t *pool = whereabouts_pool_of(facts, disk->path);
        const bool is_file = pool ? !json_object_get(pool, "type") : disk->path[0] == '/';
        if (disk->read_only || !is_file)
            continue;
        const json_t *own = storage_entry_of(directories, pool, disk->path);
        const bool is_new = new_disks >> i & 1;
        const bool is_known = json_object_get(own, "marker") || json_object_get(own, "error");
        const bool needs_stamp = must_prove && !is_new && !json_field_flag(own, "local");
        const char *stamp = has_proofs ? json_field_text(own, "stamp") : "";
        const bool needs_marker = is_new ? is_known : !is_exempt && json_object_get(own, "marker");
        if (needs_stamp || needs_marker)
            json_array_append_new(list, json_pack("{s:i, s:s, s:s, s:s, s:s*}", "number",
                                                  (int)disk->number, "directory",
                                                  is_known ? json_field_text(own, "directory") : "",
                                                  "marker", json_field_text(own, "marker"),
                                                  "accepted", json_field_text(own, "stamp"),
                                                  "stamp", needs_stamp ? stamp : NULL));
    }
    return list;
}
