#include "host/diagnose/self_test.h"

#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "host/diagnose/self_test_guest.h"
#include "host/images/store_internal.h"
#include "host/machines/machine_client.h"
#include "vmm/control/migration_sockets.h"
#include "vmm/helpers/helper.h"

enum { TOTAL_SECONDS = 55, STEP_SECONDS = 25, RESULT_SIZE = 200 };
enum { CLOCK_TOLERANCE_MS = 100, CLOCK_READINGS = 8 };

// Every guest has a time limit, in case this process is killed.
#define PATTERN_TEST "test=pattern size=1M fill=random rate=20 seconds=60"
#define PATTERN_LINE "pattern passes="
#define PASSED       "result=pass"
#define SNAPSHOT     "guest.snapshot"

static int64_t self_test_now_ms(void)
{
    return (int64_t)(clock_monotonic_ns() / NSEC_PER_MSEC);
}

static int self_test_run_until(struct self_test_guest *guest, const char *text, struct error *err)
{
    int r = self_test_guest_start(guest, err);
    return r ? r : self_test_guest_await(guest, text, err);
}

// ---- the guest's clock and memory ----

// The host time at which the guest's clock was zero. Lines arrive late on a busy host, so only
// bounds are known.
struct self_test_clock {
    const char *line; // output lines with this text contain the guest's time
    int64_t earliest_ms, latest_ms;
};

static int64_t self_test_clock_zero(const struct self_test_guest *guest)
{
    return self_test_now_ms() - (int64_t)self_test_guest_number(guest, " ms=");
}

static int self_test_start_clock(struct self_test_guest *guest, struct self_test_clock *clock,
                                 struct error *err)
{
    clock->earliest_ms = self_test_now_ms();
    int r = self_test_run_until(guest, clock->line, err);
    clock->latest_ms = self_test_clock_zero(guest);
    return r;
}

// A line that arrives too early proves a clock error. A late line may only have been delayed, so
// more lines are read.
static int self_test_check_clock(struct self_test_guest *guest, const struct self_test_clock *clock,
                                 struct error *err)
{
    for (int i = 1;; i++) {
        int64_t zero = self_test_clock_zero(guest);
        if (zero < clock->earliest_ms - CLOCK_TOLERANCE_MS)
            return error_set(err, EIO, "the guest's clock is %" PRId64 " ms ahead",
                             clock->earliest_ms - zero);
        if (zero <= clock->latest_ms + CLOCK_TOLERANCE_MS)
            return 0;
        if (i == CLOCK_READINGS)
            return error_set(err, EIO, "the guest's clock is %" PRId64 " ms behind",
                             zero - clock->latest_ms);
        int r = self_test_guest_await(guest, clock->line, err);
        if (r)
            return r;
    }
}

// Waits until the guest has completed a full check of its memory pattern in this machine process.
// The pass in progress doesn't count: it may have begun before the restore or migration.
static int self_test_check_memory(struct self_test_guest *guest, struct error *err)
{
    int r = self_test_guest_await(guest, PATTERN_LINE, err);
    uint64_t first = self_test_guest_number(guest, PATTERN_LINE);
    while (!r && self_test_guest_number(guest, PATTERN_LINE) < first + 2)
        r = self_test_guest_await(guest, PATTERN_LINE, err);
    return r;
}

// ---- the steps: each writes what it has measured to `result`, of RESULT_SIZE bytes ----

enum { NOT_INSTALLED = 1 }; // a result besides 0 and -errno, with a message

static int self_test_boot(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest guest = {
        .host = host, .name = "boot", .append = "test=hello", .cpus = 2};
    int64_t start = self_test_now_ms();
    int r = self_test_run_until(&guest, "ferry-guest: start", err);
    snprintf(result, RESULT_SIZE, "2 vCPUs, first output after %" PRId64 " ms",
             self_test_now_ms() - start);
    return r ? r : self_test_guest_await(&guest, PASSED, err);
}

static int self_test_time(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest idle = {
        .host = host, .name = "idle", .append = "test=idle seconds=60", .cpus = 1};
    auto_end_guest struct self_test_guest busy = {
        .host = host, .name = "busy", .append = "test=gap seconds=1", .cpus = 2};
    struct self_test_clock clock = {.line = "idle beat="};
    int r = self_test_start_clock(&idle, &clock, err);
    if (!r)
        r = self_test_run_until(&busy, "gap ready", err);
    snprintf(result, RESULT_SIZE,
             "TSC at %" PRIu64 " MHz; clocks are monotonic and in sync with the host",
             self_test_guest_number(&busy, "tsc_hz=") / 1000000);
    if (!r)
        r = self_test_guest_await(&busy, PASSED, err);
    if (!r)
        r = self_test_guest_await(&idle, "idle beat=4 ", err);
    return r ? r : self_test_check_clock(&idle, &clock, err);
}

static int self_test_disk(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest guest = {.host = host,
                                                   .name = "disk",
                                                   .append = "test=blk mode=verify size=1M",
                                                   .cpus = 1,
                                                   .disk = "disk.raw,size=8M"};
    int r = self_test_run_until(&guest, PASSED, err);
    snprintf(result, RESULT_SIZE, "1 MiB written, flushed and verified in %" PRIu64 " ms",
             self_test_guest_number(&guest, " ms="));
    return r;
}

static int self_test_network(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest server = {
        .host = host,
        .name = "server",
        .append = "test=net mode=echo ip=10.0.2.16 seconds=60",
        .cpus = 1,
        .net = "socket=net.sock,listen"};
    auto_end_guest struct self_test_guest client = {
        .host = host,
        .name = "client",
        .append = "test=net mode=rtt peer=10.0.2.16 seconds=2 lost=1",
        .cpus = 1,
        .net = "socket=net.sock"};
    int r = self_test_run_until(&server, "net ready", err);
    if (!r)
        r = self_test_run_until(&client, PASSED, err);
    snprintf(
        result, RESULT_SIZE, "%" PRIu64 " round trips between two guests, median %" PRIu64 " us",
        self_test_guest_number(&client, " count="), self_test_guest_number(&client, " p50_us="));
    return r;
}

// The default network's helper answers the guest's DHCP request.
static int self_test_default_network(const struct self_test_host *host, char *result,
                                     struct error *err)
{
    auto_end_guest struct self_test_guest guest = {.host = host,
                                                   .name = "dhcp",
                                                   .append =
                                                       "test=net mode=echo ip=dhcp seconds=60",
                                                   .cpus = 1,
                                                   .net = "user"};
    snprintf(result, RESULT_SIZE, "guest obtained an address via DHCP");
    return self_test_run_until(&guest, "net ready", err);
}

static int self_test_qcow2(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest guest = {.host = host,
                                                   .name = "qcow2",
                                                   .append = "test=blk mode=verify size=64K",
                                                   .cpus = 1,
                                                   .disk = "disk.qcow2"};
    char path[PATH_MAX + 16];
    snprintf(path, sizeof(path), "%s/%s", host->dir.path, guest.disk);
    const char *const create[] = {"qemu-img", "create", "-f", "qcow2", path, "1M", NULL};
    const int r = run_program(create, "qemu-utils", err);
    if (r)
        return r == -ENOENT ? NOT_INSTALLED : r;
    snprintf(result, RESULT_SIZE, "guest I/O through qemu-nbd works");
    return self_test_run_until(&guest, PASSED, err);
}

// The test guest has no driver for it, but the machine starts only if virtiofsd answers.
static int self_test_share(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest guest = {
        .host = host, .name = "share", .append = "test=hello", .cpus = 1, .share = "folder"};
    if (helper_share_check(err) != 0)
        return NOT_INSTALLED;
    if (mkdirat(host->dir.fd, guest.share, 0700) != 0)
        return error_set_errno(err, errno, "cannot create a test directory");
    snprintf(result, RESULT_SIZE, "guest booted with virtiofsd");
    const int r = self_test_run_until(&guest, PASSED, err);
    return r ? error_prefix(err, "virtiofsd test failed") : 0;
}

static int self_test_save(const struct self_test_guest *guest, struct error *err)
{
    const struct self_test_host *host = guest->host;
    struct control_client *client = NULL;
    auto_close int fd = openat(host->dir.fd, SNAPSHOT, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot create the snapshot file");
    int r =
        machine_client_connect(&host->dir, guest->name, self_test_remaining_ms(host), &client, err);
    if (!r)
        r = control_client_call(client, "snapshot", json_pack("{s:{s:i}}", "file", "fd", 0), &fd, 1,
                                self_test_remaining_ms(host), NULL, err);
    control_client_close(client);
    return r;
}

static int self_test_snapshot(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest original = {
        .host = host, .name = "original", .append = PATTERN_TEST, .cpus = 1};
    auto_end_guest struct self_test_guest restored = {
        .host = host, .name = "restored", .snapshot = SNAPSHOT};
    int r = self_test_run_until(&original, "pattern ready", err);
    int64_t start = self_test_now_ms();
    if (!r)
        r = self_test_save(&original, err);
    snprintf(result, RESULT_SIZE, "saved in %" PRId64 " ms; the restored guest's memory is intact",
             self_test_now_ms() - start);
    self_test_guest_end(&original);
    if (!r)
        r = self_test_guest_start(&restored, err);
    return r ? r : self_test_check_memory(&restored, err);
}

// Starts the target, and adds its address and its token to the parameters of migrate.start.
static int self_test_listen(struct self_test_guest *target, json_t *params, struct error *err)
{
    // vocabulary: allow (matches the receiver's output)
    int r = self_test_run_until(target, "listening at tcp://", err);
    if (r)
        return r;
    json_object_set_new(params, "to", json_string(strrchr(target->line, ' ') + 1));
    r = self_test_guest_await(target, "token ", err);
    if (!r)
        json_object_set_new(params, "token", json_string(strrchr(target->line, ' ') + 1));
    return r;
}

static int self_test_await_migration(const struct self_test_host *host,
                                     struct control_client *client, uint64_t *downtime_us,
                                     struct error *err)
{
    for (;;) {
        json_auto_t *event = NULL;
        int r = control_client_next_event(client, self_test_remaining_ms(host), &event, err);
        if (r)
            return error_set_errno(err, -r, "migration didn't complete");
        if (strcmp(json_field_text(event, "event"), "migration") != 0)
            continue;
        const json_t *status = json_object_get(event, "data");
        *downtime_us = json_field_number(status, "downtime_us");
        bool completed = strcmp(json_field_text(status, "phase"), "completed") == 0;
        return completed ? 0 : error_set(err, EIO, "%s", json_field_text(status, "error"));
    }
}

static int self_test_send(const struct self_test_guest *source, json_t *params,
                          uint64_t *downtime_us, struct error *err)
{
    const struct self_test_host *host = source->host;
    struct control_client *client = NULL;
    int fds[MIGRATION_FDS_LIMIT];
    unsigned count = 0;
    int r = machine_client_connect(&host->dir, source->name, self_test_remaining_ms(host), &client,
                                   err);
    if (!r)
        r = control_client_call(client, "events.subscribe", NULL, NULL, 0,
                                self_test_remaining_ms(host), NULL, err);
    if (!r)
        r = migration_sockets_add(params, json_field_text(params, "to"), NULL,
                                  migration_connector_start_process, fds, &count, err);
    if (!r)
        r = control_client_call(client, "migrate.start", json_incref(params), fds, count,
                                self_test_remaining_ms(host), NULL, err);
    while (count)
        close(fds[--count]);
    if (!r)
        r = self_test_await_migration(host, client, downtime_us, err);
    control_client_close(client);
    return r;
}

static int self_test_migration(const struct self_test_host *host, char *result, struct error *err)
{
    auto_end_guest struct self_test_guest source = {
        .host = host, .name = "source", .append = PATTERN_TEST, .cpus = 2};
    auto_end_guest struct self_test_guest target = {
        .host = host, .name = "target", .receives = true};
    struct self_test_clock clock = {.line = PATTERN_LINE};
    // On a slow host, the report shows a long downtime instead of a failure.
    json_auto_t *params = json_pack("{s:I, s:b}", "timeout_ns", (json_int_t)(5 * NSEC_PER_SEC),
                                    "force_on_timeout", true);
    uint64_t downtime_us = 0;
    int r = self_test_start_clock(&source, &clock, err);
    if (!r)
        r = self_test_listen(&target, params, err);
    if (!r)
        r = self_test_send(&source, params, &downtime_us, err);
    if (!r)
        r = self_test_check_memory(&target, err);
    snprintf(result, RESULT_SIZE, "downtime %.1f ms; the guest's memory and clock are intact",
             (double)downtime_us / 1000);
    clock.latest_ms += (int64_t)(downtime_us / 1000);
    return r ? r : self_test_check_clock(&target, &clock, err);
}

static const struct self_test_step {
    const char *name;
    int (*run)(const struct self_test_host *host, char *result, struct error *err);
    bool tries_helper;
} steps[] = {
    {.name = "boot", .run = self_test_boot},
    {.name = "time", .run = self_test_time},
    {.name = "disk", .run = self_test_disk},
    {.name = "network", .run = self_test_network},
    {.name = "default network", .run = self_test_default_network, .tries_helper = true},
    {.name = "qcow2 disks", .run = self_test_qcow2, .tries_helper = true},
    {.name = "shared folders", .run = self_test_share, .tries_helper = true},
    {.name = "snapshot", .run = self_test_snapshot},
    {.name = "migration", .run = self_test_migration},
};

// ---- the run ----

// Returns the number of failures.
static int self_test_run_steps(struct self_test_host *host, enum self_test_extent extent,
                               self_test_report *report, void *opaque)
{
    const uint64_t end = clock_monotonic_ns() + TOTAL_SECONDS * NSEC_PER_SEC;
    int failures = 0;
    for (size_t i = 0; i < sizeof(steps) / sizeof(steps[0]); i++) {
        if (extent == SELF_TEST_HELPERS && !steps[i].tries_helper)
            continue;
        char result[RESULT_SIZE];
        struct error err = {0};
        uint64_t now = clock_monotonic_ns(), limit = now + STEP_SECONDS * NSEC_PER_SEC;
        host->deadline_ns = limit < end ? limit : end;
        int r = now < end
                    ? steps[i].run(host, result, &err)
                    : error_set(&err, ETIMEDOUT, "skipped: earlier steps used up the time limit");
        if (r)
            report(opaque, steps[i].name, r < 0 ? SELF_TEST_FAILED : SELF_TEST_SKIPPED,
                   err.message);
        else
            report(opaque, steps[i].name, SELF_TEST_PASSED, result);
        failures += r < 0;
        if (r == -EINTR || (r && steps[i].run == self_test_boot))
            break;
    }
    return failures;
}

static int self_test_run_in_directory(int interrupt_fd, enum self_test_extent extent,
                                      self_test_report *report, void *opaque, struct error *err)
{
    // /var/tmp is on a real disk. TMPDIR may contain the user's name, or be too long for sockets.
    char path[] = "/var/tmp/ferry-self-test.XXXXXX";
    struct self_test_host host = {.dir.fd = -1, .interrupt_fd = interrupt_fd};
    if (!mkdtemp(path))
        return error_set_errno(err, errno, "cannot create a directory in /var/tmp");
    int r = runtime_dir_open(&host.dir, path, err);
    if (!r)
        r = self_test_guest_install(&host, err);
    if (!r)
        r = self_test_run_steps(&host, extent, report, opaque);
    runtime_dir_close(&host.dir);
    image_remove_tree(AT_FDCWD, path);
    return r;
}

int self_test_run(enum self_test_extent extent, self_test_report *report, void *opaque,
                  struct error *err)
{
    sigset_t signals, before;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    sigaddset(&signals, SIGTERM);
    sigaddset(&signals, SIGHUP);
    sigaddset(&signals, SIGPIPE);
    auto_close int interrupt_fd = signalfd(-1, &signals, SFD_CLOEXEC);
    if (interrupt_fd < 0)
        return error_set_errno(err, errno, "cannot set up signal handling");
    // A signal stays pending, and terminates the process after the cleanup.
    sigprocmask(SIG_BLOCK, &signals, &before);
    int r = self_test_run_in_directory(interrupt_fd, extent, report, opaque, err);
    sigprocmask(SIG_SETMASK, &before, NULL);
    return r;
}
