// The thread for a host's lease (cluster/agent/host_lease.h) and its heartbeat, with a real store,
// another host and the control socket of a machine: which deadlines reach the machine, and when the
// host must register again.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "cluster/agent/host_lease.h"
#include "cluster/heartbeat/confirmations.h"
#include "cluster/records/host_directory.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/store_server.h"

#define UUID "6a0e4d6e-3a51-4a5a-9a7f-2b7c3c1d5e01"
#define MS   NSEC_PER_MSEC

static struct store_server server;
static struct host_lease lease;
static int machine;      // its control socket
static FILE *connection; // the connection there
static json_int_t epoch; // that of the last deadline there

static void prepare(void)
{
    union record_value settings = {0};
    struct error err;
    char path[LOCAL_SOCKET_PATH_LIMIT];
    store_server_start(&server);
    settings_default(&settings.settings);
    settings.settings.generation = 3;
    settings.settings.deadline_ns = 900 * MS;
    settings.settings.lease_ns = 1500 * MS;
    settings.settings.renew_ns = 100 * MS;
    store_server_put(&server, RECORD_SETTINGS, "", &settings);
    snprintf(path, sizeof(path), "%s/control", server.directory);
    machine = local_socket_listen(path, &err);
    ck_assert_int_ge(machine, 0);
    ck_assert_int_eq(fcntl(machine, F_SETFL, 0), 0); // wait for connections
    connection = NULL;
    lease = (struct host_lease){.host = "a",
                                .identity = "id",
                                .boot_id = "boot1",
                                .data = server.directory,
                                .address = "10.0.0.1:7001",
                                .pid_ns = "here",
                                .settings = settings.settings,
                                .records = server.records};
}

static void set_target(uint64_t of_epoch)
{
    struct lease_target target = {.uuid = UUID, .epoch = of_epoch};
    snprintf(target.path, sizeof(target.path), "%s/control", server.directory);
    ck_assert_int_eq(host_lease_set_targets(&lease, &target, 1, true), 0);
}

// The host reads the times from the store, and tests may have changed them.
static void start_without_machine(void)
{
    struct error err;
    store_server_put(&server, RECORD_SETTINGS, "",
                     &(union record_value){.settings = lease.settings});
    ck_assert_int_eq(host_lease_start(&lease, &err), 0);
}

static void start(void)
{
    start_without_machine();
    set_target(7);
}

static void set_up(void)
{
    prepare();
    start();
}

static void tear_down(void)
{
    char command[80];
    host_lease_stop(&lease);
    if (connection)
        fclose(connection);
    close(machine);
    snprintf(command, sizeof(command), "rm -rf %s", server.directory);
    store_server_stop(&server);
    ck_assert_int_eq(system(command), 0);
}

// Waits for the next deadline that the machine gets.
static uint64_t next_deadline(void)
{
    char line[512];
    json_int_t deadline;
    const char *uuid, *boot, *method;
    AWAIT_WHILE (!connection || !fgets(line, sizeof(line), connection)) {
        if (connection)
            fclose(connection);
        int fd = accept(machine, NULL, NULL);
        ck_assert_int_ge(fd, 0);
        connection = fdopen(fd, "r");
    }
    json_t *message = json_loads(line, 0, NULL);
    ck_assert_int_eq(json_unpack(message, "{s:s, s:{s:s, s:s, s:I, s:I}}", "method", &method,
                                 "params", "uuid", &uuid, "boot_id", &boot, "epoch", &epoch,
                                 "deadline_ns", &deadline),
                     0);
    ck_assert_str_eq(method, "lease.renew");
    ck_assert_str_eq(uuid, UUID);
    ck_assert_str_eq(boot, "boot1");
    json_decref(message);
    return (uint64_t)deadline;
}

static struct agent_self self_when(uint64_t incarnation)
{
    struct agent_self self = {0};
    char trouble[RECORD_TEXT_SIZE];
    AWAIT_WHILE (self.incarnation != incarnation) {
        nanosleep(&(struct timespec){.tv_nsec = 5 * (long)MS}, NULL);
        host_lease_self(&lease, &self, trouble);
    }
    return self;
}

// The deadline counts from the time before the renewal was sent, however late the answer is.
START_TEST(test_a_deadline_counts_from_the_attempt)
{
    uint64_t last = next_deadline();
    store_server_set(&server, false, 60 * MS);
    next_deadline(); // it may have been under way
    for (int i = 0; i < 4; i++) {
        uint64_t deadline = next_deadline();
        ck_assert_uint_gt(deadline, last);
        // No later request than this renewal has reached the store when its answer is sent on.
        pthread_mutex_lock(&server.lock);
        uint64_t received_at = server.received_at;
        pthread_mutex_unlock(&server.lock);
        ck_assert_uint_le(deadline, received_at + lease.settings.deadline_ns);
        last = deadline;
    }
    struct agent_self self = self_when(1);
    ck_assert_str_eq(self.host, "a");
    ck_assert_str_eq(self.pid_ns, "here");
    ck_assert(!self.over);
    ck_assert(!host_lease_is_confirmed(&lease)); // by other hosts
}
END_TEST

START_TEST(test_machines_get_their_own_epoch)
{
    char line[512];
    next_deadline();
    ck_assert_int_eq(epoch, 7);
    set_target(8);
    AWAIT_WHILE (epoch != 8)
        next_deadline();
    ck_assert_int_eq(host_lease_set_targets(&lease, NULL, 0, false), 0);
    AWAIT_WHILE (fgets(line, sizeof(line), connection)) // until the thread closes it
        ;
}
END_TEST

START_TEST(test_the_store_has_new_addresses)
{
    char path[100];
    struct error err;
    next_deadline();
    snprintf(path, sizeof(path), "unix:%s/other", server.directory);
    int other = local_socket_listen(path + strlen("unix:"), &err), fd = -1;
    host_lease_set_members(&lease, path);
    store_server_set(&server, true, 0);
    AWAIT((fd = local_socket_accept(other)) >= 0);
    close(fd);
    close(other);
}
END_TEST

// Starts a host whose second renewal would only come after an hour.
static void start_slow(void)
{
    lease.settings.renew_ns = 3600 * NSEC_PER_SEC;
    lease.settings.deadline_ns = 4 * lease.settings.renew_ns;
    start_without_machine();
}

// The agent finds the machines after the first renewal.
START_TEST(test_a_restart_keeps_its_time)
{
    start_slow();
    AWAIT(self_when(1).deadline);
    set_target(7);
    ck_assert_uint_eq(next_deadline(), self_when(1).deadline);
}
END_TEST

// etcd was restored, and the member that answers hasn't noticed it. It has the machine's start (0),
// another change with that revision (1), or not even the revision (2).
START_TEST(test_a_lost_start_gets_no_deadline)
{
    union record_value owner = {.owner = {.stage = OWNER_STARTED, .epoch = _i == 1 ? 6 : 7}};
    struct lease_target target = {.uuid = UUID, .epoch = 7, .owner_epoch = 7};
    char trouble[RECORD_TEXT_SIZE] = "";
    struct agent_self self;
    store_server_put(&server, RECORD_OWNER, UUID, &owner);
    store_server_get(&server, RECORD_OWNER, UUID, &owner);
    target.owner_mod = owner.mod + (_i == 2 ? 1000000 : 0);
    snprintf(target.path, sizeof(target.path), "%s/control", server.directory);
    lease.in_etcd = true;
    start_without_machine();
    AWAIT(self_when(1).deadline);
    ck_assert_int_eq(host_lease_set_targets(&lease, &target, 1, true), 0);
    if (_i == 0) {
        next_deadline();
        return;
    }
    AWAIT_WHILE (!strstr(trouble, "lost the record that machine"))
        host_lease_self(&lease, &self, trouble);
    ck_assert_int_eq(fcntl(machine, F_SETFL, O_NONBLOCK), 0);
    ck_assert_int_eq(local_socket_accept(machine), -EAGAIN);
}
END_TEST

static void fence_now(struct store_server *of)
{
    union record_value status = {
        .host_status = {.incarnation = 5, .fenced = true, .identity = "id", .boot_id = "boot1"}};
    store_server_put(of, RECORD_HOST_STATUS, "a", &status);
}

// Another host was quicker: the registration is refused.
START_TEST(test_a_refused_registration_gives_no_lease)
{
    union record_value status, renewal;
    server.before_write = fence_now;
    start();
    next_deadline();
    ck_assert_uint_eq(self_when(6).incarnation, 6);
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    store_server_get(&server, RECORD_RENEWAL, "a", &renewal);
    ck_assert_uint_eq(status.host_status.incarnation, 6);
    ck_assert_uint_eq(renewal.renewal.incarnation, 6);
}
END_TEST

// ferryd starts again in the same boot. A renewal that isn't in its list of starts is from a copy.
START_TEST(test_a_start_knows_the_last_renewal)
{
    union record_value status = {
        .host_status = {.incarnation = 4, .identity = "id", .boot_id = "boot1"}};
    union record_value renewal = {.renewal = {.incarnation = 4, .count = 9}};
    struct host_starts starts = {0};
    struct agent_self self = {0};
    char trouble[RECORD_TEXT_SIZE] = "";
    uint64_t last = host_starts_begin(&starts, server.directory, 0);
    renewal.renewal.start = _i ? last + 1 : last;
    store_server_put(&server, RECORD_HOST_STATUS, "a", &status);
    store_server_put(&server, RECORD_RENEWAL, "a", &renewal);
    start();
    AWAIT_WHILE (!self.incarnation && !strstr(trouble, "Both systems"))
        host_lease_self(&lease, &self, trouble);
    ck_assert_uint_eq(self.incarnation, _i ? 0 : 4);
}
END_TEST

// The first attempt fails, and the next one doesn't wait for the renewal interval.
START_TEST(test_a_failure_is_followed_by_an_attempt)
{
    server.before_write = fence_now;
    start_slow();
    self_when(6);
}
END_TEST

// As with the default times, less than half of the deadline is left after one lost renewal.
static void start_with_few_attempts(void)
{
    lease.settings.renew_ns = 1000 * MS;
    lease.settings.deadline_ns = 3600 * MS;
    start();
    next_deadline();
}

// The leader behind a proxy is lost without a sign, and a new connection reaches the next one.
// Returns how many renewals the host has sent to the lost one.
static unsigned lose_leader(void)
{
    pthread_mutex_lock(&server.lock);
    server.cut = true;
    uint64_t cut_at = clock_boottime_ns();
    pthread_mutex_unlock(&server.lock);
    AWAIT_WHILE (next_deadline() <= cut_at + lease.settings.deadline_ns)
        ;
    pthread_mutex_lock(&server.lock);
    unsigned lost = server.lost_before;
    pthread_mutex_unlock(&server.lock);
    return lost;
}

// The first loss makes the store's client patient. The deadline leaves no time for that.
START_TEST(test_a_lost_leader_costs_one_attempt)
{
    start_with_few_attempts();
    for (int i = 0; i < 3; i++)
        ck_assert_uint_le(lose_leader(), 1);
}
END_TEST

// The test ends when one connection has carried two attempts.
START_TEST(test_a_slow_leader_keeps_its_connection)
{
    start_with_few_attempts();
    store_server_set(&server, true, 0);
    unsigned lost = 0;
    AWAIT_WHILE (lost < 2) {
        nanosleep(&(struct timespec){.tv_nsec = 20 * (long)MS}, NULL);
        pthread_mutex_lock(&server.lock);
        lost = server.lost;
        pthread_mutex_unlock(&server.lock);
    }
}
END_TEST

static void lose_answer(struct store_server *of)
{
    store_server_set(of, true, 0);
}

// The answer to the registration is lost. The host finds out later that it is registered.
START_TEST(test_an_unknown_registration_gives_no_lease)
{
    union record_value status;
    struct agent_self self;
    char trouble[RECORD_TEXT_SIZE] = "";
    server.before_write = lose_answer;
    start();
    AWAIT_WHILE (!trouble[0])
        host_lease_self(&lease, &self, trouble);
    ck_assert_uint_eq(self.incarnation, 0);
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    ck_assert_uint_eq(status.host_status.incarnation, 1);
    store_server_set(&server, false, 0);
    next_deadline();
    ck_assert_uint_eq(self_when(1).status_mod, status.mod);
}
END_TEST

// The new host removes the member of the one whose name it takes, and no other one.
START_TEST(test_a_replaced_host_loses_its_member)
{
    static const struct {
        const char *identity; // of the host that was fenced
        uint64_t member, removed;
    } cases[] = {{"other", 7, 5}, {"id", 7, 0}, {"other", 0, 0}};
    union record_value status = {.host_status = {.incarnation = 4, .first = 1, .fenced = true}};
    snprintf(status.host_status.identity, UUID_TEXT_SIZE, "%s", cases[_i].identity);
    store_server_put(&server, RECORD_HOST_STATUS, "a", &status);
    server.members = "{\"members\":[{\"name\":\"b\",\"id\":\"0000000000000006\"},"
                     "{\"name\":\"a\",\"id\":\"0000000000000005\"},"
                     "{\"name\":\"a\",\"id\":\"0000000000000007\"}]}";
    lease.member = cases[_i].member;
    lease.settings.renew_ns = 10 * NSEC_PER_SEC; // also the timeout: it asks only once
    start();
    ck_assert_uint_eq(self_when(5).incarnation, 5);
    pthread_mutex_lock(&server.lock);
    ck_assert_uint_eq(server.removed[0], cases[_i].removed);
    ck_assert_uint_eq(server.removed[1], 0);
    pthread_mutex_unlock(&server.lock);
}
END_TEST

// The host has left when its member is removed. Until then, it tries again.
START_TEST(test_a_host_leaves)
{
    char path[64], trouble[RECORD_TEXT_SIZE];
    struct agent_self self;
    unsigned requests = 0;
    server.removal = STORE_DENIED;
    lease.member = 7;
    start();
    next_deadline();
    host_lease_leave(&lease, HOST_LEAVES);
    host_lease_self(&lease, &self, trouble);
    ck_assert_uint_eq(self.incarnation, 0);
    ck_assert_uint_eq(server.removed[0], 0);
    host_lease_leave(&lease, HOST_HAS_LEFT);
    snprintf(path, sizeof(path), "%s/" HOST_LEFT_FILE, server.directory);
    pthread_mutex_lock(&server.lock);
    requests = server.requests;
    AWAIT_WHILE (server.requests < requests + 3) {
        pthread_mutex_unlock(&server.lock);
        nanosleep(&(struct timespec){.tv_nsec = 5 * (long)MS}, NULL);
        pthread_mutex_lock(&server.lock);
    }
    ck_assert_uint_eq(server.removed[0], 7);
    ck_assert_int_ne(access(path, F_OK), 0);
    server.removal = STORE_MEMBER_NOT_FOUND; // an earlier attempt has removed it
    pthread_mutex_unlock(&server.lock);
    AWAIT(access(path, F_OK) == 0);
}
END_TEST

// ferryd was killed during `ferry cluster leave`, before (0) or after (1) the removal of its
// records.
START_TEST(test_a_host_was_killed_while_it_left)
{
    union record_value status;
    ck_assert_int_eq(host_file_write(server.directory, HOST_LEAVING_FILE, "", NULL), 0);
    if (_i == 0)
        fence_now(&server);
    lease.member = 7;
    start();
    AWAIT(_i == 0 ? !host_file_exists(server.directory, HOST_LEAVING_FILE)
                  : host_file_exists(server.directory, HOST_LEFT_FILE));
    host_lease_stop(&lease);
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    ck_assert_uint_eq(status.host_status.incarnation, _i == 0 ? 6 : 0);
    ck_assert_uint_eq(server.removed[0], _i == 0 ? 0 : 7);
}
END_TEST

// Another voter has died meanwhile. The cluster needs this host, also for that one's machines.
START_TEST(test_a_host_stays_if_its_vote_is_needed)
{
    ck_assert_int_eq(host_file_write(server.directory, HOST_LEAVING_FILE, "", NULL), 0);
    server.removal = STORE_TOO_FEW_VOTERS;
    lease.member = 7;
    start();
    next_deadline();
    host_lease_stop(&lease);
    ck_assert(!host_file_exists(server.directory, HOST_LEAVING_FILE));
    ck_assert(!host_file_exists(server.directory, HOST_LEFT_FILE));
}
END_TEST

// A refused renewal gives no deadline. The host registers anew, and its old incarnation is over.
START_TEST(test_a_fence_ends_the_incarnation)
{
    union record_value status, renewal;
    next_deadline();
    struct agent_self before = self_when(1);
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    ck_assert_uint_eq(before.status_mod, status.mod);
    status.host_status.fenced = true;
    store_server_put(&server, RECORD_HOST_STATUS, "a", &status);
    struct agent_self after = self_when(2);
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    ck_assert_uint_eq(status.host_status.incarnation, 2);
    ck_assert(!status.host_status.fenced);
    ck_assert_uint_eq(after.status_mod, status.mod);
    AWAIT_WHILE (next_deadline() <= after.deadline)
        ;
    store_server_get(&server, RECORD_RENEWAL, "a", &renewal);
    ck_assert_uint_eq(renewal.renewal.incarnation, 2);
}
END_TEST

START_TEST(test_another_generation_gives_no_lease)
{
    union record_value settings, status;
    struct agent_self self;
    char trouble[RECORD_TEXT_SIZE] = "";
    next_deadline();
    store_server_get(&server, RECORD_SETTINGS, "", &settings);
    settings.settings.generation = _i ? 2 : 4;
    store_server_put(&server, RECORD_SETTINGS, "", &settings);
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    status.host_status.fenced = true;
    store_server_put(&server, RECORD_HOST_STATUS, "a", &status);
    AWAIT_WHILE (!strstr(trouble, "restored from a backup"))
        host_lease_self(&lease, &self, trouble);
    ck_assert(self.over);
}
END_TEST

// Another host has registered with this one's data since.
START_TEST(test_a_copy_stays_out)
{
    union record_value status, copy = {0};
    char trouble[RECORD_TEXT_SIZE] = "";
    struct agent_self self;
    struct error err;
    next_deadline();
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    status.host_status.incarnation = 9;
    snprintf(status.host_status.boot_id, UUID_TEXT_SIZE, "boot2");
    store_server_put(&server, RECORD_HOST_STATUS, "a", &status);
    AWAIT_WHILE (!copy.mod)
        store_server_get(&server, RECORD_HOST_COPY, "a", &copy);
    ck_assert_str_eq(copy.host_copy.address, "10.0.0.1:7001");
    AWAIT_WHILE (!strstr(trouble, "Both systems"))
        host_lease_self(&lease, &self, trouble);
    ck_assert_int_eq(host_copy_check(server.directory, &err), -ENOTUNIQ);
    // Even when another host could register.
    status.host_status.unreported = true;
    store_server_put(&server, RECORD_HOST_STATUS, "a", &status);
    nanosleep(&(struct timespec){.tv_nsec = 300 * (long)MS}, NULL); // some attempts to register
    store_server_get(&server, RECORD_HOST_STATUS, "a", &status);
    ck_assert_uint_eq(status.host_status.incarnation, 9);
}
END_TEST

// A copy of this host's memory and disk renews the same lease, with the same number of the start.
START_TEST(test_a_copy_of_the_memory_is_found)
{
    struct host_starts starts;
    union record_value renewal;
    struct agent_self self;
    char trouble[RECORD_TEXT_SIZE] = "";
    next_deadline();
    self_when(1);
    host_starts_read(&starts, server.directory);
    AWAIT_WHILE (!strstr(trouble, "Both systems")) {
        store_server_get(&server, RECORD_RENEWAL, "a", &renewal);
        ck_assert_uint_eq(renewal.renewal.start, starts.numbers[0]);
        renewal.renewal.count += 1000;
        store_server_put(&server, RECORD_RENEWAL, "a", &renewal);
        nanosleep(&(struct timespec){.tv_nsec = 20 * (long)MS}, NULL);
        host_lease_self(&lease, &self, trouble);
    }
    ck_assert(self.over);
}
END_TEST

// An attempt whose outcome was unknown is committed after later ones. The heartbeat must continue
// without another grant, because ferryd may be dead.
START_TEST(test_a_late_renewal_ends_no_lease)
{
    union record_value renewal;
    next_deadline();
    store_server_get(&server, RECORD_RENEWAL, "a", &renewal);
    next_deadline();
    next_deadline();
    const uint64_t grant = lease.grant.number;
    store_server_put(&server, RECORD_RENEWAL, "a", &renewal);
    const uint64_t put_at = clock_boottime_ns();
    AWAIT(next_deadline() > put_at + lease.settings.deadline_ns);
    ck_assert_uint_eq(lease.grant.number, grant);
}
END_TEST

// It wanted to leave its cluster, and couldn't.
START_TEST(test_a_host_that_stays_is_no_copy)
{
    next_deadline();
    next_deadline();
    host_lease_leave(&lease, HOST_LEAVES);
    host_lease_leave(&lease, HOST_STAYS);
    struct agent_self self = self_when(1);
    AWAIT_WHILE (next_deadline() <= self.deadline)
        ;
}
END_TEST

// ---- the failsafe mode ----

// One side of the questions and answers, which the test drives itself.
struct side {
    struct heartbeat_page page;
    struct confirmations confirmations;
    char address[32];
};
static struct side side_a, side_b;

// Each side has the key "1:key", and knows one other host.
static void side_open(struct side *side, const char *store, struct heartbeat_host other)
{
    struct heartbeat_view *view = calloc(1, sizeof(*view) + sizeof(other));
    union heartbeat_address address;
    socklen_t size = sizeof(address);
    *view = (struct heartbeat_view){.incarnation = 1, .failsafe = true, .key = "1:key", .count = 1};
    snprintf(view->store, sizeof(view->store), "%s", store);
    view->hosts[0] = other;
    side->page.promise_count = 0;
    confirmations_resolve("127.0.0.1:0", &address);
    ck_assert_int_eq(confirmations_open(&side->confirmations, &side->page), 0);
    ck_assert_int_eq(confirmations_listen(&side->confirmations, &address), 0);
    ck_assert_int_eq(getsockname(side->confirmations.answering, &address.any, &size), 0);
    snprintf(side->address, sizeof(side->address), "127.0.0.1:%u", ntohs(address.v4.sin_port));
    confirmations_set_view(&side->confirmations, view, confirmations_find_peers(view));
}

static void await_datagram(int fd)
{
    AWAIT(recv(fd, &(char){0}, 1, MSG_PEEK) > 0);
}

START_TEST(test_who_is_confirmed)
{
    static const struct {
        const char *store, *name; // of the host that is asked
        const char *key;          // that the asker uses
        uint64_t least_incarnation;
        bool probes;
    } cases[] = {
        {"cluster/3", "b", "1:key", 1, false}, // only this one
        {"another/3", "b", "1:key", 1, false}, {"cluster/4", "b", "1:key", 1, false},
        {"cluster/3", "c", "1:key", 1, false}, {"cluster/3", "b", "guess", 1, false},
        {"cluster/3", "b", "1:key", 2, false}, {"cluster/3", "b", "1:key", 1, true},
    };
    struct heartbeat_host a = {.name = "a", .least_incarnation = cases[_i].least_incarnation};
    struct heartbeat_host b = {.name = "b", .status_mod = 1};
    side_open(&side_b, cases[_i].store, a);
    snprintf(b.address, sizeof(b.address), "%s", side_b.address);
    snprintf(b.key, sizeof(b.key), "%s", cases[_i].key);
    side_open(&side_a, "cluster/3", b);
    if (cases[_i].probes)
        confirmations_probe(&side_a.confirmations, "a");
    else
        confirmations_ask(&side_a.confirmations, "a");
    await_datagram(side_b.confirmations.answering);
    const uint64_t between = clock_boottime_ns();
    confirmations_receive(&side_b.confirmations, cases[_i].name);
    ck_assert_uint_eq(side_b.page.promise_count, _i == 0);
    if (_i == 0 || cases[_i].probes)
        await_datagram(side_a.confirmations.asking);
    confirmations_receive(&side_a.confirmations, "a");
    const uint64_t since = failsafe_since(&side_a.confirmations.failsafe, clock_boottime_ns());
    ck_assert_int_eq(since != 0, _i == 0);
    ck_assert_uint_le(since, between);
    ck_assert(_i || side_b.page.promises[0].at >= between);
    confirmations_close(&side_a.confirmations);
    confirmations_close(&side_b.confirmations);
}
END_TEST

// A confirmation only counts for the machines that its question has named.
START_TEST(test_questions_name_the_newest_machine)
{
    struct heartbeat_host b = {.name = "b", .status_mod = 1, .key = "1:key"};
    struct lease_target target = {.uuid = "u", .owner_mod = 7, .owner_epoch = 2};
    side_open(&side_b, "cluster/3", (struct heartbeat_host){.name = "a"});
    snprintf(b.address, sizeof(b.address), "%s", side_b.address);
    side_open(&side_a, "cluster/3", b);
    confirmations_claim(&side_a.confirmations, &target);
    confirmations_ask(&side_a.confirmations, "a");
    await_datagram(side_b.confirmations.answering);
    confirmations_receive(&side_b.confirmations, "b");
    ck_assert_uint_eq(side_b.page.promises[0].claim_revision, 7);
    ck_assert_uint_eq(side_b.page.promises[0].claim_digest, owner_claim_of("u", 2, 7).digest);
    target.owner_mod++;
    confirmations_claim(&side_a.confirmations, &target);
    await_datagram(side_a.confirmations.asking);
    confirmations_receive(&side_a.confirmations, "a");
    ck_assert_uint_eq(failsafe_since(&side_a.confirmations.failsafe, 1), 0);
    confirmations_close(&side_a.confirmations);
    confirmations_close(&side_b.confirmations);
}
END_TEST

// A host that was removed and installed anew has the name and the incarnation of its predecessor,
// but a clock that has begun again.
START_TEST(test_a_reinstalled_host_is_confirmed)
{
    static const char *const askers[] = {"new", "old"};
    struct heartbeat_host a = {.name = "a", .least_incarnation = 1, .boot_id = "new"};
    struct heartbeat_host b = {.name = "b", .status_mod = 1, .key = "1:key"};
    side_open(&side_b, "cluster/3", a);
    side_b.page.promises[0] = (struct heartbeat_promise){
        .host = "a", .incarnation = 1, .asked_at = UINT64_MAX, .boot_id = "old"};
    side_b.page.promise_count = 1;
    snprintf(b.address, sizeof(b.address), "%s", side_b.address);
    side_open(&side_a, "cluster/3", b);
    snprintf(side_a.confirmations.view->boot_id, UUID_TEXT_SIZE, "%s", askers[_i]);
    confirmations_ask(&side_a.confirmations, "a");
    await_datagram(side_b.confirmations.answering);
    confirmations_receive(&side_b.confirmations, "b");
    ck_assert_int_eq(side_b.page.promises[0].at != 0, _i == 0);
    confirmations_close(&side_a.confirmations);
    confirmations_close(&side_b.confirmations);
}
END_TEST

// Waits until the host asks "b", because the store doesn't answer.
static void lose_store(void)
{
    union record_value renewal = {0}, settings;
    struct record_view view;
    struct change change;
    lease.settings.deadline_ns = 3000 * MS;
    lease.settings.failsafe = FAILSAFE_ON;
    snprintf(lease.settings.cluster, sizeof(lease.settings.cluster), "cluster");
    start();
    self_when(1);
    side_open(&side_b, "cluster/3", (struct heartbeat_host){.name = "a"});
    store_server_get(&server, RECORD_SETTINGS, "", &settings);
    record_view_init(&view);
    change_clear(&change);
    change_put(&change, RECORD_HOST_STATUS, "a")->host_status.incarnation = 1;
    change_put(&change, RECORD_HOST_STATUS, "b")->host_status.incarnation = 1;
    struct host_record *b = &change_put(&change, RECORD_HOST, "b")->host;
    snprintf(b->address, sizeof(b->address), "%s", side_b.address);
    snprintf(b->heartbeat_key, sizeof(b->heartbeat_key), "1:key");
    ck_assert_int_eq(record_view_apply(&view, &change, 1), 0);
    view.revision = 1000;
    view.settings = settings.settings;
    host_lease_learn(&lease, &view, 0);
    record_view_free(&view);
    AWAIT_WHILE (!renewal.renewal.seen) // until the heartbeat has that view
        store_server_get(&server, RECORD_RENEWAL, "a", &renewal);
    AWAIT(self_when(1).deadline);
    store_server_set(&server, true, 0);
}

static bool answer_as_b(uint64_t asked_after)
{
    confirmations_receive(&side_b.confirmations, "b");
    return side_b.page.promises[0].asked_at > asked_after;
}

// Without the store, the deadline follows from the time of the question that others have confirmed.
START_TEST(test_confirmations_replace_renewals)
{
    lose_store();
    const uint64_t lost_at = clock_boottime_ns();
    AWAIT(answer_as_b(lost_at));
    const uint64_t expected = side_b.page.promises[0].asked_at + lease.settings.deadline_ns;
    uint64_t deadline = 0;
    AWAIT_WHILE (deadline < expected)
        deadline = next_deadline();
    ck_assert_uint_eq(deadline, expected);
    AWAIT(host_lease_is_confirmed(&lease)); // the machines come first
    confirmations_close(&side_b.confirmations);
}
END_TEST

static atomic_ulong stalls_until; // the heartbeat stands still when it has got an answer

ssize_t stalling_recvfrom(int fd, void *bytes, size_t size, int flags, void *from,
                          void *from_size) __asm__("__wrap_recvfrom");
ssize_t stalling_recvfrom(int fd, void *bytes, size_t size, int flags, void *from, void *from_size)
{
    ssize_t n = syscall(SYS_recvfrom, fd, bytes, size, flags, from, from_size);
    while (n > 0 && gettid() != getpid() && clock_boottime_ns() < stalls_until)
        nanosleep(&(struct timespec){.tv_nsec = 20 * (long)MS}, NULL);
    return n;
}

// The deadline passes while the heartbeat takes a confirmation. It must read the clock afterwards.
START_TEST(test_confirmations_come_too_late)
{
    lose_store();
    const uint64_t lost_at = clock_boottime_ns();
    stalls_until = lost_at + lease.settings.deadline_ns;
    AWAIT(clock_boottime_ns() > lost_at + 800 * MS); // a question waits by then
    answer_as_b(lost_at);
    AWAIT(clock_boottime_ns() > stalls_until + 300 * MS);
    ck_assert_uint_le(self_when(1).deadline, stalls_until);
    confirmations_close(&side_b.confirmations);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("host lease thread");
    TCase *tc = tcase_create("host lease thread");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_test(tc, test_a_deadline_counts_from_the_attempt);
    tcase_add_test(tc, test_a_fence_ends_the_incarnation);
    tcase_add_loop_test(tc, test_another_generation_gives_no_lease, 0, 2);
    tcase_add_test(tc, test_a_copy_stays_out);
    tcase_add_test(tc, test_a_copy_of_the_memory_is_found);
    tcase_add_test(tc, test_a_late_renewal_ends_no_lease);
    tcase_add_test(tc, test_a_host_that_stays_is_no_copy);
    tcase_add_test(tc, test_machines_get_their_own_epoch);
    tcase_add_test(tc, test_the_store_has_new_addresses);
    suite_add_tcase(suite, tc);
    tc = tcase_create("first registration");
    tcase_add_checked_fixture(tc, prepare, tear_down);
    tcase_add_test(tc, test_a_refused_registration_gives_no_lease);
    tcase_add_loop_test(tc, test_a_start_knows_the_last_renewal, 0, 2);
    tcase_add_test(tc, test_an_unknown_registration_gives_no_lease);
    tcase_add_loop_test(tc, test_a_replaced_host_loses_its_member, 0, 3);
    tcase_add_test(tc, test_a_host_leaves);
    tcase_add_loop_test(tc, test_a_host_was_killed_while_it_left, 0, 2);
    tcase_add_test(tc, test_a_host_stays_if_its_vote_is_needed);
    tcase_add_test(tc, test_a_restart_keeps_its_time);
    tcase_add_test(tc, test_a_failure_is_followed_by_an_attempt);
    tcase_add_test(tc, test_a_lost_leader_costs_one_attempt);
    tcase_add_test(tc, test_a_slow_leader_keeps_its_connection);
    tcase_add_loop_test(tc, test_a_lost_start_gets_no_deadline, 0, 3);
    tcase_add_test(tc, test_questions_name_the_newest_machine);
    tcase_add_loop_test(tc, test_a_reinstalled_host_is_confirmed, 0, 2);
    tcase_add_loop_test(tc, test_who_is_confirmed, 0, 7);
    tcase_add_test(tc, test_confirmations_replace_renewals);
    tcase_add_test(tc, test_confirmations_come_too_late);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
