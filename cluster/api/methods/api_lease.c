// cluster.set and cluster.revoke-lease, and what cluster.status says about leases
#include "cluster/api/methods/api_lease.h"

#include "base/clock.h"
#include "cluster/manager/lease_upkeep.h"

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

// Returns whether a setting of capacity or balancing changes.
static bool api_lease_set_placement(const struct api_call *call, struct settings_record *settings)
{
    const struct settings_record before = *settings;
    const json_t *keep_spare_capacity = json_object_get(call->params, "keep_room");
    if (keep_spare_capacity)
        settings->keep_spare_capacity = json_is_true(keep_spare_capacity);
    if (api_text(call, "balance"))
        balance_mode_parse(api_text(call, "balance"), &settings->balance);
    settings->balance_after_ns = api_number(call, "balance_after_ns", before.balance_after_ns);
    return settings->keep_spare_capacity != before.keep_spare_capacity ||
           settings->balance != before.balance ||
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
                      "the store is too slow for the current lease settings (%zu hosts, %lu ms "
                      "response time). If this persists, run: ferry cluster set --lease %lus "
                      "--deadline %lus --renew %lus",
                      call->view.host_count, took / NSEC_PER_MSEC, proposed.lease_ns / NSEC_PER_SEC,
                      proposed.deadline_ns / NSEC_PER_SEC, proposed.renew_ns / NSEC_PER_SEC));
}

void api_lease_add_warnings(struct api_call *call, const json_t *store, json_t *list)
{
    const struct settings_record *settings = &call->view.settings;
    struct error err = {0};
    api_lease_warn_of_times(call, json_object_get(store, "etcd") != NULL, list);
    if (settings->failsafe == FAILSAFE_ON && settings_check_failsafe(settings, &err))
        json_array_append_new(list, json_string(err.message));
}
