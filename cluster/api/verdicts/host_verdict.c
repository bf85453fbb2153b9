#include "cluster/api/verdicts/host_verdict.h"

#include <stdlib.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "cluster/api/methods.h"
#include "cluster/manager/declare.h"
#include "cluster/manager/restart.h"
#include "cluster/records/host_health.h"
#include "cluster/records/known_hosts.h"
#include "cluster/records/restored.h"

// Keeps the worse kind, and both reasons.
static void verdict_add(struct verdict *sum, struct verdict more)
{
    if (more.kind)
        *sum = verdict_make(MAX(sum->kind, more.kind), "%s%s%s", sum->reason,
                            sum->kind ? ". Also, " : "", more.reason);
}

// ---- hosts that run no machines ----

static struct verdict host_verdict_of_boot(const struct record_view *view,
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
        return verdict_make(
            VERDICT_STUCK,
            "it rebooted and is waiting for other hosts to stop confirming its previous boot. If "
            "this persists, check whether another server is running from a clone of its disk");
    return verdict_make(
        VERDICT_STUCK,
        "it rebooted and can't start machines because too many members are unresponsive (%s). If "
        "this persists, start them and check the network. For each one you're sure is powered off, "
        "run: ferry cluster declare-dead HOST",
        silent);
}

// Judges a host that delays fences or starts in failsafe mode, or suspends that mode.
static struct verdict host_verdict_of_failsafe(const struct record_view *view,
                                               const struct host_entry *host, bool in_etcd)
{
    if (in_etcd && view->settings.failsafe == FAILSAFE_ON && host_suspends_failsafe(host))
        return verdict_make(
            VERDICT_STUCK,
            "while it is offline, an etcd outage would pause machines on the other hosts. If "
            "you're sure the host is powered off, run: ferry cluster declare-dead %s",
            host->name);
    if (host->status.fenced || !record_view_renewal_is_old(view, host) ||
        !renewal_relies_on_failsafe(&host->renewal, &view->settings))
        return (struct verdict){0};
    if (host_is_booting(host))
        return host_verdict_of_boot(view, host);
    if (view->manager.brake == BRAKE_NONE && declare_is_needed(view, host))
        return verdict_make(
            VERDICT_UNKNOWN,
            "it isn't responding, and no other host can tell whether its machines are still "
            "running. If you're sure it's powered off, run: ferry cluster declare-dead %s",
            host->name);
    for (size_t i = 0; in_etcd && i < view->host_count; i++) {
        const struct host_entry *member = &view->hosts[i];
        if (!member->host.client && !record_view_renewal_is_old(view, member) &&
            host_delays_starts(host, member, &view->settings))
            return verdict_make(VERDICT_UNKNOWN,
                                "it isn't responding, and host '%s' can't start machines until it "
                                "recovers or is fenced. Check its connection to etcd",
                                member->name);
    }
    return (struct verdict){0};
}

// Judges a host after a restore or a stop of the whole cluster.
static struct verdict host_verdict_of_return(const struct record_view *view,
                                             const struct host_entry *host)
{
    if (restored_host_is_missing(view, host))
        return verdict_make(VERDICT_UNKNOWN,
                            "it hasn't rejoined since the restore. If you're sure it's powered "
                            "off, run: ferry cluster declare-dead %s",
                            host->name);
    if (view->settings.held && host->status.awaited && !host->status.fenced)
        return verdict_make(
            VERDICT_STUCK,
            "it joined, but either it is still stopping old processes or it is a different server "
            "with the same name (see its log). If the original server has "
            "no running machines, run: ferry cluster declare-dead %s",
            host->name);
    if (restart_misses_host(host) || (host->host.stop_boot_id[0] && !host->status.fenced))
        return verdict_make(VERDICT_STUCK,
                            "the cluster was stopped, so the host won't run machines until it "
                            "reboots. To resume without rebooting, run: ferry cluster start");
    return (struct verdict){0};
}

// ---- health ----

static struct verdict host_verdict_of_health(const struct record_view *view,
                                             const struct host_entry *host)
{
    const enum host_condition condition = host_health_of(host).condition;
    char problem[HOST_PROBLEM_SIZE];
    host_health_describe(host, problem);
    if (condition == HOST_HEALTHY)
        return (struct verdict){0};
    if (condition == HOST_UNKNOWN)
        return verdict_make(VERDICT_UNKNOWN, "it hasn't registered. Check its ferryd log");
    if (condition == HOST_DEAD)
        return verdict_make(
            VERDICT_STUCK,
            "it lost its lease. Start the host and its ferryd, or run: ferry cluster remove %s",
            host->name);
    if (condition == HOST_DEGRADED)
        return verdict_make(VERDICT_STUCK, "it is degraded, so other hosts are preferred: %s",
                            problem);
    if (host->status.revoked)
        return verdict_make(VERDICT_STUCK, "its lease was revoked. Its machines will stop, then "
                                           "restart on other hosts once the lease expires");
    if (condition == HOST_SILENT && view->manager.brake != BRAKE_NONE)
        return verdict_make(VERDICT_UNKNOWN, "it isn't renewing its lease, and fencing is on hold");
    if (condition == HOST_SILENT)
        return verdict_make(VERDICT_UNKNOWN,
                            "it isn't renewing its lease and won't receive new machines. Check its "
                            "TCP connectivity to the other hosts, or restart its machines "
                            "elsewhere with: ferry cluster revoke-lease %s",
                            host->name);
    return verdict_make(
        VERDICT_STUCK,
        "%s. Its machines can't be monitored or managed, and it won't receive new "
        "ones%s. Restart its ferryd, or restart the machines elsewhere with: ferry cluster "
        "revoke-lease %s",
        problem,
        view->settings.next_lease_ns ? ". It is also blocking a change to the lease settings" : "",
        host->name);
}

static struct verdict host_verdict_of_clock(const struct renewal_record *renewal)
{
    const long minutes = (long)(renewal->time_ms - renewal->common_ms) / 60000;
    const long days = labs(minutes) / (24 * 60);
    if (!renewal->common_ms || labs(minutes) < 2)
        return (struct verdict){0};
    return verdict_make(VERDICT_STUCK,
                        "its clock is %ld %s %s the other hosts, which can cause certificate "
                        "errors. Set the time with timedatectl",
                        days > 1 ? days : labs(minutes), days > 1 ? "days" : "minutes",
                        minutes > 0 ? "ahead of" : "behind");
}

static struct verdict host_verdict_of_heartbeat(const struct record_view *view,
                                                const struct host_entry *host)
{
    const struct host_entry *other = record_view_host(view, host->renewal.unreached);
    if (view->settings.failsafe != FAILSAFE_ON || !other || other->status.fenced)
        return (struct verdict){0};
    return verdict_make(VERDICT_STUCK,
                        "it can't exchange heartbeats with '%s' at %s (UDP), so its machines would "
                        "be paused during a store outage. Check that host and its firewall",
                        other->name, other->host.address);
}

// ---- members of the store ----

static struct verdict host_verdict_of_member(const json_t *member)
{
    struct verdict verdict = {0};
    const json_t *problem;
    size_t i;
    json_array_foreach (json_object_get(member, "problems"), i, problem)
        verdict_add(&verdict, verdict_make(VERDICT_STUCK, "%s", json_string_value(problem)));
    return verdict;
}

// An ordinary host that has just joined has no record yet, either, but its desired role isn't
// "voter".
bool member_is_witness(const struct record_view *view, const json_t *member)
{
    return strcmp(json_field_text(member, "desired_role"), "voter") == 0 &&
           !record_view_host(view, json_field_text(member, "name"));
}

struct verdict verdict_of_witness(const json_t *member)
{
    struct verdict verdict = host_verdict_of_member(member);
    if (!api_member_is_alive(member))
        verdict_add(&verdict, verdict_make(VERDICT_STUCK, "the witness is down"));
    return verdict;
}

struct verdict verdict_of_host(const struct record_view *view, const struct host_entry *host,
                               const json_t *store)
{
    if (host->is_unreadable)
        return verdict_make(VERDICT_STUCK, UNREADABLE_REASON);
    // What the store knows comes first: a refused certificate is the cause of a silence.
    struct verdict verdict = host_verdict_of_member(
        json_list_find(json_object_get(store, "members"), "name", host->name));
    struct verdict state = host_verdict_of_return(view, host);
    // Without a store that takes renewals, all hosts look unresponsive.
    if (store && !json_is_true(json_object_get(store, "refuses_writes")))
        verdict_add(&state,
                    host_verdict_of_failsafe(view, host, json_object_get(store, "etcd") != NULL));
    verdict_add(&verdict, state.kind ? state : host_verdict_of_health(view, host));
    if (host->status.fenced)
        return verdict;
    if (host->host.problems[0])
        verdict_add(&verdict, verdict_make(VERDICT_STUCK, "%s", host->host.problems));
    verdict_add(&verdict, host_verdict_of_clock(&host->renewal));
    verdict_add(&verdict, host_verdict_of_heartbeat(view, host));
    return verdict;
}
