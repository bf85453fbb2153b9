#include "cluster/records/known_hosts.h"

#include <sys/param.h>

bool renewal_relies_on_failsafe(const struct renewal_record *last,
                                const struct settings_record *settings)
{
    return settings->failsafe == FAILSAFE_ON ||
           (settings->failsafe == FAILSAFE_OFF && last->seen < settings->mod);
}

bool renewal_is_of_old_version(const struct renewal_record *last)
{
    return last->mod && !last->settings_mod;
}

bool host_status_is_local(const struct host_status_record *status, const char *boot_id,
                          const char *lock_id)
{
    return strcmp(status->boot_id, boot_id) == 0 &&
           (!status->lock_id[0] || strcmp(status->lock_id, lock_id) == 0);
}

uint64_t host_status_unfenced_since(const struct host_status_record *status)
{
    return status->unfenced_since ? status->unfenced_since : host_status_since(status);
}

static bool host_is_registered(const struct host_entry *host)
{
    return host->status.mod && !host->status.fenced;
}

static bool host_is_peer(const struct host_entry *host, const struct host_entry *peer)
{
    return !peer->host.client && host_is_registered(peer) && strcmp(peer->name, host->name) != 0;
}

static bool host_knows_revision(const struct host_entry *host, uint64_t revision)
{
    if (!host->renewal.mod)
        return true; // without a renewal, there is no deadline that confirmations could extend
    // Any view that contains a host's registration also contains all hosts that registered earlier.
    return revision <= host->renewal.seen || revision < host_status_since(&host->status);
}

bool host_knows_member(const struct host_entry *host, const struct host_entry *peer)
{
    return host_is_peer(host, peer) &&
           host_knows_revision(host, host_status_unfenced_since(&peer->status));
}

bool host_knows_incarnation(const struct host_entry *host, const struct host_entry *peer)
{
    return host_is_peer(host, peer) && host_knows_revision(host, host_status_since(&peer->status));
}

// ---- boots ----

uint64_t host_last_sign_of_life(const struct host_entry *host)
{
    return MAX(host->status.mod, host->renewal.mod);
}

bool host_is_booting(const struct host_entry *host)
{
    return host->host.booted_after && host->host.booted_after == host_last_sign_of_life(host);
}

bool host_has_missed_boot(const struct host_entry *host, const struct host_entry *peer)
{
    return peer->status.unfenced_since && host_status_since(&peer->status) > host->renewal.mod;
}

// Whether most members that `host` knows have rebooted since its last renewal. Failsafe mode
// assumes that they aren't all copies. So at least one has really stopped confirming `host`, and
// has waited for the length of a lease before it registered: the deadline of `host` has passed.
static bool host_has_missed_most_boots(const struct record_view *view,
                                       const struct host_entry *host)
{
    unsigned members = !host->host.client, booted = 0;
    for (size_t i = 0; i < view->host_count; i++) {
        if (!host_knows_member(host, &view->hosts[i]))
            continue;
        members++;
        booted += host_has_missed_boot(host, &view->hosts[i]);
    }
    return 2 * booted > members;
}

bool record_view_may_fence(const struct record_view *view, const struct host_entry *by,
                           const struct host_entry *host)
{
    if (!renewal_relies_on_failsafe(&host->renewal, &view->settings))
        return true;
    if (!by || !host_is_peer(host, by))
        return false; // a host doesn't ask itself
    return host_knows_incarnation(host, by) || host_has_missed_most_boots(view, host);
}

// ---- changes that etcd may lose ----

bool host_suspends_failsafe(const struct host_entry *host)
{
    return !host->host.client && host->status.fenced && !host->status.declared_dead;
}

bool host_delays_starts(const struct host_entry *host, const struct host_entry *member,
                        const struct settings_record *settings)
{
    if (!host_is_registered(host) || strcmp(host->name, member->name) == 0 ||
        !renewal_relies_on_failsafe(&host->renewal, settings))
        return false;
    if (!host_is_registered(member) || host_is_booting(member))
        return true;
    // A client host need only know an earlier boot of the member. Otherwise a large cluster would
    // wait for its last client host after a power failure.
    const uint64_t since = host->host.client ? host_status_unfenced_since(&member->status)
                                             : host_status_since(&member->status);
    if (since < host_status_since(&host->status) || renewal_is_of_old_version(&host->renewal))
        return false;
    // `seen` alone could be a revision that etcd has lost. So `host` must have renewed twice since
    // the member registered: after the first renewal, its heartbeat verified that etcd has the
    // starts of its machines. An unattended host needn't know the member, because it starts no more
    // machines.
    return host->renewal.previous <= since ||
           !(host->renewal.unattended || host_knows_revision(host, since));
}
