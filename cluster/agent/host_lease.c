#include "cluster/agent/host_lease.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/log.h"
#include "base/text/message.h"
#include "cluster/heartbeat/confirmations.h"
#include "cluster/records/host_copy.h"
#include "cluster/records/host_directory.h"
#include "cluster/store/client/store_admin.h"

enum { PEM_LIMIT = 1 << 20 };
#define GRACE_NS (750 * NSEC_PER_MSEC) // grace for a late heartbeat report; granted twice

#define STALL_NS (10 * NSEC_PER_SEC) // the least time after which a busy agent counts as stuck

// ---- registration ----

// Publishes the state of the lease for the agent. If `trouble` is NULL, the previous message stays.
static void host_lease_publish(struct host_lease *lease, const char *trouble)
{
    const struct renewal *renewal = &lease->grant.renewal;
    pthread_mutex_lock(&lease->lock);
    // When renewals start to fail, the agent reads the store. That shows whether the watch still
    // works.
    bool begins = trouble && trouble[0] && !lease->trouble[0];
    if (lease->agent &&
        (begins || atomic_load(&lease->misses_socket) ||
         !lease->self.deadline != !renewal->deadline ||
         lease->self.incarnation != renewal->incarnation ||
         lease->self.status_mod != renewal->status_mod || lease->self.over != renewal->over))
        sleeper_wake(lease->agent);
    lease->confirmed = renewal->is_confirmed;
    lease->least_seen = renewal->seen;
    lease->self = (struct agent_self){
        .host = lease->host,
        .incarnation = renewal->incarnation,
        .status_mod = renewal->status_mod,
        .deadline = renewal->deadline,
        .over = renewal->over,
        .pid_ns = lease->pid_ns,
    };
    if (trouble)
        message_format(lease->trouble, sizeof(lease->trouble), "%s", trouble);
    pthread_cond_signal(&lease->published_self);
    pthread_mutex_unlock(&lease->lock);
}

// Returns an error if the store was restored from a backup since this host joined.
static int host_lease_take_settings(struct host_lease *lease,
                                    const struct settings_record *settings, struct error *err)
{
    if (settings->generation == lease->settings.generation) {
        lease->settings = *settings;
        return 0;
    }
    heartbeat_link_end(&lease->link);
    return error_set(err, ESTALE,
                     "the store was restored from a backup, so this host must rejoin with an empty "
                     "data directory");
}

// Another computer runs with the data of this host. This computer stays out of the cluster, until
// an operator decides which of them is the host.
static int end_as_copy(struct host_lease *lease, struct error *err)
{
    const struct error found = *err;
    atomic_store(&lease->is_abandoned, true);
    heartbeat_link_end(&lease->link);
    if (record_client_report_copy(&lease->records, lease->host, lease->address, err))
        log_warning("cannot notify the cluster that this host is a duplicate: %s", err->message);
    host_copy_found(lease->data, found.message, err);
    return -ENOTUNIQ;
}

// This host has replaced a dead host, whose store member still counts toward the quorum.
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
        log_warning("the host that this one replaced is still a store member (%s). To remove it, "
                    "run: ferry cluster store members remove",
                    store_status_text(status));
}

// In failsafe mode, hosts that are flagged as client hosts aren't asked for confirmations. An
// earlier host with this name may have left the flag set. So a host that could fence others clears
// it in the transaction that registers the host.
static int host_lease_remove_client_flag(struct host_lease *lease, struct change *change,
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

static void host_lease_send_grant(struct host_lease *lease)
{
    struct heartbeat_grant *grant = &lease->grant;
    grant->number = clock_boottime_ns();
    grant->renewal.count = heartbeat_link_sent(&lease->link);
    if (heartbeat_link_set(&lease->link, HEARTBEAT_GRANT, grant, sizeof(*grant), 0) < 0)
        grant->renewal.over = true;
}

// Reads the settings and this host's records into `own`, and adds the renewals to what the agent
// knows of the peers. The agent of a client host doesn't follow renewals. After a power failure,
// all hosts poll these records at the same time for longer than a lease, so it is only one request.
// The caller frees the views.
static int host_lease_read_records(struct host_lease *lease, struct record_view *own,
                                   struct record_view *peers, struct error *err)
{
    pthread_mutex_lock(&lease->lock);
    int r = record_view_copy_hosts(peers, &lease->peers, NULL);
    pthread_mutex_unlock(&lease->lock);
    auto_free struct record_key *keys = r ? NULL : calloc(3 + peers->host_count, sizeof(*keys));
    size_t count = 0;
    if (!keys)
        return error_set(err, ENOMEM, "out of memory");
    keys[count++] = record_key_of(RECORD_SETTINGS, "");
    keys[count++] = record_key_of(RECORD_HOST_STATUS, lease->host);
    keys[count++] = record_key_of(RECORD_RENEWAL, lease->host);
    for (size_t i = 0; i < peers->host_count; i++)
        if (strcmp(peers->hosts[i].name, lease->host) != 0)
            keys[count++] = record_key_of(RECORD_RENEWAL, peers->hosts[i].name);
    lease->registration.peers_read_at = clock_boottime_ns();
    r = record_client_read_some(&lease->records, keys, count, own, err);
    if (r)
        return r;
    for (size_t i = 0; i < peers->host_count; i++) {
        const struct host_entry *read = record_view_host(own, peers->hosts[i].name);
        peers->hosts[i].renewal = read ? read->renewal : (struct renewal_record){0};
    }
    return host_lease_take_settings(lease, &own->settings, err);
}

// Errors are ignored, because the next attempt to register repeats the announcement.
static void host_lease_announce_boot(struct host_lease *lease,
                                     const struct host_status_record *status,
                                     const struct renewal_record *last)
{
    struct record record;
    struct change change;
    struct error err;
    uint64_t revision;
    if (record_client_get(&lease->records, RECORD_HOST, lease->host, &record, &err))
        return;
    struct host_entry self = {.host = record.value.host, .status = *status, .renewal = *last};
    snprintf(self.name, sizeof(self.name), "%s", lease->host);
    if (renewal_announce_boot(&self, &change))
        record_client_commit(&lease->records, &change, &revision, &err);
    record_free(RECORD_HOST, &record.value);
}

// Reads this host's records into *self, and returns the result of renewal_register().
static int host_lease_plan_registration(struct host_lease *lease, bool was_leaving,
                                        struct host_entry *self, struct change *change,
                                        struct error *err)
{
    struct registration *registration = &lease->registration;
    __attribute__((cleanup(record_view_free))) struct record_view own = {0}, peers = {0};
    int r = host_lease_read_records(lease, &own, &peers, err);
    if (r)
        return r;
    const struct host_entry *entry = record_view_host(&own, lease->host);
    if (entry)
        *self = *entry;
    const struct host_status_record *status = &self->status;
    const struct renewal_record *last = &self->renewal;
    // The removal of the records decides whether a host has left. If the removal is still in
    // flight, either the removal or this registration is refused, because both compare the status.
    if (was_leaving && !status->mod) {
        atomic_store(&lease->leaves, HOST_HAS_LEFT);
        return error_set(err, ECANCELED, "this host is still leaving its cluster");
    }
    const bool needs_peers = renewal_needs_peers(registration, status, last, &lease->settings);
    registration->peers = needs_peers && peers.revision ? &peers : NULL;
    registration->sent = heartbeat_link_sent(&lease->link);
    r = renewal_register(registration, status, last, &lease->settings, clock_boottime_ns(), change,
                         err);
    registration->peers = NULL;
    if (r == -EAGAIN && needs_peers && !lease->client_host)
        host_lease_announce_boot(lease, status, last);
    return r;
}

static int do_register(struct host_lease *lease, struct error *err)
{
    struct registration *registration = &lease->registration;
    struct host_entry self = {0};
    struct host_status_record *status = &self.status;
    const struct renewal_record *last = &self.renewal;
    struct change change;
    uint64_t revision;
    const bool was_leaving = host_file_exists(lease->data, HOST_LEAVING_FILE);
    const int r = host_lease_plan_registration(lease, was_leaving, &self, &change, err);
    if (r < 0)
        return r == -ENOTUNIQ ? end_as_copy(lease, err) : r;
    if (!registration->start) {
        registration->start = host_starts_begin(&lease->starts, lease->data, last->start);
        registration->start_is_old = registration->start == last->start;
    }
    const uint64_t before = status->incarnation;
    if (r > 0) {
        if (!lease->client_host && host_lease_remove_client_flag(lease, &change, err))
            return -err->code;
        if (record_client_commit(&lease->records, &change, &revision, err) != CHANGE_COMMITTED)
            return error_set(err, EAGAIN,
                             "cannot register this host: the store didn't confirm the change");
        *status = change.puts[0].value.host_status;
        status->mod = revision;
    }
    if (was_leaving && host_file_remove(lease->data, HOST_LEAVING_FILE, err))
        log_warning("%s", err->message);
    log_info("registered as host '%s' (%s incarnation %lu)", lease->host,
             status->incarnation > before ? "new" : "same", status->incarnation);
    if (r > 0 && status->first == status->incarnation && lease->member)
        remove_replaced_members(lease);
    renewal_init(&lease->grant.renewal, registration, status, &lease->settings);
    // Carry `seen` over, so that hosts that could fence this host still can if it dies before
    // reading its first view. Ignore a renewal restored from a backup, whose `seen` is a revision
    // of the old store.
    if (last->seen < last->mod)
        lease->grant.renewal.seen = last->seen;
    host_lease_send_grant(lease);
    record_client_close(&lease->records); // the heartbeat has its own connection
    return 0;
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
    heartbeat_link_end(&lease->link);
    lease->grant = (struct heartbeat_grant){0};
    host_lease_publish(lease, "this host is leaving its cluster");
    if (atomic_load(&lease->leaves) != HOST_HAS_LEFT)
        return;
    // The thread's loop retries after a failure. Reading the revision only serves to connect.
    uint64_t revision;
    if (record_client_revision(&lease->records, &revision, &err)) {
        log_warning("cannot remove this host from the store: %s", err.message);
        return;
    }
    enum store_status status = store_admin_remove(lease->records.client, &lease->member, 1, &err);
    if (status == STORE_LAST_VOTER || status == STORE_LAST_MEMBER ||
        status == STORE_TOO_FEW_VOTERS) { // other members have left or died meanwhile
        log_error("cannot leave the cluster, so this host is no longer drained: %s", err.message);
        if (host_file_remove(lease->data, HOST_LEAVING_FILE, &err))
            log_error("%s", err.message);
        atomic_store(&lease->leaves, HOST_STAYS);
    } else if (status != STORE_OK && status != STORE_MEMBER_NOT_FOUND) {
        log_warning("cannot remove this host from the store: %s", err.message);
    } else if (host_file_write(lease->data, HOST_LEFT_FILE, "", &err)) {
        log_error("%s", err.message);
    }
}

// ---- the heartbeat ----

static bool host_lease_is_granted(const struct host_lease *lease)
{
    return lease->grant.renewal.incarnation && !lease->grant.renewal.over;
}

// The heartbeat reads no files. It gets the certificates at its start, and when they were renewed.
static void host_lease_send_certificates(struct host_lease *lease)
{
    const char *const paths[] = {lease->records.ca, lease->records.key, lease->records.certificate};
    const struct file_stamp stamp = file_stamp_read(lease->records.certificate);
    if (!lease->records.ca || !file_stamp_is_known(&stamp) ||
        file_stamp_equal(&stamp, &lease->sent_certificate))
        return;
    // The files may be half replaced. Then the heartbeat keeps the old certificates for now.
    struct tls_credentials *credentials = NULL;
    struct error err;
    if (tls_credentials_load(&credentials, tls_source(paths[2]), tls_source(paths[1]),
                             tls_source(paths[0]), &err))
        return;
    tls_credentials_free(credentials);
    for (int kind = HEARTBEAT_CA; kind <= HEARTBEAT_CERTIFICATE; kind++) {
        auto_close int fd = open(paths[kind - HEARTBEAT_CA], O_RDONLY | O_CLOEXEC);
        auto_free char *text = NULL;
        size_t length;
        if (fd < 0 || bounded_read(fd, PEM_LIMIT, &text, &length) ||
            heartbeat_link_set(&lease->link, kind, text, length, 0) < 0)
            return;
    }
    lease->sent_certificate = stamp;
}

static void host_lease_expect_report(struct host_lease *lease)
{
    const uint64_t now = clock_boottime_ns(), next_by = lease->link.report.next_by;
    lease->report_by = (next_by > now ? next_by : now) + GRACE_NS;
    lease->is_overdue = false;
}

static int host_lease_open_heartbeat(struct host_lease *lease, struct error *err)
{
    struct heartbeat_setup setup = {.client_host = lease->client_host, .in_etcd = lease->in_etcd};
    snprintf(setup.identity, sizeof(setup.identity), "%s", lease->identity);
    snprintf(setup.boot_id, sizeof(setup.boot_id), "%s", lease->boot_id);
    snprintf(setup.lock_id, sizeof(setup.lock_id), "%s", lease->lock_id);
    snprintf(setup.pid_ns, sizeof(setup.pid_ns), "%s", lease->pid_ns);
    if (lease->records.local)
        snprintf(setup.local, sizeof(setup.local), "%s", lease->records.local);
    else
        host_lease_set_members(lease, lease->records.addresses);
    if (lease->listen && !lease->client_host)
        confirmations_resolve(lease->listen, &setup.listen);
    int r = heartbeat_link_open(&lease->link, &setup, err);
    if (r)
        return r;
    if (sleeper_add(&lease->thread.sleeper, lease->link.fd)) {
        heartbeat_link_end(&lease->link);
        return error_set(err, ENOMEM, "out of memory");
    }
    // Send the inputs now, so that the heartbeat can connect to the store during the registration.
    // If it has exited, the next heartbeat_link_exchange() reports that.
    host_lease_send_certificates(lease);
    heartbeat_link_exchange(&lease->link);
    // A replacement heartbeat takes over the last deadline, so it works even while the store is
    // down.
    if (host_lease_is_granted(lease))
        host_lease_send_grant(lease);
    host_lease_expect_report(lease);
    return 0;
}

// Tells the heartbeat whether the agent is stuck. No agent gets on while the store is down, so only
// the time counts in which the store has accepted this host's renewals.
static void host_lease_report_health(struct host_lease *lease)
{
    const uint64_t now = clock_boottime_ns(), busy_since = atomic_load(&lease->agent_busy_since);
    const uint64_t patience = MAX(lease->settings.lease_ns, STALL_NS);
    const bool is_stuck = busy_since && now > busy_since + patience;
    const bool store_works = lease->renews_since && now > lease->renews_since + patience;
    const bool is_stalled = is_stuck && (store_works || lease->registration.is_stalled);
    if (is_stalled && !lease->registration.is_stalled)
        log_warning("the agent is hung or can't read the store, so no new machines will be placed "
                    "on this host");
    lease->registration.is_stalled = is_stalled;
    atomic_store(&lease->link.page->stalled, is_stalled);
    atomic_store(&lease->link.page->disk_full,
                 atomic_load(&lease->disk_full) || atomic_load(&lease->data_full));
}

static void host_lease_take_report(struct host_lease *lease)
{
    const struct heartbeat_report *report = &lease->link.report;
    const struct renewal *new = &report->renewal, *old = &lease->grant.renewal;
    host_lease_expect_report(lease);
    if (report->listen_error && report->listen_error != lease->listen_error)
        log_warning("cannot listen on %s (UDP), so the heartbeat won't confirm other hosts in "
                    "failsafe mode: %s",
                    lease->listen, strerror(report->listen_error));
    lease->listen_error = report->listen_error;
    if (!host_lease_is_granted(lease) || report->grant != lease->grant.number)
        return;
    if (new->over)
        log_warning("%s; registering again",
                    report->trouble[0]
                        ? report->trouble
                        : "this host was fenced, or another process renewed its lease");
    if (new->is_confirmed && !old->is_confirmed)
        log_warning("the store isn't responding, but machines keep running because every possible "
                    "failover host confirmed this host");
    if (lease->route && report->member[0] && new->renewed != old->renewed)
        store_route_set(lease->route, report->member, new->times.deadline_ns);
    if (report->misses_socket) // tell the agent, whose idle poll could come after the deadline
        atomic_store(&lease->misses_socket, true);
    if (!new->record_mod)
        lease->renews_since = 0;
    else if (!lease->renews_since)
        lease->renews_since = clock_boottime_ns();
    lease->grant.renewal = *new;
    host_lease_publish(lease, report->trouble);
}

// A report can be late because the whole computer was suspended. So the heartbeat counts as hung
// only after a second grace period.
static bool host_lease_heartbeat_hangs(struct host_lease *lease)
{
    const uint64_t now = clock_boottime_ns();
    const bool was_overdue = lease->is_overdue;
    if (now < lease->report_by)
        return false;
    lease->report_by = now + GRACE_NS;
    lease->is_overdue = true;
    return was_overdue && lease->runtime_dir;
}

// A heartbeat is upgraded just after a renewal, when ferryd knows all that the new process needs.
static bool host_lease_may_upgrade_heartbeat(struct host_lease *lease)
{
    return lease->link.is_outdated && lease->grant.renewal.record_mod &&
           heartbeat_link_has(&lease->link, HEARTBEAT_TARGETS) &&
           heartbeat_link_has(&lease->link, HEARTBEAT_VIEW);
}

static void host_lease_supervise(struct host_lease *lease)
{
    host_lease_send_certificates(lease);
    if (lease->records.clock_offset)
        atomic_store(&lease->link.page->clock_offset, atomic_load(lease->records.clock_offset));
    host_lease_report_health(lease);
    const int reports = heartbeat_link_exchange(&lease->link);
    if (reports)
        host_lease_take_report(lease);
    if (reports < 0 || atomic_load(&lease->is_abandoned))
        log_warning("the heartbeat process exited");
    else if (host_lease_heartbeat_hangs(lease))
        log_warning("the heartbeat process is hung; restarting it");
    else if (reports && host_lease_may_upgrade_heartbeat(lease))
        log_info("restarting the heartbeat process with the new version");
    else
        return;
    heartbeat_link_end(&lease->link);
}

// ---- the thread ----

static bool host_lease_has_work(const struct host_lease *lease)
{
    return lease->link.fd < 0 || !host_lease_is_granted(lease) ||
           atomic_load(&lease->leaves) != HOST_STAYS;
}

static void host_lease_work(struct host_lease *lease)
{
    struct error err = {0};
    learn_addresses(lease);
    if (atomic_load(&lease->leaves) != HOST_STAYS) {
        agent_host_lease_leave(lease);
        return;
    }
    if (atomic_load(&lease->is_abandoned))
        return;
    int r = lease->link.fd < 0 ? host_lease_open_heartbeat(lease, &err) : 0;
    if (!r && !host_lease_is_granted(lease))
        r = do_register(lease, &err);
    if (r == -ESTALE)
        atomic_store(&lease->is_abandoned, true);
    if (!r || !err.message[0])
        return;
    char trouble[RECORD_TEXT_SIZE];
    // Shortening the advice could drop its safety condition, so only the log includes it.
    const char *end = strstr(err.message, HOST_COPY_ADVICE) ?: strchr(err.message, 0);
    message_format(trouble, sizeof(trouble), "%.*s", (int)(end - err.message), err.message);
    if (strcmp(lease->trouble, trouble) != 0)
        log_warning("this host isn't registered: %s", err.message);
    host_lease_publish(lease, trouble);
}

static void *host_lease_main(void *opaque)
{
    struct host_lease *lease = opaque;
    while (!atomic_load(&lease->thread.stop)) {
        if (host_lease_has_work(lease) && clock_boottime_ns() >= lease->try_at) {
            lease->try_at = clock_boottime_ns() + settings_pace_ns(&lease->settings);
            host_lease_work(lease);
        }
        if (lease->link.fd >= 0)
            host_lease_supervise(lease);
        sleeper_sleep(&lease->thread.sleeper,
                      host_lease_has_work(lease) ? lease->try_at : lease->report_by);
    }
    return NULL;
}

int host_lease_start(struct host_lease *lease, struct error *err)
{
    pthread_mutex_init(&lease->lock, NULL);
    pthread_cond_init(&lease->published_self, NULL);
    lease->records.timeout_ns = settings_renewal_timeout_ns(&lease->settings);
    if (lease->records.client)
        store_client_set_timeout(lease->records.client, lease->records.timeout_ns);
    heartbeat_link_init(&lease->link, lease->data, lease->runtime_dir);
    host_starts_read(&lease->starts, lease->data);
    lease->registration = (struct registration){.host = lease->host,
                                                .identity = lease->identity,
                                                .boot_id = lease->boot_id,
                                                .starts = lease->starts.numbers,
                                                .start_count = HOST_STARTS,
                                                .client_host = lease->client_host,
                                                .alone = lease->alone};
    memcpy(lease->registration.lock_id, lease->lock_id, sizeof(lease->lock_id));
    lease->failsafe.in_etcd = lease->in_etcd;
    return sleeping_thread_start(&lease->thread, host_lease_main, lease, "the lease thread", err);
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
    if (lease->link.fd >= 0) // the agent may have started a machine in its last step
        heartbeat_link_exchange(&lease->link);
    heartbeat_link_free(&lease->link);
    record_client_close(&lease->records);
    failsafe_free(&lease->failsafe);
    record_view_free(&lease->peers);
    pthread_mutex_destroy(&lease->lock);
}

void host_lease_leave(struct host_lease *lease, enum host_leaves leaves)
{
    atomic_store(&lease->leaves, leaves);
    if (leaves == HOST_LEAVES)
        sleeper_wake(&lease->thread.sleeper);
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
    if (lease->starts_until && self->deadline > lease->starts_until)
        self->deadline = lease->starts_until;
    memcpy(trouble, lease->trouble, RECORD_TEXT_SIZE);
    pthread_mutex_unlock(&lease->lock);
}

// ---- what the agent passes to the heartbeat ----

static int host_lease_set_input(struct host_lease *lease, enum heartbeat_input kind,
                                const void *bytes, size_t size, size_t ignored)
{
    int r = heartbeat_link_set(&lease->link, kind, bytes, size, ignored);
    if (r > 0)
        sleeper_wake(&lease->thread.sleeper);
    return r < 0 ? r : 0;
}

int host_lease_set_targets(struct host_lease *lease, const struct lease_target *targets,
                           size_t count, bool has_machines)
{
    const size_t size = sizeof(struct heartbeat_targets) + count * sizeof(*targets);
    auto_free struct heartbeat_targets *input = calloc(1, size);
    if (!input)
        return -ENOMEM;
    input->has_machines = has_machines;
    input->count = count;
    if (count)
        memcpy(input->targets, targets, count * sizeof(*targets));
    return host_lease_set_input(lease, HEARTBEAT_TARGETS, input, size, 0);
}

void host_lease_set_members(struct host_lease *lease, const char *addresses)
{
    pthread_mutex_lock(&lease->lock);
    snprintf(lease->learned, sizeof(lease->learned), "%s", addresses);
    pthread_mutex_unlock(&lease->lock);
    host_lease_set_input(lease, HEARTBEAT_MEMBERS, addresses, strlen(addresses), 0);
}

// Copies a host's heartbeat key only if it belongs to `incarnation`. An earlier incarnation may
// still run on another computer, and a rebooted host must not answer in its name.
static void host_lease_copy_key(const struct host_entry *entry, uint64_t incarnation,
                                char key[HEARTBEAT_KEY_SIZE])
{
    if (strtoull(entry->host.heartbeat_key, NULL, 10) == incarnation)
        snprintf(key, HEARTBEAT_KEY_SIZE, "%s", entry->host.heartbeat_key);
}

// Lists the other hosts for the heartbeat. The peers of `failsafe` are in the order of the view. A
// client host is never asked for confirmations, so its list omits other client hosts.
static void host_lease_describe_hosts(const struct host_lease *lease,
                                      const struct record_view *view, struct heartbeat_view *input)
{
    const struct failsafe *failsafe = &lease->failsafe;
    for (size_t i = 0, peers = 0; i < view->host_count; i++) {
        const struct host_entry *entry = &view->hosts[i];
        const bool is_self = strcmp(entry->name, lease->host) == 0;
        const bool is_peer =
            peers < failsafe->count && strcmp(failsafe->peers[peers].host, entry->name) == 0;
        if (is_self) {
            host_lease_copy_key(entry, failsafe->incarnation, input->key);
            snprintf(input->boot_id, sizeof(input->boot_id), "%s", entry->status.boot_id);
        }
        if (is_self || (lease->client_host && entry->host.client))
            continue;
        struct heartbeat_host *host = &input->hosts[input->count++];
        snprintf(host->name, sizeof(host->name), "%s", entry->name);
        host->least_incarnation = failsafe_least_incarnation(&entry->status);
        if (host->least_incarnation == entry->status.incarnation)
            snprintf(host->boot_id, sizeof(host->boot_id), "%s", entry->status.boot_id);
        if (!is_peer)
            continue;
        peers++;
        host->status_mod = entry->status.mod;
        host_lease_copy_key(entry, entry->status.incarnation, host->key);
        snprintf(host->address, sizeof(host->address), "%s", entry->host.address);
    }
}

// If out of memory, the heartbeat keeps its last view, which is safe. The caller holds the lock.
static void host_lease_send_view(struct host_lease *lease, const struct record_view *view)
{
    struct failsafe *failsafe = &lease->failsafe;
    auto_free struct heartbeat_view *input =
        calloc(1, sizeof(*input) + view->host_count * sizeof(*input->hosts));
    if (!input || failsafe_learn(failsafe, view, lease->host, lease->self.incarnation) ||
        failsafe->seen != view->revision)
        return;
    input->seen = failsafe->seen;
    input->incarnation = failsafe->incarnation;
    input->members_mod = failsafe->members_mod;
    input->times = lease_times_of(&view->settings);
    input->failsafe = failsafe->on;
    snprintf(input->store, sizeof(input->store), "%s", failsafe->store);
    host_lease_describe_hosts(lease, view, input);
    host_lease_set_input(lease, HEARTBEAT_VIEW, input,
                         sizeof(*input) + input->count * sizeof(*input->hosts),
                         sizeof(input->seen));
}

// If out of memory, the peers stay unknown. The caller holds the lock.
static void host_lease_note_peers(struct host_lease *lease, const struct record_view *view)
{
    int r = 0;
    record_view_clear(&lease->peers);
    for (size_t i = 0; i < view->host_count && !r; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (host->host.client || !host->status.mod || host->status.fenced)
            continue;
        r = record_view_add(&lease->peers,
                            &(struct record){.key = record_key_of(RECORD_HOST_STATUS, host->name),
                                             .value.host_status = host->status});
        struct record about = {.key = record_key_of(RECORD_HOST, host->name),
                               .value.host = host->host};
        about.value.host.facts = about.value.host.storage = NULL;
        if (!r)
            r = record_view_add(&lease->peers, &about);
    }
    lease->peers.revision = r ? 0 : view->revision;
}

void host_lease_learn(struct host_lease *lease, const struct record_view *view, uint64_t read_at)
{
    pthread_mutex_lock(&lease->lock);
    // The heartbeat can't verify a start that it doesn't know yet, and etcd may lose that start
    // while ferryd hangs. So the first deadline of a machine counts from this read at the latest.
    if (lease->in_etcd)
        lease->starts_until = read_at + view->settings.deadline_ns;
    if (!lease->self.incarnation)
        host_lease_note_peers(lease, view);
    else if (view->revision >= lease->least_seen)
        host_lease_send_view(lease, view);
    pthread_mutex_unlock(&lease->lock);
}

bool host_lease_is_confirmed(struct host_lease *lease)
{
    pthread_mutex_lock(&lease->lock);
    bool confirmed = lease->confirmed && clock_boottime_ns() < lease->self.deadline;
    pthread_mutex_unlock(&lease->lock);
    return confirmed;
}
