// cluster.stop and cluster.start, and what cluster.status says about drained voters
#include "cluster/api/methods/api_maintenance.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "cluster/records/host_health.h"

enum { HOSTS_IN_A_CHANGE = CHANGE_PUTS - 2 }; // the rest is for the audit and the operation

// ---- the whole cluster ----

// Sets *next, and returns true, if the host's record has to change. An operator's drain stays.
static bool api_maintenance_plan(const struct host_entry *host, bool stops,
                                 struct host_record *next)
{
    const bool lasts = host->host.draining && !host->host.drain_incarnation;
    // After a fence, the host may be about to carry its stop over to the new incarnation.
    const bool is_done = host_is_stopping(host) == stops && (stops || !host->host.stop_boot_id[0]);
    if (!host->host.mod || !host->status.mod || is_done)
        return false;
    *next = host->host;
    next->draining = stops || lasts;
    next->drain_incarnation = stops && !lasts ? host->status.incarnation : 0;
    next->stop_incarnation = stops ? host->status.incarnation : 0;
    next->stops_with_cluster = stops && host_health_of(host).is_up;
    snprintf(next->stop_boot_id, sizeof(next->stop_boot_id), "%s",
             next->drain_incarnation ? host->status.boot_id : "");
    return true;
}

// Changes the next few hosts. The result counts the hosts that the change leaves for later.
static int api_maintenance_fill(struct api_call *call, struct change *change, bool stops)
{
    json_int_t left = 0;
    for (size_t i = 0; i < call->view.host_count; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        struct host_record next;
        if (!api_maintenance_plan(host, stops, &next))
            continue;
        if (change->put_count == HOSTS_IN_A_CHANGE) {
            left++;
            continue;
        }
        change_compare(change, RECORD_HOST, host->name, host->host.mod);
        change_put(change, RECORD_HOST, host->name)->host = next;
    }
    json_decref(call->result);
    call->result = json_pack("{s:I}", "hosts_left", left);
    return change->put_count ? 0 : 1;
}

int api_cluster_stop(struct api_call *call, struct change *change)
{
    return api_maintenance_fill(call, change, true);
}

int api_cluster_start(struct api_call *call, struct change *change)
{
    return api_maintenance_fill(call, change, false);
}

// ---- drained voters ----

// Whether a host that isn't drained would be affected by an outage of the store.
static bool api_maintenance_others_work(const struct record_view *view)
{
    for (size_t i = 0; i < view->host_count; i++)
        if (!view->hosts[i].host.draining && host_health_of(&view->hosts[i]).is_up)
            return true;
    return false;
}

static bool api_maintenance_is_drained(const struct record_view *view, const json_t *member)
{
    const struct host_entry *host = record_view_host(view, json_field_text(member, "name"));
    return host && host->host.draining;
}

static bool api_maintenance_has_auto_role(const json_t *member)
{
    return strcmp(json_field_text(member, "desired_role"), "auto") == 0;
}

// Whether the leader will hand its duties over (cluster/member/handover.h).
static bool api_maintenance_has_successor(const struct record_view *view, const json_t *members,
                                          const json_t *leader, bool is_only_voter)
{
    const json_t *other;
    size_t i;
    json_array_foreach (members, i, other) {
        if (other == leader || !api_member_is_alive(other) ||
            api_maintenance_is_drained(view, other) ||
            json_array_size(json_object_get(other, "problems")))
            continue;
        if (api_member_votes(other) || (is_only_voter && api_maintenance_has_auto_role(leader) &&
                                        api_maintenance_has_auto_role(other)))
            return true;
    }
    return false;
}

// Returns what frees the store of a drained host's vote.
static const char *api_maintenance_advise(int voters, int alive)
{
    if (alive < voters)
        return "start or replace the voters that are down (`ferry cluster voter replace`)";
    return voters == 2 ? "remove it as a voter (`ferry cluster voter remove`)"
                       : "transfer its vote to another host (`ferry cluster voter replace`)";
}

void api_maintenance_check_voters(const struct record_view *view, json_t *members, json_t *warnings)
{
    json_t *member;
    size_t i;
    int voters = 0, alive = 0;
    if (!api_maintenance_others_work(view))
        return;
    json_array_foreach (members, i, member) {
        voters += api_member_votes(member);
        alive += api_member_votes(member) && api_member_is_alive(member);
    }
    json_array_foreach (members, i, member) {
        if (!api_member_votes(member) || !api_member_is_alive(member) ||
            !api_maintenance_is_drained(view, member))
            continue;
        const char *name = json_field_text(member, "name");
        const bool hands_over = strcmp(json_field_text(member, "role"), "leader") == 0 &&
                                api_maintenance_has_successor(view, members, member, voters == 1);
        if (hands_over)
            json_object_set_new(member, "hands_over", json_true());
        if (alive - 1 > voters / 2)
            continue;
        json_t *warning =
            json_sprintf("host '%s' is drained but still needed for quorum. Shutting it down would "
                         "block all changes and pause machines on other hosts. First %s",
                         name, api_maintenance_advise(voters, alive));
        json_object_set(member, "warning", warning);
        json_array_append_new(warnings, warning);
    }
}
