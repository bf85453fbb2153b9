#include "cluster/heartbeat/renewal.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

enum { RENEWALS_OF_COPY = 3, CLOCKS_AGREE_MS = 100 };

struct lease_times lease_times_of(const struct settings_record *settings)
{
    return (struct lease_times){.settings_mod = settings->mod,
                                .lease_ns = settings->lease_ns,
                                .deadline_ns = settings->deadline_ns,
                                .renew_ns = settings->renew_ns,
                                .pace_ns = settings_pace_ns(settings),
                                .timeout_ns = settings_renewal_timeout_ns(settings)};
}

void renewal_init(struct renewal *renewal, struct registration *registration,
                  const struct host_status_record *status, const struct settings_record *settings)
{
    registration->incarnation = status->incarnation;
    *renewal = (struct renewal){
        .incarnation = status->incarnation,
        .status_mod = status->mod,
        .times = lease_times_of(settings),
        .count = registration->sent,
        .start = registration->start,
        .over = status->fenced,
    };
    snprintf(renewal->host, sizeof(renewal->host), "%s", registration->host);
}

bool renewal_take_grant(struct renewal *renewal, const struct renewal *grant)
{
    const struct renewal old = *renewal;
    const bool is_new = old.over || old.status_mod != grant->status_mod;
    if (is_new) {
        *renewal = *grant;
        renewal->record_mod = 0; // an earlier heartbeat may have sent another renewal since
    }
    renewal->start = grant->start;
    renewal->count = old.count > grant->count ? old.count : grant->count;
    renewal->seen = old.seen > grant->seen ? old.seen : grant->seen;
    return is_new;
}

void renewal_take_times(struct renewal *renewal, const struct lease_times *times)
{
    if (times->settings_mod > renewal->times.settings_mod)
        renewal->times = *times;
}

void renewal_attempt(struct renewal *renewal, uint64_t now, uint64_t time_ms, uint64_t common_ms,
                     uint64_t seen, struct change *change)
{
    renewal->began = now;
    change_clear(change);
    // A fence or another registration would have changed the status record.
    change_compare(change, RECORD_HOST_STATUS, renewal->host, renewal->status_mod);
    // Detect renewals by a copy of this host that has the same boot ID. Such a copy doesn't
    // register, so it leaves the status record unchanged.
    if (renewal->record_mod)
        change_compare(change, RECORD_RENEWAL, renewal->host, renewal->record_mod);
    // The first renewal checks that its lease times are current: after a stale read, they could be
    // older than times that this host has already acknowledged. Later renewals skip the check,
    // because they must succeed even if no ferryd runs to pass on new settings.
    if (!renewal->renewed)
        change_compare(change, RECORD_SETTINGS, "", renewal->times.settings_mod);
    struct renewal_record *record = &change_put(change, RECORD_RENEWAL, renewal->host)->renewal;
    record->incarnation = renewal->incarnation;
    record->count = ++renewal->count;
    record->time_ms = time_ms;
    // The two clocks are read one after the other, and differ a little even if they agree.
    bool agree = common_ms + CLOCKS_AGREE_MS > time_ms && common_ms < time_ms + CLOCKS_AGREE_MS;
    record->common_ms = agree ? 0 : common_ms;
    if (seen > renewal->seen)
        renewal->seen = seen;
    record->seen = renewal->seen;
    record->settings_mod = renewal->times.settings_mod;
    record->unattended = renewal->unattended;
    record->stalled = renewal->stalled;
    record->disk_full = renewal->disk_full;
    memcpy(record->unreached, renewal->unreached, sizeof(record->unreached));
    record->start = renewal->start;
    record->previous = renewal->record_mod;
    record->confirms = now < renewal->promised_at + renewal->times.lease_ns;
}

bool renewal_was_overtaken(const struct renewal *renewal, const struct host_status_record *status,
                           const struct renewal_record *last)
{
    return status->mod == renewal->status_mod && renewal->record_mod &&
           last->mod > renewal->record_mod && last->start == renewal->start &&
           last->count < renewal->count;
}

void renewal_outcome(struct renewal *renewal, enum change_outcome outcome, uint64_t revision)
{
    renewal->record_mod = outcome == CHANGE_COMMITTED ? revision : 0;
    if (outcome == CHANGE_REFUSED)
        renewal->over = true;
    if (outcome != CHANGE_COMMITTED)
        return;
    renewal->renewed = renewal->began;
    renewal->renewed_mod = revision;
    renewal->is_confirmed = false;
    if (renewal->began + renewal->times.deadline_ns > renewal->deadline)
        renewal->deadline = renewal->began + renewal->times.deadline_ns;
}

uint64_t renewal_next_at(uint64_t began, uint64_t time_of_day_ns, uint64_t renew_ns)
{
    uint64_t step = renew_ns / 10;
    return began + renew_ns - (step ? (time_of_day_ns + renew_ns) % step : 0);
}

uint64_t renewal_overdue_at(const struct renewal *renewal, uint64_t renew_ns)
{
    return renewal->renewed + 2 * renew_ns;
}

bool renewal_needs_confirmation(const struct renewal *renewal, uint64_t now, uint64_t renew_ns)
{
    return !renewal->over && now < renewal->deadline && now > renewal_overdue_at(renewal, renew_ns);
}

bool renewal_confirmed(struct renewal *renewal, uint64_t since, uint64_t now)
{
    if (renewal->over || !since || since + renewal->times.deadline_ns <= renewal->deadline)
        return false;
    if (now >= renewal->deadline)
        return false;
    renewal->deadline = since + renewal->times.deadline_ns;
    renewal->is_confirmed = true;
    return true;
}

// Whether this process, or an earlier one with the same disk, has sent the renewal. Older versions
// send no start number. A process that finds no numbers on the disk is the first one here, or an
// operator has decided that this computer is the host.
static bool is_own_renewal(const struct registration *registration,
                           const struct renewal_record *last)
{
    if (!last->start || (!registration->start && !registration->starts[0]))
        return true;
    // A clone of the running computer has the same start number, so also check the counter.
    if (last->start == registration->start)
        return registration->start_is_old || last->count <= registration->sent;
    for (unsigned i = 0; i < registration->start_count; i++)
        if (registration->starts[i] == last->start)
            return true;
    return false;
}

static int refuse_copy(const struct registration *registration, const char *what, struct error *err)
{
    return error_set(err, ENOTUNIQ, "another system %s as host '%s' from a copy of its disk", what,
                     registration->host);
}

// After a boot: waits until the last incarnation has been unresponsive for the length of its lease.
static int await_lease(struct registration *registration, const struct renewal_record *last,
                       const struct settings_record *settings, uint64_t now, struct error *err)
{
    bool is_first = !registration->began_at;
    if (is_first)
        registration->began_at = now;
    if (is_first || last->mod > registration->renewal_mod) {
        // A renewal that appears more than a lease after the wait began suggests that the last
        // incarnation still runs. It was committed at about the time of the previous read, or
        // later.
        if (registration->read_at >= registration->began_at + settings->lease_ns)
            registration->late_renewals++;
        registration->renewal_mod = last->mod;
        registration->renewed_at = now;
        registration->lease_end_mod = 0;
        registration->most_have_booted = false;
    }
    // A few renewals of the last boot may have been delayed for a long time.
    if (registration->late_renewals >= RENEWALS_OF_COPY)
        return refuse_copy(registration, "is running", err);
    if (now >= registration->renewed_at + settings->lease_ns)
        return 0;
    return error_set(err, EAGAIN,
                     "this host rebooted or its data directory was moved; waiting for its previous "
                     "lease to expire (%lu s)",
                     settings->lease_ns / 1000000000);
}

bool renewal_needs_peers(const struct registration *registration,
                         const struct host_status_record *status, const struct renewal_record *last,
                         const struct settings_record *settings)
{
    return status->mod && !status->fenced && last->mod && !registration->alone &&
           !host_status_is_local(status, registration->boot_id, registration->lock_id) &&
           renewal_relies_on_failsafe(last, settings);
}

bool renewal_announce_boot(const struct host_entry *self, struct change *change)
{
    if (self->host.booted_after >= host_last_sign_of_life(self))
        return false;
    change_clear(change);
    change_compare(change, RECORD_HOST, self->name, self->host.mod);
    struct host_record *host = &change_put(change, RECORD_HOST, self->name)->host;
    *host = self->host;
    host->booted_after = host_last_sign_of_life(self);
    return true;
}

// A summary of the records of those members that the last incarnation asks for confirmations.
struct peer_reports {
    unsigned members, booted; // both counts include this host, if it is a member
    uint64_t newest;          // revision of the newest renewal of any peer
    uint64_t newest_survivor; // the same, among survivors: peers that haven't rebooted
    bool survivor_is_quiet;   // a survivor reports no confirmations after the lease's end
};

static void renewal_count_peer(const struct registration *registration,
                               const struct host_entry *self, const struct host_entry *peer,
                               struct peer_reports *reports)
{
    const bool is_quiet =
        registration->lease_end_mod && peer->renewal.incarnation == peer->status.incarnation &&
        !peer->renewal.confirms && peer->renewal.previous > registration->lease_end_mod;
    reports->members++;
    reports->newest = MAX(reports->newest, peer->renewal.mod);
    // A boot announcement counts only if the view is as new as this host's last renewal. Otherwise
    // the peer may have registered before that renewal, and may be confirming the last incarnation.
    if (host_is_booting(peer) && registration->peers->revision >= self->renewal.mod) {
        reports->booted++;
    } else if (host_knows_incarnation(self, peer)) {
        reports->newest_survivor = MAX(reports->newest_survivor, peer->renewal.mod);
        reports->survivor_is_quiet |= is_quiet;
    } else {
        // The peer has rebooted and registered again. If it registered before this host's last
        // renewal, the last incarnation may be asking it. Then the peer counts only once it reports
        // no confirmations.
        reports->booted += host_has_missed_boot(self, peer) || is_quiet;
    }
}

static struct peer_reports renewal_count_peers(const struct registration *registration,
                                               const struct host_status_record *status,
                                               const struct renewal_record *last)
{
    const unsigned own = !registration->client_host;
    struct peer_reports reports = {.members = own, .booted = own};
    struct host_entry self = {.status = *status, .renewal = *last};
    snprintf(self.name, sizeof(self.name), "%s", registration->host);
    for (size_t i = 0; i < registration->peers->host_count; i++) {
        const struct host_entry *peer = &registration->peers->hosts[i];
        if (!renewal_is_of_old_version(&peer->renewal) && host_knows_member(&self, peer))
            renewal_count_peer(registration, &self, peer, &reports);
    }
    return reports;
}

// Returns true if the peers prove that the last incarnation doesn't run on confirmations. Their
// silence proves nothing: they may be cut off from the store together with that incarnation, and
// still confirm it.
static bool renewal_observe_peers(struct registration *registration,
                                  const struct host_status_record *status,
                                  const struct renewal_record *last, uint64_t lease_ns,
                                  uint64_t now)
{
    if (!registration->peers || last->mod < registration->renewal_mod)
        return false;
    const struct peer_reports reports = renewal_count_peers(registration, status, last);
    const bool most_have_booted = 2 * reports.booted > reports.members || !reports.members;
    // Wait for the length of a lease, because a peer may have confirmed the last incarnation just
    // before rebooting. A survivor's renewal restarts the wait, because a survivor can report
    // whether it confirms. No peer can renew during an outage of the store, so long gaps count only
    // in part.
    registration->booted_ns += MIN(now - registration->read_at, lease_ns / 4);
    if (!registration->most_have_booted || reports.newest_survivor > registration->survivors_mod)
        registration->booted_ns = 0;
    registration->most_have_booted = most_have_booted;
    registration->survivors_mod = MAX(registration->survivors_mod, reports.newest_survivor);
    registration->peers_mod = MAX(registration->peers_mod, reports.newest);
    // Only peers' reports from after the end of the lease count. Until then, the last incarnation
    // could still start to ask for confirmations.
    if (!registration->lease_end_mod &&
        registration->peers_read_at >= registration->renewed_at + lease_ns)
        registration->lease_end_mod = registration->peers_mod;
    return reports.survivor_is_quiet || (most_have_booted && registration->booted_ns >= lease_ns);
}

// After a boot: waits until neither renewals nor confirmations keep the last incarnation alive.
static int renewal_await_last_boot(struct registration *registration,
                                   const struct host_status_record *status,
                                   const struct renewal_record *last,
                                   const struct settings_record *settings, uint64_t now,
                                   struct error *err)
{
    if (registration->alone)
        return 0;
    const int r = await_lease(registration, last, settings, now, err);
    const bool is_over = !renewal_needs_peers(registration, status, last, settings) ||
                         renewal_observe_peers(registration, status, last, settings->lease_ns, now);
    registration->read_at = now;
    if (r || is_over)
        return r;
    return error_set(err, EAGAIN,
                     "this host rebooted and is waiting for the other hosts to stop confirming its "
                     "previous boot. If this persists, run: ferry cluster status");
}

// Keeps the incarnation after a restart of ferryd. This clears a revocation, because a lease is
// only revoked while ferryd doesn't work, or doesn't reach the store.
static int renewal_keep_incarnation(const struct registration *registration,
                                    const struct host_status_record *status, struct change *change)
{
    const char *host = registration->host;
    if (!status->revoked && strcmp(status->lock_id, registration->lock_id) == 0)
        return 0;
    change_clear(change);
    change_compare(change, RECORD_HOST_STATUS, host, status->mod);
    struct host_status_record *new = &change_put(change, RECORD_HOST_STATUS, host)->host_status;
    *new = *status;
    new->since = host_status_since(status);
    new->revoked = false;
    memcpy(new->lock_id, registration->lock_id, sizeof(new->lock_id));
    return 1;
}

int renewal_register(struct registration *registration, const struct host_status_record *status,
                     const struct renewal_record *last, const struct settings_record *settings,
                     uint64_t now, struct change *change, struct error *err)
{
    const char *host = registration->host, *boot_id = registration->boot_id;
    // Any host may take a name from before a restore. That doesn't count as the old host's report.
    bool known = status->mod && !status->unreported;
    // A copy of the data directory counts as another boot, because its file locks can't show
    // whether the original's heartbeat still runs.
    bool same_boot = registration->alone
                         ? strcmp(status->boot_id, boot_id) == 0
                         : host_status_is_local(status, boot_id, registration->lock_id);
    bool replaces = status->mod && strcmp(status->identity, registration->identity) != 0;
    if (known && replaces && !status->fenced)
        return error_set(
            err, EEXIST,
            "the name '%s' is in use by a host that may still be alive. This host will replace it "
            "once it is considered dead. To keep both, join with a different name",
            host);
    // A later incarnation that this process doesn't know of belongs to another computer.
    bool replaced =
        registration->incarnation && !same_boot && status->incarnation > registration->incarnation;
    if (known && !replaces && (replaced || !is_own_renewal(registration, last)))
        return refuse_copy(registration, "previously ran", err);
    if (registration->is_stalled && (status->revoked || status->fenced))
        return error_set(err, EAGAIN, "the agent is hung or can't read the store");
    if (known && !status->fenced && same_boot)
        return renewal_keep_incarnation(registration, status, change);
    int r = known && !status->fenced
                ? renewal_await_last_boot(registration, status, last, settings, now, err)
                : 0;
    if (r)
        return r;
    change_clear(change);
    change_compare(change, RECORD_HOST_STATUS, host, status->mod);
    struct host_status_record *new = &change_put(change, RECORD_HOST_STATUS, host)->host_status;
    new->incarnation = (status->mod ? status->incarnation : 0) + 1;
    new->stopped_ms = status->stopped_ms;
    new->awaited = status->awaited;
    memcpy(new->former, status->former, sizeof(new->former));
    new->first = replaces ? new->incarnation : status->first;
    if (!status->fenced) { // like a fence, this change must fail if the lease is renewed meanwhile
        change_compare(change, RECORD_RENEWAL, host, last->mod);
        // The settings determined how long to wait.
        change_compare(change, RECORD_SETTINGS, "", settings->mod);
        new->stopped_ms = renewal_end_ms(last, settings);
        new->unfenced_since = host_status_unfenced_since(status);
    }
    memcpy(new->lock_id, registration->lock_id, sizeof(new->lock_id));
    snprintf(new->identity, sizeof(new->identity), "%s", registration->identity);
    snprintf(new->boot_id, sizeof(new->boot_id), "%s", boot_id);
    return 1;
}
