// ferry run: makes a machine's configuration from options, and starts the machine
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/process/terminal.h"
#include "base/text/message.h"
#include "host/machines/host_path.h"
#include "host/machines/image_check.h"
#include "host/machines/machine_options.h"
#include "host/machines/machine_scope.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/machine_trial.h"
#include "host/machines/saved_machine.h"
#include "host/networks/network.h"
#include "host/provision/boot_reader.h"
#include "host/provision/boot_source.h"
#include "host/provision/new_machine.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/console.h"
#include "programs/ferry/guest/background.h"
#include "programs/ferry/guest/login_check.h"
#include "programs/ferry/guest/run_command.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/options/config_options.h"
#include "programs/ferry/options/lease_option.h"
#include "programs/ferry/report/machine_report.h"
#include "programs/ferry/snapshots/snapshots.h"
#include "programs/ferry/start.h"
#include "programs/ferry/text/image_progress.h"
#include "programs/ferry/text/other_names.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/start_phases.h"
#include "vmm/config/machine_size.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/helpers/port_forward.h"

struct run_options {
    struct common_options common;
    struct machine_config config;
    struct machine_lease_params lease;
    struct new_machine new_machine;
    const char *name;   // NULL: that of the configuration, or a new one
    json_t *cpu_time;   // what options change in the configuration; NULL: nothing
    const char *file;   // of --config, or NULL
    unsigned file_nics; // the first NICs come from --config
    struct run_command command;
    struct boot_cache cache;
    char login_user[LOGIN_USER_SIZE]; // the first part of --user NAME:GROUP
    bool detach, no_wait;
    bool only_creates; // `ferry create`, which otherwise behaves like --detach
    int sandbox;
};

// ---- options ----

// Describes the options so far, with the defaults for the settings that no option has chosen yet.
static int run_describe_options(const struct machine_config *config, struct machine_config *whole,
                                struct error *err)
{
    if (machine_config_copy(whole, config, err) != 0 ||
        new_machine_end_options(&(struct new_machine){0}, whole) != 0)
        return error_set(err, ENOMEM, "out of memory");
    return 0;
}

// Options before --config have made the configuration `before`. Fails if the file has undone one.
static int run_check_overridden(const struct machine_config *before,
                                const struct machine_config *config, struct error *err)
{
    auto_config struct machine_config initial = {0}, after = {0};
    char key[32];
    if (machine_config_reset(&initial, CONFIG_ALL, err) ||
        run_describe_options(config, &after, err))
        return -ENOMEM;
    initial.memory = initial.cpus = 0;
    const config_members undone =
        machine_config_differences(before, &initial) & machine_config_differences(before, &after);
    if (!undone)
        return 0;
    config_members_format(undone, key, sizeof(key));
    return error_set(err, EINVAL,
                     "\"%.*s\" in the file would override an earlier option. Put --config first",
                     (int)strcspn(key, ","), key);
}

static int read_config(void *values, const char *path, struct error *err)
{
    struct run_options *o = values;
    auto_config struct machine_config before = {0};
    int r = run_describe_options(&o->config, &before, err);
    if (!r)
        r = machine_config_from_file(&o->config, path, ORIGIN_USER, err);
    cpu_settings_note_removed_backend(&o->config.cpu_time);
    if (!r)
        r = run_check_overridden(&before, &o->config, err);
    struct error equal = {0};
    if (!r && machine_config_refuse_equal_serials(&o->config, 0, &equal) != 0)
        fprintf(stderr, "warning: %s\n", equal.message);
    o->file = path;
    o->file_nics = o->config.net_count;
    o->new_machine.options.agent = o->config.guest_agent ? AGENT_ON : AGENT_OFF;
    return r;
}

static int run_set_restart(void *values, const char *text, struct error *err)
{
    struct machine_config *config = &((struct run_options *)values)->config;
    return machine_config_parse_restart(text, &config->restart, &config->restart_limit, err);
}

// The options that `ferry run` and `ferry create` share.
#define OPTIONS_RUN_AND_CREATE                                                                     \
    TEXT_OPTION("name", "NAME", struct run_options, name, "Machine name (default: generated)"),    \
        OPTIONS_CONFIG(struct run_options, config, new_machine.options, cpu_time,                  \
                       machine_option_add_disk, machine_option_add_net),                           \
        OPTIONS_MACHINE_SPECIAL(struct run_options, config),                                       \
        OPTIONS_FIRST_BOOT(struct run_options, new_machine.options),                               \
        CALL_OPTION("restart", "no|on-failure[:N]|always|unless-stopped|on-boot", run_set_restart, \
                    "Restart policy to apply when the machine stops, except after `ferry stop`; "  \
                    "N limits consecutive restarts (default: no)",                                 \
                    .choices = machine_restart_names),                                             \
        FLAG_OPTION(                                                                               \
            "rm", struct run_options, config.temporary,                                            \
            "Remove the machine, including its disk, logs and configuration, when it stops"),      \
        CALL_OPTION("config", "FILE", read_config,                                                 \
                    "Load a configuration saved from `ferry inspect`; later options override it")

static const struct option_spec create_options[] = {
    OPTIONS_RUN_AND_CREATE,
    OPTIONS_COMMAND_ENVIRONMENT(struct run_options, command.options),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct option_spec run_options[] = {
    OPTIONS_RUN_AND_CREATE,
    OPTION_REPORT(struct run_options, command.options.report),
    FLAG_OPTION("detach", struct run_options, detach,
                "Run in the background once the machine starts (for images, once it accepts logins "
                "or the command starts)",
                .letter = 'd'),
    FLAG_OPTION("no-wait", struct run_options, no_wait,
                "Return as soon as an image-based machine starts"),
    TIMEOUT_OPTION("timeout", "TIME", struct run_options, command.options.timeout_ns,
                   "Kill the machine after it has run for TIME (exit status 124)",
                   .max = INT64_MAX),
    OPTIONS_RUN_COMMAND(struct run_options, command),
    OPTION_LEASE(struct run_options, lease),
    OPTION_MEMORY_MARGIN(),
    OPTION_SANDBOX(struct run_options, sandbox),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct short_help run_short_help[] = {
    {"name", NULL, "Machine name (default: generated)"},
    {"detach", NULL, "Run in the background"},
    {"rm", NULL, "Remove the machine and its disk when it stops"},
    {"interactive", NULL, "Pass standard input to the command"},
    {"tty", NULL, "Allocate a terminal for the command"},
    {"env", NULL, "Set an environment variable for the command"},
    {"cpus", NULL, "Number of vCPUs, 1 to 64 (default: 1)"},
    {"memory", NULL, "Memory (default: 1G for images, otherwise 512M)"},
    {"disk-size", NULL, "Root disk size for an image (default: 10G)"},
    {"disk", "FILE[,size=SIZE]", "Attach a disk; with a size, create it if needed"},
    {"net", "NETWORK",
     "Add a NIC on a named network, or use 'user' for unprivileged NAT (default for images: user)"},
    {"publish", "PORT[:GUESTPORT]", "Forward a host port to the guest (repeatable)"},
    {"share", NULL, "Share a host directory with the guest (repeatable)"},
    {"ssh-key", NULL, "Authorize a public key in addition to ~/.ssh/*.pub"},
    {"user-data", NULL, "Apply a cloud-init file on first boot"},
    {"restart", "POLICY",
     "Restart policy: no, on-failure[:N], always, unless-stopped or on-boot (default: no)"},
    {0},
};

static const struct option_group run_groups[] = {
    {"Common options", "name detach rm interactive tty memory cpus publish share"},
    {"Running a command", "env env-file workdir setup in out timeout no-cache report"},
    {"Image-based machines", "user ssh-key user-data disk-size disk-cache no-wait"},
    {"Devices", "disk net screen no-screen balloon vsock agent"},
    {"Boot options", "kernel initrd append firmware firmware-vars boot"},
    {"Restarts and crashes", "restart on-reboot on-panic on-triple-fault"},
    {"CPUs and memory", "resizable fixed-size max-cpus max-memory cpu cpu-weight cpu-cap cpu-slice "
                        "cpu-affinity cpu-backend cpu-group "
                        "io-affinity numa-node prealloc hugepages ram-margin"},
    {0},
};

// ---- from options to a complete configuration ----

// Adds the published ports, and checks that no other program uses one.
static int publish_ports(struct run_options *o, struct error *err)
{
    struct machine_config *config = &o->config;
    int r = new_machine_publish(&o->new_machine.options, config, err);
    for (unsigned i = 0; i < config->net_count && !o->only_creates && !r; i++) {
        r = network_check_unpublished(config->nets[i].forwards, "", err); // names the machine
        if (!r)
            r = port_forwards_check_free(config->nets[i].forwards, err);
    }
    return r;
}

static int run_set_name(struct run_options *o, struct error *err)
{
    static const struct uuid none;
    struct machine_config *config = &o->config;
    if (!o->name || strcmp(o->name, config->name) == 0)
        return 0;
    // ferryd names its machines by their UUIDs.
    if (!(o->lease.epoch ? name_is_valid : name_is_free)(o->name))
        return error_set(err, EINVAL, "invalid machine name '%s': expected " NAME_RULE, o->name);
    snprintf(config->name, sizeof(config->name), "%s", o->name);
    // A configuration without a UUID was written by hand, so its addresses are the user's choice.
    for (unsigned i = 0; i < o->file_nics && !uuid_equal(&config->uuid, &none); i++)
        machine_config_forget_addresses(&config->nets[i]);
    config->uuid = none; // a machine with another name is another machine
    return 0;
}

// The user may also have changed the name in the copied configuration itself.
static int run_forget_identity_of(const char *name, void *opaque)
{
    struct run_options *o = opaque;
    auto_config struct machine_config other = {0};
    if (strcmp(name, o->config.name) == 0 ||
        saved_machine_read(o->common.runtime_dir, name, &other, &(struct error){0}))
        return 0;
    if (!o->lease.epoch && uuid_equal(&other.uuid, &o->config.uuid))
        o->config.uuid = (struct uuid){0};
    for (unsigned k = 0; k < other.net_count; k++) {
        uint8_t mac[6];
        machine_config_net_mac(&other, k, mac);
        for (unsigned i = 0; i < o->file_nics; i++)
            if (memcmp(o->config.nets[i].mac, mac, sizeof(mac)) == 0)
                machine_config_forget_addresses(&o->config.nets[i]);
    }
    return 0;
}

static int check_restart(const struct run_options *o, struct error *err)
{
    if (o->config.restart == RESTART_NO)
        return 0;
    if (o->command.options.timeout_ns)
        return error_set(err, EINVAL, "--timeout and --restart cannot be used together");
    if (o->command.arguments && !o->detach)
        return error_set(err, EINVAL, "--restart requires --detach when running a command");
    if (o->config.temporary)
        return error_set(err, EINVAL, "--rm and --restart cannot be used together");
    return lease_option_params(&o->lease)
               ? error_set(
                     err, EINVAL,
                     "--restart doesn't apply to cluster machines, which restart automatically")
               : 0;
}

// As in docker, -i or -t without a command asks for a shell.
static bool run_wants_shell(const struct run_options *o)
{
    const struct command_options *options = &o->command.options;
    return !o->command.arguments && !o->detach && (options->interactive || options->terminal);
}

// A command can also run as a number, or with another group. Only a name becomes the login user.
static void run_split_user(struct run_options *o)
{
    struct login_options *login = &o->new_machine.options.login;
    o->command.options.user = login->user;
    if (!login->user || (!o->command.arguments && !run_wants_shell(o)))
        return;
    snprintf(o->login_user, sizeof(o->login_user), "%.*s", (int)strcspn(login->user, ":"),
             login->user);
    const bool is_number = *o->login_user && !o->login_user[strspn(o->login_user, "0123456789")];
    login->user = is_number ? NULL : o->login_user;
}

// Checks that the options suit a run with a command, or one without. Sets *what to the image.
// Returns OPTIONS_GO, or the exit status after a message.
static int run_check_form(const struct subcommand *command, struct run_options *o, char **arguments,
                          const char **what)
{
    static const char *const only_with[] = {"env", "env-file", "workdir",  "setup",
                                            "in",  "out",      "no-cache", NULL};
    static const char *const only_without[] = {"debug-exit", NULL};
    static const char *const only_detached[] = {"no-wait", "format", "restart", NULL};
    *what = arguments[0];
    if (*what && arguments[1])
        o->command.arguments = arguments + 1;
    run_split_user(o);
    o->command.options.is_in_background = o->detach;
    for (const char *const *name = only_with; *name && !o->command.arguments; name++)
        if (options_is_given(command, o->common.given, *name) && (!*what || !run_wants_shell(o)))
            return options_usage_error(
                command, "--%s only applies when you run a command, as in: ferry %s IMAGE COMMAND",
                *name, command->name);
    for (const char *const *name = only_without; *name && o->command.arguments; name++)
        if (options_is_given(command, o->common.given, *name))
            return options_usage_error(
                command,
                "--%s cannot be used with a command. Start the machine, then use `ferry exec`",
                *name);
    for (const char *const *name = only_detached; *name && o->command.arguments; name++)
        if (options_is_given(command, o->common.given, *name) && !o->detach)
            return options_usage_error(command, "--%s requires --detach when running a command",
                                       *name);
    return OPTIONS_GO;
}

// Call this when the image is known.
static int run_check_command(struct run_options *o, struct error *err)
{
    static const char *const shell[] = {"sh", "-c",
                                        "! command -v bash >/dev/null || exec bash; exec sh", NULL};
    if (run_wants_shell(o) && o->new_machine.from_image)
        o->command.arguments = (char **)shell;
    else if (run_wants_shell(o))
        return error_set(
            err, EINVAL,
            "-i and -t only apply to machines that run an image. Other machines attach to the "
            "console by default. If you meant to load an initrd, use --initrd");
    if (!o->command.arguments)
        return 0;
    if (!o->new_machine.from_image)
        return error_set(err, EINVAL,
                         "'%s' was interpreted as a command to run in the guest, but that requires "
                         "a cloud-init image. "
                         "You can create one from a disk with `ferry image import`%s",
                         o->command.arguments[0],
                         o->command.options.interactive
                             ? ". If you meant to load an initrd, use --initrd instead of -i"
                             : "");
    if (!o->config.guest_program)
        return error_set(err, EINVAL,
                         "cannot run a command: ferry-guest is disabled by --agent off or by the "
                         "imported configuration");
    const int r = command_options_check(&o->command.options, err);
    if (r)
        return r;
    return check_restart(o, err) ?: run_command_reboot_at_panic(&o->config, err);
}

// Without a command, another process writes the report.
static int run_open_files(struct run_options *o, struct error *err)
{
    const char *report = o->command.options.report;
    if (o->command.arguments || run_wants_shell(o))
        return run_files_open(&o->command.files, &o->command.options, &o->config, err);
    return report ? run_report_check_path(report, err) : 0;
}

// Adds the image or file that the first argument names. That can mean a long download, so
// everything that can be checked immediately is checked first. Returns the command's exit status,
// or OPTIONS_GO.
static int run_prepare(struct run_options *o, const char *what, struct error *err)
{
    int failure = start_failure_status(&o->config);
    if (publish_ports(o, err) != 0)
        return err->code == EINVAL ? STATUS_USAGE : failure;
    if (run_set_name(o, err) != 0 || check_restart(o, err) != 0 ||
        host_path_resolve_machine(&o->config, NULL, err) != 0 ||
        login_check(&o->new_machine.options.login, &o->config, err) != 0)
        return STATUS_USAGE;
    if (o->command.arguments)
        run_files_add_program(&o->command.files, &o->command.options, &o->config,
                              o->command.arguments[0]);
    if (o->only_creates && o->command.files.inputs.count) {
        error_set(err, EINVAL,
                  "cannot copy '%s' into a machine that isn't running. Use `ferry run` instead",
                  o->command.files.inputs.texts[0]);
        return STATUS_USAGE;
    }
    if (run_open_files(o, err) != 0)
        return failure;
    if (o->file)
        saved_machine_list(o->common.runtime_dir, run_forget_identity_of, o, &(struct error){0});
    struct image_progress_display display;
    image_progress_begin(&display);
    o->new_machine.transfer = (struct image_pull_options){
        .progress = image_progress_show, .note = image_progress_note, .opaque = &display};
    int r = what ? new_machine_prepare(&o->new_machine, &o->config, what, err) : 0;
    image_progress_end(&display);
    if (!r)
        r = new_machine_check_options(&o->new_machine, err);
    if (!r)
        r = run_check_command(o, err);
    if (!r && o->no_wait && !o->detach && !o->new_machine.from_image)
        r = error_set(err, EINVAL,
                      "--no-wait only applies to image-based machines. To run in the background, "
                      "use --detach");
    if (r)
        return r == -EINVAL ? STATUS_USAGE : failure;
    return OPTIONS_GO;
}

static int run_complete_config(struct run_options *o, struct error *err)
{
    static const struct uuid none;
    struct machine_config *config = &o->config;
    if (!config->cpus)
        config->cpus = 1;
    if (!config->memory)
        config->memory = o->new_machine.from_image ? NEW_MACHINE_IMAGE_MEMORY : NEW_MACHINE_MEMORY;
    new_machine_set_agent(&o->new_machine.options, config);
    int r = o->cpu_time ? cpu_settings_from_json(&config->cpu_time, o->cpu_time, err) : 0;
    json_decref(o->cpu_time);
    if (!r && !o->lease.epoch)
        r = machine_size_check_maximums(config, CONFIG_MAXIMUMS, err);
    if (!r && o->new_machine.options.nested)
        r = cpu_model_set_nested(&config->cpu_model, true, err);
    if (!r)
        r = host_path_resolve_machine(config, NULL, err);
    if (!r)
        r = host_path_admit_shares(config, err);
    if (!r)
        host_path_warn_of_shares(config, o->common.runtime_dir);
    if (!r)
        r = image_check_disks(config, err);
    // ferryd's configurations are complete.
    if (!r && !o->lease.epoch) {
        host_path_warn_of_disks(config, o->common.runtime_dir);
        image_check_sizes(config);
        r = machine_option_complete_append(config, err);
    }
    if (r)
        return r;
    if ((o->new_machine.from_image || o->only_creates) && !*config->name)
        new_machine_choose_name(&o->new_machine, config);
    r = start_request_manage(config, lease_option_params(&o->lease), err);
    if (r)
        return r;
    if (uuid_equal(&config->uuid, &none) && uuid_generate_random(&config->uuid) != 0)
        return error_set(err, EIO, "cannot generate a random UUID");
    if (o->new_machine.imported) { // new_machine_create() adds the disks that --boot names
        struct machine_config without_disks = *config;
        without_disks.boot_count = 0;
        return machine_config_check(&without_disks, err);
    }
    if (*config->name)
        return machine_config_check(config, err);
    // A missing name is chosen when the machine's directory is created. Everything else is checked
    // now.
    snprintf(config->name, sizeof(config->name), "vm");
    r = machine_config_check(config, err);
    config->name[0] = 0;
    return r;
}

// Checks that the other options allow --restart.
static int check_end(const struct run_options *o, struct error *err)
{
    const struct machine_config *config = &o->config;
    if (config->restart == RESTART_NO)
        return 0;
    if (!*config->name)
        return error_set(err, EINVAL, "--restart requires --name");
    if (!o->detach && !o->new_machine.from_image)
        return error_set(
            err, EINVAL,
            "--restart requires --detach, because a foreground machine stops when ferry exits");
    return 0;
}

// ---- the machine's process ----

// A machine with a name stays until `ferry rm`. The cluster keeps the configurations of its
// machines itself.
static bool is_saved(const struct run_options *o)
{
    return *o->config.name && !lease_option_params(&o->lease);
}

// Becomes the machine, or starts it in the background.
static int run_start(struct run_options *o, bool detach)
{
    struct error err = {0};
    const char *boot_files = o->new_machine.boot_files;
    struct start_request request = {.runtime_dir = o->common.runtime_dir,
                                    .command = detach ? NULL : command_run.name,
                                    .foreground = !detach,
                                    .boot_files = detach && *boot_files ? boot_files : NULL,
                                    .started = detach ? output_running : NULL,
                                    .opaque = &o->common.format,
                                    .lease = lease_option_params(&o->lease),
                                    .save = is_saved(o),
                                    .record = detach ? o->new_machine.record : 0,
                                    .sandbox_off = o->sandbox == SANDBOX_OFF};
    if (o->command.arguments) {
        request.started = NULL; // standard output is the command's
        request.awaits_client = true;
    } else {
        request.timeout_ns = o->command.options.timeout_ns;
    }
    if (o->command.options.report && !o->command.arguments)
        request.observer = machine_report_start_observer(o->command.options.report,
                                                         request.runtime_dir, &o->config, &err);
    int status = request.observer < 0 ? start_failure_status(&o->config)
                                      : boot_cache_spawn(&o->cache, &o->config, &request, &err);
    if (request.observer > 0)
        close(request.observer);
    if (err.code)
        command_fail(&command_run, &err);
    return status;
}

// Makes this terminal the console of a machine that runs in the background.
static int run_attach(const struct runtime_dir *dir, const char *name, struct error *err)
{
    int fd = console_connect(dir, name, err);
    if (fd < 0)
        return fd;
    // The guest has printed its prompt before anybody saw it. An empty line makes it print a new
    // prompt.
    if (write(fd, "\r", 1) < 0)
        return error_set_errno(err, errno, "cannot write to the console of '%s'", name);
    return console_on(fd, err);
}

// Ctrl-C only ends the wait. Without a message, it would look as if Ctrl-C had killed the machine.
static void run_on_interrupt(int number)
{
    static const char text[] = "\n"
                               "The machine is still running in the background (see `ferry ps`). "
                               "Use `ferry stop` to stop it.\n";
    signal(number, SIG_DFL);
    if (write(STDERR_FILENO, text, sizeof(text) - 1) < 0)
        _exit(STATUS_FAILED);
    raise(number);
}

static enum start_phase run_first_phase(const struct run_options *o)
{
    return o->config.kernel || *o->new_machine.boot_files ? START_KERNEL : START_FIRMWARE;
}

// Waits until users can log in to a machine from an image. Then the terminal becomes its console,
// unless the machine should stay in the background.
static int run_log_in(const struct run_options *o)
{
    struct runtime_dir dir;
    struct error err = {0};
    const char *name = o->config.name;
    uint64_t begin = clock_monotonic_ns();
    int r = runtime_dir_open(&dir, o->common.runtime_dir, &err);
    if (!r) {
        signal(SIGINT, run_on_interrupt);
        const struct login_check check = {.common = &o->common,
                                          .name = name,
                                          .dir = &dir,
                                          .config = &o->config,
                                          .directory = o->new_machine.directory};
        r = login_check_in_guest(&check, run_first_phase(o),
                                 o->new_machine.options.login.user_data != NULL, &err);
        signal(SIGINT, SIG_DFL);
        if (!r && o->config.firmware && !*o->new_machine.image.machine)
            boot_reader_start(&o->new_machine.image, clock_monotonic_ns() - begin);
        if (!r && !o->detach && terminal_is_ours(STDIN_FILENO) && isatty(STDOUT_FILENO))
            r = run_attach(&dir, name, &err);
        runtime_dir_close(&dir);
    }
    return r ? command_fail(&command_run, &err) : STATUS_OK;
}

// With --detach, this process stays to collect the command's output, and shares the machine's
// scope.
static int run_enter_scope(const struct run_options *o, struct error *err)
{
    struct error why = {0};
    if (machine_scope_check_logout(o->common.runtime_dir, &why) != 0)
        fprintf(stderr, "warning: %s\n", why.message);
    return machine_scope_enter(o->common.runtime_dir, &o->config, err);
}

static int run_with_command(struct run_options *o)
{
    struct error err = {0};
    o->command.options.image_digest = o->new_machine.image.digest;
    o->command.first_phase = run_first_phase(o);
    o->command.format = o->common.format;
    o->command.no_wait = o->no_wait;
    o->cache.setup = o->command.setup;
    o->cache.variables = o->command.options.environment;
    int status = o->detach ? background_detach(&o->command.ready, &err) : OPTIONS_GO;
    if (status != OPTIONS_GO) {
        new_machine_end(&o->new_machine, &o->config, !err.code);
        if (status == STATUS_OK)
            start_note_boot(o->config.restart);
        return err.code ? command_session_fail(&command_run, NULL, &err) : status;
    }
    status = STATUS_OK;
    if ((o->detach && run_enter_scope(o, &err) != 0) ||
        stop_signals_begin(o->command.options.timeout_ns, &err) != 0 ||
        (!o->command.no_cache &&
         boot_cache_look_up(&o->cache, &o->new_machine, &o->config, &err) != 0) ||
        new_machine_create(&o->new_machine, &o->config, &err) != 0 ||
        (!o->config.temporary && run_command_save(&o->command, &o->config, &err) != 0) ||
        stop_signals_status())
        status = command_session_fail(&command_run, NULL, &err);
    else if (run_start(o, true) != STATUS_OK)
        status = stop_signals_status() ?: STATUS_FERRY_FAILED;
    new_machine_end(&o->new_machine, &o->config, status == STATUS_OK);
    if (status == STATUS_OK)
        status = run_command_finish(&o->command, &o->cache, &o->config);
    boot_cache_close(&o->cache);
    return status;
}

static int run_machine(struct run_options *o)
{
    struct error err = {0};
    int r = new_machine_create(&o->new_machine, &o->config, &err);
    if (r) {
        command_fail(&command_run, &err);
        new_machine_end(&o->new_machine, &o->config, false);
        return start_failure_status(&o->config);
    }
    // A machine with a disk of its own outlives the command: it may have more to do than one login.
    bool detach = o->detach || o->new_machine.from_image;
    if (o->new_machine.from_iso && o->config.screen)
        fprintf(stderr, "note: to view the machine's screen, run: ferry screen %s\n",
                *o->config.name ? o->config.name : "NAME");
    const uint64_t begin = clock_monotonic_ns(), timeout = o->command.options.timeout_ns;
    int status = run_start(o, detach);
    if (status == STATUS_OK && detach)
        start_note_boot(o->config.restart);
    new_machine_end(&o->new_machine, &o->config, !detach || status == STATUS_OK);
    if (status == STATUS_OK && o->new_machine.from_image && !o->new_machine.from_export &&
        !o->no_wait) {
        status = run_log_in(o);
        if (timeout && clock_monotonic_ns() - begin >= timeout) {
            fprintf(stderr, "ferry run: timed out\n");
            status = STATUS_TIMEOUT;
        }
    }
    return status;
}

// A running machine may have no data directory, for example after `ferry restore --file`.
static int run_check_not_running(const struct run_options *o, struct error *err)
{
    struct runtime_dir dir;
    const int r = runtime_dir_open(&dir, o->common.runtime_dir, err);
    if (r)
        return r;
    const bool is_running = runtime_dir_may_run(&dir, o->config.name);
    runtime_dir_close(&dir);
    if (!is_running)
        return 0;
    return error_set(err, EEXIST,
                     "machine '%s' already exists and is running. Choose a different --name, or "
                     "stop and remove that machine first",
                     o->config.name);
}

static int run_create_only(struct run_options *o)
{
    struct error err = {0};
    int r = run_check_not_running(o, &err);
    if (!r)
        r = new_machine_create(&o->new_machine, &o->config, &err);
    if (!r && o->command.arguments)
        r = run_command_save(&o->command, &o->config, &err);
    if (!r)
        r = new_machine_save(&o->new_machine, &o->config, &err);
    new_machine_end(&o->new_machine, &o->config, r == 0);
    if (r)
        return command_fail(&command_create, &err);
    struct machine_trial trial = {.runtime_dir = o->common.runtime_dir, .config = &o->config};
    if (machine_trial_run(&trial, &err) != 0)
        message_print("warning: '%s' was created, but can't start yet: %s\n", o->config.name,
                      err.message);
    if (o->command.arguments && !o->name)
        fprintf(stderr,
                "note: '%s' and everything after it were saved as the guest's command. To name a "
                "machine, use --name\n",
                o->command.arguments[0]);
    start_note_boot(o->config.restart);
    output_name(o->config.name, "created", o->common.format);
    return STATUS_OK;
}

// `ferry snapshot import` takes only archives, even if an image has the file's name.
static int run_prepare_archive(struct run_options *o, const char *file, struct error *err)
{
    char path[PATH_MAX];
    enum boot_source source;
    // NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): the command has one argument
    snprintf(path, sizeof(path), "%s%s", strchr(file, '/') ? "" : "./", file);
    if (access(path, R_OK) != 0)
        error_set_errno(err, errno, "cannot read '%s'", file);
    else if (boot_source_recognise(path, &o->config, &source, err) != 0 ||
             source != BOOT_SOURCE_FORMAT)
        error_set(err, EINVAL, "'%s' is not an archive created by `ferry snapshot export`", file);
    else
        return run_prepare(o, path, err);
    return start_failure_status(&o->config);
}

static int run_main(const struct subcommand *command, int argc, char **argv)
{
    struct run_options o = {0};
    struct error err = {0};
    char **arguments;
    const char *what = NULL;
    if (machine_config_init(&o.config) != 0) {
        fprintf(stderr, "ferry run: out of memory\n");
        return STATUS_FAILED;
    }
    o.config.memory = o.config.cpus = 0; // run_complete_config() sets the defaults
    o.detach = o.only_creates = command == &command_create;
    new_machine_begin_options(&o.config);
    int status = options_parse_given(command, argc, argv, &o, &arguments, o.common.given);
    if (status == OPTIONS_GO)
        status = run_check_form(command, &o, arguments, &what);
    if (new_machine_end_options(&o.new_machine, &o.config) != 0) {
        error_set(&err, ENOMEM, "out of memory");
        status = command_fail(&command_run, &err);
    }
    o.new_machine.runtime_dir = o.command.runtime_dir = o.common.runtime_dir;
    if (status == OPTIONS_GO &&
        host_path_check_config(o.file, &o.config, o.common.runtime_dir, &err) != 0)
        status = options_usage_error(command, "%s", err.message);
    if (status == OPTIONS_GO) {
        status = strcmp(command->name, snapshot_import.name) == 0
                     ? run_prepare_archive(&o, what, &err)
                     : run_prepare(&o, what, &err);
        if (status == OPTIONS_GO &&
            (run_complete_config(&o, &err) != 0 || check_end(&o, &err) != 0))
            status = STATUS_USAGE;
        if (status != OPTIONS_GO) {
            command_fail(command, &err);
            new_machine_end(&o.new_machine, &o.config, false);
            status = o.command.arguments && !o.only_creates ? STATUS_FERRY_FAILED : status;
        }
    }
    if (status == OPTIONS_GO && o.name)
        machine_access_warn_of_namesake(&o.common, o.name);
    if (status == OPTIONS_GO && o.only_creates)
        status = run_create_only(&o);
    else if (status == OPTIONS_GO)
        status = o.command.arguments ? run_with_command(&o) : run_machine(&o);
    run_files_close(&o.command.files);
    machine_config_free(&o.config);
    return status;
}

const struct subcommand command_run = {
    .name = "run",
    .arguments = "[IMAGE|DISK|ISO|KERNEL] [COMMAND...]",
    .summary = "Start a new machine, or run a command in one",
    .details =
        "By default, your terminal is attached to the guest's console (press Ctrl-] for a menu), "
        "and the machine stops when ferry exits. SIGINT or SIGTERM presses the power button, and "
        "the machine is killed on a second signal or 30 seconds after SIGTERM. SIGQUIT and SIGHUP "
        "kill it immediately. With --detach, ferry prints the machine's name and returns.\n\n"
        "Image-based machines always run in the background until you use `ferry stop`. The console "
        "is attached as soon as the guest accepts logins.\n\n"
        "Exit status:\n"
        "  0  The guest powered off\n"
        "  1  An error occurred, or the machine was killed\n"
        "  2  Usage error\n"
        "  4  The guest crashed\n"
        "With --debug-exit, odd statuses come from the guest, as (value << 1) | 1, and ferry uses "
        "2 for all of its own errors.\n\n"
        "If you specify a COMMAND, it runs as root (or --user) after cloud-init finishes, and the "
        "machine stops when it exits. Options can follow IMAGE, but everything after the command "
        "name is passed to the command. A local ./PROGRAM is copied into the guest first, and -it "
        "without a command opens a shell. With --detach, the command runs every time the machine "
        "starts; use `ferry logs` for its output and `ferry wait` for its exit status. Otherwise, "
        "ferry prints the output and exits with the command's status, or one of the following:\n"
        "  123    The guest crashed or was reset\n"
        "  124    Timed out\n"
        "  125    ferry itself failed\n"
        "  126    Command can't be executed\n"
        "  127    Command not found\n"
        "  128+N  Killed by signal N" DEVICE_SYNTAX_HELP,
    .examples = "# Start Debian and attach to its console\n"
                "ferry run debian\n"
                "# Open a shell in a temporary machine\n"
                "ferry run -it --rm debian bash\n"
                "# Run a server in the background, and publish its port 80 on port 8080\n"
                "ferry run ubuntu:24.04 --name web -p 8080:80 --memory 2G -d\n",
    .more_examples =
        "# Install a package once, and reuse the result in later runs\n"
        "ferry run --rm --setup 'apt-get update; apt-get install -y jq' debian jq -V\n"
        "# Copy a job into the guest, run it, and collect the results\n"
        "ferry run debian --rm --timeout 10m --in job.fio --out results/ -- fio job.fio\n"
        "# Install from an ISO image onto a new disk\n"
        "ferry run installer.iso --name new --disk new.img,size=20G -d\n"
        "# Boot your own kernel\n"
        "ferry run --kernel bzImage --initrd initrd.gz --append console=ttyS0\n",
    .short_help = run_short_help,
    .options = run_options,
    .groups = run_groups,
    .takes_command = true,
    .hints = other_machine_options,
    .run = run_main,
};

const struct subcommand command_create = {
    .name = "create",
    .arguments = "[IMAGE|DISK|ISO|KERNEL] [COMMAND...]",
    .summary = "Create a machine without starting it",
    .details =
        "Creates the machine and its disks as `ferry run` does, and prints its name. Use "
        "`ferry start` to boot it. A COMMAND is saved and runs at every start." DEVICE_SYNTAX_HELP,
    .examples = "# Create a Debian machine, then start it\n"
                "ferry create debian --name web -p 8080:80\n"
                "ferry start web\n"
                "# Save a command to run later\n"
                "ferry create --name job debian uname -a\n",
    .short_help = run_short_help,
    .options = create_options,
    .groups = run_groups,
    .takes_command = true,
    .hints = other_machine_options,
    .run = run_main,
};

const struct subcommand snapshot_import = {
    .name = "snapshot import",
    .arguments = "FILE",
    .summary = "Start a machine from an exported snapshot",
    .details = "Reads a file created by `ferry snapshot export`. Use any `ferry run` option to "
               "override the saved settings." DEVICE_SYNTAX_HELP,
    .examples = "# Import a machine under a new name\n"
                "ferry snapshot import db.ova --name db2\n",
    .options = run_options,
    .groups = run_groups,
    .run = run_main,
};
