// Many client hosts in one process. Each joins the cluster, renews its lease, follows its part of
// the records, polls the leader, and commits the starts of its machines. It does so with ferryd's
// code, and with a certificate and connections of its own. Only the machines have no processes.
//
//   simulated_hosts DIRECTORY FIRST COUNT BOOT-ID ADDRESSES TLS-DIRECTORY
//
// The hosts have the numbers from FIRST on, and keep their data in DIRECTORY. TLS-DIRECTORY is that
// of a member, and is needed for tokens. Prints a line when all have their leases and the records,
// and then runs until it is killed. All hosts start at the same time. After SIGUSR1 it prints a
// line about the deadlines since the line before.
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/array.h"
#include "base/clock.h"
#include "cluster/agent/host_lease.h"
#include "cluster/records/shared_view.h"
#include "cluster/store/client/store_admin.h"
#include "programs/ferryd/client_host_poll.h"

enum { BUSY_MS = 200, UNREGISTERED_MS = 4000, IDLE_MS = 30000, POLL_MS = 1000 }; // as in ferryd
enum { FILE_SIZE = 512, JOINS_AT_ONCE = 15 };

struct simulated_tls {
    char certificate[FILE_SIZE], key[FILE_SIZE], ca[FILE_SIZE];
};

struct simulated_machine {
    char uuid[UUID_TEXT_SIZE];
    struct agent_machine agent;
    struct local_view local;
};

struct simulated_host {
    char name[32], data[FILE_SIZE / 2], identity[UUID_TEXT_SIZE];
    char members[FILE_SIZE]; // their addresses
    struct simulated_tls tls;
    struct member_options options;
    struct record_client records;
    struct client_host_poll poll;
    struct shared_view shared;
    struct host_lease lease;
    struct store_route route;
    atomic_bool has_view;
    bool lapsed; // its deadline has passed since the last line
    // Of its agent.
    bool is_unregistered;
    struct record_client agent;
    struct sleeper sleeper;
    struct record_view view;
    struct simulated_machine *machines;
    size_t machine_count, machine_capacity;
};

// ---- the agent ----

// Until the deadline of the host's machines. 0: it has no lease.
static uint64_t simulated_time_left_ns(struct simulated_host *host)
{
    char trouble[RECORD_TEXT_SIZE];
    struct agent_self self;
    host_lease_self(&host->lease, &self, trouble);
    uint64_t now = clock_boottime_ns();
    return self.incarnation && !self.over && now < self.deadline ? self.deadline - now : 0;
}

static struct simulated_machine *simulated_machine_of(struct simulated_host *host, const char *uuid)
{
    for (size_t i = 0; i < host->machine_count; i++)
        if (strcmp(host->machines[i].uuid, uuid) == 0)
            return &host->machines[i];
    if (array_reserve(host->machines, host->machine_count, host->machine_capacity))
        abort();
    struct simulated_machine *machine = &host->machines[host->machine_count++];
    *machine = (struct simulated_machine){0};
    memcpy(machine->uuid, uuid, UUID_TEXT_SIZE);
    return machine;
}

static enum change_outcome simulated_commit(struct simulated_host *host,
                                            const struct change *change)
{
    struct error err;
    uint64_t revision;
    enum change_outcome outcome = record_client_commit(&host->agent, change, &revision, &err);
    if (outcome == CHANGE_COMMITTED && record_view_apply(&host->view, change, revision))
        abort();
    return outcome;
}

// Returns true if the record has this state already.
static bool simulated_report(struct simulated_host *host, const struct machine_entry *entry,
                             const char *text)
{
    struct change change;
    if (strcmp(entry->state.state, text) == 0 && strcmp(entry->state.host, host->name) == 0)
        return true;
    change_clear(&change);
    change_compare(&change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct state_record *state = &change_put(&change, RECORD_STATE, entry->uuid)->state;
    snprintf(state->state, sizeof(state->state), "%s", text);
    snprintf(state->host, sizeof(state->host), "%s", host->name);
    simulated_commit(host, &change);
    return false;
}

// As agent_driver_step_machine(). A guest runs in the poll after its start. Returns true if nothing
// is left to do.
static bool simulated_step(struct simulated_host *host, const struct machine_entry *entry)
{
    struct simulated_machine *machine = simulated_machine_of(host, entry->uuid);
    enum agent_action action = AGENT_COMMIT;
    char trouble[RECORD_TEXT_SIZE];
    struct agent_self self;
    struct change change;
    machine->local.ran = machine->local.process == LOCAL_LIVE;
    while (action == AGENT_COMMIT) {
        host_lease_self(&host->lease, &self, trouble);
        host->view.time_ms = record_client_time_ms(&host->agent);
        action = agent_machine_step(&self, &host->view, entry, &machine->local, &machine->agent,
                                    clock_boottime_ns(), &change);
        if (action != AGENT_COMMIT)
            break;
        enum change_outcome outcome = simulated_commit(host, &change);
        agent_machine_outcome(&machine->agent, outcome);
        if (outcome != CHANGE_COMMITTED)
            return false;
    }
    if (action == AGENT_SPAWN) {
        machine->local =
            (struct local_view){.process = LOCAL_LIVE, .epoch = machine->agent.to_start};
        agent_machine_started(&machine->agent, clock_boottime_ns());
    } else if (action == AGENT_DESTROY || action == AGENT_SHUT_DOWN) {
        machine->local.process = LOCAL_NONE;
    }
    if (self.over || entry->owner.incarnation != self.incarnation ||
        strcmp(entry->owner.host, host->name) != 0)
        return action == AGENT_WAIT;
    return simulated_report(host, entry, machine->local.ran ? "running" : "starting") &&
           action == AGENT_WAIT && machine->local.ran;
}

// As agent_poll(). Returns true if nothing is left to do.
static bool simulated_agent_poll(struct simulated_host *host)
{
    struct record_view part = host->view;
    struct error err;
    host->is_unregistered = false;
    if (shared_view_begin_filtered(&host->shared, &host->agent, &part, &err))
        return false;
    record_view_clear(&host->view);
    int r = record_view_copy_hosts(&host->view, &part, host->name);
    for (size_t i = 0; i < part.machine_count && !r; i++)
        r = record_view_copy_machine(&host->view, &part.machines[i]);
    shared_view_end(&host->shared);
    if (r)
        abort();
    host->has_view = true;
    host_lease_learn(&host->lease, &host->view, 0);
    bool settled = true;
    host->is_unregistered = !simulated_time_left_ns(host);
    if (host->is_unregistered)
        return false;
    for (size_t i = 0; i < host->view.machine_count; i++)
        settled &= simulated_step(host, &host->view.machines[i]);
    return settled;
}

static void *simulated_agent_main(void *opaque)
{
    struct simulated_host *host = opaque;
    for (;;) {
        uint64_t pause_ms = simulated_agent_poll(host) ? IDLE_MS : BUSY_MS;
        if (host->is_unregistered)
            pause_ms = UNREGISTERED_MS;
        sleeper_await_changes(&host->sleeper, clock_boottime_ns() + pause_ms * NSEC_PER_MSEC);
    }
    return NULL;
}

// ---- a host ----

static struct record_client simulated_records(struct simulated_tls *tls, const char *directory,
                                              const char *addresses)
{
    snprintf(tls->certificate, FILE_SIZE, "%s/host.pem", directory);
    snprintf(tls->key, FILE_SIZE, "%s/host.key", directory);
    snprintf(tls->ca, FILE_SIZE, "%s/ca.pem", directory);
    return (struct record_client){.local = addresses,
                                  .certificate = tls->certificate,
                                  .key = tls->key,
                                  .ca = tls->ca,
                                  .timeout_ns = 2 * NSEC_PER_SEC};
}

static int simulated_join(struct simulated_host *host, struct record_client *member,
                          struct error *err)
{
    char token[STORE_TOKEN_SIZE], join[FILE_SIZE];
    struct member_options options = host->options;
    struct change change;
    uint64_t revision;
    change_clear(&change);
    change_put(&change, RECORD_HOST, host->name)->host =
        (struct host_record){.client = true, .cpus = 4, .memory = UINT64_C(16) << 30};
    enum store_status status =
        record_client_revision(member, &revision, err)
            ? STORE_UNKNOWN
            : store_admin_token(member->client, 3600, member->ca, token, err);
    if (status != STORE_OK)
        return error_set(err, EAGAIN, "no token: %s", store_status_text(status));
    snprintf(join, sizeof(join), "%s@%.*s", token, (int)strcspn(member->local, ","), member->local);
    options.join = join;
    int r = member_prepare(&options, err);
    if (!r && record_client_commit(member, &change, &revision, err) != CHANGE_COMMITTED)
        r = error_prefix(err, "its record");
    return r;
}

static int simulated_prepare(struct simulated_host *host, const char *directory, unsigned number,
                             struct record_client *member, struct error *err)
{
    char tls[FILE_SIZE - 16];
    struct member_options *o = &host->options;
    snprintf(host->name, sizeof(host->name), "simulated%u", number);
    snprintf(host->data, sizeof(host->data), "%s/%u", directory, number);
    snprintf(host->identity, sizeof(host->identity), "00000000-0000-4000-8000-%012x", number);
    snprintf(tls, sizeof(tls), "%s/tls", host->data);
    host->records = simulated_records(&host->tls, tls, host->members);
    member_options_default(o);
    o->directory = host->data;
    o->name = host->name;
    o->listen_client[o->listen_client_count++] = "192.0.2.1:7001";
    o->desired_role = DESIRED_ROLE_CLIENT;
    o->own_tls = true;
    int r = client_host_file_exists(host->data) ? 0 : simulated_join(host, member, err);
    o->tls_certificate = host->tls.certificate;
    o->tls_key = host->tls.key;
    o->tls_ca = host->tls.ca;
    host->poll.options = o;
    if (!r)
        r = client_host_file_load(&host->poll.file, host->data, err);
    // The last known leader comes first, as for the proxy of a ferryd.
    for (unsigned i = 0; !r && i < host->poll.file.count; i++) {
        size_t used = strlen(host->members);
        snprintf(host->members + used, sizeof(host->members) - used, "%s%s", i ? "," : "",
                 host->poll.file.members[i]);
    }
    return r;
}

// Polls the leader, as the main thread of an idle ferryd does.
static void *simulated_poll_main(void *opaque)
{
    struct client_host_poll *asking = opaque;
    for (;;) {
        client_host_poll(asking);
        if (asking->has_lists)
            asking->known = asking->lists.sum;
        usleep(POLL_MS * 1000);
        if (asking->awaits)
            poll(&(struct pollfd){.fd = store_client_descriptor(asking->client), .events = POLLIN},
                 1, CLIENT_HOST_IDLE_SECONDS * 1000 - POLL_MS);
    }
    return NULL;
}

// Real hosts have CPUs of their own. So their thousands of threads must not take the members' time,
// and a lease must not wait for the handshakes of other hosts. A new thread inherits the niceness.
enum { NICENESS_OF_LEASES = 0, NICENESS_OF_OTHERS = 19 };
static void simulated_set_niceness(int niceness)
{
    if (setpriority(PRIO_PROCESS, (id_t)gettid(), niceness))
        abort();
}

static int simulated_start(struct simulated_host *host, const char *boot_id,
                           const struct settings_record *settings, struct error *err)
{
    struct record_client viewing = host->records;
    pthread_t thread;
    viewing.without_renewals = true;
    host->agent = host->records;
    viewing.route = host->agent.route = host->poll.route = &host->route;
    host->shared.host = host->name;
    host->lease = (struct host_lease){.host = host->name,
                                      .identity = host->identity,
                                      .boot_id = boot_id,
                                      .data = host->data,
                                      .address = host->options.listen_client[0],
                                      .client_host = true,
                                      .route = &host->route,
                                      .records = host->records,
                                      .settings = *settings};
    int r = host_lease_start(&host->lease, err);
    simulated_set_niceness(NICENESS_OF_OTHERS);
    if (!r)
        r = shared_view_start(&host->shared, &viewing, err);
    if (!r)
        r = sleeper_open(&host->sleeper, err);
    if (r)
        return r;
    host_lease_set_agent(&host->lease, &host->sleeper);
    shared_view_set_follower(&host->shared, FOLLOWS_HOST, &host->sleeper);
    if (pthread_create(&thread, NULL, simulated_agent_main, host) ||
        pthread_create(&thread, NULL, simulated_poll_main, &host->poll))
        return error_set(err, EAGAIN, "no thread");
    simulated_set_niceness(NICENESS_OF_LEASES);
    return 0;
}

// ---- all of them ----

static void simulated_fail(const struct error *err)
{
    fprintf(stderr, "simulated_hosts: %s\n", err->message);
    _exit(1);
}

// A join mostly waits for disks, so several threads do that.
struct simulated_joins {
    struct simulated_host *hosts;
    const char *directory;
    const struct record_client *member;
    unsigned first, count;
    atomic_uint next;
};

static void *simulated_join_main(void *opaque)
{
    struct simulated_joins *joins = opaque;
    struct record_client member = *joins->member;
    struct error err = {0};
    for (unsigned i; (i = joins->next++) < joins->count;)
        if (simulated_prepare(&joins->hosts[i], joins->directory, joins->first + i, &member, &err))
            simulated_fail(&err);
    record_client_close(&member);
    return NULL;
}

static void simulated_join_all(struct simulated_joins *joins)
{
    pthread_t threads[JOINS_AT_ONCE];
    unsigned count = 0;
    while (count < JOINS_AT_ONCE &&
           !pthread_create(&threads[count], NULL, simulated_join_main, joins))
        count++;
    simulated_join_main(joins);
    while (count)
        pthread_join(threads[--count], NULL);
}

// Waits until all hosts have a lease and the records.
static void simulated_start_all(struct simulated_host *hosts, unsigned count, const char *boot_id,
                                const struct settings_record *settings)
{
    uint64_t began = clock_monotonic_ns(), leased = began;
    struct error err = {0};
    for (unsigned i = 0; i < count; i++)
        if (simulated_start(&hosts[i], boot_id, settings, &err))
            simulated_fail(&err);
    for (unsigned leases = 0, views = 0; leases < count || views < count;) {
        usleep(500000);
        if (leases < count)
            leased = clock_monotonic_ns();
        leases = views = 0;
        for (unsigned i = 0; i < count; i++) {
            leases += simulated_time_left_ns(&hosts[i]) > 0;
            views += hosts[i].has_view;
        }
        fprintf(stderr, "after %lu s, %u hosts have a lease, and %u the records\n",
                (clock_monotonic_ns() - began) / NSEC_PER_SEC, leases, views);
    }
    printf("%u hosts have a lease after %lu s, and the records after %lu s\n", count,
           (leased - began) / NSEC_PER_SEC, (clock_monotonic_ns() - began) / NSEC_PER_SEC);
    fflush(stdout);
}

// Watches the deadlines, and prints what has become of them after each signal.
static void simulated_observe(struct simulated_host *hosts, unsigned count, const sigset_t *signals)
{
    uint64_t least = UINT64_MAX;
    for (unsigned lapsed = 0;;) {
        bool asked = sigtimedwait(signals, NULL, &(struct timespec){.tv_nsec = 250000000}) > 0;
        for (unsigned i = 0; i < count; i++) {
            uint64_t left = simulated_time_left_ns(&hosts[i]);
            least = left < least ? left : least;
            lapsed += !left && !hosts[i].lapsed;
            hosts[i].lapsed = !asked && (hosts[i].lapsed || !left);
        }
        if (!asked)
            continue;
        printf("%u of %u hosts have missed their deadline; the closest one was %lu ms before it\n",
               lapsed, count, least / NSEC_PER_MSEC);
        fflush(stdout);
        least = UINT64_MAX;
        lapsed = 0;
    }
}

int main(int argc, char **argv)
{
    struct simulated_tls tls;
    struct record settings;
    struct rlimit files;
    sigset_t signals;
    struct error err = {0};
    if (argc != 7 || getrlimit(RLIMIT_NOFILE, &files)) {
        fprintf(stderr,
                "usage: simulated_hosts DIRECTORY FIRST COUNT BOOT-ID ADDRESSES TLS-DIRECTORY\n");
        return 2;
    }
    signal(SIGPIPE, SIG_IGN);
    sigemptyset(&signals);
    sigaddset(&signals, SIGUSR1);
    sigprocmask(SIG_BLOCK, &signals, NULL);
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);
    mkdir(argv[1], 0700);
    unsigned first = (unsigned)strtoul(argv[2], NULL, 10);
    unsigned count = (unsigned)strtoul(argv[3], NULL, 10);
    struct record_client member = simulated_records(&tls, argv[6], argv[5]);
    member.timeout_ns = 30 * NSEC_PER_SEC;
    struct simulated_host *hosts = calloc(count, sizeof(*hosts));
    int r = hosts ? record_client_get(&member, RECORD_SETTINGS, "", &settings, &err)
                  : error_set(&err, ENOMEM, "out of memory");
    if (r)
        simulated_fail(&err);
    record_client_close(&member);
    simulated_set_niceness(NICENESS_OF_LEASES);
    simulated_join_all(&(struct simulated_joins){hosts, argv[1], &member, first, count, 0});
    simulated_start_all(hosts, count, argv[4], &settings.value.settings);
    simulated_observe(hosts, count, &signals);
}
