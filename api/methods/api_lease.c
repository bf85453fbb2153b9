// cluster.set and cluster.revoke-lease, and what cluster.status says about leases
#include "api/methods/api_lease.h"

#include "base/clock.h"
#include "cluster/manager/lease_upkeep.h"

enum { HOSTS_NAMED = 5 }; // in warnings of one kind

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

int api_cluster_set(struct api_call *call, struct change *change)
{
    const json_t *failsafe = json_object_get(call->params, "failsafe");
    struct settings_record settings = call->view.settings;
    if (!failsafe && !api_number(call, "lease_ns", 0) && !api_number(call, "deadline_ns", 0) &&
        !api_number(call, "renew_ns", 0))
        return error_set(&call->err, EINVAL,
                         "say what to change: --failsafe, --lease, --deadline or --renew");
    int r = api_lease_set_times(call, &settings);
    if (failsafe)
        settings.failsafe = json_is_true(failsafe) ? FAILSAFE_ON : FAILSAFE_OFF;
    if (r < 0 || (r && settings.failsafe == call->view.settings.failsafe))
        return r;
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
                      "the store is too slow for these settings: it has %zu hosts, and has "
                      "answered after %lu ms. If that lasts, use longer times: `ferry "
                      "cluster set --lease %lus --deadline %lus --renew %lus`",
                      call->view.host_count, took / NSEC_PER_MSEC, proposed.lease_ns / NSEC_PER_SEC,
                      proposed.deadline_ns / NSEC_PER_SEC, proposed.renew_ns / NSEC_PER_SEC));
}

static json_t *api_lease_describe_unattended(const struct record_view *view,
                                             const struct host_entry *host)
{
    if (host->status.revoked)
        return json_sprintf("the lease of host '%s' is revoked: its machines stop, and start "
                            "elsewhere when the lease is over",
                            host->name);
    return json_sprintf("ferryd on host '%s' is dead or hangs. Its machines run on, but can't be "
                        "managed, and it gets no new ones%s. Restart ferryd there, or let them "
                        "reboot elsewhere: `ferry cluster revoke-lease %s`",
                        host->name,
                        view->settings.next_lease_ns ? "; the lease's new times wait for it" : "",
                        host->name);
}

void api_lease_add_warnings(struct api_call *call, bool in_etcd, json_t *list)
{
    const struct record_view *view = &call->view;
    const bool failsafe = view->settings.failsafe == FAILSAFE_ON;
    struct error err = {0};
    unsigned named = 0;
    api_lease_warn_of_times(call, in_etcd, list);
    if (failsafe && settings_check_failsafe(&view->settings, &err))
        json_array_append_new(list, json_string(err.message));
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        const struct host_entry *other = record_view_host(view, host->renewal.unreached);
        if (host->status.fenced)
            continue;
        if (host->host.unattended)
            json_array_append_new(list, api_lease_describe_unattended(view, host));
        if (failsafe && other && !other->status.fenced && named++ < HOSTS_NAMED)
            json_array_append_new(
                list, json_sprintf("host '%s' doesn't reach the heartbeat of '%s' at %s (UDP), so "
                                   "its machines would be paused while the store is down: check "
                                   "that host and its firewall",
                                   host->name, other->name, other->host.address));
    }
}
