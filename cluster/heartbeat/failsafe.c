#include "cluster/heartbeat/failsafe.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

void failsafe_free(struct failsafe *failsafe)
{
    free(failsafe->peers);
    *failsafe = (struct failsafe){0};
}

static struct failsafe_peer *find_peer(const struct failsafe *failsafe, const char *host)
{
    for (size_t i = 0; i < failsafe->count; i++)
        if (strcmp(failsafe->peers[i].host, host) == 0)
            return &failsafe->peers[i];
    return NULL;
}

// Client hosts have no manager, so they fence no host.
static bool could_fence(const struct host_entry *host)
{
    return host->status.mod && !host->status.fenced && !(host->host.mod && host->host.client);
}

// Updates `members_mod`. Returns false if a fenced member suspends failsafe mode.
static bool failsafe_check_members(struct failsafe *failsafe, const struct record_view *view,
                                   const struct host_entry *self)
{
    bool is_suspended = false;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *other = &view->hosts[i];
        if (other != self && !other->host.client && other->status.mod > failsafe->members_mod)
            failsafe->members_mod = other->status.mod;
        is_suspended |= failsafe->in_etcd && host_suspends_failsafe(other);
    }
    return !is_suspended;
}

int failsafe_learn(struct failsafe *failsafe, const struct record_view *view, const char *host,
                   uint64_t incarnation)
{
    const struct host_entry *self = record_view_host(view, host);
    bool same = failsafe->incarnation == incarnation;
    char store[STORE_ID_SIZE];
    size_t count = 0;
    snprintf(store, sizeof(store), "%s/%u", view->settings.cluster, view->settings.generation);
    // The view may be stale. A renewal may already have told another host that this host knows it,
    // so that host must stay in the list of peers.
    if (view->revision < failsafe->seen && strcmp(store, failsafe->store) == 0) {
        failsafe->on = failsafe->on && same;
        return 0;
    }
    for (size_t i = 0; i < view->host_count; i++)
        count += could_fence(&view->hosts[i]);
    struct failsafe_peer *peers = calloc(count + 1, sizeof(*peers));
    count = 0;
    failsafe->on = false;
    if (!peers)
        return -ENOMEM;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *other = &view->hosts[i];
        if (other == self || !could_fence(other))
            continue;
        const struct failsafe_peer *old = same ? find_peer(failsafe, other->name) : NULL;
        struct failsafe_peer *peer = &peers[count++];
        snprintf(peer->host, sizeof(peer->host), "%s", other->name);
        peer->confirmed = old ? old->confirmed : 0;
    }
    free(failsafe->peers);
    failsafe->peers = peers;
    failsafe->count = count;
    failsafe->incarnation = incarnation;
    failsafe->seen = view->revision;
    if (strcmp(store, failsafe->store) != 0)
        failsafe->members_mod = 0;
    memcpy(failsafe->store, store, sizeof(store));
    failsafe->on = failsafe_check_members(failsafe, view, self) &&
                   view->settings.failsafe == FAILSAFE_ON && self && self->status.mod &&
                   self->status.incarnation == incarnation && !self->status.fenced;
    return 0;
}

bool failsafe_covers(const struct failsafe *failsafe, const struct renewal *renewal)
{
    // When a member reboots, its confirmations stop, and other hosts conclude that this host's
    // deadline passes. So this host must not carry on by asking the member's next incarnation, or
    // by skipping the member once it is fenced. It needs a renewal first.
    if (failsafe->members_mod > renewal->renewed_mod)
        return false;
    return failsafe->on && failsafe->incarnation == renewal->incarnation &&
           failsafe->seen >= renewal->seen;
}

uint64_t failsafe_seen(const struct failsafe *failsafe, const struct renewal *renewal)
{
    const uint64_t last_change = MAX(failsafe->members_mod, renewal->times.settings_mod);
    return MIN(failsafe->seen, last_change);
}

uint64_t failsafe_least_incarnation(const struct host_status_record *status)
{
    return status->incarnation + (status->fenced || status->revoked);
}

void failsafe_confirmed(struct failsafe *failsafe, const char *host, uint64_t asked_at)
{
    struct failsafe_peer *peer = find_peer(failsafe, host);
    if (peer && asked_at > peer->confirmed)
        peer->confirmed = asked_at;
}

void failsafe_forget_confirmations(struct failsafe *failsafe)
{
    for (size_t i = 0; i < failsafe->count; i++)
        failsafe->peers[i].confirmed = 0;
}

// How many peers have confirmed this host at `since` or later.
static size_t count_since(const struct failsafe *failsafe, uint64_t since)
{
    size_t count = 0;
    for (size_t i = 0; i < failsafe->count; i++)
        count += failsafe->peers[i].confirmed >= since;
    return count;
}

uint64_t failsafe_since(const struct failsafe *failsafe, uint64_t now)
{
    uint64_t since = failsafe->count ? 0 : now;
    if (!failsafe->on)
        return 0;
    for (size_t i = 0; i < failsafe->count; i++) {
        uint64_t confirmed = failsafe->peers[i].confirmed;
        if (confirmed > since && count_since(failsafe, confirmed) == failsafe->count)
            since = confirmed;
    }
    return since;
}
