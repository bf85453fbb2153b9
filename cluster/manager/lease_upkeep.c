#include "cluster/manager/lease_upkeep.h"

#include <sys/param.h>

#include "cluster/records/host_health.h"
#include "cluster/records/known_hosts.h"

// A host whose version has no heartbeat reads the lease times only at startup. Fenced hosts count
// too, because they may come back without a restart.
static const struct host_entry *lease_upkeep_find_old_version(const struct record_view *view)
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (renewal_is_of_old_version(&host->renewal) && !host->status.declared_dead)
            return host;
    }
    return NULL;
}

int lease_upkeep_begin_times(const struct record_view *view, const struct settings_record *wanted,
                             struct settings_record *settings, struct error *err)
{
    const struct host_entry *old = lease_upkeep_find_old_version(view);
    if (old)
        return error_set(err, EBUSY,
                         "the ferry version on host '%s' doesn't support changing lease timeouts. "
                         "Upgrade or remove that host first",
                         old->name);
    settings->lease_ns = MAX(settings->lease_ns, wanted->lease_ns);
    settings->deadline_ns = MIN(settings->deadline_ns, wanted->deadline_ns);
    settings->renew_ns = MIN(settings->renew_ns, wanted->renew_ns);
    settings->next_lease_ns = wanted->lease_ns;
    settings->next_deadline_ns = wanted->deadline_ns;
    settings->next_renew_ns = wanted->renew_ns;
    return 0;
}

// Returns a host that isn't fenced and hasn't acknowledged the current settings, or NULL.
static const struct host_entry *lease_upkeep_find_unconfirmed(const struct record_view *view)
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (host->status.mod && !host->status.fenced &&
            host->renewal.settings_mod < view->settings.mod)
            return host;
    }
    return NULL;
}

bool lease_upkeep_step(struct lease_upkeep *upkeep, const struct record_view *view, uint64_t now,
                       struct settings_record *next)
{
    *next = view->settings;
    const bool gets_failsafe =
        next->failsafe == FAILSAFE_NEVER && settings_check_failsafe(next, NULL) == 0;
    if (!gets_failsafe && !next->next_lease_ns)
        return false;
    if (upkeep->settings_mod != next->mod) {
        const struct host_entry *self = record_view_host(view, view->manager.host);
        if (!self || !self->renewal.settings_mod || lease_upkeep_find_unconfirmed(view))
            return false;
        *upkeep = (struct lease_upkeep){.settings_mod = next->mod, .confirmed_at = now};
    }
    if (!next->next_lease_ns) {
        next->failsafe = FAILSAFE_ON;
        return true;
    }
    // Wait before shortening the lease: machines still have the longer deadlines that they got
    // before their hosts acknowledged the new times.
    if (next->next_lease_ns < next->lease_ns && now < upkeep->confirmed_at + next->lease_ns)
        return false;
    *next = settings_after_change(next);
    return true;
}

// Each renewal compares the status record, so none succeeds after this change. This isn't a fence:
// the manager fences the host after the usual wait.
int lease_upkeep_revoke(const struct host_entry *host, struct change *change, struct error *err)
{
    if (host->status.fenced || host->status.revoked)
        return 1;
    if (host_health_of(host).takes_machines)
        return error_set(
            err, EBUSY,
            "refusing to revoke the lease because host '%s' is still responding, and its machines "
            "would be stopped. If its storage hangs, power it off. Otherwise, run: ferry cluster "
            "drain %s",
            host->name, host->name);
    change_compare(change, RECORD_HOST_STATUS, host->name, host->status.mod);
    struct host_status_record *status =
        &change_put(change, RECORD_HOST_STATUS, host->name)->host_status;
    *status = host->status;
    status->since = host_status_since(&host->status);
    status->revoked = true;
    return 0;
}

// A change that gives the host a machine may still be under way. Such a change compares the status
// record, so rewriting that record makes it fail. The removal then checks that no such change was
// committed first.
//
// The host must not fence itself instead: a fence tells the manager that all deadlines have passed.
void lease_upkeep_begin_leave(const struct host_entry *host, struct change *change)
{
    change_compare(change, RECORD_HOST_STATUS, host->name, host->status.mod);
    change_compare(change, RECORD_HOST, host->name, host->host.mod);
    struct host_status_record *status =
        &change_put(change, RECORD_HOST_STATUS, host->name)->host_status;
    *status = host->status;
    status->since = host_status_since(&host->status);
    struct host_record *drained = &change_put(change, RECORD_HOST, host->name)->host;
    *drained = host->host;
    drained->draining = true;
}
