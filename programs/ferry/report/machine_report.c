#include "programs/ferry/report/machine_report.h"

#include <errno.h>
#include <signal.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "host/guest/command_record.h"
#include "host/machines/machine_client.h"
#include "vmm/machine_counters.h"

// Records events until `until_ns`. *end gets the data of the event "stopped". Returns false when
// the connection has closed.
static bool machine_report_read_events(struct run_report *report, struct control_client *client,
                                       uint64_t until_ns, json_t **end)
{
    for (uint64_t now; (now = clock_monotonic_ns()) < until_ns;) {
        json_auto_t *event = NULL;
        int r = control_client_next_event(client, clock_poll_ms(until_ns - now), &event,
                                          &(struct error){0});
        if (r)
            return r == -ETIMEDOUT;
        if (!*end && strcmp(json_field_text(event, "event"), "stopped") == 0)
            *end = json_incref(json_object_get(event, "data"));
        else
            run_report_add_event(report, event);
    }
    return true;
}

// Returns the data of the event "stopped" as a new object, or NULL.
static json_t *machine_report_sample(struct run_report *report, struct control_client *client,
                                     uint64_t deadline_ns)
{
    struct error ignored = {0}; // a busy machine only causes a gap in the samples
    json_t *end = NULL;
    uint64_t next;
    control_client_call(client, "events.subscribe", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL,
                        &ignored);
    do {
        json_auto_t *stats = NULL;
        control_client_call(client, "stats", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &stats, &ignored);
        if (machine_counters_are_valid(stats))
            run_report_add_sample(report, stats);
        next = clock_monotonic_ns() + report->interval_ns;
    } while (
        machine_report_read_events(report, client, next < deadline_ns ? next : deadline_ns, &end) &&
        next < deadline_ns);
    return end;
}

// Returns NULL if the machine has stopped, or at the deadline.
static struct control_client *machine_report_connect(const struct runtime_dir *dir,
                                                     const char *name, uint64_t deadline_ns)
{
    enum { RETRY_MS = 50 };
    struct control_client *client = NULL;
    while (machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, &(struct error){0})) {
        json_auto_t *end = runtime_dir_read_exit(dir, name);
        if (end || clock_monotonic_ns() >= deadline_ns ||
            machine_client_await_end(dir, name, RETRY_MS))
            return NULL;
    }
    return client;
}

int machine_report_follow(struct run_report *report, const struct runtime_dir *dir,
                          const char *name, uint64_t deadline_ns, struct error *err)
{
    auto_close int command = command_record_open(dir, name);
    run_report_begin(report, NULL);
    struct control_client *client = machine_report_connect(dir, name, deadline_ns);
    json_auto_t *stopped = client ? machine_report_sample(report, client, deadline_ns) : NULL;
    control_client_close(client);
    // The file says more than the event, but a machine with --rm may have removed it.
    json_t *end = runtime_dir_read_exit(dir, name) ?: json_incref(stopped);
    json_auto_t *stats =
        json_incref(json_object_get(end, "stats") ?: json_object_get(stopped, "stats"));
    json_object_del(end, "stats");
    command_record_describe(command, end);
    run_report_set(report, "exit_status", json_incref(json_object_get(end, "exit_status")));
    run_report_set(report, "end", end ?: json_null());
    run_report_add_sample(report, stats);
    return run_report_write(report, json_is_object(stats), err);
}

// Runs in the new process, which must not hold the command's locks.
static void machine_report_observe(struct run_report *report, const char *runtime_dir, int machine)
{
    char name[NAME_LIMIT + 1] = "";
    struct error err = {0};
    struct runtime_dir dir;
    dup2(machine, STDIN_FILENO);
    close_range(STDERR_FILENO + 1, ~0U, 0);
    signal(SIGTERM, SIG_IGN); // a service manager signals all processes; the machine stops first
    if (read(STDIN_FILENO, name, NAME_LIMIT) <= 0)
        return; // the machine hasn't started
    json_object_set_new(json_object_get(report->document, "machine"), "name", json_string(name));
    int r = runtime_dir_open(&dir, runtime_dir, &err)
                ?: machine_report_follow(report, &dir, name, UINT64_MAX, &err);
    const char *answer = r ? err.message : "";
    send(STDIN_FILENO, answer, strlen(answer) + 1, MSG_NOSIGNAL);
}

int machine_report_start_observer(const char *path, const char *runtime_dir,
                                  const struct machine_config *config, struct error *err)
{
    auto_report struct run_report report;
    int ends[2], r = run_report_open(&report, path, config, err);
    if (r)
        return r;
    // Without SOCK_CLOEXEC, because ferry-machine inherits its end.
    if (socketpair(AF_UNIX, SOCK_SEQPACKET, 0, ends) != 0)
        return error_set_errno(err, errno, "--report: cannot create a socket");
    pid_t child = program_fork_detached();
    if (child == 0) {
        machine_report_observe(&report, runtime_dir, ends[0]);
        _exit(0);
    }
    if (child < 0) {
        r = error_set_errno(err, errno, "--report: cannot start a process");
        close(ends[1]);
    }
    close(ends[0]);
    return r ? r : ends[1];
}
