// Many client hosts without machines, in one process. Each joins the cluster, renews its lease,
// follows the records and polls the leader. It does so with ferryd's code, and with a certificate
// and connections of its own.
//
//   simulated_hosts DIRECTORY FIRST COUNT BOOT-ID ADDRESSES TLS-DIRECTORY
//
// The hosts have the numbers from FIRST on, and keep their data in DIRECTORY. TLS-DIRECTORY is that
// of a member, and is needed for tokens. Prints a line when all have their leases and the records,
// and then runs until it is killed. All hosts start at once.
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "cluster/agent/host_lease.h"
#include "cluster/records/shared_view.h"
#include "ferryd/client_host_poll.h"
#include "store/client/store_admin.h"

enum { BUSY_MS = 200, POLL_MS = 1000 }; // as in ferryd
enum { FILE_SIZE = 512, JOINS_AT_ONCE = 15 };

struct simulated_tls {
    char certificate[FILE_SIZE], key[FILE_SIZE], ca[FILE_SIZE];
};

struct simulated_host {
    char name[32], data[FILE_SIZE / 2], identity[UUID_TEXT_SIZE];
    struct simulated_tls tls;
    struct member_options options;
    struct record_client records;
    struct client_host_poll poll;
    struct shared_view shared;
    struct host_lease lease;
    pthread_t thread;
    atomic_bool has_view;
};

// ---- in place of the decoding ----

// One process can't hold a thousand views. So the hosts receive all records, but drop those of
// hosts and machines. The linker leads the calls here.
// NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp)
__typeof__(record_decode) __real_record_decode, __wrap_record_decode;
__typeof__(record_view_add) __real_record_view_add, __wrap_record_view_add;

static _Thread_local bool skips; // this thread keeps a view

int __wrap_record_decode(enum record_kind kind, struct store_bytes bytes, union record_value *value,
                         struct error *err)
{
    return skips && kind != RECORD_SETTINGS ? 0 : __real_record_decode(kind, bytes, value, err);
}

int __wrap_record_view_add(struct record_view *view, struct record *record)
{
    skips = true; // the settings come first
    return record->key.kind == RECORD_SETTINGS ? __real_record_view_add(view, record) : 0;
}
// NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp)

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
        (struct host_record){.client = true, .cpus = 4, .memory = 1 << 30};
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
    host->records = simulated_records(&host->tls, tls, member->local);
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
    return r ? r : client_host_file_load(&host->poll.file, host->data, err);
}

// Polls the leader, and waits until the next poll is due.
static void simulated_poll(struct client_host_poll *asking)
{
    client_host_poll(asking);
    if (asking->has_lists)
        asking->known = asking->lists.sum;
    usleep(POLL_MS * 1000);
    if (asking->awaits)
        poll(&(struct pollfd){.fd = store_client_descriptor(asking->client), .events = POLLIN}, 1,
             CLIENT_HOST_IDLE_SECONDS * 1000 - POLL_MS);
}

// Does what the main thread and the agent of an idle ferryd do.
static void *simulated_main(void *opaque)
{
    struct simulated_host *host = opaque;
    struct record_client own = host->records;
    for (;;) {
        struct record_view view = {0};
        struct error err;
        host->has_view = shared_view_begin(&host->shared, &own, &view, &err) == 0;
        if (host->has_view) {
            shared_view_end(&host->shared);
            simulated_poll(&host->poll);
        } else {
            usleep(BUSY_MS * 1000);
        }
    }
    return NULL;
}

static int simulated_start(struct simulated_host *host, const char *boot_id,
                           const struct settings_record *settings, struct error *err)
{
    struct record_client viewing = host->records;
    viewing.without_renewals = true;
    host->lease = (struct host_lease){.host = host->name,
                                      .identity = host->identity,
                                      .boot_id = boot_id,
                                      .data = host->data,
                                      .address = host->options.listen_client[0],
                                      .records = host->records,
                                      .settings = *settings};
    int r = shared_view_start(&host->shared, &viewing, err);
    if (!r)
        r = host_lease_start(&host->lease, err);
    if (!r && pthread_create(&host->thread, NULL, simulated_main, host))
        r = error_set(err, EAGAIN, "no thread");
    return r;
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

static bool simulated_has_lease(struct simulated_host *host)
{
    char trouble[RECORD_TEXT_SIZE];
    struct agent_self self;
    host_lease_self(&host->lease, &self, trouble);
    return self.incarnation && !self.over && clock_boottime_ns() < self.deadline;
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
            leases += simulated_has_lease(&hosts[i]);
            views += hosts[i].has_view;
        }
        fprintf(stderr, "after %lu s, %u hosts have a lease, and %u the records\n",
                (clock_monotonic_ns() - began) / NSEC_PER_SEC, leases, views);
    }
    printf("%u hosts have a lease after %lu s, and the records after %lu s\n", count,
           (leased - began) / NSEC_PER_SEC, (clock_monotonic_ns() - began) / NSEC_PER_SEC);
    fflush(stdout);
}

int main(int argc, char **argv)
{
    struct simulated_tls tls;
    struct record settings;
    struct rlimit files;
    struct error err = {0};
    if (argc != 7 || getrlimit(RLIMIT_NOFILE, &files)) {
        fprintf(stderr,
                "usage: simulated_hosts DIRECTORY FIRST COUNT BOOT-ID ADDRESSES TLS-DIRECTORY\n");
        return 2;
    }
    signal(SIGPIPE, SIG_IGN);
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
    simulated_join_all(&(struct simulated_joins){hosts, argv[1], &member, first, count, 0});
    simulated_start_all(hosts, count, argv[4], &settings.value.settings);
    for (;;)
        pause();
}
