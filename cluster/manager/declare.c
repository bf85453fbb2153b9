#include "cluster/manager/declare.h"

#include <stdio.h>
#include <string.h>

#include "cluster/records/known_hosts.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "cluster/records/restored.h"
#include "cluster/records/usage.h"

static int check_machine(const struct record_view *view, const struct owner_record *owner,
                         const char *name, struct error *err)
{
    if (owner->stage == OWNER_NONE)
        return error_set(err, EBUSY, "cannot declare '%s' dead: it isn't assigned to a host", name);
    if (!record_view_owner_is_over(view, owner) && !owner->unseen)
        return error_set(err, EBUSY,
                         "cannot declare machine '%s' dead: host '%s' responded recently and may "
                         "still be running it (see `ferry cluster hosts`)",
                         name, owner->host);
    if (!owner->unbounded)
        return error_set(err, EBUSY,
                         "'%s' already stopped when its deadline expired, so you don't need to "
                         "declare it dead. For its next step, run: ferry vm explain %s",
                         name, name);
    return 0;
}

int declare_machine_dead(const struct record_view *view, const struct machine_entry *entry,
                         const struct declaration *seen, struct change *change, struct error *err)
{
    const struct owner_record *old = &entry->owner;
    const char *name = entry->machine.name;
    const struct host_entry *host = record_view_host(view, old->host);
    bool wanted = entry->machine.mod && entry->machine.desired == DESIRED_RUNNING;
    int r = check_machine(view, old, name, err);
    if (r)
        return r;
    if (strcmp(old->host, seen->host) != 0 || old->incarnation != seen->incarnation ||
        old->epoch != seen->epoch)
        return error_refuse(err, "wrong-state", ESTALE,
                            "'%s' has started or failed over since you last checked (now on host "
                            "'%s', epoch %lu). Check its state again",
                            name, old->host, old->epoch);
    change_clear(change);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_compare(change, RECORD_HOST_STATUS, old->host, host->status.mod);
    struct owner_record *new = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    new->epoch = old->epoch + 1;
    new->ran = old->ran;
    new->new_disks = old->new_disks;
    new->holder = old->holder;
    new->disks = old->disks;
    new->copied = old->copied;
    new->replica = old->replica;
    replica_lapse(&new->replica);
    new->restored = old->restored;
    cleanup_hosts_add_owner(view, &new->pending_cleanup, old);
    snprintf(new->home, sizeof(new->home), "%s", old->host);
    struct state_record *state = &change_put(change, RECORD_STATE, entry->uuid)->state;
    state->restarts = entry->state.restarts;
    snprintf(state->state, sizeof(state->state), "%s", wanted ? "pending" : "stopped");
    snprintf(state->reason, sizeof(state->reason),
             "declared dead by an operator: epoch %lu on host '%s'", old->epoch, old->host);
    usage_follow(view, change, NULL);
    return 0;
}

bool declare_is_needed(const struct record_view *view, const struct host_entry *host)
{
    // A host can be lost between its registration and its first renewal.
    if (host->renewal.mod && !record_view_renewal_is_old(view, host))
        return false;
    if (host->renewal.mod && view->manager.brake != BRAKE_NONE)
        return true;
    for (size_t i = 0; i < view->host_count; i++)
        if (!view->hosts[i].host.client && !record_view_renewal_is_old(view, &view->hosts[i]) &&
            record_view_may_fence(view, &view->hosts[i], host))
            return false;
    return true;
}

int declare_host_dead(const struct record_view *view, const struct declaration *seen,
                      struct change *change, struct error *err)
{
    const struct host_entry *host = record_view_host(view, seen->host);
    if (!host || !host->status.mod)
        return error_refuse(err, "not-found", ENOENT,
                            "host '%s' not found. To list hosts, run: ferry cluster hosts",
                            seen->host);
    const struct host_status_record *old = &host->status;
    // The declaration is about the host that had this name before the restore.
    if (!old->fenced && restored_host_is_missing(view, host) &&
        old->incarnation == seen->incarnation) {
        restored_report(host, change);
        return 0;
    }
    if (!old->fenced && !declare_is_needed(view, host))
        return error_set(err, EBUSY,
                         "cannot declare host '%s' dead: it responded recently and may still be "
                         "running. Power it off, wait, and try again",
                         seen->host);
    if (old->incarnation != seen->incarnation)
        return error_refuse(
            err, "wrong-state", ESTALE,
            "host '%s' has reconnected since you last checked. Check its state again", seen->host);
    if (old->declared_dead && !old->awaited)
        return 1;
    change_clear(change);
    change_compare(change, RECORD_HOST_STATUS, seen->host, host->status.mod);
    if (!old->fenced) // the host may have come back
        change_compare(change, RECORD_RENEWAL, seen->host, host->renewal.mod);
    struct host_status_record *new =
        &change_put(change, RECORD_HOST_STATUS, seen->host)->host_status;
    *new = *old;
    new->fenced = new->declared_dead = true;
    new->awaited = false;
    if (!old->fenced)
        new->stopped_ms = renewal_end_ms(&host->renewal, &view->settings);
    return 0;
}
