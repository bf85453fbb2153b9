// The heartbeat's thread that renews the lease. Its functions are called with the lock held, and
// release it while they wait for the store.
#include <stdio.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/text/message.h"
#include "cluster/heartbeat/heartbeat_internal.h"

#define HANG_NS (2 * NSEC_PER_SEC) // a ferryd that reads no report for longer counts as hung

static bool renewer_is_unattended(struct heartbeat *heartbeat)
{
    const uint64_t now = clock_boottime_ns();
    if (heartbeat->link < 0)
        return true;
    if (!heartbeat_has_unread_reports(heartbeat))
        heartbeat->unread_since = 0;
    else if (!heartbeat->unread_since)
        heartbeat->unread_since = now;
    return heartbeat->unread_since && now - heartbeat->unread_since >= HANG_NS;
}

static void renewer_take_view(struct heartbeat *heartbeat)
{
    struct heartbeat_view *view = heartbeat->next_view;
    heartbeat->next_view = NULL;
    pthread_mutex_unlock(&heartbeat->lock);
    struct confirmation_peer *peers = confirmations_find_peers(view);
    pthread_mutex_lock(&heartbeat->lock);
    confirmations_set_view(&heartbeat->confirmations, view, peers);
}

static void renewer_update_client(struct heartbeat *heartbeat)
{
    struct record_client *records = &heartbeat->records;
    const struct heartbeat_report *state = &heartbeat->state;
    const char *addresses = heartbeat->members[0] ? heartbeat->members : state->setup.local;
    // The first address is the local ferryd's. Skip it, because a hung ferryd would waste a whole
    // attempt.
    if (state->renewal.unattended && strchr(addresses, ','))
        addresses = strchr(addresses, ',') + 1;
    if (heartbeat->has_new_tls) {
        heartbeat->has_new_tls = false;
        record_client_close(records);
        for (int i = 0; i < HEARTBEAT_TLS_FILES; i++)
            snprintf(heartbeat->tls_paths[i], sizeof(heartbeat->tls_paths[i]), "/proc/self/fd/%d",
                     heartbeat->tls[i]);
        records->ca = heartbeat->tls_paths[0];
        records->key = heartbeat->tls_paths[HEARTBEAT_KEY - HEARTBEAT_CA];
        records->certificate = heartbeat->tls_paths[HEARTBEAT_CERTIFICATE - HEARTBEAT_CA];
    }
    if (strcmp(addresses, records->addresses) != 0)
        record_client_set_addresses(records, addresses);
    records->timeout_ns = state->renewal.times.timeout_ns;
    if (records->client)
        store_client_set_timeout(records->client, records->timeout_ns);
}

// ---- changes that etcd has lost ----

static int renewer_copy_owner(void *opaque, const struct record *record, struct error *err)
{
    struct lease_target *found = opaque;
    found->owner_mod = record->value.mod;
    found->owner_epoch = record->value.owner.epoch;
    return 1;
}

// etcd may have lost changes without the answering member noticing. So a renewal at `revision`
// counts only if the store's history still has the newest owner record of this host's machines.
static enum change_outcome renewer_verify(struct record_client *records,
                                          const struct lease_target *newest, uint64_t revision,
                                          struct error *err)
{
    struct lease_target found = {0};
    char end[UUID_TEXT_SIZE + 1];
    snprintf(end, sizeof(end), "%s!", newest->uuid);
    int r = revision <= newest->owner_mod
                ? 0
                : record_client_visit(records, RECORD_OWNER, newest->uuid, end, newest->owner_mod,
                                      renewer_copy_owner, &found, err);
    if (r) // -ENODATA: the record is older than the history that members keep
        return r == -ENODATA ? CHANGE_COMMITTED : CHANGE_UNKNOWN;
    if (found.owner_mod == newest->owner_mod && found.owner_epoch == newest->owner_epoch)
        return CHANGE_COMMITTED;
    error_set(err, EUCLEAN, "the store lost the record that machine %s was started", newest->uuid);
    return CHANGE_REFUSED;
}

// Returns the machine whose record the next renewal must verify, or a target without `owner_mod`. A
// renewal that compares the previous renewal needn't verify the same record again.
static struct lease_target renewer_find_unverified(const struct heartbeat *heartbeat)
{
    const struct lease_target *newest = deadlines_newest(&heartbeat->deadlines);
    if (!heartbeat->state.setup.in_etcd || !newest ||
        (heartbeat->state.renewal.record_mod && newest->owner_mod <= heartbeat->verified))
        return (struct lease_target){0};
    return *newest;
}

// ---- renewals ----

// The store client may wait for a slow leader until after the deadline, but the leader may be dead,
// so reconnect. Each new connection costs a slow leader a handshake, so this happens at most once
// per successful renewal. docs/internals/heartbeat.md has the timing.
static void renewer_leave_silent_proxy(struct heartbeat *heartbeat)
{
    const struct renewal *renewal = &heartbeat->state.renewal;
    const uint64_t deadline = renewal->renewed + renewal->times.deadline_ns;
    if (!heartbeat->records.client || heartbeat->left_proxy_for == deadline ||
        clock_boottime_ns() + renewal->times.deadline_ns / 2 < deadline)
        return;
    heartbeat->left_proxy_for = deadline;
    store_client_leave_silent_proxy(heartbeat->records.client);
}

// Without ferryd, a refusal would stop the machines. So the heartbeat finds the reason for the
// refusal, and changes *outcome if the reason is harmless. Returns an error if the store doesn't
// answer.
static int renewer_explain_refusal(struct record_client *records, const struct renewal *sent,
                                   enum change_outcome *outcome, struct error *err)
{
    struct record status, last;
    int r = record_client_get(records, RECORD_HOST_STATUS, sent->host, &status, err);
    if (!r)
        r = record_client_get(records, RECORD_RENEWAL, sent->host, &last, err);
    if (!r && renewal_was_overtaken(sent, &status.value.host_status, &last.value.renewal)) {
        error_set(err, EAGAIN, "a previous lease renewal arrived late");
        *outcome = CHANGE_UNKNOWN;
    }
    return r;
}

static void renewer_renew(struct heartbeat *heartbeat)
{
    struct heartbeat_report *state = &heartbeat->state;
    struct renewal *renewal = &state->renewal;
    struct record_client *records = &heartbeat->records;
    const struct lease_target unverified = renewer_find_unverified(heartbeat);
    const uint64_t term = heartbeat->term;
    struct change change;
    struct error err = {0};
    uint64_t revision = 0;
    snprintf(renewal->unreached, sizeof(renewal->unreached), "%s",
             confirmations_probe(&heartbeat->confirmations, renewal->host));
    renewal->promised_at = heartbeat->confirmations.promised_at;
    // The clock is read before the first attempt to send, because the deadline counts from then.
    const uint64_t now = clock_boottime_ns();
    renewal_attempt(renewal, now, clock_realtime_ns() / NSEC_PER_MSEC,
                    record_client_time_ms(records),
                    failsafe_seen(&heartbeat->confirmations.failsafe, renewal), &change);
    atomic_store(&heartbeat->page->sent, renewal->count);
    const struct renewal sent = *renewal;
    pthread_mutex_unlock(&heartbeat->lock);
    enum change_outcome outcome = record_client_commit(records, &change, &revision, &err);
    const bool is_unexplained =
        outcome == CHANGE_REFUSED && renewer_explain_refusal(records, &sent, &outcome, &err);
    if (outcome == CHANGE_COMMITTED && unverified.owner_mod)
        outcome = renewer_verify(records, &unverified, revision, &err);
    pthread_mutex_lock(&heartbeat->lock);
    // Drop the outcome. An unexplained refusal recurs, because the next attempt compares the same
    // revisions.
    if (term != heartbeat->term || is_unexplained)
        return;
    renewal_outcome(renewal, outcome, revision);
    message_format(state->trouble, sizeof(state->trouble), "%s",
                   outcome == CHANGE_COMMITTED ? "" : err.message);
    if (outcome == CHANGE_COMMITTED && unverified.owner_mod)
        heartbeat->verified = unverified.owner_mod;
    if (outcome == CHANGE_REFUSED && !state->setup.client_host)
        record_client_close(records);
    if (outcome == CHANGE_UNKNOWN)
        renewer_leave_silent_proxy(heartbeat);
    heartbeat_forward(heartbeat);
}

static void renewer_keep_spares(struct heartbeat *heartbeat)
{
    snprintf(heartbeat->state.member, sizeof(heartbeat->state.member), "%s",
             store_client_member(heartbeat->records.client));
    pthread_mutex_unlock(&heartbeat->lock);
    store_client_keep_spares(heartbeat->records.client);
    pthread_mutex_lock(&heartbeat->lock);
}

// Checks whether this host has been fenced. Until then the heartbeat must keep running, because
// other hosts may need its confirmations.
static void renewer_await_fence(struct heartbeat *heartbeat)
{
    const struct renewal renewal = heartbeat->state.renewal;
    const uint64_t term = heartbeat->term;
    struct record status;
    struct error err;
    pthread_mutex_unlock(&heartbeat->lock);
    int r = record_client_get(&heartbeat->records, RECORD_HOST_STATUS, renewal.host, &status, &err);
    pthread_mutex_lock(&heartbeat->lock);
    if (!r)
        heartbeat->read_at = clock_boottime_ns();
    if (!r && term == heartbeat->term && status.value.mod != renewal.status_mod)
        heartbeat->state.renewal.over = true;
}

// When many client hosts start at the same time, a handshake can take longer than a lease. So the
// heartbeat connects while ferryd registers the host, and not afterwards.
static void renewer_connect_early(struct heartbeat *heartbeat)
{
    struct error err;
    uint64_t revision;
    heartbeat->state.renewal.times.timeout_ns = NSEC_PER_SEC; // until the grant
    renewer_update_client(heartbeat);
    pthread_mutex_unlock(&heartbeat->lock);
    heartbeat->has_connected = record_client_revision(&heartbeat->records, &revision, &err) == 0;
    pthread_mutex_lock(&heartbeat->lock);
}

// Returns the time for the next step.
static uint64_t renewer_step(struct heartbeat *heartbeat)
{
    const uint64_t time_of_day = clock_realtime_ns(), began = clock_boottime_ns();
    struct renewal *renewal = &heartbeat->state.renewal;
    if (!renewal->incarnation && heartbeat->state.setup.client_host && !heartbeat->has_connected)
        renewer_connect_early(heartbeat);
    if (!renewal->incarnation || renewal->over)
        return began + NSEC_PER_SEC;
    // One renewal reports that ferryd has exited, so that the host gets no machines until its
    // fence.
    const bool reported = renewal->unattended && renewal->record_mod;
    renewal->unattended = renewer_is_unattended(heartbeat);
    renewal->stalled = atomic_load(&heartbeat->page->stalled);
    renewal->disk_full = atomic_load(&heartbeat->page->disk_full);
    // Without ferryd, nothing restarts a machine here. So other hosts must, once none is left.
    heartbeat->is_empty = !heartbeat->has_machines ||
                          (renewal->unattended &&
                           deadlines_all_have_stopped(&heartbeat->deadlines, clock_boottime_ns(),
                                                      renewal->times.deadline_ns));
    heartbeat->rests = reported && renewal->unattended && heartbeat->is_empty;
    if (heartbeat->confirmations.view)
        renewal_take_times(renewal, &heartbeat->confirmations.view->times);
    renewer_update_client(heartbeat);
    if (heartbeat->rests)
        renewer_await_fence(heartbeat);
    else
        renewer_renew(heartbeat);
    if (!renewal->record_mod)
        return began + renewal->times.pace_ns;
    if (heartbeat->state.setup.client_host && heartbeat->records.client)
        renewer_keep_spares(heartbeat);
    return renewal_next_at(began, time_of_day, renewal->times.renew_ns);
}

void *renewer_main(void *opaque)
{
    struct heartbeat *heartbeat = opaque;
    while (!atomic_load(&heartbeat->renewer.stop)) {
        pthread_mutex_lock(&heartbeat->lock);
        if (heartbeat->next_view)
            renewer_take_view(heartbeat);
        if (clock_boottime_ns() >= heartbeat->renew_at) {
            heartbeat->renew_at = UINT64_MAX;
            const uint64_t next = renewer_step(heartbeat), now = clock_boottime_ns();
            if (heartbeat->renew_at) // 0: the main thread wants another renewal immediately
                heartbeat->renew_at = next;
            heartbeat->state.next_by = (next > now ? next : now) + heartbeat->records.timeout_ns;
            heartbeat_send_report(heartbeat);
        }
        const uint64_t until = heartbeat->renew_at;
        pthread_mutex_unlock(&heartbeat->lock);
        if (until)
            sleeper_sleep(&heartbeat->renewer.sleeper, until);
    }
    record_client_close(&heartbeat->records);
    return NULL;
}
