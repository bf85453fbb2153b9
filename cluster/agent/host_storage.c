#include "cluster/agent/host_storage.h"

#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/records/facts.h"
#include "cluster/records/replicas.h"
#include "cluster/records/whereabouts.h"
#include "cluster/worker/cluster_storage.h"
#include "cluster/worker/replica/replica_files.h"
#include "host/disks/storage_marker.h"
#include "host/pools/pools.h"

// Whatever other hosts report, this host's record must stay below the size of a transaction.
enum { ENTRIES_LIMIT = 1000, KEY_LIMIT = 256, OUTPUT_LIMIT = 1 << 20 };
enum { SURVEY_BYTES_LIMIT = 256 << 10 };
#define INTERVAL_NS (60 * NSEC_PER_SEC)
#define RETRY_NS    (10 * NSEC_PER_SEC)  // the interval while a marker or a file is missing
#define PENDING_NS  (5 * NSEC_PER_SEC)   // how long a new proof waits for the other hosts
#define ATTEMPT_NS  (600 * NSEC_PER_SEC) // between comparisons of locks that have failed

static bool host_storage_is_pool(const char *key)
{
    const size_t length = pool_name_length(key);
    return length && !key[length + 1];
}

// Takes ownership of `value`.
static void host_storage_replace(struct host_storage *storage, json_t **field, json_t *value)
{
    storage->version += !json_equal(*field, value);
    json_decref(*field);
    *field = value;
}

// ---- what the records say ----

static void host_storage_learn_hosts(struct host_storage *storage, const struct record_view *all,
                                     bool is_filtered, const char *host)
{
    uint64_t version = 1 + is_filtered;
    bool has_clients = false;
    for (size_t i = 0; i < all->host_count; i++) {
        version = version * 31 + all->hosts[i].host.mod + all->hosts[i].status.mod;
        has_clients |= all->hosts[i].host.client;
    }
    if (version == storage->hosts_version)
        return;
    storage->hosts_version = version;
    const struct host_entry *surveyor = storage_surveyor(all);
    const char *text = is_filtered && surveyor ? surveyor->host.storage : NULL;
    json_auto_t *published = text ? json_loads(text, 0, NULL) : NULL;
    json_t *survey = json_incref(json_object_get(published, "survey"));
    host_storage_replace(storage, &storage->survey, survey ? survey : storage_survey(all));
    host_storage_replace(storage, &storage->directories,
                         storage_directories_of(record_view_host(all, host)));
    const bool publishes = has_clients && surveyor && strcmp(surveyor->name, host) == 0;
    storage->version += publishes != storage->publishes_survey;
    storage->publishes_survey = publishes;
}

// Adds the files that one of the machine's configurations has in this host's pools, and sets
// `needed` to the names of those that should already exist.
static void host_storage_list_files(json_t *files, json_t *needed, const struct record_view *all,
                                    const struct machine_entry *entry, const char *text,
                                    const char *host, const json_t *facts)
{
    const bool is_holder = strcmp(whereabouts_holder(&entry->owner), host) == 0;
    // A replica's pool needs a marker too, or an empty mount point would receive a second replica.
    const bool keeps_replica = strcmp(entry->owner.replica.host, host) == 0 && !is_holder &&
                               strcmp(entry->owner.host, host) != 0;
    const bool is_complete = !keeps_replica || replica_is_exact_on(&entry->owner, host);
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, all, entry, text, host);
    json_array_clear(needed);
    for (const struct resource *one = where.resources; one < where.resources + where.count; one++) {
        const json_t *pool = whereabouts_pool_of(facts, one->name);
        char path[PATH_MAX];
        if (one->kind != RESOURCE_DISK && keeps_replica)
            continue;
        if (!pool || json_object_get(pool, "type") || facts_resolve(facts, one->name, path, NULL))
            continue;
        json_t *file = json_pack("{s:s, s:s}", "key", storage_key_of(pool).text, "path", path);
        if (one->kind & RESOURCES_DATA && (is_holder || keeps_replica || one->is_new))
            json_object_set_new(file, "is_new",
                                json_boolean(keeps_replica
                                                 ? entry->owner.replica.state == REPLICA_BEHIND
                                                 : one->is_new));
        // A base in another pool is skipped, so that one hanging pool can't delay the others.
        const char *base =
            one->kind == RESOURCE_DISK ? where.spec.config.disks[one->disk].base : NULL;
        if (base && whereabouts_pool_of(facts, base) == pool &&
            !facts_resolve(facts, base, path, NULL))
            json_object_set_new(file, "base", json_string(path));
        json_object_set_new(files, one->name, file);
        // A migration may have merged a local base image into its overlay.
        const bool is_optional = one->kind == RESOURCE_VARIABLES ||
                                 (one->kind == RESOURCE_BASE && one->class == RESOURCE_LOCAL);
        if (is_complete && !one->is_new && !is_optional)
            json_array_append_new(needed, json_string(one->name));
    }
}

// Nothing else reads an exact replica until the machine starts, so its state is checked here, too.
static void host_storage_list_replica(json_t *files, json_t *needed, const char *uuid,
                                      const json_t *facts)
{
    const json_t *pool =
        whereabouts_pool_of(facts, json_string_value(json_array_get(needed, 0)) ?: "");
    if (!pool)
        return;
    json_t *path =
        json_sprintf("%s/" REPLICA_DIRECTORY "/%s/state", json_field_text(pool, "path"), uuid);
    json_object_set_new(files, json_string_value(path),
                        json_pack("{s:s, s:O}", "key", storage_key_of(pool).text, "path", path));
    json_array_append_new(needed, path);
}

// Returns the machine's element of `uses`, or NULL if its files don't concern this host.
static json_t *host_storage_learn_machine(const struct host_storage *storage,
                                          const struct record_view *all,
                                          const struct machine_entry *entry, const char *host,
                                          const json_t *facts)
{
    if (!entry->machine.mod || entry->tombstone.mod ||
        (strcmp(entry->owner.host, host) != 0 && strcmp(entry->owner.replica.host, host) != 0 &&
         strcmp(whereabouts_holder(&entry->owner), host) != 0))
        return NULL;
    const uint64_t version = entry->machine.mod + entry->owner.mod;
    json_t *known = json_object_get(storage->uses, entry->uuid);
    if (json_field_number(known, "version") == version)
        return json_incref(known);
    json_t *files = json_object(), *needed = json_array();
    host_storage_list_files(files, needed, all, entry, entry->machine.config_text, host, facts);
    if (entry->machine.next)
        host_storage_list_files(files, needed, all, entry, entry->machine.next, host, facts);
    if (replica_is_exact_on(&entry->owner, host))
        host_storage_list_replica(files, needed, entry->uuid, facts);
    return json_pack("{s:I, s:I, s:o, s:o}", "version", (json_int_t)version, "since",
                     (json_int_t)clock_boottime_ns(), "files", files, "needed", needed);
}

// Whether a host or a machine's record still relies on a directory's proof from 0.4.0. A client
// host can't tell from its filtered view, so it follows the surveyor.
static bool host_storage_is_relied_on(const struct host_storage *storage,
                                      const struct record_view *all, bool is_filtered,
                                      const char *key)
{
    if (is_filtered) {
        json_auto_t *followed = storage_directories_of(storage_surveyor(all));
        return !json_object_size(followed) || json_object_get(followed, key);
    }
    for (size_t i = 0; i < all->host_count; i++)
        if (all->hosts[i].host.mod && all->hosts[i].host.format < FORMAT_EDITS)
            return true;
    const char *proof = json_field_text(json_object_get(storage->directories, key), "proof");
    for (size_t i = 0; i < all->machine_count && proof[0]; i++)
        if (strstr(all->machines[i].owner.disks.proofs, proof))
            return true;
    return !proof[0] && json_object_get(storage->survey, key) &&
           json_object_get(storage->directories, key);
}

void host_storage_learn(struct host_storage *storage, const struct record_view *all,
                        bool is_filtered, const char *host, const json_t *facts)
{
    host_storage_learn_hosts(storage, all, is_filtered, host);
    json_t *uses = json_object(), *keys = json_object(), *value;
    for (size_t i = 0; i < all->machine_count; i++)
        json_object_set_new(
            uses, all->machines[i].uuid,
            host_storage_learn_machine(storage, all, &all->machines[i], host, facts));
    if (!json_equal(uses, storage->uses))
        storage->polled_version = 0;
    json_decref(storage->uses);
    storage->uses = uses;
    json_auto_t *known = json_copy(storage->directories);
    const char *key;
    json_object_update(known, storage->survey);
    json_object_foreach (known, key, value)
        json_set_change(keys, key,
                        host_storage_is_pool(key)
                            ? json_object_get(storage->survey, key) != NULL
                            : host_storage_is_relied_on(storage, all, is_filtered, key));
    host_storage_replace(storage, &storage->keys, keys);
}

// ---- the worker's request ----

// Adds a key to the request. A pool that this host doesn't have receives an empty entry, so that
// the other hosts don't wait for it.
static void host_storage_want(json_t *request, json_t *directories, const json_t *facts,
                              const char *key)
{
    char path[PATH_MAX];
    const json_t *pool = facts_find_pool(facts, key);
    if (host_storage_is_pool(key))
        snprintf(path, sizeof(path), "%s", json_field_text(pool, "path"));
    else if (facts_resolve(facts, key, path, &(struct error){0}) != 0)
        path[0] = 0;
    if (json_object_get(pool, "type"))
        json_object_set_new(directories, key, json_pack("{s:b}", "exempt", true));
    else if (path[0] != '/')
        json_object_set_new(directories, key, json_object());
    else
        json_object_set_new(request, key,
                            json_pack("{s:s, s:b, s:{}}", "directory", path, "local",
                                      facts_pool_has_copies(pool), "files"));
}

static void host_storage_want_file(json_t *request, const json_t *directories, const char *name,
                                   json_t *use)
{
    const char *key = json_field_text(use, "key");
    const json_t *one = json_object_get(request, key), *old = storage_old_entry(directories, name);
    json_auto_t *file = json_copy(use);
    if (json_object_get(json_object_get(directories, key), "marker")) {
        json_object_del(file, "is_new"); // a change would needlessly restart the worker
    } else if (old) {
        json_object_set_new(
            file, "beside",
            json_pack("{s:s, s:s, s:s}", "directory", json_field_text(old, "directory"), "marker",
                      json_field_text(old, "marker"), "accepted", json_field_text(old, "stamp")));
    }
    json_object_set(json_object_get(one, "files"), storage_file_id(name).text, file);
}

// Of two proofs for one storage, the older one stays, which sorts first.
static void host_storage_plan_round(json_t *one, const json_t *entry, const json_t *summary,
                                    const char *host)
{
    const bool holds = storage_entry_holds(entry);
    const char *marker = json_field_text(entry, holds ? "marker" : "sees"), *name;
    const char *own = json_field_text(entry, "proof");
    json_t *round = json_object_get(json_object_get(summary, "rounds"), marker), *proof;
    if (!round || json_field_flag(one, "local"))
        return;
    json_auto_t *seek = json_array();
    json_object_foreach (json_object_get(summary, "proofs"), name, proof) {
        const json_t *witnesses = json_object_get(proof, "witnesses");
        if (strcmp(json_field_text(proof, "marker"), marker) != 0 || !json_object_size(witnesses))
            continue;
        if (!holds || strcmp(name, own) < 0)
            json_array_append_new(seek, json_string(name));
        else if (strcmp(name, own) == 0 && json_object_get(witnesses, host))
            json_object_set_new(one, "hold",
                                json_pack("{s:s, s:s, s:s}", "marker", marker, "stamp",
                                          json_field_text(entry, "stamp"), "proof", own));
    }
    if (json_array_size(seek))
        json_object_set(one, "seek", seek);
    if (json_array_size(seek) || json_object_get(one, "hold"))
        json_object_set(one, "round", round);
}

// Returns the request, and removes the entries that are no longer needed.
static json_t *host_storage_plan(const struct host_storage *storage, json_t *directories,
                                 const json_t *facts, const char *host)
{
    json_t *request = json_object(), *value, *file;
    const char *key, *name;
    void *next;
    size_t i;
    json_object_foreach_safe (directories, next, key, value)
        if (!json_object_get(storage->keys, key) &&
            !(host_storage_is_pool(key) && facts_find_pool(facts, key)))
            json_object_del(directories, key);
    json_array_foreach (json_object_get(facts, "pools"), i, value)
        host_storage_want(request, directories, facts, storage_key_of(value).text);
    i = 0;
    json_object_foreach (storage->keys, key, value)
        if (strlen(key) <= KEY_LIMIT && i++ < ENTRIES_LIMIT)
            host_storage_want(request, directories, facts, key);
    json_object_foreach (storage->uses, key, value)
        json_object_foreach (json_object_get(value, "files"), name, file)
            host_storage_want_file(request, directories, name, file);
    json_object_foreach (request, key, value) {
        const json_t *entry = json_object_get(directories, key);
        const json_t *summary = json_object_get(storage->survey, key);
        if (json_field_flag(entry, "adopt"))
            json_object_set_new(value, "adopt", json_true());
        else if (host_storage_is_pool(key) && !json_object_get(entry, "marker"))
            json_object_set_new(value, "is_taken",
                                json_boolean(summary && !json_field_flag(value, "local")));
        host_storage_plan_round(value, entry, summary, host);
        if (!json_object_get(entry, "marker")) // so a marker of another host starts the worker
            json_object_set_new(value, "knows",
                                json_integer((json_int_t)json_field_number(summary, "markers")));
    }
    return request;
}

// ---- the worker's results ----

static bool host_storage_others_have(const json_t *summary, const char *marker)
{
    const char *name;
    json_t *proof;
    json_object_foreach (json_object_get(summary, "proofs"), name, proof)
        if (strcmp(json_field_text(proof, "marker"), marker) == 0)
            return true;
    return false;
}

// The name starts with the time, so that older proofs sort first.
static json_t *host_storage_new_proof(void)
{
    uint64_t number;
    if (random_bytes(&number, sizeof(number)) != 0)
        return NULL;
    return json_sprintf("%011" PRIx64 "%09" PRIx64, clock_realtime_ns() / NSEC_PER_MSEC,
                        number >> 28);
}

static bool host_storage_sees_copy(const json_t *entry, const json_t *line)
{
    return json_equal(json_object_get(entry, "marker"), json_object_get(line, "marker")) &&
           storage_marker_is_copy(json_field_text(line, "stamp"), json_field_text(entry, "stamp"));
}

// Whether the directory is the storage that this host, or the cluster, knows.
static bool host_storage_is_known(const json_t *entry, const json_t *one, const json_t *line,
                                  const json_t *summary)
{
    const char *marker = json_field_text(line, "marker");
    if (json_object_get(line, "proof"))
        return true;
    if (json_object_get(entry, "marker"))
        return strcmp(json_field_text(entry, "marker"), marker) == 0 &&
               !host_storage_sees_copy(entry, line);
    if (!json_field_flag(one, "is_taken"))
        return true;
    bool is_in_use = false;
    const char *id;
    json_t *file;
    json_object_foreach (json_object_get(one, "files"), id, file)
        is_in_use |= json_is_false(json_object_get(file, "is_new"));
    return marker[0] && (is_in_use || host_storage_others_have(summary, marker));
}

static void host_storage_take_marker(json_t *entry, const json_t *line)
{
    json_t *proof = json_incref(json_object_get(line, "proof"));
    const bool has_seen_lock = proof;
    if (!proof && json_equal(json_object_get(entry, "stamp"), json_object_get(line, "stamp")))
        return;
    json_object_set(entry, "marker", json_object_get(line, "marker"));
    json_object_set(entry, "stamp", json_object_get(line, "stamp"));
    json_object_set_new(entry, "proof", proof ? proof : host_storage_new_proof());
    json_object_set_new(entry, "pending", json_boolean(!has_seen_lock));
    if (!has_seen_lock && !json_object_get(entry, "adopt"))
        json_object_del(entry, "inherits");
}

// Whether other hosts have the storage that this host has accepted. If so, even a new installation
// doesn't make this host accept other storage, from which its machines would start.
static bool host_storage_is_shared(const json_t *entry, const json_t *summary)
{
    const json_t *proofs = json_object_get(summary, "proofs");
    return json_field_flag(json_object_get(proofs, json_field_text(entry, "proof")), "shared");
}

// Updates each machine's "missing" file for one pool. A worker that is older than the machine's
// records may have looked before the file was created.
static void host_storage_take_missing(struct host_storage *storage, const char *key,
                                      const json_t *missing)
{
    const char *uuid;
    json_t *use, *name;
    size_t i;
    json_object_foreach (storage->uses, uuid, use) {
        if (!missing || json_field_number(use, "since") > storage->started_at)
            continue;
        json_array_foreach (json_object_get(use, "needed"), i, name) {
            const char *text = json_string_value(name);
            const json_t *file = json_object_get(json_object_get(use, "files"), text);
            const char *why = json_field_text(missing, storage_file_id(text).text);
            if (why[0])
                json_object_set_new(use, "missing",
                                    json_pack("{s:O, s:s}", "name", name, "why", why));
            else if (strcmp(json_field_text(file, "key"), key) == 0 &&
                     json_equal(json_object_get(json_object_get(use, "missing"), "name"), name))
                json_object_del(use, "missing");
        }
    }
}

static void host_storage_take_line(struct host_storage *storage, json_t *directories,
                                   const json_t *line, bool is_reinstalled)
{
    const char *key = json_field_text(line, "key"), *marker = json_field_text(line, "marker");
    const json_t *one = json_object_get(storage->request, key);
    if (!one)
        return;
    json_set_change(storage->tried, key, true);
    json_t *entry = json_object_get(directories, key);
    const json_t *summary = json_object_get(storage->survey, key);
    const bool stays_shared =
        !json_field_flag(one, "local") && host_storage_is_shared(entry, summary);
    const bool is_replaced = json_object_get(entry, "marker") && !stays_shared &&
                             (strcmp(json_field_text(entry, "marker"), marker) != 0 ||
                              host_storage_sees_copy(entry, line)) &&
                             is_reinstalled;
    if (!entry || is_replaced) {
        json_object_set_new(directories, key, json_object());
        entry = json_object_get(directories, key);
    }
    json_object_set(entry, "directory", json_object_get(one, "directory"));
    json_object_set_new(entry, "local", json_boolean(json_field_flag(one, "local")));
    json_object_del(entry, "exempt");
    json_object_del(entry, "error");
    json_object_del(entry, "sees");
    if (!host_storage_is_known(entry, one, line, summary)) {
        json_object_set_new(entry, "sees", json_string(marker));
        json_object_set_new(
            entry, "error",
            json_string(json_object_get(line, "error") ? json_field_text(line, "error")
                        : host_storage_sees_copy(entry, line)
                            ? "this " STORAGE_IS_COPY
                            : "the directory isn't recognized as cluster storage. "
                              "Mount it and try again. If you replaced the storage, run "
                              "`ferry cluster adopt-storage HOST POOL`"));
    } else if (marker[0]) {
        host_storage_take_marker(entry, line);
    }
    if (!json_object_get(entry, "error")) {
        json_object_set(entry, "outside", json_object_get(line, "outside"));
        host_storage_take_missing(storage, key, json_object_get(line, "missing"));
    }
    json_object_del(entry, "adopt");
    json_object_del(entry, "knows");
    if (!json_object_get(entry, "marker"))
        json_object_set(entry, "knows", json_object_get(one, "knows"));
}

static void host_storage_take_output(struct host_storage *storage, json_t *directories,
                                     bool is_reinstalled)
{
    auto_free char *copy = storage->output ? strdup(storage->output) : NULL;
    for (char *rest = copy, *text; (text = strsep(&rest, "\n"));) {
        json_auto_t *line = json_loads(text, 0, NULL);
        host_storage_take_line(storage, directories, line, is_reinstalled);
    }
}

// A proof is pending until all hosts have examined the directory, and agree.
static void host_storage_settle(struct host_storage *storage, json_t *directories, uint64_t now)
{
    const bool is_late = storage->pending_since && now - storage->pending_since > PENDING_NS;
    bool is_pending = false;
    const char *key;
    json_t *entry;
    json_object_foreach (directories, key, entry) {
        if (!json_field_flag(entry, "pending"))
            continue;
        const json_t *summary = json_object_get(storage->survey, key);
        const bool is_compared =
            json_object_get(json_object_get(summary, "proofs"), json_field_text(entry, "proof")) &&
            !json_field_flag(summary, "open") &&
            !json_object_get(json_object_get(summary, "rounds"), json_field_text(entry, "marker"));
        if (is_late || is_compared || json_field_flag(entry, "local"))
            json_object_set_new(entry, "pending", json_false());
        is_pending = true;
    }
    if (!is_pending)
        storage->pending_since = 0;
    else if (!storage->pending_since)
        storage->pending_since = now;
}

// ---- the worker ----

// A worker on storage that hangs may not exit immediately.
static void host_storage_stop_worker(struct host_storage *storage)
{
    pid_t pid = storage->process.pid;
    if (pid)
        kill(pid, SIGKILL);
    worker_close(&storage->process);
    for (size_t i = 0; i < sizeof(storage->killed) / sizeof(storage->killed[0]) && pid; i++)
        if (!storage->killed[i]) {
            storage->killed[i] = pid;
            pid = 0;
        }
}

// Reads what the worker has printed so far. Returns whether a worker runs or has just exited.
static bool host_storage_read_worker(struct host_storage *storage)
{
    for (size_t i = 0; i < sizeof(storage->killed) / sizeof(storage->killed[0]); i++)
        if (storage->killed[i] && waitpid(storage->killed[i], NULL, WNOHANG) != 0)
            storage->killed[i] = 0;
    if (!storage->process.pid)
        return false;
    const bool has_exited = waitpid(storage->process.pid, NULL, WNOHANG) == storage->process.pid;
    free(storage->output);
    storage->output = NULL;
    bounded_read(storage->process.output, OUTPUT_LIMIT, &storage->output, NULL);
    if (has_exited)
        worker_close(&storage->process);
    return true;
}

// Takes ownership of `request`.
static void host_storage_start_worker(struct host_storage *storage, json_t *request, uint64_t now)
{
    struct error err = {0};
    host_storage_stop_worker(storage);
    free(storage->output);
    storage->output = NULL;
    json_decref(storage->request);
    json_decref(storage->tried);
    storage->request = request;
    storage->tried = json_object();
    storage->started_at = now;
    if (json_object_size(request) && worker_start(&storage->process, "storage", request, &err))
        log_warning("cannot check the storage markers: %s", err.message);
}

static bool host_storage_any_has(json_t *objects, const char *name)
{
    const char *key;
    json_t *object;
    json_object_foreach (objects, key, object)
        if (json_object_get(object, name))
            return true;
    return false;
}

static bool host_storage_is_due(const struct host_storage *storage, uint64_t now)
{
    const bool fails = host_storage_any_has(storage->directories, "error") ||
                       host_storage_any_has(storage->uses, "missing");
    if (storage->process.pid)
        return now - storage->started_at > INTERVAL_NS;
    return now - storage->started_at > (fails ? RETRY_NS : INTERVAL_NS);
}

// A new number in this host's record makes the witnesses show their locks again.
static void host_storage_count_attempt(struct host_storage *storage, uint64_t now)
{
    if (!host_storage_any_has(storage->request, "seek"))
        storage->attempt_at = now;
    if (storage->attempt && now - storage->attempt_at < ATTEMPT_NS)
        return;
    storage->attempt = clock_realtime_ns() / NSEC_PER_MSEC;
    storage->attempt_at = now;
}

static void host_storage_write(struct host_storage *storage, json_t *directories,
                               const char *identity)
{
    const bool publishes = storage->publishes_survey &&
                           json_dumpb(storage->survey, NULL, 0, JSON_COMPACT) < SURVEY_BYTES_LIMIT;
    json_auto_t *whole = json_pack("{s:O, s:s, s:I, s:O*}", "directories", directories, "identity",
                                   identity, "attempt", (json_int_t)storage->attempt, "survey",
                                   publishes ? storage->survey : NULL);
    free(storage->text);
    storage->text = whole ? json_dumps(whole, JSON_COMPACT | JSON_SORT_KEYS) : NULL;
}

void host_storage_poll(struct host_storage *storage, const struct host_entry *self,
                       const json_t *facts)
{
    const uint64_t now = clock_boottime_ns();
    const bool has_output = host_storage_read_worker(storage);
    const bool is_due = host_storage_is_due(storage, now);
    if (!self ||
        !(has_output || is_due || storage->is_busy || storage->polled_version != storage->version))
        return;
    storage->polled_version = storage->version;
    json_auto_t *directories = json_deep_copy(storage->directories);
    json_auto_t *old = self->host.storage ? json_loads(self->host.storage, 0, NULL) : NULL;
    const char *identity = old ? json_field_text(old, "identity") : self->status.identity;
    json_t *request = host_storage_plan(storage, directories, facts, self->name);
    if (is_due || !json_equal(request, storage->request)) {
        host_storage_start_worker(storage, request, now);
    } else {
        json_decref(request);
        host_storage_take_output(storage, directories, strcmp(identity, self->status.identity));
    }
    // The entries of an earlier host with this name count as that host's until all are examined.
    if (json_object_size(storage->tried) == json_object_size(storage->request))
        identity = self->status.identity;
    host_storage_settle(storage, directories, now);
    host_storage_count_attempt(storage, now);
    host_storage_write(storage, directories, identity);
    const bool is_working = storage->process.pid &&
                            now - storage->started_at < 2 * STORAGE_ROUND_SECONDS * NSEC_PER_SEC;
    storage->is_busy =
        is_working || storage->pending_since || !json_equal(directories, storage->directories);
}

bool host_storage_is_awaited(const struct host_storage *storage, const char *uuid)
{
    const char *name;
    json_t *file;
    json_object_foreach (json_object_get(json_object_get(storage->uses, uuid), "files"), name,
                         file) {
        const char *key = json_field_text(file, "key");
        const json_t *entry = json_object_get(storage->directories, key);
        const bool is_examined =
            json_object_get(entry, "marker") && json_object_get(storage->tried, key);
        if (json_field_flag(file, "is_new") &&
            (json_field_flag(entry, "pending") || (!is_examined && storage->is_busy)))
            return true;
    }
    return false;
}

const json_t *host_storage_missing_file(const struct host_storage *storage, const char *uuid)
{
    return json_object_get(json_object_get(storage->uses, uuid), "missing");
}

bool host_storage_has_failed_pool(const struct host_storage *storage, const char *uuid)
{
    const char *name;
    json_t *file;
    json_object_foreach (json_object_get(json_object_get(storage->uses, uuid), "files"), name, file)
        if (json_object_get(json_object_get(storage->directories, json_field_text(file, "key")),
                            "error"))
            return true;
    return false;
}

void host_storage_add_errors(const struct host_storage *storage, json_t *facts)
{
    json_t *pool;
    size_t i;
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        const json_t *entry = json_object_get(storage->directories, storage_key_of(pool).text);
        if (!json_object_get(pool, "error"))
            json_object_set(pool, "error", json_object_get(entry, "error"));
    }
}

void host_storage_forget_paths(struct host_storage *storage)
{
    json_object_clear(storage->uses);
    json_object_clear(storage->request); // restarts the worker
    storage->polled_version = 0;
}

void host_storage_close(struct host_storage *storage)
{
    host_storage_stop_worker(storage);
    host_storage_read_worker(storage);
    free(storage->text);
    free(storage->output);
    json_decref(storage->directories);
    json_decref(storage->survey);
    json_decref(storage->keys);
    json_decref(storage->uses);
    json_decref(storage->request);
    json_decref(storage->tried);
    *storage = (struct host_storage){0};
}
