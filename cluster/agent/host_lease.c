#include "cluster/agent/host_lease.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/log.h"
#include "cluster/records/host_directory.h"
#include "store/client/store_admin.h"

// A connection to one machine. If a machine doesn't read, so that a line can't be sent as a whole,
// the connection is closed. The next deadline then goes over a new one.
struct lease_link {
    struct lease_link *next;
    struct lease_target target;
    int fd;
    bool wanted;
};

#define LAST_RENEWAL_NS NSEC_PER_SEC // for its answer, while ferryd stops

static void take_confirmations(struct host_lease *lease);
static void host_lease_serve_new_targets(struct host_lease *lease);

static void pause_until(struct host_lease *lease, uint64_t when)
{
    take_confirmations(lease);
    while (!atomic_load(&lease->thread.stop) && clock_boottime_ns() < when) {
        sleeper_sleep(&lease->thread.sleeper, when);
        take_confirmations(lease);
        host_lease_serve_new_targets(lease);
    }
}

// ---- machines ----

static void drop_answers(struct lease_link *link)
{
    char buffer[4096];
    ssize_t n;
    while ((n = recv(link->fd, buffer, sizeof(buffer), MSG_DONTWAIT)) > 0)
        ;
    if (n == 0 || (errno != EAGAIN && errno != EINTR)) {
        close(link->fd);
        link->fd = -1;
    }
}

static void send_deadline(const struct host_lease *lease, struct lease_link *link)
{
    char line[512];
    uint64_t deadline = lease->renewal.deadline;
    if (link->fd >= 0)
        drop_answers(link);
    if (link->fd < 0)
        link->fd = local_socket_connect_now(link->target.path);
    if (link->fd < 0)
        return; // it doesn't listen yet, or has ended, which the agent notices
    int length = snprintf(line, sizeof(line),
                          "{\"method\":\"lease.renew\",\"params\":{\"quiet\":true,\"uuid\":\"%s\","
                          "\"boot_id\":\"%s\",\"epoch\":%lu,\"deadline_ns\":%lu}}\n",
                          link->target.uuid, lease->boot_id, link->target.epoch, deadline);
    ssize_t n = send(link->fd, line, (size_t)length, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n != length) {
        close(link->fd);
        link->fd = -1;
    }
}

static struct lease_link *host_lease_find_link(struct host_lease *lease, const char *uuid)
{
    struct lease_link *link = lease->links;
    while (link && strcmp(link->target.uuid, uuid) != 0)
        link = link->next;
    if (link)
        return link;
    link = calloc(1, sizeof(*link));
    if (!link)
        return NULL;
    snprintf(link->target.uuid, sizeof(link->target.uuid), "%s", uuid);
    link->fd = -1;
    link->next = lease->links;
    lease->links = link;
    return link;
}

static void drop_unwanted_links(struct host_lease *lease)
{
    for (struct lease_link **at = &lease->links; *at;) {
        struct lease_link *link = *at;
        if (link->wanted) {
            link->wanted = false;
            at = &link->next;
            continue;
        }
        *at = link->next;
        if (link->fd >= 0)
            close(link->fd);
        free(link);
    }
}

// An idle agent would notice it only after the machine's deadline.
static void host_lease_report_missing_socket(struct host_lease *lease)
{
    atomic_store(&lease->misses_socket, true);
    pthread_mutex_lock(&lease->lock);
    if (lease->agent)
        sleeper_wake(lease->agent);
    pthread_mutex_unlock(&lease->lock);
}

static void forward(struct host_lease *lease)
{
    pthread_mutex_lock(&lease->lock);
    lease->has_new_targets = false;
    for (size_t i = 0; i < lease->target_count; i++) {
        struct lease_link *link = host_lease_find_link(lease, lease->targets[i].uuid);
        if (!link)
            continue;
        link->target = lease->targets[i];
        link->wanted = true;
    }
    pthread_mutex_unlock(&lease->lock);
    for (struct lease_link *link = lease->links; link; link = link->next) {
        if (!link->wanted)
            continue;
        send_deadline(lease, link);
        if (link->fd == -ENOENT)
            host_lease_report_missing_socket(lease);
    }
    drop_unwanted_links(lease);
}

// After a start of ferryd, the first renewal comes before the agent has found the machines. They
// may not have the time to wait for the second one.
static void host_lease_serve_new_targets(struct host_lease *lease)
{
    pthread_mutex_lock(&lease->lock);
    bool waits = lease->has_new_targets;
    pthread_mutex_unlock(&lease->lock);
    if (waits && lease->renewal.deadline && !lease->renewal.over)
        forward(lease);
}

// ---- the store ----

// `trouble` is NULL if it is the same as before.
static void host_lease_publish(struct host_lease *lease, const char *trouble)
{
    const struct renewal *renewal = &lease->renewal;
    uint64_t now = clock_boottime_ns();
    pthread_mutex_lock(&lease->lock);
    // When trouble begins, the agent reads the store. That shows whether the watch still works.
    bool begins = trouble && trouble[0] && !lease->trouble[0];
    if (lease->agent &&
        (begins || lease->self.incarnation != renewal->incarnation ||
         lease->self.status_mod != renewal->status_mod || lease->self.over != renewal->over))
        sleeper_wake(lease->agent);
    lease->published = *renewal;
    lease->confirmed =
        now < renewal->deadline && renewal->deadline > renewal->renewed + renewal->deadline_ns;
    lease->self = (struct agent_self){
        .host = lease->host,
        .incarnation = lease->renewal.incarnation,
        .status_mod = lease->renewal.status_mod,
        .deadline = lease->renewal.deadline,
        .over = lease->renewal.over,
        .place = lease->place,
    };
    if (trouble)
        snprintf(lease->trouble, sizeof(lease->trouble), "%.*s", RECORD_TEXT_SIZE - 1, trouble);
    pthread_cond_signal(&lease->published_self);
    pthread_mutex_unlock(&lease->lock);
}

// Returns an error if the store was restored from a backup since this host joined.
static int check_generation(struct host_lease *lease, struct error *err)
{
    struct record settings;
    int r = record_client_get(&lease->records, RECORD_SETTINGS, "", &settings, err);
    if (r || settings.value.settings.generation == lease->settings.generation)
        return r;
    return error_set(err, ESTALE,
                     "the store was restored from a backup: this host must join it again, with an "
                     "empty data directory");
}

// Another computer runs with the data of this host. This one stays out of the cluster, until a
// person decides which of them is the host.
static int end_as_copy(struct host_lease *lease, struct error *err)
{
    const struct error found = *err;
    lease->is_copy = true;
    if (record_client_report_copy(&lease->records, lease->host, lease->address, err))
        log_warning("the cluster doesn't know yet that this host is a copy: %s", err->message);
    host_copy_found(lease->data, found.message, err);
    return -ENOTUNIQ;
}

// This host has taken the place of a dead one. The member of that one still counts for majorities.
static void remove_replaced_members(struct host_lease *lease)
{
    struct store_members members;
    struct error err = {0};
    uint64_t ids[STORE_MEMBERS_MAX];
    unsigned count = 0;
    enum store_status status = store_admin_members(lease->records.client, &members, &err);
    for (unsigned i = 0; status == STORE_OK && i < members.count; i++)
        if (strcmp(members.members[i].name, lease->host) == 0 &&
            members.members[i].id != lease->member)
            ids[count++] = members.members[i].id;
    if (count)
        status = store_admin_remove(lease->records.client, ids, count, &err);
    if (status != STORE_OK)
        log_warning("this host has replaced another one, whose member of the store is still there "
                    "(%s): `ferry store members remove`",
                    store_status_text(status));
}

// In the failsafe mode, others don't ask a host that is marked as a client host. An earlier host
// with this name may have left that mark. So a host that could fence others removes it in the same
// change in which it registers.
static int host_lease_remove_client_mark(struct host_lease *lease, struct change *change,
                                         struct error *err)
{
    struct record record;
    int r = record_client_get(&lease->records, RECORD_HOST, lease->host, &record, err);
    if (r)
        return r;
    record_free(RECORD_HOST, &record.value); // the agent writes the facts of this host later
    change_compare(change, RECORD_HOST, lease->host, record.value.mod);
    if (!record.value.host.client)
        return 0;
    record.value.host.client = false;
    change_put(change, RECORD_HOST, lease->host)->host = record.value.host;
    return 0;
}

static int do_register(struct host_lease *lease, struct error *err)
{
    struct registration *registration = &lease->registration;
    struct record record, last;
    struct change change;
    uint64_t revision;
    if (lease->is_copy)
        return -ENOTUNIQ;
    const bool was_leaving = host_file_exists(lease->data, HOST_LEAVING_FILE);
    int r = check_generation(lease, err);
    if (!r)
        r = record_client_get(&lease->records, RECORD_HOST_STATUS, lease->host, &record, err);
    if (!r)
        r = record_client_get(&lease->records, RECORD_RENEWAL, lease->host, &last, err);
    if (r)
        return r;
    struct host_status_record *status = &record.value.host_status;
    // The removal of the records decides whether a host has left. If it is still under way, either
    // it or this registration is refused, because both compare the status.
    if (was_leaving && !status->mod) {
        atomic_store(&lease->leaves, HOST_HAS_LEFT);
        return error_set(err, ECANCELED, "it goes on leaving its cluster");
    }
    r = renewal_register(registration, status, &last.value.renewal, &lease->settings,
                         clock_boottime_ns(), &change, err);
    if (r < 0)
        return r == -ENOTUNIQ ? end_as_copy(lease, err) : r;
    if (!registration->start) {
        registration->start =
            host_starts_begin(&lease->starts, lease->data, last.value.renewal.start);
        registration->start_is_old = registration->start == last.value.renewal.start;
    }
    if (r > 0) {
        if (!lease->client_host && host_lease_remove_client_mark(lease, &change, err))
            return -err->code;
        if (record_client_commit(&lease->records, &change, &revision, err) != CHANGE_COMMITTED)
            return error_set(err, EAGAIN, "registering this host: the store hasn't confirmed it");
        *status = change.puts[0].value.host_status;
        status->mod = revision;
    }
    if (was_leaving && host_file_remove(lease->data, HOST_LEAVING_FILE, err))
        log_warning("%s", err->message);
    log_info("this host is '%s', %s incarnation %lu", lease->host, r ? "new" : "still",
             status->incarnation);
    if (r > 0 && status->first == status->incarnation && lease->member)
        remove_replaced_members(lease);
    renewal_init(&lease->renewal, registration, status, &lease->settings);
    return 0;
}

// The store doesn't answer. Perhaps the other hosts have confirmed this one.
static void take_confirmations(struct host_lease *lease)
{
    if (!renewal_needs_confirmation(&lease->renewal, clock_boottime_ns(), lease->settings.renew_ns))
        return;
    pthread_mutex_lock(&lease->lock);
    uint64_t since = failsafe_since(&lease->failsafe, clock_boottime_ns());
    pthread_mutex_unlock(&lease->lock);
    // The clock is read again afterwards. Otherwise, if this thread was stopped in between, it
    // could take confirmations that came after the deadline.
    uint64_t now = clock_boottime_ns();
    if (!renewal_needs_confirmation(&lease->renewal, now, lease->settings.renew_ns) ||
        !renewal_confirmed(&lease->renewal, since, now))
        return;
    if (!lease->confirmed)
        log_warning("the store doesn't answer, but all hosts that could take over this host's "
                    "machines confirm it, so they continue");
    forward(lease);
    host_lease_publish(lease, NULL);
}

// The store's client may wait for a slow leader until after the deadline. But the leader may be
// dead. A new connection costs a slow one a handshake, so there is only one for each deadline.
// docs/internals/leases.md has the times.
static void host_lease_leave_silent_relay(struct host_lease *lease)
{
    const struct renewal *renewal = &lease->renewal;
    if (!lease->records.client || lease->left_relay_for == renewal->deadline ||
        clock_boottime_ns() + renewal->deadline_ns / 2 < renewal->deadline)
        return;
    lease->left_relay_for = renewal->deadline;
    store_client_leave_silent_relay(lease->records.client);
}

static void host_lease_renew(struct host_lease *lease)
{
    struct change change;
    struct error err;
    uint64_t revision = 0;
    // The clock is read before the first attempt to send, because the deadline counts from then.
    uint64_t now = clock_boottime_ns();
    pthread_mutex_lock(&lease->lock);
    uint64_t seen = lease->failsafe.seen;
    pthread_mutex_unlock(&lease->lock);
    renewal_attempt(&lease->renewal, now, clock_realtime_ns() / NSEC_PER_MSEC,
                    record_client_time_ms(&lease->records), seen, &change);
    lease->registration.sent = lease->renewal.count;
    enum change_outcome outcome = record_client_commit(&lease->records, &change, &revision, &err);
    renewal_outcome(&lease->renewal, outcome, revision);
    if (outcome == CHANGE_COMMITTED)
        forward(lease);
    else if (outcome == CHANGE_REFUSED)
        log_warning("this host was fenced, or another process has renewed its lease: it registers "
                    "again");
    else
        take_confirmations(lease);
    if (outcome == CHANGE_UNKNOWN)
        host_lease_leave_silent_relay(lease);
    host_lease_publish(lease, outcome == CHANGE_UNKNOWN ? err.message : "");
    if (outcome != CHANGE_COMMITTED || !lease->route || atomic_load(&lease->thread.stop))
        return;
    store_client_share_route(lease->records.client, lease->route, lease->settings.deadline_ns);
    store_client_keep_spares(lease->records.client);
}

static void learn_addresses(struct host_lease *lease)
{
    pthread_mutex_lock(&lease->lock);
    if (lease->learned[0] && strcmp(lease->learned, lease->records.addresses) != 0)
        record_client_set_addresses(&lease->records, lease->learned);
    pthread_mutex_unlock(&lease->lock);
}

static void agent_host_lease_leave(struct host_lease *lease)
{
    struct error err = {0};
    lease->renewal = (struct renewal){0};
    host_lease_publish(lease, "this host leaves its cluster");
    if (atomic_load(&lease->leaves) != HOST_HAS_LEFT)
        return;
    // An attempt that fails is repeated. The first call opens the client.
    uint64_t revision;
    if (record_client_revision(&lease->records, &revision, &err)) {
        log_warning("removing this host's member of the store: %s", err.message);
        return;
    }
    enum store_status status = store_admin_remove(lease->records.client, &lease->member, 1, &err);
    if (status == STORE_LAST_VOTER || status == STORE_LAST_MEMBER ||
        status == STORE_TOO_FEW_VOTERS) { // others have left or died meanwhile
        log_error("this host stays in its cluster after all, and isn't drained: %s", err.message);
        if (host_file_remove(lease->data, HOST_LEAVING_FILE, &err))
            log_error("%s", err.message);
        atomic_store(&lease->leaves, HOST_STAYS);
    } else if (status != STORE_OK && status != STORE_MEMBER_NOT_FOUND) {
        log_warning("removing this host's member of the store: %s", err.message);
    } else if (host_file_write(lease->data, HOST_LEFT_FILE, "", &err)) {
        log_error("%s", err.message);
    }
}

// Whether the last attempt to renew the lease was committed.
static bool host_lease_is_renewed(const struct host_lease *lease)
{
    return lease->renewal.record_mod != 0;
}

// ferryd stops, and may start again. The machines get as much time for that as they can have.
static void host_lease_renew_last(struct host_lease *lease)
{
    if (!lease->links || !host_lease_is_renewed(lease) || !lease->records.client ||
        atomic_load(&lease->leaves) != HOST_STAYS ||
        clock_boottime_ns() < lease->renewal.renewed + settings_pace_ns(&lease->settings))
        return;
    lease->records.timeout_ns = LAST_RENEWAL_NS;
    store_client_set_timeout(lease->records.client, LAST_RENEWAL_NS);
    host_lease_renew(lease);
}

static void *host_lease_main(void *opaque)
{
    struct host_lease *lease = opaque;
    const uint64_t pace = settings_pace_ns(&lease->settings);
    char logged[RECORD_TEXT_SIZE] = "";
    while (!atomic_load(&lease->thread.stop)) {
        uint64_t time_of_day = clock_realtime_ns(), began = clock_boottime_ns();
        uint64_t next = renewal_next_at(began, time_of_day, lease->settings.renew_ns);
        struct error err = {0};
        learn_addresses(lease);
        if (atomic_load(&lease->leaves) != HOST_STAYS) {
            agent_host_lease_leave(lease);
            pause_until(lease, began + pace);
            continue;
        }
        if (!lease->renewal.incarnation || lease->renewal.over) {
            int r = do_register(lease, &err);
            if (r && err.message[0] && strncmp(logged, err.message, sizeof(logged) - 1) != 0) {
                log_warning("this host isn't registered: %s", err.message);
                snprintf(logged, sizeof(logged), "%.*s", RECORD_TEXT_SIZE - 1, err.message);
            }
            if (r)
                host_lease_publish(lease, logged);
        }
        if (lease->renewal.incarnation && !lease->renewal.over)
            host_lease_renew(lease);
        pause_until(lease, host_lease_is_renewed(lease) ? next : began + pace);
    }
    host_lease_renew_last(lease);
    return NULL;
}

int host_lease_start(struct host_lease *lease, struct error *err)
{
    pthread_mutex_init(&lease->lock, NULL);
    pthread_cond_init(&lease->published_self, NULL);
    lease->records.timeout_ns = settings_renewal_timeout_ns(&lease->settings);
    lease->records.patches = true;
    if (lease->records.client) {
        store_client_set_timeout(lease->records.client, lease->records.timeout_ns);
        store_client_use_patches(lease->records.client);
    }
    host_starts_read(&lease->starts, lease->data);
    lease->registration = (struct registration){.host = lease->host,
                                                .identity = lease->identity,
                                                .boot_id = lease->boot_id,
                                                .starts = lease->starts.numbers,
                                                .start_count = HOST_STARTS,
                                                .alone = lease->alone};
    return sleeping_thread_start(&lease->thread, host_lease_main, lease, "the lease's thread", err);
}

void host_lease_stop(struct host_lease *lease)
{
    if (!lease->thread.running)
        return;
    pthread_mutex_lock(&lease->lock);
    atomic_store(&lease->thread.stop, true);
    pthread_cond_signal(&lease->published_self);
    pthread_mutex_unlock(&lease->lock);
    sleeping_thread_stop(&lease->thread);
    drop_unwanted_links(lease);
    record_client_close(&lease->records);
    free(lease->targets);
    lease->targets = NULL;
    failsafe_free(&lease->failsafe);
    pthread_mutex_destroy(&lease->lock);
}

void host_lease_leave(struct host_lease *lease, enum host_leaves leaves)
{
    atomic_store(&lease->leaves, leaves);
    pthread_mutex_lock(&lease->lock);
    while (leaves == HOST_LEAVES && lease->self.incarnation && !atomic_load(&lease->thread.stop))
        pthread_cond_wait(&lease->published_self, &lease->lock);
    pthread_mutex_unlock(&lease->lock);
}

void host_lease_set_agent(struct host_lease *lease, const struct sleeper *agent)
{
    pthread_mutex_lock(&lease->lock);
    lease->agent = agent;
    pthread_mutex_unlock(&lease->lock);
}

void host_lease_self(struct host_lease *lease, struct agent_self *self,
                     char trouble[RECORD_TEXT_SIZE])
{
    pthread_mutex_lock(&lease->lock);
    *self = lease->self;
    memcpy(trouble, lease->trouble, RECORD_TEXT_SIZE);
    pthread_mutex_unlock(&lease->lock);
}

int host_lease_set_targets(struct host_lease *lease, const struct lease_target *targets,
                           size_t count)
{
    int r = 0;
    pthread_mutex_lock(&lease->lock);
    if (count > lease->target_capacity) {
        struct lease_target *grown = realloc(lease->targets, count * sizeof(*grown));
        if (grown) {
            lease->targets = grown;
            lease->target_capacity = count;
        } else {
            r = -ENOMEM;
        }
    }
    if (!r) {
        if (count)
            memcpy(lease->targets, targets, count * sizeof(*targets));
        lease->has_new_targets = lease->has_new_targets || count > lease->target_count;
        lease->target_count = count;
    }
    if (lease->has_new_targets)
        sleeper_wake(&lease->thread.sleeper);
    pthread_mutex_unlock(&lease->lock);
    return r;
}

// ---- the failsafe mode ----

void host_lease_learn(struct host_lease *lease, const struct record_view *view)
{
    pthread_mutex_lock(&lease->lock);
    if (failsafe_learn(&lease->failsafe, view, lease->host, lease->self.incarnation))
        log_warning("out of memory: this host's machines stop if the store doesn't answer");
    pthread_mutex_unlock(&lease->lock);
}

uint64_t host_lease_asks_from(struct host_lease *lease)
{
    pthread_mutex_lock(&lease->lock);
    uint64_t from = renewal_overdue_at(&lease->published, lease->settings.renew_ns);
    pthread_mutex_unlock(&lease->lock);
    return from;
}

struct failsafe_peer *host_lease_peers(struct host_lease *lease, size_t *count)
{
    struct failsafe_peer *peers = NULL;
    *count = 0;
    pthread_mutex_lock(&lease->lock);
    const struct failsafe *failsafe = &lease->failsafe;
    bool asks = renewal_needs_confirmation(&lease->published, clock_boottime_ns(),
                                           lease->settings.renew_ns);
    if (asks && failsafe->on && failsafe->count)
        peers = calloc(failsafe->count, sizeof(*peers));
    if (peers) {
        *count = failsafe->count;
        memcpy(peers, failsafe->peers, failsafe->count * sizeof(*peers));
    }
    pthread_mutex_unlock(&lease->lock);
    return peers;
}

void host_lease_store(struct host_lease *lease, char store[STORE_ID_SIZE])
{
    pthread_mutex_lock(&lease->lock);
    memcpy(store, lease->failsafe.store, STORE_ID_SIZE);
    pthread_mutex_unlock(&lease->lock);
}

void host_lease_confirmed(struct host_lease *lease, const char *host, uint64_t asked_at)
{
    pthread_mutex_lock(&lease->lock);
    failsafe_confirmed(&lease->failsafe, host, asked_at);
    pthread_mutex_unlock(&lease->lock);
    sleeper_wake(&lease->thread.sleeper);
}

bool host_lease_is_confirmed(struct host_lease *lease)
{
    pthread_mutex_lock(&lease->lock);
    bool confirmed = lease->confirmed;
    pthread_mutex_unlock(&lease->lock);
    return confirmed;
}
