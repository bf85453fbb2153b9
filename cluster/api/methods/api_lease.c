// cluster.set and cluster.revoke-lease, and what cluster.status says about leases
#include "cluster/api/methods/api_lease.h"

#include "base/clock.h"
#include "base/text/text_list.h"
#include "cluster/manager/declare.h"
#include "cluster/manager/lease_upkeep.h"
#include "cluster/records/host_health.h"
#include "cluster/records/known_hosts.h"

enum { HOSTS_NAMED = 5 }; // most hosts listed in warnings of one kind

static int api_lease_set_times(struct api_call *call, struct settings_record *settings)
{
    const struct settings_record before = settings_after_change(settings);
    struct settings_record wanted = before;
    wanted.lease_ns = api_number(call, "lease_ns", wanted.lease_ns);
    wanted.deadline_ns = api_number(call, "deadline_ns", wanted.deadline_ns);
    if (wanted.deadline_ns < before.deadline_ns && wanted.renew_ns > wanted.deadline_ns / 4)
        wanted.renew_ns = wanted.deadline_ns / 4;
    wanted.renew_ns = api_number(call, "renew_ns", wanted.renew_ns);
    if (wanted.lease_ns == before.lease_ns && wanted.deadline_ns == before.deadline_ns &&
        wanted.renew_ns == before.renew_ns)
        return 1;
    int r = settings_check_new(&wanted, call->api->election_max_ns, &call->err);
    return r ? r : lease_upkeep_begin_times(&call->view, &wanted, settings, &call->err);
}

// Returns whether a setting of room or balancing changes.
static bool api_lease_set_placement(const struct api_call *call, struct settings_record *settings)
{
    const struct settings_record before = *settings;
    const json_t *keep_room = json_object_get(call->params, "keep_room");
    if (keep_room)
        settings->keep_room = json_is_true(keep_room);
    if (api_text(call, "balance"))
        balance_mode_parse(api_text(call, "balance"), &settings->balance);
    settings->balance_after_ns = api_number(call, "balance_after_ns", before.balance_after_ns);
    return settings->keep_room != before.keep_room || settings->balance != before.balance ||
           settings->balance_after_ns != before.balance_after_ns;
}

int api_cluster_set(struct api_call *call, struct change *change)
{
    const json_t *failsafe = json_object_get(call->params, "failsafe");
    struct settings_record settings = call->view.settings;
    if (json_object_size(call->params) == (api_text(call, "request") ? 1 : 0))
        return error_set(&call->err, EINVAL,
                         "specify what to change: --failsafe, --lease, --deadline, --renew, "
                         "--keep-room, --balance or --balance-after");
    int r = api_lease_set_times(call, &settings);
    if (failsafe)
        settings.failsafe = json_is_true(failsafe) ? FAILSAFE_ON : FAILSAFE_OFF;
    const bool changes_placement = api_lease_set_placement(call, &settings);
    if (r < 0 || (r && settings.failsafe == call->view.settings.failsafe && !changes_placement))
        return r;
    // An older host would forget these settings, and reports no load.
    if (changes_placement && api_check_format(call, FORMAT_BACKUPS, "balancing and keeps no room"))
        return -call->err.code;
    if (json_is_true(failsafe) && settings_check_failsafe(&settings, &call->err))
        return -call->err.code;
    change_compare(change, RECORD_SETTINGS, "", settings.mod);
    change_put(change, RECORD_SETTINGS, "")->settings = settings;
    return 0;
}

int api_cluster_revoke_lease(struct api_call *call, struct change *change)
{
    const char *name = api_text(call, "host");
    const struct host_entry *host = record_view_host(&call->view, name);
    if (!host || !host->status.mod)
        return api_refuse_host(call, name);
    return lease_upkeep_revoke(host, change, &call->err);
}

// ---- warnings ----

static void api_lease_warn_of_times(struct api_call *call, bool in_etcd, json_t *list)
{
    const struct settings_record settings = settings_after_change(&call->view.settings);
    struct settings_record proposed;
    struct error err = {0};
    uint64_t revision, began = clock_monotonic_ns();
    if (call->records.stale || record_client_revision(&call->records, &revision, &err))
        return;
    const uint64_t took = clock_monotonic_ns() - began;
    if (settings_propose(&settings, call->view.host_count, in_etcd, took, &proposed))
        json_array_append_new(
            list, json_sprintf(
                      "the store is too slow for these settings: it has %zu hosts, and took %lu ms "
                      "to answer. If this persists, use longer times: `ferry cluster set --lease "
                      "%lus --deadline %lus --renew %lus`",
                      call->view.host_count, took / NSEC_PER_MSEC, proposed.lease_ns / NSEC_PER_SEC,
                      proposed.deadline_ns / NSEC_PER_SEC, proposed.renew_ns / NSEC_PER_SEC));
}

// Returns a warning about a host that is degraded, unmanaged or silent. Otherwise returns NULL.
static json_t *api_lease_describe_health(const struct record_view *view,
                                         const struct host_entry *host)
{
    const struct host_health health = host_health_of(host);
    const char *name = host->name;
    char problem[HOST_PROBLEM_SIZE];
    if (!host_health_describe(host, problem)[0])
        return NULL;
    if (health.condition == HOST_DEGRADED && host_health_failed_start(&host->host))
        return json_sprintf("host '%s' is degraded, so other hosts are preferred: %s. After the "
                            "repair: `ferry cluster undrain %s`",
                            name, problem, name);
    if (health.condition == HOST_DEGRADED)
        return json_sprintf("host '%s' is degraded, so other hosts are preferred: %s", name,
                            problem);
    if (host->status.revoked)
        return json_sprintf("the lease of host '%s' is revoked: its machines stop, and start "
                            "elsewhere when the lease is over",
                            name);
    if (health.condition == HOST_SILENT)
        return json_sprintf(
            "host '%s' doesn't renew its lease. It gets no new machines, and the state of its "
            "machines is unknown. Check that it reaches the other hosts by TCP, or let its "
            "machines reboot elsewhere: `ferry cluster revoke-lease %s`",
            name, name);
    return json_sprintf(
        "host '%s' is unmanaged: %s. Its machines keep running, but can't be managed, and the host "
        "gets no new machines%s. Restart ferryd there, or let the machines reboot elsewhere: "
        "`ferry cluster revoke-lease %s`",
        name, problem,
        view->settings.next_lease_ns ? "; the change of the lease times is waiting for this host"
                                     : "",
        name);
}

static json_t *api_lease_describe_boot(const struct record_view *view,
                                       const struct host_entry *host)
{
    char silent[RECORD_TEXT_SIZE] = "";
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *peer = &view->hosts[i];
        if (host_knows_member(host, peer) && !host_is_booting(peer) &&
            (!peer->renewal.mod || record_view_renewal_is_old(view, peer)))
            text_list_add(silent, sizeof(silent), ", ", "%s", peer->name);
    }
    if (!silent[0])
        return json_sprintf("host '%s' has booted, and waits until no host confirms its last boot. "
                            "If that lasts, look for another computer with a copy of its disk",
                            host->name);
    return json_sprintf("host '%s' has booted, and starts no machines while too many members are "
                        "silent (%s). If that lasts, start them and check the network. For each "
                        "one that is certainly off: `ferry cluster declare-dead HOST`",
                        host->name, silent);
}

static json_t *api_lease_describe_delayed_starts(const struct record_view *view,
                                                 const struct host_entry *silent)
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *member = &view->hosts[i];
        if (!member->host.client && !record_view_renewal_is_old(view, member) &&
            host_delays_starts(silent, member, &view->settings))
            return json_sprintf("no machine starts on host '%s' until the silent host '%s' is back "
                                "or fenced: check whether '%s' reaches etcd",
                                member->name, silent->name, silent->name);
    }
    return NULL;
}

// Returns a warning if this host delays fencing or machine starts in failsafe mode, or suspends
// that mode. Otherwise returns NULL.
static json_t *api_lease_describe_wait(const struct record_view *view,
                                       const struct host_entry *host, bool in_etcd)
{
    if (in_etcd && view->settings.failsafe == FAILSAFE_ON && host_suspends_failsafe(host))
        return json_sprintf(
            "while host '%s' is missing, an outage of etcd would pause the machines "
            "of the other hosts. If it is certainly off: `ferry cluster declare-dead %s`",
            host->name, host->name);
    if (host->status.fenced || !record_view_renewal_is_old(view, host) ||
        !renewal_relies_on_failsafe(&host->renewal, &view->settings))
        return NULL;
    if (host_is_booting(host))
        return api_lease_describe_boot(view, host);
    if (view->manager.brake == BRAKE_NONE && declare_is_needed(view, host))
        return json_sprintf("host '%s' is silent, and no other host can tell whether its machines "
                            "still run. If it is certainly off: `ferry cluster declare-dead %s`",
                            host->name, host->name);
    return in_etcd ? api_lease_describe_delayed_starts(view, host) : NULL;
}

// Adds at most one warning for each host. `is_stuck`: the view is old or the store accepts no
// writes, so all hosts look silent.
static void api_lease_warn_of_hosts(const struct record_view *view, bool in_etcd, bool is_stuck,
                                    json_t *list)
{
    size_t named = 0, more = 0;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        const enum host_condition condition = host_health_of(host).condition;
        if (named == HOSTS_NAMED) {
            more += condition != HOST_HEALTHY && condition < HOST_DEAD;
            continue;
        }
        json_t *warning = is_stuck ? NULL : api_lease_describe_wait(view, host, in_etcd);
        // A brake has its own warning, which names the silent hosts.
        if (!warning && (condition != HOST_SILENT || view->manager.brake == BRAKE_NONE))
            warning = api_lease_describe_health(view, host);
        named += json_array_append_new(list, warning) == 0;
    }
    if (more)
        json_array_append_new(
            list, json_sprintf("%zu more hosts aren't healthy (`ferry cluster hosts`)", more));
}

void api_lease_add_warnings(struct api_call *call, const json_t *store, json_t *list)
{
    const bool in_etcd = json_object_get(store, "etcd") != NULL;
    const struct record_view *view = &call->view;
    const bool failsafe = view->settings.failsafe == FAILSAFE_ON;
    struct error err = {0};
    unsigned named = 0;
    api_lease_warn_of_times(call, in_etcd, list);
    api_lease_warn_of_hosts(
        view, in_etcd,
        call->records.stale || json_is_true(json_object_get(store, "refuses_writes")), list);
    if (failsafe && settings_check_failsafe(&view->settings, &err))
        json_array_append_new(list, json_string(err.message));
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        const struct host_entry *other = record_view_host(view, host->renewal.unreached);
        if (host->status.fenced)
            continue;
        if (failsafe && other && !other->status.fenced && named++ < HOSTS_NAMED)
            json_array_append_new(
                list, json_sprintf("host '%s' doesn't reach the heartbeat of '%s' at %s (UDP), so "
                                   "its machines would be paused while the store is down: check "
                                   "that host and its firewall",
                                   host->name, other->name, other->host.address));
    }
}
