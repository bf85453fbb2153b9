// ferry start: starts machines that have stopped
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "host/machines/machine_client.h"
#include "host/machines/machine_scope.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_replica.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/run_command.h"
#include "programs/ferry/start.h"
#include "programs/ferry/start_at_boot.h"
#include "programs/ferry/text/output.h"

struct start_options {
    struct vm_options vm;
    bool attach, force, at_boot, from_replica, yes;
    int sandbox;
};

static const struct option_spec options[] = {
    FLAG_OPTION(
        "attach", struct start_options, attach,
        "Run the machine's command in the foreground, like `ferry run`, or attach to its console",
        .letter = 'a', .scope = OPTION_HERE),
    FLAG_OPTION("force", struct start_options, force,
                "Start even if the machine's disks may be stale or replaced, or if it was migrated "
                "to another host (make sure it no longer exists there)"),
    FLAG_OPTION("from-replica", struct start_options, from_replica,
                "Fail over to the machine's replica, losing any writes that it doesn't have",
                .scope = OPTION_IN_CLUSTER, .excludes = "force"),
    FLAG_OPTION("yes", struct start_options, yes, "Don't ask for confirmation with --from-replica",
                .letter = 'y', .scope = OPTION_IN_CLUSTER),
    FLAG_OPTION("at-boot", struct start_options, at_boot,
                "Start machines according to their --restart policy, retrying in the background "
                "for an hour (for use in a boot service)",
                .scope = OPTION_HERE),
    OPTION_NO_COMMAND(struct start_options, vm.no_command),
    OPTION_USE_SPARE(struct start_options, vm.use_spare_capacity),
    OPTION_MEMORY_MARGIN(.scope = OPTION_HERE),
    OPTION_SANDBOX(struct start_options, sandbox, .scope = OPTION_HERE),
    VM_OPTIONS_NO_WAIT,
    VM_OPTION_TIMEOUT,
    OPTIONS_COMMON,
    {0},
};

// Continues a guest that `virsh managedsave` has stopped.
static int start_from_memory(const char *runtime_dir, const char *name, bool no_command, int format,
                             struct error *err)
{
    struct runtime_dir dir;
    const struct saved_memory request = {
        .dir = &dir, .runtime_dir = runtime_dir, .machine = name, .no_command = no_command};
    if (runtime_dir_open(&dir, runtime_dir, err))
        return STATUS_FAILED;
    const int r = saved_memory_continue(&request, err);
    runtime_dir_close(&dir);
    if (r)
        return STATUS_FAILED;
    output_running(&format, name);
    return STATUS_OK;
}

// Returns an exit status.
static int start_saved(const struct start_options *o, const char *name, struct error *err)
{
    int format = o->vm.common.format;
    struct start_request request = {.runtime_dir = o->vm.common.runtime_dir,
                                    .command = o->attach ? command_start.name : NULL,
                                    .foreground = o->attach,
                                    .started = o->attach ? NULL : output_running,
                                    .opaque = &format,
                                    .force = o->force,
                                    .no_command = o->vm.no_command,
                                    .sandbox_off = o->sandbox == SANDBOX_OFF};
    if (o->attach && !o->vm.no_command && saved_command_exists(request.runtime_dir, name))
        return run_command_attach(name, &request);
    return !o->attach && saved_memory_find(request.runtime_dir, name) == SAVED_MEMORY_OWN_FILE
               ? start_from_memory(request.runtime_dir, name, o->vm.no_command, format, err)
               : machine_spawn_saved(name, &request, err);
}

static bool start_finds_guest(const char *runtime_dir, const char *name)
{
    struct runtime_dir dir;
    json_auto_t *summary = NULL;
    if (runtime_dir_open(&dir, runtime_dir, NULL) != 0)
        return false;
    machine_client_call(&dir, name, "query", &summary, &(struct error){0});
    runtime_dir_close(&dir);
    const char *state = output_text_of(summary, "state");
    if (strcmp(state, "paused") == 0 && !json_object_get(summary, "guest_has_ended"))
        fprintf(stderr, "note: '%s' is paused. To resume it, run: ferry resume %s\n", name, name);
    return (strcmp(state, "running") == 0 || strcmp(state, "paused") == 0) &&
           !json_object_get(summary, "guest_has_ended");
}

static int start_in_cluster(const struct start_options *o, const char *name, struct error *err)
{
    if (o->from_replica && vm_replica_confirm_start(&o->vm.common, name, o->yes, err))
        return -err->code;
    const char *flag = o->from_replica ? "from_replica" : "force";
    const struct vm_request request = {
        .method = "vm.start",
        .params = o->force || o->from_replica ? json_pack("{s:b}", flag, true) : NULL,
        .wait_ns = o->vm.timeout};
    const int r = vm_operate(&o->vm, name, &request, NULL, err);
    if (!r && !o->vm.no_wait)
        vm_warn_of_small_disks(&o->vm.common, name);
    if (!r)
        output_name(name, o->vm.no_wait ? "starting" : "running", o->vm.common.format);
    return r;
}

static int start_one(const struct start_options *o, const char *name,
                     const struct subcommand *command)
{
    struct error err = {0};
    if (!o->attach && !o->force && start_finds_guest(o->vm.common.runtime_dir, name)) {
        if (machine_scope_check_needless_start(name, &err) != 0)
            return command_fail(command, &err);
        output_name(name, "running", o->vm.common.format);
        return STATUS_OK;
    }
    const int status = start_saved(o, name, &err);
    if (err.code)
        command_fail(command, &err);
    return status;
}

int start_machine(const struct common_options *common, const char *name, bool no_command,
                  struct error *err)
{
    const struct start_options o = {.vm = {.common = *common, .no_command = no_command}};
    if (start_saved(&o, name, err) == STATUS_OK)
        return 0;
    return err->code ? -err->code : error_set(err, EIO, "the machine process failed");
}

// ---- at boot ----

static int start_one_at_boot(const void *opaque, const char *name, struct error *err)
{
    return start_saved(opaque, name, err);
}

void start_note_boot(enum restart_policy policy)
{
    static const char unit[] = "/etc/systemd/system/multi-user.target.wants/ferry-machines.service";
    if (!restart_policy_follows_boot(policy))
        return;
    if (geteuid() != 0)
        fprintf(stderr, "note: to start your machines when this host boots, add this line with "
                        "`crontab -e`: @reboot ferry start --at-boot\n");
    else if (access(unit, F_OK) != 0)
        fprintf(stderr, "note: the machine won't start when this host boots unless you run: "
                        "systemctl enable ferry-machines\n");
}

static int cli_start(const struct subcommand *command, void *values, struct error *err)
{
    struct start_options *o = values;
    char **names = o->vm.common.arguments;
    int status = STATUS_OK;
    if (o->at_boot ? *names || o->attach || o->force : !*names)
        return options_usage_error(command, "specify either machine names or --at-boot. The "
                                            "--attach and --force options require machine names");
    if (o->at_boot &&
        options_check_form(command, o->vm.common.given, "with --at-boot",
                           "at-boot ram-margin sandbox wait format runtime-dir") != OPTIONS_GO)
        return STATUS_USAGE;
    if (o->at_boot)
        return start_at_boot(&(struct start_at_boot){.runtime_dir = o->vm.common.runtime_dir,
                                                     .start = start_one_at_boot,
                                                     .opaque = o},
                             err);
    if (o->attach && names[1])
        return options_usage_error(command, "cannot attach to multiple machines");
    for (; *names; names++) {
        *err = (struct error){0};
        int r = machine_access_find(command, &o->vm.common, *names,
                                    o->force ? NEED_NO_MIGRATION : NEED_START, err);
        if (!r)
            r = o->vm.common.in_cluster ? start_in_cluster(o, *names, err)
                                        : start_one(o, *names, command);
        r = r < 0 ? command_fail(command, err) : r;
        status = r ? r : status;
    }
    return status;
}

static const struct option_hint hints[] = {
    {"-i", "--attach forwards standard input if you passed -i to `ferry run`"},
    {"--all", "specify the machines by name, as listed by `ferry ps -a`"},
    {0},
};
const struct subcommand command_start = {
    .name = "start",
    .hints = hints,
    .arguments = "NAME... | --at-boot",
    .summary = "Start stopped machines",
    .details = "Machines created with `ferry run --name` keep their configuration until you remove "
               "them with `ferry rm`. If you passed a command to `ferry run --detach`, it runs "
               "again; add --attach to see its output and exit with its status.",
    .examples = "# Start two machines\n"
                "ferry start web db\n"
                "# Start a machine and attach to it\n"
                "ferry start web --attach\n",
    .options = options,
    OPTION_VALUES(struct start_options),
    .act = cli_start,
};
