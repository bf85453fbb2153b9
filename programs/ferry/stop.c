// ferry stop
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/retry.h"
#include "host/backups/disk_rescue.h"
#include "host/machines/restart_lock.h"
#include "host/machines/running_disks.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "programs/ferry/access/agent_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/kill.h"
#include "programs/ferry/stop.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"

enum { SHUTDOWN_MS = 1000, ENDING_MS = 5000, ENDING_POLL_MS = 20, HANDOVER_MS = 120000 };

struct stop_options {
    struct vm_options vm;
    bool at_shutdown;
};

static const struct option_spec options[] = {
    FLAG_OPTION("at-shutdown", struct stop_options, at_shutdown,
                "Shut down all non-cluster machines, allowing them to restart at boot (for use in "
                "a host shutdown service)",
                .scope = OPTION_HERE),
    VM_OPTIONS_NO_WAIT,
    OPTION_STOP_TIMEOUT,
    OPTIONS_COMMON,
    {0},
};

static const char *press_reason = "stop"; // changed by --at-shutdown

// A guest that is still booting ignores its power button. So press it again until the machine
// stops. Returns false on a timeout.
static bool press_until_end(const struct runtime_dir *dir, const char *name, uint64_t timeout_ns)
{
    const uint64_t again_ns = 5 * NSEC_PER_SEC;
    struct error err = {0};
    unsigned presses = 1;
    while (timeout_ns > again_ns) {
        if (machine_client_await_end(dir, name, (int)(again_ns / NSEC_PER_MSEC)))
            return true;
        timeout_ns -= again_ns;
        // Ignore errors: the machine may have stopped or been paused since the first press.
        machine_client_press(dir, name, press_reason, &err);
        // Some guests have nothing that handles the button. The agent answers only if it refuses.
        if (++presses == 3)
            agent_link_call(&(struct common_options){.runtime_dir = dir->path}, name,
                            "guest-shutdown", NULL, SHUTDOWN_MS, NULL, &err);
    }
    return machine_client_await_end(dir, name, (int)(timeout_ns / NSEC_PER_MSEC));
}

uint64_t stop_timeout(const struct vm_options *o)
{
    return o->timeout == VM_TIMEOUT_UNSET ? 30 * NSEC_PER_SEC : o->timeout;
}

// Whether the machine is paused, and its summary has the member `reason`.
static bool stop_is_paused_for(const struct runtime_dir *dir, const char *name, const char *reason)
{
    json_auto_t *summary = NULL;
    machine_client_call(dir, name, "query", &summary, &(struct error){0});
    return strcmp(output_text_of(summary, "state"), "paused") == 0 &&
           json_object_get(summary, reason);
}

bool stop_waits_for_space(const struct runtime_dir *dir, const char *name)
{
    return stop_is_paused_for(dir, name, "waits_for");
}

// ---- deleted disks ----

// Whether the machine's process has a deleted disk, and would stop with its guest, as version 0.3.0
// does. The disk would be lost then.
static bool stop_would_lose_disks(const struct runtime_dir *dir, const char *name)
{
    struct control_client *machine = NULL;
    if (machine_client_connect(dir, name, ENDING_MS, &machine, &(struct error){0}) != 0)
        return false;
    const bool would_lose = !control_client_has_feature(machine, "keeps-deleted-disks") &&
                            running_disks_check_not_deleted(machine, NULL, &(struct error){0}) != 0;
    control_client_close(machine);
    return would_lose;
}

// With a deleted disk, the end of the guest only pauses the machine. Returns whether that has
// happened.
static bool stop_press_until_paused(const struct runtime_dir *dir, const char *name,
                                    uint64_t timeout_ns)
{
    enum { POLL_MS = 100, POLLS_PER_PRESS = 50 };
    struct retry retry = retry_begin(timeout_ns / NSEC_PER_MSEC, POLL_MS);
    for (unsigned polls = 0;; polls++) {
        json_auto_t *summary = NULL;
        if (machine_client_call(dir, name, "query", &summary, &(struct error){0}) != 0)
            return false;
        if (json_object_get(summary, "guest_has_ended"))
            return true;
        if (timeout_ns && polls % POLLS_PER_PRESS == 0)
            machine_client_press(dir, name, press_reason, &(struct error){0});
        if (!retry_pause(&retry))
            return false;
    }
}

static int stop_save_and_kill(const struct runtime_dir *dir, const char *runtime_dir,
                              const char *name, struct error *err)
{
    int r = disk_rescue_all(dir, runtime_dir, name, NULL, err);
    return r ? r : kill_machine(dir, name, err);
}

static int stop_with_deleted_disks(const struct runtime_dir *dir, const char *runtime_dir,
                                   const char *name, uint64_t timeout_ns, const char **how,
                                   struct error *err)
{
    if (timeout_ns && stop_would_lose_disks(dir, name))
        return error_set(err, ESTALE,
                         "cannot shut down '%s': its disk file was deleted, and the machine is "
                         "running an older ferry version that would lose the data on shutdown. To "
                         "save the disk and force the machine off, run: ferry stop %s --timeout 0",
                         name, name);
    *how = stop_press_until_paused(dir, name, timeout_ns) ? "stopped" : "killed";
    return stop_save_and_kill(dir, runtime_dir, name, err);
}

// ---- one machine ----

static int stop_process(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                        uint64_t timeout_ns, const char **how, struct error *err)
{
    json_auto_t *deleted = running_disks_list_deleted_of(dir, name);
    if (deleted)
        return stop_with_deleted_disks(dir, runtime_dir, name, timeout_ns, how, err);
    int r = machine_client_press(dir, name, press_reason, err);
    *how = "stopped";
    // A panicked guest will never shut down.
    if (r == -EREMOTEIO && stop_is_paused_for(dir, name, "guest_panicked")) {
        *err = (struct error){0};
        return stop_save_and_kill(dir, runtime_dir, name, err);
    }
    // A paused guest has unwritten data, too. A machine that a migration holds refuses to resume.
    if (r == -EREMOTEIO && !stop_waits_for_space(dir, name) &&
        machine_client_call(dir, name, "resume", NULL, &(struct error){0}) == 0)
        r = machine_client_press(dir, name, press_reason, err);
    if (r && (r != -EREMOTEIO || !stop_waits_for_space(dir, name)))
        return r;
    *err = (struct error){0};
    // The process also exits if a migration moves the machine before its guest has shut down.
    if (press_until_end(dir, name, timeout_ns))
        return machine_client_has_migrated(dir, name, err) ? -err->code : 0;
    *how = "killed"; // the guest didn't react to its power button
    if (stop_waits_for_space(dir, name))
        fprintf(stderr,
                "warning: '%s' couldn't shut down because the host is out of disk space. Pending "
                "writes were lost, as in a power failure\n",
                name);
    // A disk may have been deleted during the wait.
    return stop_save_and_kill(dir, runtime_dir, name, err);
}

// Whether the error `r` comes from a process that is starting, or is exiting on its own.
static bool stop_should_try_again(const struct runtime_dir *dir, const char *name, int r)
{
    json_auto_t *summary = NULL;
    if (r != -EREMOTEIO)
        return r == -EAGAIN || r == -ECONNRESET || r == -EPIPE;
    return machine_client_call(dir, name, "query", &summary, &(struct error){0}) != 0 ||
           strcmp(output_text_of(summary, "state"), "stopped") == 0;
}

int stop_machine(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                 uint64_t timeout_ns, const char **how, struct error *err)
{
    __attribute__((unused)) auto_close int hold = supervisor_hold_back(dir, runtime_dir, name);
    struct retry retry = retry_begin(ENDING_MS, ENDING_POLL_MS);
    int r;
    running_disks_warn_of_displaced(dir, name);
    do {
        *err = (struct error){0};
        r = stop_process(dir, runtime_dir, name, timeout_ns, how, err);
    } while (stop_should_try_again(dir, name, r) && retry_pause(&retry));
    // A machine that has stopped on its own would be started again.
    return (!r || r == -ESRCH) && saved_machine_stop_restarts(runtime_dir, name) ? 0 : r;
}

// Whether the machine is on this host, has no process, and won't get one from its restart policy.
static bool stop_finds_stopped(const struct runtime_dir *dir, const char *runtime_dir,
                               const char *name)
{
    auto_config struct machine_config config = {0};
    if (runtime_dir_may_run(dir, name) || machine_client_has_migrated(dir, name, NULL))
        return false;
    if (!saved_machine_exists(runtime_dir, name))
        return runtime_dir_is_alive(dir, name) == 0;
    if (saved_machine_read(runtime_dir, name, &config, NULL) != 0)
        return false;
    return config.restart == RESTART_NO || saved_machine_stop_restarts(runtime_dir, name);
}

int stop_report(const struct runtime_dir *dir, const struct common_options *common,
                const char *name, int r, const char *how)
{
    const bool had_stopped =
        (r == -ESRCH || r == -ENOENT) && stop_finds_stopped(dir, common->runtime_dir, name);
    if (r && !had_stopped)
        return r;
    if (!had_stopped)
        forwarding_text_dismiss(dir->path, name);
    output_stopped(name, had_stopped ? "stopped" : how, common->format);
    return 0;
}

static int stop_one(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    const struct stop_options *o = opaque;
    const char *how = "stopped";
    restart_lock_await(o->vm.common.runtime_dir, name); // its start would undo this stop
    int r = stop_machine(dir, o->vm.common.runtime_dir, name, stop_timeout(&o->vm), &how, err);
    return stop_report(dir, &o->vm.common, name, r, how);
}

int stop_by_cluster(const struct vm_options *o, const char *name, const char *method,
                    const char **how, struct error *err)
{
    // ferryd responds to a restart only after its trial starts, which can wait for hung storage.
    enum { RESTART_MS = 15 * 60 * 1000, MARGIN_SECONDS = 90 };
    struct vm_request request = {.method = method,
                                 .call_ms = strcmp(method, "vm.restart") == 0 ? RESTART_MS : 0,
                                 .wait_ns = stop_timeout(o) + MARGIN_SECONDS * NSEC_PER_SEC};
    bool has_cut_power = false;
    if (o->timeout != VM_TIMEOUT_UNSET)
        request.params = json_pack("{s:I}", "timeout_ns", (json_int_t)o->timeout);
    const int r = vm_operate(o, name, &request, &has_cut_power, err);
    *how = has_cut_power ? "killed" : "stopped";
    if (o->no_wait)
        *how = "stopping";
    return r;
}

static int stop_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct stop_options *o = opaque;
    const char *how;
    int r = vm_refuse_deleted_disks(&o->vm.common, name, err);
    if (!r)
        r = stop_by_cluster(&o->vm, name, "vm.stop", &how, err);
    if (!r)
        output_stopped(name, how, o->vm.common.format);
    return r;
}

// ---- at shutdown ----

struct names {
    const struct runtime_dir *dir;
    char (*list)[NAME_LIMIT + 1];
    size_t count, capacity;
};

// Machines of a cluster have their UUIDs as names. The cluster manages them. A machine that waits
// for its restart must not start after the others have stopped.
static int add_running(const char *name, bool alive, void *opaque)
{
    struct names *names = opaque;
    struct uuid uuid;
    supervisor_cancel_restart(names->dir, name);
    if (!alive || uuid_parse(name, &uuid) == 0)
        return 0;
    if (array_reserve(names->list, names->count, names->capacity))
        return -ENOMEM;
    snprintf(names->list[names->count++], sizeof(*names->list), "%s", name);
    return 0;
}

// Returns the exit status.
static int stop_until_boot(const struct runtime_dir *dir, const char *name,
                           const struct stop_options *o)
{
    const char *runtime_dir = o->vm.common.runtime_dir, *how = "stopped";
    const uint64_t timeout_ns = stop_would_lose_disks(dir, name) ? 0 : stop_timeout(&o->vm);
    struct error err = {0};
    // A paused guest has unwritten data, too. A machine that a migration holds refuses to resume.
    if (timeout_ns && !stop_is_paused_for(dir, name, "guest_panicked"))
        machine_client_call(dir, name, "resume", NULL, NULL);
    int r = stop_machine(dir, runtime_dir, name, timeout_ns, &how, &err);
    // A guest that is arriving, in doubt or migrating offline can't shut down here.
    if (r == -EREMOTEIO && machine_location_require(runtime_dir, name, NEED_GUEST, NULL) != 0) {
        err = (struct error){0};
        r = kill_machine(dir, name, &err);
    }
    // This prevents a restart until the next boot, even if the guest crashed on the way down.
    if (!r && saved_machine_exists(runtime_dir, name))
        runtime_dir_note_stop_request(dir, name);
    saved_machine_forget_stop(runtime_dir, name);
    if (r && r != -ESRCH) // -ESRCH: it has stopped meanwhile
        return command_fail(&command_stop, &err);
    output_stopped(name, how, o->vm.common.format);
    fflush(stdout);
    return STATUS_OK;
}

// Each machine has a process, so that a slow or hung one doesn't use up the time of the others.
static int stop_end_all(const struct runtime_dir *dir, const struct names *names,
                        const struct stop_options *o)
{
    bool has_failed = false;
    for (size_t i = 0; i < names->count; i++) {
        const pid_t child = fork();
        if (child > 0)
            continue;
        // Without memory for another process, this one does the work.
        const int status = stop_until_boot(dir, names->list[i], o);
        if (child == 0)
            _exit(status);
        has_failed |= status != STATUS_OK;
    }
    for (int status; wait(&status) > 0;)
        has_failed |= status != 0;
    return has_failed ? STATUS_FAILED : STATUS_OK;
}

static int stop_at_shutdown(const struct stop_options *o, struct error *err)
{
    struct runtime_dir dir;
    struct names names = {.dir = &dir};
    int r = runtime_dir_open(&dir, o->vm.common.runtime_dir, err);
    if (r)
        return r;
    press_reason = "host-shutdown";
    r = runtime_dir_list(&dir, add_running, &names, err);
    int status = stop_end_all(&dir, &names, o);
    struct retry retry = retry_begin(HANDOVER_MS, ENDING_POLL_MS);
    while (!r && flock(dir.fd, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) // command_record.h
        if (!retry_pause(&retry))
            r = error_set(err, ETIMEDOUT, "a background command still depends on this host");
    free(names.list);
    runtime_dir_close(&dir);
    return r ? r : status;
}

static int stop_run(const struct subcommand *command, void *values, struct error *err)
{
    struct stop_options *o = values;
    if (o->at_shutdown == (*o->vm.common.arguments != NULL))
        return options_usage_error(command, o->at_shutdown
                                                ? "--at-shutdown doesn't take machine names"
                                                : "missing machine name");
    if (o->at_shutdown &&
        options_check_form(command, o->vm.common.given, "with --at-shutdown",
                           "at-shutdown wait timeout format runtime-dir") != OPTIONS_GO)
        return STATUS_USAGE;
    return o->at_shutdown ? stop_at_shutdown(o, err)
                          : command_run_on_machines(command, &o->vm.common);
}

// Hints for options that users know from other tools.
static const struct option_hint hints[] = {
    {"-a", "use `ferry stop $(ferry ps -q)`"},
    {"--all", "use `ferry stop $(ferry ps -q)`"},
    {0},
};

const struct subcommand command_stop = {
    .name = "stop",
    .arguments = "NAME... | --at-shutdown",
    .summary = "Shut down running machines",
    .details = "If a disk file was deleted or replaced while the machine was running, ferry saves "
               "the disk as FILE.rescued. A cluster machine in that state is left running, and the "
               "command fails.",
    .examples = "# Shut down two machines\n"
                "ferry stop web db\n"
                "# Allow two minutes for the shutdown\n"
                "ferry stop web --timeout 2m\n",
    .options = options,
    .hints = hints,
    OPTION_VALUES(struct stop_options, .vm.timeout = VM_TIMEOUT_UNSET),
    .machines = &(const struct machine_command){.here = stop_one, .in_cluster = stop_in_cluster},
    .act = stop_run,
};
