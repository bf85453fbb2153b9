// cluster.init, status, hosts, token, drain, undrain, remove
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "cluster/agent/host_lease.h"
#include "cluster/api/balance/survey.h"
#include "cluster/api/methods.h"
#include "cluster/api/methods/api_lease.h"
#include "cluster/api/methods/api_maintenance.h"
#include "cluster/api/methods/api_replicas.h"
#include "cluster/api/named_files.h"
#include "cluster/api/verdicts/host_verdict.h"
#include "cluster/api/verdicts/verdicts.h"
#include "cluster/images/image_context.h"
#include "cluster/records/host_health.h"
#include "cluster/records/loads.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/networks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/restored.h"
#include "cluster/records/shared_view.h"
#include "cluster/records/storage_proofs.h"
#include "cluster/records/whereabouts.h"
#include "cluster/store/client/store_admin.h"
#include "host/disks/storage_marker.h"

// ---- init ----

static void api_cluster_take_time(const json_t *params, const char *name, uint64_t *ns)
{
    const json_t *value = json_object_get(params, name);
    if (value)
        *ns = (uint64_t)json_integer_value(value);
}

int api_take_settings(const json_t *params, uint64_t election_max_ns,
                      struct settings_record *settings, struct error *err)
{
    settings_default(settings);
    settings->failsafe = FAILSAFE_ON;
    api_cluster_take_time(params, "lease_ns", &settings->lease_ns);
    api_cluster_take_time(params, "deadline_ns", &settings->deadline_ns);
    if (settings->renew_ns > settings->deadline_ns / 4)
        settings->renew_ns = settings->deadline_ns / 4;
    api_cluster_take_time(params, "renew_ns", &settings->renew_ns);
    api_cluster_take_time(params, "stop_ns", &settings->stop_ns);
    return settings_check_new(settings, election_max_ns, err);
}

int api_cluster_init(struct api_call *call)
{
    struct settings_record settings;
    struct change change;
    struct uuid uuid;
    uint64_t revision;
    int r = api_take_settings(call->params, call->api->election_max_ns, &settings, &call->err);
    if (!r && uuid_generate_random(&uuid))
        r = error_set(&call->err, EIO, "getrandom() failed");
    if (r)
        return r;
    uuid_format(&uuid, settings.cluster);
    change_clear(&change);
    change_compare(&change, RECORD_SETTINGS, "", 0);
    change_put(&change, RECORD_SETTINGS, "")->settings = settings;
    switch (record_client_commit(&call->records, &change, &revision, &call->err)) {
    case CHANGE_COMMITTED:
        call->result = json_pack("{s:s}", "cluster", settings.cluster);
        return 0;
    case CHANGE_REFUSED:
        return error_set(&call->err, EBUSY, "the cluster is already initialized");
    default:
        return error_prefix(&call->err, "the cluster may or may not have been initialized");
    }
}

// ---- reading ----

static json_t *settings_json(const struct settings_record *s)
{
    return json_from_fields((struct json_field[]){
        {"cluster", json_string(s->cluster)},
        {"generation", json_integer(s->generation)},
        {"held", json_boolean(s->held)},
        {"lease_ns", json_integer(s->lease_ns)},
        {"deadline_ns", json_integer(s->deadline_ns)},
        {"renew_ns", json_integer(s->renew_ns)},
        {"next_lease_ns", json_integer(s->next_lease_ns)},
        {"next_deadline_ns", json_integer(s->next_deadline_ns)},
        {"next_renew_ns", json_integer(s->next_renew_ns)},
        {"stop_ns", json_integer(s->stop_ns)},
        {"drift_ppm", json_integer(s->drift_ppm)},
        {"failsafe", json_boolean(s->failsafe == FAILSAFE_ON)},
        {"keep_room", json_boolean(s->keep_spare_capacity)},
        {"balance", json_string(balance_mode_name(s->balance))},
        {"balance_after_ns", json_integer(loads_patience_ms(s) * NSEC_PER_MSEC)},
        {NULL, NULL},
    });
}

// The host's health together with what operators have decided. A degraded host is alive.
static const char *host_state(const struct host_entry *host)
{
    const struct host_health health = host_health_of(host);
    if (host->is_unreadable)
        return "unreadable";
    if (host->status.unreported && !host->status.declared_dead)
        return "unreported";
    if (!health.takes_machines)
        return host_condition_name(health.condition);
    return host->host.draining ? "drained" : "alive";
}

// Lists the hosts from before a restore that haven't joined the restored cluster yet.
static json_t *unreported_json(const struct record_view *view)
{
    json_t *list = json_array();
    for (size_t i = 0; i < view->host_count; i++)
        if (restored_host_is_missing(view, &view->hosts[i]))
            json_array_append_new(list, json_string(view->hosts[i].name));
    return list;
}

// Computers that were started with a copy of a host's disk, during the last day.
static json_t *copies_json(const struct record_view *view)
{
    const uint64_t day_ms = 24 * 3600 * 1000;
    uint64_t now = clock_realtime_ns() / NSEC_PER_MSEC;
    json_t *list = json_array();
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_copy_record *copy = &view->hosts[i].copy;
        if (copy->mod && now < copy->time_ms + day_ms)
            json_array_append_new(list, json_pack("{s:s, s:s, s:I}", "host", view->hosts[i].name,
                                                  "address", copy->address, "time_ms",
                                                  (json_int_t)copy->time_ms));
    }
    return list;
}

// Returns an object that maps host names to roles: "leader", "voter", "learner", "leaving" or
// "joining" for a member of the store, and "client" for a client host.
static json_t *roles_json(const json_t *members)
{
    json_t *roles = json_object();
    const char *const lists[] = {"members", "client_hosts"};
    const json_t *one;
    size_t i;
    for (int k = 0; k < 2; k++)
        json_array_foreach (json_object_get(members, lists[k]), i, one) {
            const char *name = json_string_value(json_object_get(one, "name"));
            if (!json_object_get(roles, name))
                json_object_set_new(roles, name,
                                    k ? json_string("client")
                                      : json_incref(json_object_get(one, "role")));
        }
    return roles;
}

// Adds the host's facts, without the long list of CPU features.
static void add_facts(json_t *object, const struct host_record *about)
{
    static const char *const shown[] = {"labels",    "pools",  "directories", "nets",
                                        "cpu_level", "cpu_id", "cpu_ratio",   "memory_ratio"};
    json_auto_t *facts = about->facts ? json_loads(about->facts, 0, NULL) : NULL;
    for (size_t i = 0; i < sizeof(shown) / sizeof(shown[0]); i++)
        if (json_object_get(facts, shown[i]))
            json_object_set(object, shown[i], json_object_get(facts, shown[i]));
}

struct host_sums *api_host_sums(const struct record_view *view)
{
    struct host_sums *sums = calloc(view->host_count + 1, sizeof(*sums));
    for (size_t i = 0; sums && i < view->machine_count; i++) {
        const struct machine_record *machine = &view->machines[i].machine;
        const struct owner_record *owner = &view->machines[i].owner;
        bool migrates = owner->mod && migration_is_under_way(owner);
        const struct host_entry *target =
            migrates ? record_view_host(view, owner->migration.target) : NULL;
        const struct host_entry *host = owner->mod ? record_view_host(view, owner->host) : NULL;
        if (target)
            sums[target - view->hosts].reserved += machine->memory;
        if (!host)
            continue;
        struct host_sums *sum = &sums[host - view->hosts];
        sum->machines++;
        sum->cpus += machine->cpus;
        sum->memory += machine->memory;
    }
    return sums;
}

static json_t *host_json(const struct host_entry *host, const struct host_sums *sums,
                         const json_t *roles, const struct verdict *verdict)
{
    const struct host_record *about = &host->host;
    char problem[HOST_PROBLEM_SIZE];
    json_t *object = json_from_fields((struct json_field[]){
        {"name", json_string(host->name)},
        {"state", json_string(host_state(host))},
        {"health", json_string(host_condition_name(host_health_of(host).condition))},
        {"problem", json_string(host_health_describe(host, problem))},
        {"role", json_string(json_field_text(roles, host->name))},
        {"incarnation", json_integer(host->status.incarnation)},
        {"cpus", json_integer(about->cpus)},
        {"cpus_used", json_integer(sums->cpus)},
        {"memory", json_integer(about->memory)},
        {"memory_used", json_integer(sums->memory)},
        {"memory_reserved", json_integer(sums->reserved)},
        {"machines", json_integer(sums->machines)},
        {"version", json_string(about->version)},
        {"address", json_string(about->address)},
        {NULL, NULL},
    });
    verdict_to_json(object, verdict);
    add_facts(object, about);
    return object;
}

static void add_witnesses(json_t *list, const struct record_view *view, const json_t *members)
{
    const json_t *member;
    size_t i;
    json_array_foreach (json_object_get(members, "members"), i, member) {
        const char *name = json_field_text(member, "name");
        if (!member_is_witness(view, member))
            continue;
        const struct verdict verdict = verdict_of_witness(member);
        struct host_entry witness = {.name = ""};
        json_t *object = host_json(&witness, &(struct host_sums){0}, NULL, &verdict);
        json_object_set_new(object, "name", json_string(name));
        const bool is_alive = api_member_is_alive(member);
        json_object_set_new(object, "state", json_string(is_alive ? "alive" : "dead"));
        json_t *problem = json_array_get(json_object_get(member, "problems"), 0);
        const enum host_condition condition = problem ? HOST_DEGRADED : HOST_HEALTHY;
        json_object_set_new(object, "health",
                            json_string(host_condition_name(is_alive ? condition : HOST_DEAD)));
        if (problem)
            json_object_set(object, "problem", problem);
        json_object_set_new(object, "role", json_string("witness"));
        json_array_append_new(list, object);
    }
}

int api_cluster_hosts(struct api_call *call)
{
    json_auto_t *members = api_store_json(call, REQUEST_MEMBERS);
    if (!members)
        return -call->err.code;
    call->view.marks_unreadable = true;
    int r = api_read(call);
    auto_free struct host_sums *sums = r ? NULL : api_host_sums(&call->view);
    if (!r && !sums)
        r = error_set(&call->err, ENOMEM, "out of memory");
    json_auto_t *roles = roles_json(members);
    json_t *list = json_array();
    call->view.time_ms = record_client_time_ms(&call->records);
    for (size_t i = 0; !r && i < call->view.host_count; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        const struct verdict verdict = verdict_of_host(&call->view, host, members);
        json_array_append_new(list, host_json(host, &sums[i], roles, &verdict));
    }
    if (!r && !call->caller->tenant[0])
        add_witnesses(list, &call->view, members);
    call->result = json_pack("{s:o}", "hosts", list);
    return r;
}

// This host is a member already, so it can't join.
int api_cluster_join(struct api_call *call)
{
    return error_set(&call->err, EBUSY,
                     "this host is already a cluster %s (see `ferry cluster status`). To join a "
                     "different cluster, stop ferryd, empty its data directory, and start it again",
                     call->api->client_host ? "client" : "member");
}

int api_cluster_restore(struct api_call *call)
{
    return error_set(&call->err, EBUSY,
                     "this host already belongs to a cluster. Restore on a host with an empty "
                     "ferryd data directory");
}

// Reads the members of the store. In failsafe mode (`confirmed`) with etcd as the store, etcd
// doesn't answer, so the call uses this host's possibly stale copy.
static json_t *read_members(struct api_call *call, bool confirmed)
{
    json_t *status = confirmed && !call->api->client_host ? api_store_status(call) : NULL;
    call->records.stale = json_object_get(status, "etcd") != NULL;
    if (call->records.stale)
        return status;
    json_decref(status);
    return api_store_json(call, REQUEST_MEMBERS);
}

// Adds the machine to a list of names, if a file or NIC ties it to this host.
static void api_cluster_name_held(const struct record_view *view, const struct machine_entry *entry,
                                  const struct host_entry *host, char names[RECORD_TEXT_SIZE])
{
    size_t length = strlen(names);
    // After a restore, each host has a new data directory. That says nothing about its pools.
    if (entry->owner.restored && !host->status.fenced)
        return;
    auto_whereabouts struct whereabouts where = {0};
    if (length + 1 < RECORD_TEXT_SIZE && whereabouts_tie_to(&where, view, entry, host->name))
        snprintf(names + length, RECORD_TEXT_SIZE - length, "%s'%s'", length ? ", " : "",
                 entry->machine.name);
}

static json_t *api_cluster_describe_brake(struct api_call *call)
{
    static const char *const reasons[] = {
        [BRAKE_OUTAGE] = "the cluster is recovering from an outage",
        [BRAKE_MANY] = "they all stopped responding at the same time",
        [BRAKE_MAJORITY] = "they form a majority and may still be running",
    };
    const struct record_view *view = &call->view;
    char names[RECORD_TEXT_SIZE] = "";
    for (size_t i = 0; i < view->host_count; i++)
        if (!view->hosts[i].status.fenced && record_view_renewal_is_old(view, &view->hosts[i]))
            text_list_add(names, sizeof(names), ", ", "%s", view->hosts[i].name);
    return json_sprintf("fencing is on hold for unresponsive hosts (%u%s%s) because %s. If no "
                        "other warning explains this, check the network. If you're sure a host is "
                        "powered off, fail over its machines with: ferry cluster declare-dead HOST",
                        view->manager.overdue, names[0] ? ": " : "", names,
                        reasons[view->manager.brake]);
}

// The store misses a voter some seconds before its host gets a verdict.
static void api_cluster_warn_of_voters(const json_t *members, const json_t *verdicts, json_t *list)
{
    const json_t *member;
    size_t i;
    json_array_foreach (members, i, member) {
        const char *name = json_field_text(member, "name");
        if (api_member_votes(member) && !api_member_is_alive(member) &&
            !json_list_find(verdicts, "name", name))
            json_array_append_new(
                list, json_sprintf(
                          "voter '%s' isn't responding. Check the host and its network connection",
                          name));
        if (!api_member_votes(member) &&
            strcmp(json_field_text(member, "desired_role"), "voter") == 0)
            json_array_append_new(
                list, json_sprintf("a voter change is waiting for '%s' to come online and sync the "
                                   "store. To undo the change, use `ferry cluster voter`",
                                   name));
    }
}

// Two hosts that have the same marker file reach the same directory.
static void api_cluster_warn_of_shared_pools(const struct record_view *view, json_t *list)
{
    json_auto_t *by_marker = json_object();
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        json_auto_t *directories = host->status.fenced ? NULL : storage_directories_of(host);
        const char *key;
        json_t *entry;
        json_object_foreach (directories, key, entry) {
            if (!storage_entry_holds(entry) || !json_is_true(json_object_get(entry, "local")))
                continue;
            const char *marker = json_field_text(entry, "marker");
            const json_t *first = json_object_get(by_marker, marker);
            json_object_set_new(entry, "host", json_string(host->name));
            if (!first)
                json_object_set(by_marker, marker, entry);
            if (!first || strcmp(json_field_text(first, "host"), host->name) == 0 ||
                storage_marker_is_copy(json_field_text(entry, "stamp"),
                                       json_field_text(first, "stamp")))
                continue;
            json_array_append_new(
                list, json_sprintf(
                          "hosts '%s' and '%s' share pool '%.*s', which is declared as local. "
                          "Remove \",local\" from ferryd.conf on both. If one is a clone, delete "
                          "its " STORAGE_MARKER_NAME " and run `ferry cluster adopt-storage`",
                          json_field_text(first, "host"), host->name, (int)strcspn(key, ":"), key));
            return;
        }
    }
}

static void api_cluster_warn_of_orphans(const struct record_view *view, json_t *list)
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        const bool has_orphan =
            !host->status.fenced && strstr(host->host.facts ?: "", "\"orphan\"");
        json_auto_t *facts = has_orphan ? json_loads(host->host.facts, 0, NULL) : NULL;
        struct uuid machine;
        if (uuid_parse(json_field_text(facts, "orphan"), &machine) == 0)
            json_array_append_new(
                list,
                json_sprintf(
                    "host '%s' has a machine that the cluster has no record of, probably because "
                    "it was created after the cluster's backup. To stop it, run this on that host: "
                    "ferry stop %s",
                    host->name, json_field_text(facts, "orphan")));
    }
}

// Lists what is wrong with the store, or with the cluster as a whole.
static json_t *warnings_json(struct api_call *call, const json_t *members, const json_t *verdicts)
{
    const char *lost = json_string_value(json_object_get(members, "etcd_lost"));
    json_t *list = json_array();
    api_lease_add_warnings(call, members, list);
    api_cluster_warn_of_voters(
        json_object_get(members, "etcd") ?: json_object_get(members, "members"), verdicts, list);
    api_cluster_warn_of_shared_pools(&call->view, list);
    api_cluster_warn_of_orphans(&call->view, list);
    api_replicas_warn_of_lost_disks(&call->view, list);
    if (!json_object_get(members, "etcd"))
        api_maintenance_check_voters(&call->view, json_object_get(members, "members"), list);
    if (lost)
        json_array_append_new(
            list,
            json_sprintf("host '%s' detected data loss in etcd, so machine starts and fencing are "
                         "suspended (see \"After etcd has lost changes\" in docs/guide/etcd.md)",
                         lost));
    if (call->view.manager.brake != BRAKE_NONE)
        json_array_append_new(list, api_cluster_describe_brake(call));
    if (call->view.settings.held && call->view.settings.unasked[0])
        json_array_append_new(
            list,
            json_sprintf("machines may have migrated to clusters that haven't responded yet (%s). "
                         "Either copy clusters/ from the old data directory to the new one, or "
                         "delete the migrated machines and run: ferry cluster release",
                         call->view.settings.unasked));
    if (call->api->unprotected)
        json_array_append_new(list, json_string(API_UNPROTECTED));
    return list;
}

// This comes last, because it releases the view.
static int api_cluster_add_survey(struct api_call *call, const json_t *store)
{
    const bool keeps_spare_capacity = call->view.settings.keep_spare_capacity;
    json_auto_t *survey = survey_cluster(call);
    if (!survey)
        return -call->err.code;
    json_t *loss;
    size_t i;
    json_array_foreach (json_object_get(survey, "room"), i, loss)
        json_object_set_new(loss, "is_needed",
                            json_boolean(survey_store_needs(store, json_field_text(loss, "host"))));
    if (keeps_spare_capacity)
        survey_add_warning(survey, json_object_get(call->result, "warnings"));
    json_array_extend(json_object_get(call->result, "warnings"),
                      json_object_get(survey, "warnings"));
    json_object_update_missing(call->result, survey);
    return 0;
}

int api_cluster_status(struct api_call *call)
{
    struct host_lease *lease = call->api->lease;
    bool confirmed = lease && host_lease_is_confirmed(lease);
    json_auto_t *members = read_members(call, confirmed);
    if (!members)
        return -call->err.code;
    json_auto_t *verdicts = verdicts_list(call, call->records.stale ? NULL : members);
    if (!verdicts)
        return -call->err.code;
    const struct record_view *view = &call->view;
    const struct machine_counts counts =
        call->shares ? shared_view_counts(call->api->shared) : machine_counts_of(view);
    int alive = 0, voters = 0, voters_alive = 0;
    size_t i;
    const json_t *member;
    for (i = 0; i < view->host_count; i++)
        alive += host_health_of(&view->hosts[i]).is_up;
    json_t *store = json_object_get(members, "etcd");
    if (!store)
        store = json_object_get(members, "members");
    json_array_foreach (store, i, member) {
        bool votes = api_member_votes(member);
        voters += votes;
        voters_alive += votes && api_member_is_alive(member);
    }
    int needed = voters / 2 + 1;
    call->result = json_from_fields((struct json_field[]){
        {"unreported", unreported_json(view)},
        {"copies", copies_json(view)},
        {"settings", settings_json(&view->settings)},
        {"revision", json_integer(view->revision)},
        {"host", json_string(call->api->host)},
        {"drain_at_shutdown_ns", json_integer(call->api->drain_at_shutdown_ns)},
        {"manager", json_string(view->manager.host)},
        {"on_confirmations", json_boolean(confirmed)},
        {"warnings", warnings_json(call, members, verdicts)},
        {"members", json_incref(store)},
        {"client_hosts", json_integer(json_array_size(json_object_get(members, "client_hosts")))},
        {"voters", json_integer(voters)},
        {"voters_alive", json_integer(voters_alive)},
        {"may_fail", json_integer(voters_alive > needed ? voters_alive - needed : 0)},
        {"hosts", json_integer(view->host_count)},
        {"hosts_alive", json_integer(alive)},
        {"machines", json_integer(counts.machines)},
        {"machines_running", json_integer(counts.running)},
        {"machines_pending", json_integer(counts.pending)},
        {"machines_deleted", json_integer(counts.deleted)},
        {"migrations", json_integer(counts.migrating)},
        {"migrations_waiting", json_integer(counts.waiting)},
        {NULL, NULL},
    });
    json_decref(counts.doubtful);
    // A single host has no successor anyway, so its vote isn't worth mentioning.
    int r = api_cluster_add_survey(call, view->host_count > 1 ? members : NULL);
    verdicts_add_to_status(call->result, verdicts);
    return r;
}

// ---- after a restore ----

static int fill_release(struct api_call *call, struct change *change)
{
    const struct settings_record *old = &call->view.settings;
    if (!old->held)
        return 1;
    change_compare(change, RECORD_SETTINGS, "", call->view.settings.mod);
    struct settings_record *new = &change_put(change, RECORD_SETTINGS, "")->settings;
    *new = *old;
    new->held = false;
    new->unasked[0] = 0;
    return 0;
}

// An operator confirms that no host of the old cluster runs any machine. The old cluster's last
// leases must be over as well. This ferryd was started after the old cluster had stopped, so they
// have expired once its uptime exceeds the lease time.
int api_cluster_release(struct api_call *call)
{
    int r = api_read(call);
    if (r)
        return r;
    const struct settings_record *settings = &call->view.settings;
    uint64_t up = clock_boottime_ns() - call->api->started_at;
    if (settings->held && up < settings->lease_ns)
        return error_refuse(&call->err, "wrong-state", EAGAIN,
                            "leases from the old cluster may still be valid. Try again in %.1f s",
                            (double)(settings->lease_ns - up) / 1e9);
    return api_change(call, fill_release);
}

// ---- members and drains ----

int api_cluster_token(struct api_call *call)
{
    char token[STORE_TOKEN_SIZE];
    uint64_t ttl = api_number(call, "ttl_ns", 3600 * NSEC_PER_SEC);
    struct record none;
    if (call->caller->role != API_LOCAL && !call->api->admins_add_hosts)
        return error_set(
            &call->err, EPERM,
            "join tokens grant full control of the cluster, so they can only be created locally. "
            "Run `ferry cluster token` on '%s', or allow remote creation by setting "
            "`admins-add-hosts = yes` in its ferryd.conf and restarting ferryd",
            call->api->host);
    int r = record_client_get(&call->records, RECORD_SETTINGS, "", &none, &call->err);
    if (r)
        return r;
    enum store_status status = store_admin_token(call->records.client, ttl / NSEC_PER_SEC,
                                                 call->api->records.ca, token, &call->err);
    if (status != STORE_OK)
        return call->err.code
                   ? -call->err.code
                   : error_set(&call->err, EAGAIN, "cluster store: %s", store_status_text(status));
    call->result = json_pack("{s:s, s:s}", "token", token, "address", call->api->address);
    return 0;
}

// Sums the sizes of the local disks that must be copied when a host is drained.
static uint64_t sum_own_disks(const struct record_view *view, const struct host_entry *host,
                              bool with_stopped)
{
    auto_whereabouts struct whereabouts where = {0};
    uint64_t mib = 0;
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        if ((entry->owner.stage != OWNER_STARTED && !with_stopped) ||
            !whereabouts_tie_to(&where, view, entry, host->name))
            continue;
        char *sizes = (char *)(uintptr_t)entry->owner.usage.disks;
        for (uint32_t disks =
                 whereabouts_disks(&where, RESOURCE_DISK | RESOURCE_ISO, RESOURCE_LOCAL);
             disks; disks >>= 1) {
            uint64_t size = strtoul(sizes, &sizes, 10);
            mib += disks & 1 ? size : 0;
        }
    }
    return mib << 20;
}

static int change_drain(struct api_call *call, struct change *change, bool draining)
{
    const char *name = api_text(call, "host");
    const struct host_entry *host = record_view_host(&call->view, name);
    if (!host || !host->host.mod)
        return error_refuse(&call->err, "not-found", ENOENT,
                            "host '%s' doesn't exist or is a witness, which doesn't need draining. "
                            "To list hosts, run: ferry cluster hosts",
                            name);
    bool until_boot = draining && json_is_true(json_object_get(call->params, "until_boot"));
    bool stops = until_boot && json_is_true(json_object_get(call->params, "stop"));
    // A host that shuts down after `ferry cluster stop` doesn't start to migrate its machines.
    const bool stays_stopped =
        until_boot && host->host.stops_with_cluster && host_is_stopping(host);
    uint64_t stopping = stops || stays_stopped ? host->status.incarnation : 0;
    // A drain without `until_boot` lasts across reboots.
    bool lasts = host->host.draining && !host->host.drain_incarnation;
    uint64_t forward_ns = draining ? host->host.drain_forward_ns : 0;
    if (json_object_get(call->params, "forward_ns")) // in the record, 0 means the default
        forward_ns = MAX(json_field_number(call->params, "forward_ns"), 1);
    if (!draining && !host->host.draining)
        return 1;
    change_compare(change, RECORD_HOST, name, host->host.mod);
    struct host_record *new = &change_put(change, RECORD_HOST, name)->host;
    *new = host->host;
    new->draining = draining;
    new->drain_incarnation = until_boot && !lasts ? host->status.incarnation : 0;
    new->drain_revision = draining ? call->view.revision : 0;
    new->drain_forward_ns = forward_ns;
    new->stop_incarnation = stopping;
    new->stops_with_cluster = stays_stopped;
    if (!stopping)
        new->stop_boot_id[0] = 0;
    json_decref(call->result);
    call->result =
        draining ? json_pack("{s:I}", "disk_bytes",
                             (json_int_t)sum_own_disks(&call->view, host, !new->drain_incarnation))
                 : NULL;
    return 0;
}

int api_cluster_drain(struct api_call *call, struct change *change)
{
    return change_drain(call, change, true);
}

int api_cluster_undrain(struct api_call *call, struct change *change)
{
    return change_drain(call, change, false);
}

// ---- removing a host ----

// Refuses the certificate of a removed host, if another CA has made it. The cluster's own
// certificates carry the member's ID, which is refused anyway. A certificate that another host also
// uses stays valid.
static void refuse_certificate(struct api_call *call, const struct host_entry *host,
                               struct change *change)
{
    static const char digest[] = "sha256:";
    const char *certificate = host->host.certificate;
    if (!host->host.mod || strncmp(certificate, digest, sizeof(digest) - 1) != 0)
        return;
    for (size_t i = 0; i < call->view.host_count; i++)
        if (&call->view.hosts[i] != host && call->view.hosts[i].host.mod &&
            strcmp(call->view.hosts[i].host.certificate, certificate) == 0)
            return;
    struct refused_record *refused =
        &change_put(change, RECORD_REFUSED, certificate + sizeof(digest) - 1)->refused;
    snprintf(refused->host, sizeof(refused->host), "%s", host->name);
    if (call->leaves)
        snprintf(refused->member, sizeof(refused->member), "%016lx", call->api->lease->member);
}

static int refuse_removal_with(struct api_call *call, const struct machine_entry *entry)
{
    const char *host = entry->owner.host, *name = entry->machine.name;
    if (owner_is_transferred(&entry->owner))
        return error_set(&call->err, EBUSY,
                         "host '%s' has an unresolved migration of '%s' to '%s'. To see how to "
                         "resolve it, run: ferry vm migrate %s --cancel",
                         entry->owner.migration.source, name, host, name);
    if (entry->owner.unbounded)
        return error_set(&call->err, EBUSY,
                         "host '%s' may still be running machine '%s', because that machine "
                         "doesn't stop automatically when its host is unreachable. If you're sure "
                         "the machine has stopped, run: ferry vm declare-dead %s",
                         host, name, name);
    if (strcmp(entry->machine.host, host) == 0)
        return error_set(&call->err, EBUSY,
                         "'%s' is pinned to host '%s'. Delete the machine, or unpin it with: ferry "
                         "vm set %s --any-host",
                         name, host, name);
    return error_set(&call->err, EBUSY,
                     "host '%s' still has machine '%s', which doesn't fit on any other host. For "
                     "details, run: ferry vm explain %s",
                     host, name, name);
}

int api_check_disks(struct api_call *call, const struct host_entry *host)
{
    char names[RECORD_TEXT_SIZE] = "";
    for (size_t i = 0; i < call->view.machine_count && !host->status.declared_dead; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        auto_whereabouts struct whereabouts where = {0};
        if (!entry->owner.new_disks && named_files_are_unchecked(entry)) // an import from 0.4.0
            whereabouts_declared(&where, &call->view, entry, entry->machine.config_text,
                                 host->name);
        const char *bound = entry->machine.host, *name = entry->machine.name;
        if ((!bound[0] || strcmp(bound, host->name) == 0) && whereabouts_tie(&where, RESOURCE_DISK))
            return error_set(
                &call->err, EBUSY,
                "cannot remove host '%s': machine '%s' has never run, and its disks may exist only "
                "on that host. To change the machine's host, run: ferry set %s %s",
                host->name, name, name, bound[0] ? "--any-host" : "--host HOST");
        if (entry->machine.replica[0] && strcmp(entry->owner.replica.host, host->name) == 0 &&
            replica_holder_is_lost(&call->view, &entry->owner))
            return error_set(&call->err, EBUSY,
                             "cannot remove host '%s': its replica may be the only copy of the "
                             "disks of '%s'. Bring '%s' or '%s' back online. If host '%s' is "
                             "permanently lost, run: ferry cluster declare-dead %s",
                             host->name, name, host->name, entry->owner.holder.host, host->name,
                             host->name);
        api_cluster_name_held(&call->view, entry, host, names);
    }
    return names[0] ? error_set(
                          &call->err, EBUSY,
                          "cannot remove host '%s' because some machines (%s) use its local disks, "
                          "files or NICs. Delete those machines, or drain the host while it's up. "
                          "If the host is permanently lost, run: ferry cluster declare-dead %s",
                          host->name, names, host->name)
                    : 0;
}

// Removes a host only if no owner record names it, and if it is fenced, or leaves and has drained
// itself. No record can name it later, because a transaction that assigns a machine to a host fails
// if the host's status record has changed.
static int fill_removal(struct api_call *call, struct change *change)
{
    const char *name = call->removed;
    const struct host_entry *host = record_view_host(&call->view, name);
    if (!host || (!host->host.mod && !host->status.mod))
        return 1;
    if (restored_host_is_missing(&call->view, host))
        return error_set(
            &call->err, EBUSY,
            "host '%s' hasn't rejoined since the cluster was restored. If it's permanently lost, "
            "run: ferry cluster declare-dead %s",
            name, name);
    if (host->status.mod && !host->status.fenced && !(call->leaves && host->host.draining))
        return error_set(&call->err, EBUSY,
                         "host '%s' is still alive. Drain it, stop its ferryd, and wait until it's "
                         "reported as dead",
                         name);
    if (call->leaves && api_leave_check(call, change))
        return -call->err.code;
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct owner_record *owner = &call->view.machines[i].owner;
        if (call->view.machines[i].owner.mod && strcmp(owner_responsible_host(owner), name) == 0)
            return refuse_removal_with(call, &call->view.machines[i]);
    }
    int r = api_check_disks(call, host);
    if (r)
        return r;
    change_compare(change, RECORD_HOST_STATUS, name, host->status.mod);
    change_compare(change, RECORD_HOST, name, host->host.mod);
    change_remove(change, RECORD_HOST_STATUS, name);
    change_remove(change, RECORD_RENEWAL, name);
    change_remove(change, RECORD_HOST, name);
    change_remove(change, RECORD_HOST_COPY, name);
    change_remove(change, RECORD_LOAD, name);
    refuse_certificate(call, host, change);
    return 0;
}

int api_remove_host(struct api_call *call, const char *name)
{
    call->removed = name;
    int r = api_change(call, fill_removal);
    // Remaining image records are harmless: other hosts just ask the removed host in vain.
    if (!r)
        image_records_forget_host(&call->records, name, &(struct error){0});
    return r;
}

enum { REMOVED_AT_ONCE = 16 };

// Finds a host's member IDs in `list`, and returns their number. If `host` is NULL, entries are
// matched by name. Otherwise they are matched by the ID in the host's certificate, because the
// member's name may differ from the host's. If the certificate has no ID, only dead members are
// matched by name: a live one belongs to another host that once had this name.
static unsigned ids_of(const json_t *list, const struct host_entry *host, const char *name,
                       uint64_t *ids)
{
    const char *certificate = host && !host->host.client ? host->host.certificate : "";
    const json_t *member;
    unsigned count = 0;
    size_t i;
    json_array_foreach (list, i, member) {
        const char *hex = json_string_value(json_object_get(member, "id"));
        if (!hex || count == REMOVED_AT_ONCE)
            continue;
        bool is_own = strncmp(certificate, "id:", 3) == 0
                          ? hex_parse_id(certificate + 3) == hex_parse_id(hex)
                          : strcmp(json_field_text(member, "name"), name) == 0 &&
                                (!host || !json_is_true(json_object_get(member, "alive")));
        if (is_own)
            ids[count++] = hex_parse_id(hex);
    }
    return count;
}

// The view is from before the removal, so it still has a host that was removed just now.
static bool host_existed(const struct api_call *call, const char *name)
{
    const struct host_entry *host = record_view_host(&call->view, name);
    return host && (host->host.mod || host->status.mod);
}

// Removes the host's member of the store too, so that it no longer counts toward a majority.
static int api_cluster_remove_member(struct api_call *call, const char *name)
{
    uint64_t ids[REMOVED_AT_ONCE];
    json_auto_t *members = api_store_json(call, REQUEST_MEMBERS);
    if (!members)
        return -call->err.code;
    const struct host_entry *host = record_view_host(&call->view, name);
    // Match client hosts by name, which is unique. A client host writes its own host record, so the
    // ID in that record can't be trusted.
    unsigned count = ids_of(json_object_get(members, "client_hosts"), NULL, name, ids);
    if (!count)
        count = ids_of(json_object_get(members, "members"), host, name, ids);
    if (!count && !host_existed(call, name))
        return api_refuse_host(call, name);
    if (!count)
        return 0;
    enum store_status status = store_admin_remove(call->records.client, ids, count, &call->err);
    if (status == STORE_OK || status == STORE_MEMBER_NOT_FOUND)
        return 0;
    const struct error why = call->err;
    return error_set(&call->err, EAGAIN,
                     "the host was removed but is still a store member: %s. Run this command again",
                     why.message);
}

int api_cluster_remove(struct api_call *call)
{
    const char *name = api_text(call, "host");
    json_auto_t *answer = api_store_json(call, REQUEST_MEMBERS);
    if (!answer)
        return -call->err.code;
    int r = api_check_removal(call, json_object_get(answer, "members"), name);
    if (!r)
        r = api_remove_host(call, name);
    return r ? r : api_cluster_remove_member(call, name);
}
