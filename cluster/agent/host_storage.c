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
#include "cluster/records/path_policy.h"
#include "cluster/worker/cluster_storage.h"
#include "host/disks/storage_marker.h"
#include "host/pools/pools.h"
#include "vmm/config/cluster_description.h"
#include "vmm/config/path_rules.h"

// The limit keeps a host's record well below the size of a transaction.
enum { DIRECTORIES_LIMIT = 1000, KEY_LIMIT = 256, OUTPUT_LIMIT = 1 << 20 };
enum { SURVEY_BYTES_LIMIT = 256 << 10 };
#define INTERVAL_NS (60 * NSEC_PER_SEC)
#define RETRY_NS    (10 * NSEC_PER_SEC)  // the interval while a marker is missing
#define PENDING_NS  (5 * NSEC_PER_SEC)   // how long a new proof waits for the other hosts
#define ATTEMPT_NS  (600 * NSEC_PER_SEC) // between comparisons of locks that have failed

static bool host_storage_flag(const json_t *object, const char *name)
{
    return json_is_true(json_object_get(object, name));
}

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

// Lists the writable disks beside which a marker may be made: new ones, and with `is_holder` those
// that the machine has used on this host.
static json_t *host_storage_list_disks(const struct machine_entry *entry, const json_t *facts,
                                       uint32_t new_disks, bool is_holder)
{
    const struct machine_record *machine = &entry->machine;
    const char *text = machine->next && !is_holder ? machine->next : machine->description;
    auto_description struct cluster_description named = {0}, resolved = {0};
    json_t *disks = json_array();
    if (cluster_description_parse(&named, text, NULL) != 0 ||
        path_policy_describe(facts, machine->path_policy, text, entry->uuid, &resolved,
                             &(struct error){0}) != 0)
        return disks;
    for (unsigned i = 0; i < named.config.disk_count; i++) {
        const bool is_new = new_disks >> i & 1;
        if (!named.config.disks[i].read_only && is_new != is_holder)
            json_array_append_new(disks, json_pack("{s:s, s:s, s:b, s:O*}", "name",
                                                   named.config.disks[i].path, "disk",
                                                   resolved.config.disks[i].path, "is_new", is_new,
                                                   PATH_RULES_KEY, resolved.config.path_rules));
    }
    return disks;
}

// Returns the machine's element of `uses`, or NULL if its disks don't concern this host.
static json_t *host_storage_learn_machine(const struct host_storage *storage,
                                          const struct machine_entry *entry, const char *host,
                                          const json_t *facts)
{
    const struct owner_record *owner = &entry->owner;
    const bool is_owner = strcmp(owner->host, host) == 0;
    const bool is_last = owner->ran && strcmp(storage_last_host(owner), host) == 0;
    // A stopped machine counts only if it has no proofs yet, as after an upgrade.
    if (!entry->machine.mod || entry->tombstone.mod ||
        !(is_owner || (is_last && !owner->disks.last_host[0])))
        return NULL;
    const uint64_t version = entry->machine.mod + owner->mod;
    json_t *known = json_object_get(storage->uses, entry->uuid);
    if (json_field_number(known, "version") == version)
        return json_incref(known);
    const uint32_t new_disks =
        owner->ran ? machine_record_new_disks(&entry->machine, owner->new_disks) : UINT32_MAX;
    json_t *disks = host_storage_list_disks(entry, facts, is_owner ? new_disks : 0, false);
    json_auto_t *used =
        is_last ? host_storage_list_disks(entry, facts, owner->new_disks, true) : NULL;
    json_array_extend(disks, used);
    return json_pack("{s:I, s:o}", "version", (json_int_t)version, "list", disks);
}

void host_storage_learn(struct host_storage *storage, const struct record_view *all,
                        bool is_filtered, const char *host, const json_t *facts)
{
    host_storage_learn_hosts(storage, all, is_filtered, host);
    json_t *uses = json_object();
    for (size_t i = 0; i < all->machine_count; i++)
        json_object_set_new(uses, all->machines[i].uuid,
                            host_storage_learn_machine(storage, &all->machines[i], host, facts));
    if (!json_equal(uses, storage->uses))
        storage->polled_version = 0;
    json_decref(storage->uses);
    storage->uses = uses;
}

// ---- the worker's request ----

// Returns the request for a key, or NULL if there is none. A directory that this host lacks gets an
// empty entry, which tells the other hosts so.
static json_t *host_storage_want(json_t *request, json_t *directories, const json_t *facts,
                                 const char *key)
{
    char path[PATH_MAX];
    if (json_object_get(request, key))
        return json_object_get(request, key);
    if (strlen(key) > KEY_LIMIT || json_object_size(request) >= DIRECTORIES_LIMIT ||
        (json_object_size(directories) >= 2 * DIRECTORIES_LIMIT &&
         !json_object_get(directories, key)))
        return NULL;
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
        json_object_set_new(request, key, json_pack("{s:s}", "directory", path));
    return json_object_get(request, key);
}

static void host_storage_want_pools(json_t *request, json_t *directories, const json_t *facts)
{
    const json_t *pool;
    size_t i;
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        char key[NAME_LIMIT + 2];
        snprintf(key, sizeof(key), "%s:", json_field_text(pool, "name"));
        json_t *one = host_storage_want(request, directories, facts, key);
        json_object_set_new(one, "local", json_boolean(!host_storage_flag(pool, "shared")));
    }
}

static void host_storage_want_disk(json_t *request, json_t *directories, const json_t *facts,
                                   json_t *disk)
{
    const char *name = json_field_text(disk, "name");
    char key[PATH_MAX];
    if (!storage_key_of(directories, name, key))
        return;
    if (facts_pool_has_copies(facts_find_pool(facts, name)))
        key[pool_name_length(name) + 1] = 0;
    json_t *one = host_storage_want(request, directories, facts, key);
    if (!one || json_object_get(json_object_get(directories, key), "marker"))
        return;
    if (!json_object_get(one, "create"))
        json_object_set_new(one, "create", json_array());
    json_array_append(json_object_get(one, "create"), disk);
}

// A shared pool whose marker another host has made gets no second one, except beside disks that
// are in use.
static void host_storage_limit_creation(json_t *one, const char *key, const json_t *entry,
                                        const json_t *summary)
{
    json_t *create = json_object_get(one, "create");
    if (host_storage_flag(entry, "adopt"))
        json_object_set_new(one, "adopt", json_true());
    if (!host_storage_is_pool(key) || json_object_get(entry, "marker") ||
        host_storage_flag(entry, "adopt"))
        return;
    const bool is_taken = summary && !host_storage_flag(one, "local");
    json_object_set_new(one, "create_mounted", json_boolean(!is_taken));
    for (size_t i = json_array_size(create); is_taken && i-- > 0;)
        if (host_storage_flag(json_array_get(create, i), "is_new"))
            json_array_remove(create, i);
    json_object_set_new(one, "is_taken", json_boolean(is_taken));
}

// Of two proofs for one storage, the older one stays, which sorts first.
static void host_storage_plan_round(json_t *one, const json_t *entry, const json_t *summary,
                                    const char *host)
{
    const bool holds = storage_entry_holds(entry);
    const char *marker = json_field_text(entry, holds ? "marker" : "sees"), *name;
    const char *own = json_field_text(entry, "proof");
    json_t *round = json_object_get(json_object_get(summary, "rounds"), marker), *proof;
    if (!round || host_storage_flag(one, "local"))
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

// Returns the request, and removes the entries that aren't needed any more. Under the limit, the
// host's own machines come first, and directories that have lost their marker last.
static json_t *host_storage_plan(const struct host_storage *storage, json_t *directories,
                                 const json_t *facts, const char *host)
{
    json_t *request = json_object(), *value, *disk;
    const char *key;
    void *next;
    size_t i;
    json_object_foreach_safe (directories, next, key, value)
        if (!json_object_get(value, "marker") && !json_object_get(value, "adopt") &&
            !json_object_get(storage->survey, key) && !json_object_get(storage->request, key))
            json_object_del(directories, key);
    host_storage_want_pools(request, directories, facts);
    json_object_foreach (storage->uses, key, value)
        json_array_foreach (json_object_get(value, "list"), i, disk)
            host_storage_want_disk(request, directories, facts, disk);
    json_object_foreach (storage->directories, key, value)
        if (storage_entry_holds(value) || json_object_get(value, "adopt"))
            host_storage_want(request, directories, facts, key);
    json_object_foreach (storage->survey, key, value)
        host_storage_want(request, directories, facts, key);
    json_object_foreach (storage->directories, key, value)
        if (json_object_get(value, "marker") &&
            !host_storage_want(request, directories, facts, key) &&
            json_object_get(json_object_get(directories, key), "marker"))
            json_object_del(directories, key);
    json_object_foreach (request, key, value) {
        const json_t *entry = json_object_get(directories, key);
        const json_t *summary = json_object_get(storage->survey, key);
        host_storage_limit_creation(value, key, entry, summary);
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

// The name begins with the time, so that older proofs sort first.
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
    if (!host_storage_flag(one, "is_taken"))
        return true;
    return marker[0] && (json_array_size(json_object_get(one, "create")) ||
                         host_storage_others_have(summary, marker));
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

// Whether other hosts have the storage that this host has accepted. Then neither a new installation
// nor a new path makes this host accept another one, from which its machines would start.
static bool host_storage_is_shared(const json_t *entry, const json_t *summary)
{
    const json_t *proofs = json_object_get(summary, "proofs");
    return host_storage_flag(json_object_get(proofs, json_field_text(entry, "proof")), "shared");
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
        !host_storage_flag(one, "local") && host_storage_is_shared(entry, summary);
    const bool has_moved = json_object_get(entry, "marker") && !stays_shared &&
                           (strcmp(json_field_text(entry, "marker"), marker) != 0 ||
                            host_storage_sees_copy(entry, line)) &&
                           (is_reinstalled || !json_equal(json_object_get(entry, "directory"),
                                                          json_object_get(one, "directory")));
    if (!entry || has_moved) {
        json_object_set_new(directories, key, json_object());
        entry = json_object_get(directories, key);
    }
    json_object_set(entry, "directory", json_object_get(one, "directory"));
    json_object_set_new(entry, "local", json_boolean(host_storage_flag(one, "local")));
    json_object_del(entry, "exempt");
    json_object_del(entry, "error");
    json_object_del(entry, "sees");
    if (!host_storage_is_known(entry, one, line, summary)) {
        json_object_set_new(entry, "sees", json_string(marker));
        json_object_set_new(entry, "error",
                            json_string(json_object_get(line, "error")
                                            ? json_field_text(line, "error")
                                        : host_storage_sees_copy(entry, line)
                                            ? STORAGE_IS_COPY
                                            : "it lacks the marker of the cluster's storage: mount "
                                              "the storage, or run `ferry cluster adopt-storage`"));
    } else if (marker[0]) {
        host_storage_take_marker(entry, line);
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
        if (!host_storage_flag(entry, "pending"))
            continue;
        const json_t *summary = json_object_get(storage->survey, key);
        const bool is_compared =
            json_object_get(json_object_get(summary, "proofs"), json_field_text(entry, "proof")) &&
            !host_storage_flag(summary, "open") &&
            !json_object_get(json_object_get(summary, "rounds"), json_field_text(entry, "marker"));
        if (is_late || is_compared || host_storage_flag(entry, "local"))
            json_object_set_new(entry, "pending", json_false());
        is_pending = true;
    }
    if (!is_pending)
        storage->pending_since = 0;
    else if (!storage->pending_since)
        storage->pending_since = now;
}

// ---- the worker ----

// A worker on storage that hangs may not end at once.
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

// Reads what the worker has printed so far. Returns whether a worker runs or has just ended.
static bool host_storage_read_worker(struct host_storage *storage)
{
    for (size_t i = 0; i < sizeof(storage->killed) / sizeof(storage->killed[0]); i++)
        if (storage->killed[i] && waitpid(storage->killed[i], NULL, WNOHANG) != 0)
            storage->killed[i] = 0;
    if (!storage->process.pid)
        return false;
    const bool has_ended = waitpid(storage->process.pid, NULL, WNOHANG) == storage->process.pid;
    free(storage->output);
    storage->output = NULL;
    bounded_read(storage->process.output, OUTPUT_LIMIT, &storage->output, NULL);
    if (has_ended)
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
        log_warning("the markers of the storage can't be examined: %s", err.message);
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
    const bool fails = host_storage_any_has(storage->directories, "error");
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
    const json_t *disk;
    size_t i;
    json_array_foreach (json_object_get(json_object_get(storage->uses, uuid), "list"), i, disk) {
        char key[PATH_MAX];
        if (!host_storage_flag(disk, "is_new") ||
            !storage_key_of(storage->directories, json_field_text(disk, "name"), key))
            continue;
        const json_t *entry = json_object_get(storage->directories, key);
        if (json_object_get(entry, "marker") ? host_storage_flag(entry, "pending")
                                             : storage->is_busy)
            return true;
    }
    return false;
}

void host_storage_add_errors(const struct host_storage *storage, json_t *facts)
{
    json_t *pool;
    size_t i;
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        char key[NAME_LIMIT + 2];
        snprintf(key, sizeof(key), "%s:", json_field_text(pool, "name"));
        if (!json_object_get(pool, "error"))
            json_object_set(pool, "error",
                            json_object_get(json_object_get(storage->directories, key), "error"));
    }
}

void host_storage_forget_paths(struct host_storage *storage)
{
    json_object_clear(storage->uses);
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
    json_decref(storage->uses);
    json_decref(storage->request);
    json_decref(storage->tried);
    *storage = (struct host_storage){0};
}
