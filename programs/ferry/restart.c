// ferry restart
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "host/machines/forwarding.h"
#include "host/machines/machine_scope.h"
#include "host/machines/machine_trial.h"
#include "host/machines/restart_lock.h"
#include "host/machines/run_record.h"
#include "host/machines/running_disks.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/start.h"
#include "programs/ferry/stop.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"
#include "programs/libvirt/domains/transient.h"

// The machine's state gets its own line, because the error often ends with a command to copy.
static int restart_refuse(const char *name, const struct error *err)
{
    fprintf(stderr, "note: '%s' was not restarted and is still running\n", name);
    return -err->code;
}

static int restart_try(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                       const struct machine_config *config, struct error *err)
{
    auto_config struct machine_config running = {0};
    const bool is_known = run_record_describe_running(dir, name, &running);
    struct machine_trial trial = {
        .runtime_dir = runtime_dir, .config = config, .predecessor = is_known ? &running : config};
    if (is_known && running_disks_check_same_files(dir, name, &running, err) != 0)
        return restart_refuse(name, err);
    json_auto_t *deleted = running_disks_list_deleted_of(dir, name);
    if (deleted)
        return error_set(err, ESTALE,
                         "refusing to restart '%s' because one of its disk files was deleted, so "
                         "data would be lost. Use `ferry stop` instead, which recovers the file, "
                         "and then start the machine again",
                         name);
    if (machine_trial_run(&trial, err) != 0)
        return restart_refuse(name, err);
    if (*trial.untried)
        fprintf(stderr, "note: skipped in the trial start of '%s': %s\n", name, trial.untried);
    return 0;
}

// Checks that the machine can start again, before it is stopped, and holds its block devices.
static int restart_check(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                         bool is_alive, bool no_command, struct held_devices *held,
                         struct error *err)
{
    auto_config struct machine_config config = {0};
    if (!saved_machine_exists(runtime_dir, name) && runtime_dir_is_alive(dir, name) == -ENOENT)
        return error_set(err, ENOENT, "machine '%s' not found. To list machines, run: ferry ps -a",
                         name);
    if (!saved_machine_exists(runtime_dir, name))
        return error_set(err, ENOENT,
                         "cannot restart '%s': it has no saved configuration. Only machines "
                         "started with --name are saved (see `ferry ps -a`)",
                         name);
    int r = saved_machine_read(runtime_dir, name, &config, err);
    if (!r && config.temporary)
        r = error_set(err, EINVAL,
                      "cannot restart '%s': temporary machines (--rm) are removed when they stop",
                      name);
    json_auto_t *labels = r ? NULL : domain_read_labels(runtime_dir, name, &config.uuid);
    if (transient_is_set(labels))
        r = error_set(err, EINVAL,
                      "cannot restart '%s': transient machines are removed when they stop", name);
    if (!r && !no_command) {
        struct saved_command command;
        r = saved_command_read_for(runtime_dir, &config, &command, err);
        saved_command_free(&command);
    }
    if (!r && is_alive)
        r = machine_scope_check_restart(dir, name, err);
    if (!r && is_alive) {
        *held = running_disks_hold_devices(&config);
        r = restart_try(dir, runtime_dir, name, &config, err);
    }
    return r;
}

// Says what has become of the machine, in an error that came after its power button was pressed.
static int restart_fail_after_stop(const struct runtime_dir *dir, const char *name,
                                   struct error *err)
{
    if (runtime_dir_may_run(dir, name) || machine_client_has_migrated(dir, name, NULL))
        return -err->code;
    return error_prefix(err, "machine '%s' was stopped, but `ferry start %s` failed", name, name);
}

static void restart_warn_of_kill(const char *name, const char *how)
{
    if (strcmp(how, "killed") == 0)
        fprintf(stderr, "warning: '%s' didn't shut down in time and was killed (see --timeout)\n",
                name);
}

static int restart_here(const struct runtime_dir *dir, const char *name, void *opaque,
                        struct error *err)
{
    const struct vm_options *o = opaque;
    const char *runtime_dir = o->common.runtime_dir, *how = "stopped";
    __attribute__((unused)) auto_close int lock = restart_lock_take(runtime_dir, name);
    const bool is_alive = runtime_dir_may_run(dir, name);
    if (is_alive && o->timeout == VM_TIMEOUT_UNSET && stop_waits_for_space(dir, name))
        return error_set(err, ENOSPC,
                         "'%s' is waiting for disk space and will resume when space is available. "
                         "To restart anyway and lose any pending writes, pass --timeout 0",
                         name);
    auto_held_devices struct held_devices held = {0};
    int r = restart_check(dir, runtime_dir, name, is_alive, o->no_command, &held, err);
    if (r)
        return r;
    // A lost login must not leave the machine stopped. The machine may even carry that login.
    signal(SIGHUP, SIG_IGN);
    signal(SIGPIPE, SIG_IGN);
    if (is_alive)
        r = stop_machine(dir, runtime_dir, name, stop_timeout(o), &how, err);
    if (r == -ESRCH && !machine_client_has_migrated(dir, name, NULL)) { // it has stopped meanwhile
        *err = (struct error){0};
        r = 0;
    }
    if (r)
        return restart_fail_after_stop(dir, name, err);
    restart_warn_of_kill(name, how);
    // Former hosts can't keep forwarding to a NIC whose ports or rules have changed.
    const unsigned former_hosts = forwarding_count_former_hosts(dir->path, name);
    r = start_machine(&o->common, name, o->no_command, err);
    forwarding_text_note_loss(dir->path, name, former_hosts);
    return r && is_alive ? restart_fail_after_stop(dir, name, err) : r;
}

static int restart_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct vm_options *o = opaque;
    const char *how;
    int r = vm_refuse_deleted_disks(&o->common, name, err);
    if (!r)
        r = stop_by_cluster(o, name, "vm.restart", &how, err);
    if (r)
        return r;
    restart_warn_of_kill(name, how);
    if (!o->no_wait)
        vm_warn_of_small_disks(&o->common, name);
    output_name(name, o->no_wait ? "restarting" : "running", o->common.format);
    return 0;
}

static const struct option_spec options[] = {
    VM_OPTIONS_NO_WAIT,
    OPTION_STOP_TIMEOUT,
    OPTION_NO_COMMAND(struct vm_options, no_command),
    OPTION_USE_SPARE(struct vm_options, use_spare_capacity),
    FLAG_OPTION("no-trial", struct vm_options, no_trial,
                "Restart even if the machine's next host is unavailable for a trial start",
                .scope = OPTION_IN_CLUSTER),
    OPTIONS_COMMON,
    {0}};
const struct subcommand command_restart = {
    .name = "restart",
    .arguments = "NAME...",
    .summary = "Restart machines and apply their pending changes",
    .details =
        "ferry performs a trial start first, and leaves the machine running if the trial fails.\n\n"
        "In a cluster, the restart completes even if you interrupt the command. On a standalone "
        "host, interrupting it may leave the machine stopped, although closing the terminal is "
        "safe.",
    .examples = "# Restart a machine\nferry restart web\n",
    .options = options,
    OPTION_VALUES(struct vm_options, .timeout = VM_TIMEOUT_UNSET),
    .machines =
        &(const struct machine_command){.here = restart_here, .in_cluster = restart_in_cluster},
};
