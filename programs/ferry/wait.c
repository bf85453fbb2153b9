// ferry wait
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/retry.h"
#include "host/guest/command_record.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/guest_access.h"
#include "programs/ferry/guest/guest_boot.h"
#include "programs/ferry/guest/run_files.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/report/machine_report.h"
#include "programs/ferry/text/output.h"

enum {
    COMMAND_POLL_MS = 20,
    RESTART_POLL_MS = 50,
    ANNOUNCE_MS = 2000, // from a machine's exit until its supervisor announces a restart
};

struct wait_options {
    struct common_options common;
    int status; // the first exit status other than 0
    const char *report;
    bool ready, has_timed_out, has_lost_command;
    uint64_t timeout_ns, deadline_ns; // for all machines together
};

static const struct option_spec wait_options[] = {
    FLAG_OPTION("ready", struct wait_options, ready,
                "Only wait until cloud-init finishes and `ferry exec` is available"),
    TIMEOUT_OPTION("timeout", "TIME", struct wait_options, timeout_ns,
                   "Stop waiting after TIME (exit status 124), leaving the machines running",
                   .max = INT64_MAX),
    OPTION_REPORT(struct wait_options, report, .scope = OPTION_HERE, .excludes = "ready"),
    OPTIONS_COMMON,
    {0},
};

static uint64_t wait_time_left(const struct wait_options *o)
{
    const uint64_t now = clock_monotonic_ns();
    return now < o->deadline_ns ? o->deadline_ns - now : 0;
}

static int wait_give_up(struct wait_options *o, const char *name, struct error *err)
{
    o->has_timed_out = true;
    return error_set(err, ETIMEDOUT, "timed out waiting for '%s' %s", name,
                     o->ready ? "to become ready" : "to stop");
}

static enum start_phase wait_first_phase(const struct wait_options *o, const char *name)
{
    auto_config struct machine_config config = {0};
    const bool has_kernel =
        !o->common.in_cluster &&
        saved_machine_read(o->common.runtime_dir, name, &config, &(struct error){0}) == 0 &&
        config.kernel;
    return has_kernel ? START_KERNEL : START_FIRMWARE;
}

// Waits for the restart of a stopped machine by its policy. Returns whether the machine may run
// again.
static bool wait_for_restart(const struct runtime_dir *dir, const char *runtime_dir,
                             const char *name)
{
    struct retry announcement = retry_begin(ANNOUNCE_MS, RESTART_POLL_MS);
    while (!stop_signals_status() && supervisor_may_restart(runtime_dir, name)) {
        if (supervisor_is_restarting(dir, runtime_dir, name))
            announcement = retry_begin(ANNOUNCE_MS, RESTART_POLL_MS);
        if (!retry_pause(&announcement))
            break;
    }
    return !stop_signals_status() &&
           (runtime_dir_may_run(dir, name) || supervisor_is_restarting(dir, runtime_dir, name));
}

// Like guest_access_open(), but outlasts the pause before a restart.
static int wait_open_guest(struct guest_access *access, const struct runtime_dir *dir,
                           const char *name, const struct wait_options *o, struct error *err)
{
    struct retry retry = retry_begin(RETRY_FOREVER, RESTART_POLL_MS);
    for (;;) {
        const int r = guest_access_open(access, &o->common, name, err);
        if (!dir || (r != -ESRCH && r != -EAGAIN && r != -ECONNRESET && r != -EPIPE))
            return r;
        retry_pause(&retry);
        if (wait_for_restart(dir, o->common.runtime_dir, name)) {
            *err = (struct error){0};
        } else if (stop_signals_status()) {
            return -EINTR;
        } else {
            auto_close int console = start_phases_open_console(dir, name);
            if (!machine_client_has_migrated(dir, name, err))
                start_phases_print_crash(console);
            return r;
        }
    }
}

static int wait_until_ready(const struct runtime_dir *dir, const char *name, struct wait_options *o,
                            struct error *err)
{
    struct guest_access access;
    int r = wait_open_guest(&access, dir, name, o, err);
    if (!r)
        r = guest_boot_await(access.client, dir, name, wait_first_phase(o, name), err);
    guest_access_close(&access);
    if (r == -EINTR)
        return stop_signals_status() == STATUS_TIMEOUT ? wait_give_up(o, name, err)
                                                       : error_set(err, EINTR, "interrupted");
    json_auto_t *result = json_pack("{s:s, s:s}", "name", name, "state", "ready");
    if (!r && o->common.format == OUTPUT_JSON)
        output_json_line(result);
    else if (!r)
        printf("%s: ready\n", name);
    return r;
}

// `command` is from command_record_open(), and `exit_file` from runtime_dir_open_exit().
static int wait_report(const struct runtime_dir *dir, const char *name, int command, int exit_file,
                       struct wait_options *o, struct error *err)
{
    char text[OUTPUT_REASON_SIZE];
    json_auto_t *status = runtime_dir_read_open_exit(exit_file) ?: runtime_dir_read_exit(dir, name);
    const bool has_exit = status != NULL;
    if (!has_exit) // --rm may have removed the machine
        status = json_pack("{s:s, s:s}", "name", name, "reason", "killed");
    const bool has_command_exited = command_record_describe(command, status);
    if (!has_exit && !has_command_exited) {
        char death[RUNTIME_DEATH_SIZE];
        runtime_dir_read_death(dir, name, death);
        return error_set(err, ESRCH, "the process for '%s' %s", name, death);
    }
    const json_t *number = json_object_get(status, "exit_status");
    json_int_t value = json_integer_value(number);
    const bool is_status = json_is_integer(number) && value >= 0 && value <= 255;
    if (o->status == STATUS_OK)
        o->status = is_status ? (int)value : STATUS_FAILED;
    const char *reason = output_reason_of(status, text);
    const struct machine_location location = machine_location_at_exit(status);
    const bool has_migrated =
        !has_command_exited && (machine_client_has_migrated(dir, name, err) ||
                                machine_location_admit(&location, name, NEED_GUEST, err) != 0);
    o->has_lost_command |= has_migrated && command >= 0;
    if (o->common.format == OUTPUT_JSON)
        output_json_line(status);
    else if (!has_migrated)
        printf("%s: %s\n", name, reason[0] ? reason : "?");
    fflush(stdout);
    run_files_note_results(o->common.runtime_dir, name, command);
    if (!has_migrated && command < 0 && json_object_get(status, "has_owner")) {
        o->has_lost_command = true;
        return error_set(
            err, EREMOTE,
            "the exit status of '%s' wasn't transferred during migration. Run `ferry wait` on the "
            "host where the command ran. If you used --rm, the status is no longer available",
            name);
    }
    return has_migrated ? -err->code : 0;
}

static int wait_one(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    struct wait_options *o = opaque;
    if (!name_is_valid(name) || runtime_dir_is_alive(dir, name) < 0) {
        run_files_note_results(o->common.runtime_dir, name, -1);
        return machine_client_refuse_absent(dir, name, err);
    }
    if (o->ready)
        return wait_until_ready(dir, name, o, err);
    auto_close int command = command_record_open(dir, name);
    auto_close int exit_file = runtime_dir_open_exit(dir, name);
    auto_report struct run_report report = {0};
    if (o->report && (run_report_open_named(&report, o->report, o->common.runtime_dir, name, err) ||
                      machine_report_follow(&report, dir, name, o->deadline_ns, err)))
        return -err->code;
    while (!machine_client_await_end(dir, name, clock_poll_ms(wait_time_left(o))))
        if (!wait_time_left(o))
            return wait_give_up(o, name, err);
    if (command < 0) // the machine may have been starting
        command = command_record_open(dir, name);
    // After a migration, the command continues although the machine has stopped here.
    struct retry retry = {.deadline_ns = o->deadline_ns,
                          .pause_ns = COMMAND_POLL_MS * NSEC_PER_MSEC};
    while (command_record_is_busy(command))
        if (!retry_pause(&retry))
            return wait_give_up(o, name, err);
    return wait_report(dir, name, command, exit_file, opaque, err);
}

static int wait_check_end(void *opaque, const json_t *machine, struct error *err)
{
    json_t **end = opaque;
    const char *state = output_text_of(machine, "state");
    if (!machine && error_is(err, "not-found"))
        *end = json_pack("{s:s}", "state", "deleted");
    else if (strcmp(state, "stopped") == 0 || strcmp(state, "failed") == 0)
        *end = json_pack("{s:s, s:s, s:O*}", "state", state, "reason",
                         output_text_of(machine, "reason"), "power_cut",
                         json_object_get(machine, "power_cut"));
    return *end == NULL;
}

// A machine that its cluster starts again, perhaps on another host, hasn't stopped.
static int wait_in_cluster(const char *name, void *opaque, struct error *err)
{
    struct wait_options *o = opaque;
    json_auto_t *end = NULL;
    if (o->ready)
        return wait_until_ready(NULL, name, o, err);
    // The wait outlasts outages of the cluster, so a wrong address or name must fail before it.
    json_auto_t *machine = NULL;
    int r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (r)
        return r;
    if (wait_check_end(&end, machine, err))
        r = daemon_await(&o->common, o->timeout_ns ? wait_time_left(o) + 1 : DAEMON_WAIT_FOR_EVER,
                         "vm.show", json_pack("{s:s}", "name", name), wait_check_end, &end, err);
    if (r)
        return r == -ETIMEDOUT ? wait_give_up(o, name, err) : r;
    const char *state = output_text_of(end, "state"), *reason = output_text_of(end, "reason");
    if (o->status == STATUS_OK &&
        (strcmp(state, "failed") == 0 || json_object_get(end, "power_cut")))
        o->status = STATUS_FAILED;
    if (o->common.format == OUTPUT_JSON)
        output_json_line(end);
    else
        printf("%s: %s%s%s\n", name, state, reason[0] ? ": " : "", reason);
    return 0;
}

static int wait_for_machines(const struct subcommand *command, void *values, struct error *err)
{
    struct wait_options *o = values;
    if (o->report && o->common.arguments[1])
        return options_usage_error(command, "--report requires a single machine");
    o->deadline_ns = o->timeout_ns ? clock_monotonic_ns() + o->timeout_ns : UINT64_MAX;
    if (o->ready && stop_signals_begin(o->timeout_ns, err) != 0)
        return -err->code;
    int status = command_run_on_machines(command, &o->common);
    if (status == STATUS_OK)
        return o->status;
    if (o->has_lost_command) // 1 could be mistaken for the command's own status
        status = STATUS_FERRY_FAILED;
    return o->has_timed_out ? STATUS_TIMEOUT : stop_signals_status() ?: status;
}

const struct subcommand command_wait = {
    .name = "wait",
    .arguments = "NAME...",
    .summary = "Wait for machines to stop or become ready",
    .details = "ferry returns the exit status of the machine or its command. If the status is "
               "unknown, for example after a migration, it returns 1 (125 if the machine runs a "
               "command). It also returns 1 for a cluster machine that failed or was killed. With "
               "multiple machines, the first failure determines the status.",
    .examples = "# Wait for a machine to stop\n"
                "ferry wait job\n"
                "# Wait up to five minutes for a machine to be ready\n"
                "ferry wait --ready --timeout 5m web\n",
    .options = wait_options,
    OPTION_VALUES(struct wait_options),
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = wait_one,
                                                .in_cluster = wait_in_cluster},
    .act = wait_for_machines,
};
