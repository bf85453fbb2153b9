#include "cli/guest/run_command.h"

#include <libgen.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/guest_link/file_tree.h"
#include "cli/commands.h"
#include "cli/guest/command_report.h"
#include "cli/guest/guest_boot.h"
#include "cli/guest/stop_signals.h"
#include "cli/text/start_phases.h"
#include "host/machines/machine_client.h"
#include "host/machines/saved_machine.h"

enum {
    FLUSH_MS = 300000,
    END_MS = 60000,
    AFTER_TIMEOUT_S = 30, // for --out and the guest's caches
    AFTER_SIGNAL_S = 5,   // for the caches
};

// ---- options ----

int run_command_split(struct run_command *command, int argc, char **argv)
{
    static char interactive[] = "--interactive", tty[] = "--tty";
    int end = 1;
    while (end < argc && strcmp(argv[end], "--") != 0)
        end++;
    if (end == argc)
        return argc;
    command->arguments = argv + end + 1;
    argv[end] = NULL;
    // Without a command, -i is --initrd.
    for (int i = 1; i < end; i++) {
        if (strcmp(argv[i], "-i") == 0)
            argv[i] = interactive;
        else if (strcmp(argv[i], "-it") == 0 || strcmp(argv[i], "-ti") == 0)
            argv[i] = tty;
    }
    return end;
}

int run_command_add_file(void *opaque, const char *text, struct error *err)
{
    struct run_files *files = opaque;
    const size_t length = strlen(text);
    if (!length || length >= PATH_MAX || *text == ':' || text[length - 1] == ':')
        return error_set(err, EINVAL, "'%.100s' is not PATH or PATH:GUESTPATH", text);
    if (files->count == RUN_FILES_LIMIT)
        return error_set(err, EINVAL, "more than %d paths: name their directory", RUN_FILES_LIMIT);
    files->texts[files->count++] = text;
    return 0;
}

int run_command_reboot_at_panic(struct machine_config *config, struct error *err)
{
    char *line;
    if (!config->kernel || !strstr(config->append, "root="))
        return 0;
    if (asprintf(&line, "panic=-1 %s", config->append) < 0) // the user's own value wins
        return error_set(err, ENOMEM, "out of memory");
    free(config->append);
    config->append = line;
    return 0;
}

// ---- files ----

struct run_file {
    char host[PATH_MAX], guest[2 * PATH_MAX]; // without slashes at the end
    bool is_directory;                        // the user has written such a slash
};

static bool run_file_trim(char *path)
{
    const size_t whole = strlen(path);
    size_t length = whole;
    while (length > 1 && path[length - 1] == '/')
        path[--length] = 0;
    return length != whole;
}

// A path below the current directory is the same in the guest's working directory, so that the
// command finds the file by the same words. Other paths keep only their last component.
static void run_file_parse(struct run_file *file, const struct run_command *command,
                           const char *text)
{
    const char *colon = strrchr(text, ':'), *directory = command->options.directory;
    snprintf(file->host, sizeof(file->host), "%.*s", colon ? (int)(colon - text) : PATH_MAX - 1,
             text);
    file->is_directory = run_file_trim(file->host);
    const char *name = colon ? colon + 1 : file->host;
    if (!colon && (*name == '/' || strstr(name, "../")))
        name = strrchr(name, '/') + 1;
    if (!colon && (!*name || strcmp(name, "..") == 0))
        name = ".";
    if (directory && *name != '/')
        snprintf(file->guest, sizeof(file->guest), "%.*s/%s", PATH_MAX - 1, directory, name);
    else
        snprintf(file->guest, sizeof(file->guest), "%s", name);
    file->is_directory |= run_file_trim(file->guest);
}

// A result that can't be written should fail before the command, not after it.
static int run_check_output(struct run_file *file, struct error *err)
{
    struct stat st;
    char *path = file->host;
    // The report may go into this directory, and the guest can't put a file in its place.
    char inside[PATH_MAX + 1];
    snprintf(inside, sizeof(inside), "%s/", path);
    if (file->is_directory && file_tree_make_parents(inside, err) != 0)
        return error_prefix(err, "--out");
    int r = stat(path, &st);
    if (!r && file->is_directory && !S_ISDIR(st.st_mode))
        return error_set_errno(err, ENOTDIR, "--out: '%s'", path);
    while ((r ? errno == ENOENT : S_ISREG(st.st_mode)) && strcmp(path, ".") != 0)
        r = stat(path = dirname(path), &st);
    return access(path, W_OK) ? error_set_errno(err, errno, "--out: '%s'", path) : 0;
}

int run_command_check(const struct run_command *command, struct error *err)
{
    struct run_file file;
    int r = 0;
    for (unsigned i = 0; i < command->inputs.count && !r; i++) {
        run_file_parse(&file, command, command->inputs.texts[i]);
        r = access(file.host, R_OK) ? error_set_errno(err, errno, "--in: '%s'", file.host) : 0;
    }
    for (unsigned i = 0; i < command->outputs.count && !r; i++) {
        run_file_parse(&file, command, command->outputs.texts[i]);
        r = run_check_output(&file, err);
    }
    return r || !command->options.report ? r : run_report_check_path(command->options.report, err);
}

static int run_copy_in(struct guest_client *client, const struct run_command *command,
                       const char *text, struct error *err)
{
    struct run_file file;
    struct stat st;
    run_file_parse(&file, command, text);
    // FILE:/srv/ puts the file into that directory.
    const bool is_into =
        file.is_directory && strchr(text, ':') && stat(file.host, &st) == 0 && !S_ISDIR(st.st_mode);
    const struct guest_copy copy = {command->options.user, file.host, file.guest,
                                    .is_exact = !is_into};
    int r = is_into ? guest_make_directory(client, command->options.user, file.guest, err) : 0;
    return r || guest_copy_in(client, &copy, err) ? error_prefix(err, "--in %s", text) : 0;
}

int run_command_prepare_files(struct guest_client *client, const struct run_command *command,
                              struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < command->inputs.count && !r; i++)
        r = run_copy_in(client, command, command->inputs.texts[i], err);
    for (unsigned i = 0; i < command->outputs.count && !r; i++) {
        struct run_file file;
        run_file_parse(&file, command, command->outputs.texts[i]);
        if (file.is_directory || strchr(file.guest, '/'))
            r = guest_make_directory(client, command->options.user,
                                     file.is_directory ? file.guest : dirname(file.guest), err);
    }
    return r;
}

static int run_prepare_files(struct guest_client *client, const struct run_command *command,
                             struct error *err)
{
    const char *program = command->arguments[0], *directory = command->options.directory;
    struct stat st;
    int r = directory ? guest_make_directory(client, command->options.user, directory, err) : 0;
    // With a working directory of the user's choice, ./NAME may be a file of the image.
    if (!directory && strncmp(program, "./", 2) == 0 && !strchr(program, ':') &&
        stat(program, &st) == 0 && S_ISREG(st.st_mode))
        r = run_copy_in(client, command, program, err);
    return r ? r : run_command_prepare_files(client, command, err);
}

bool run_command_copy_outputs(const struct subcommand *caller, struct guest_client *client,
                              const struct run_command *command)
{
    bool is_complete = true;
    for (unsigned i = 0; i < command->outputs.count; i++) {
        struct error err = {0};
        struct run_file file;
        run_file_parse(&file, command, command->outputs.texts[i]);
        const struct guest_copy copy = {command->options.user, file.host, file.guest,
                                        .is_exact = true};
        if (guest_copy_out(client, &copy, &err) == 0)
            continue;
        error_prefix(&err, "--out %s", command->outputs.texts[i]);
        command_fail(caller, &err);
        is_complete = false;
    }
    return is_complete;
}

// ---- the machine's end ----

static bool run_keeps_data(const struct machine_config *config)
{
    bool keeps = !config->temporary || config->share_count;
    for (unsigned i = 1; i < config->disk_count; i++)
        keeps |= !config->disks[i].read_only;
    return keeps;
}

// Frozen file systems are as clean as unmounted ones, and freezing doesn't wait for services.
static bool run_flush_disks(struct guest_client *client)
{
    struct error err = {0};
    struct guest_channel *session;
    if (guest_freeze(client, FLUSH_MS, &session, &err) == 0)
        return true;
    error_prefix(&err, "the guest's last writes may be lost");
    command_fail(&command_run, &err);
    return false;
}

// `client` may be NULL. Prints a warning if the machine may still run.
static void run_end_machine(struct guest_client *client, const struct runtime_dir *dir,
                            const char *runtime_dir, const struct machine_config *config)
{
    struct error err = {0};
    const char *name = config->name;
    bool has_ended = client && guest_client_kill_machine(client, END_MS);
    const bool has_migrated = client && guest_client_state(client).has_migrated;
    if (!has_ended && !has_migrated) {
        machine_client_call(dir, name, "kill", NULL, &err);
        has_ended = machine_client_await_end(dir, name, END_MS);
    }
    if (!has_ended)
        fprintf(stderr, "warning: '%s' may still run%s: `ferry kill` ends it\n", name,
                has_migrated ? " on the host to which it has migrated" : "");
    // A machine removes itself only where it ends.
    auto_config struct machine_config saved = {0};
    if (has_ended && has_migrated && config->temporary &&
        saved_machine_read_same(runtime_dir, config, &saved) &&
        saved_machine_remove_whole(dir, runtime_dir, name, &err) != 0)
        fprintf(stderr, "warning: %s\n", err.message);
}

// ---- the whole run ----

// After a signal or the timeout, gives the next step a limited time.
static void run_continue_after_stop(struct guest_client *client)
{
    const int stop = stop_signals_status();
    if (!stop)
        return;
    const uint64_t seconds = stop == STATUS_TIMEOUT ? AFTER_TIMEOUT_S : AFTER_SIGNAL_S;
    stop_signals_acknowledge();
    guest_client_limit(client, stop_signals_fd(), clock_monotonic_ns() + seconds * NSEC_PER_SEC);
}

// Saves what the command has written, also if it has failed. Returns the final exit status.
static int run_save_results(struct guest_client *client, const struct run_command *command,
                            const struct machine_config *config, bool has_run, int status)
{
    const struct guest_state state = guest_client_state(client);
    if (status && (!state.program_runs || state.has_crashed || state.is_lost))
        return status;
    stop_signals_delay_timeout(AFTER_TIMEOUT_S);
    run_continue_after_stop(client);
    bool is_saved = !has_run || stop_signals_status() > STATUS_SIGNAL ||
                    run_command_copy_outputs(&command_run, client, command);
    run_continue_after_stop(client);
    if (run_keeps_data(config))
        is_saved &= run_flush_disks(client);
    return status || is_saved ? status : stop_signals_status() ?: STATUS_FERRY_FAILED;
}

static int run_await_guest(struct guest_client *client, struct boot_cache *cache,
                           const struct runtime_dir *dir, const struct machine_config *config,
                           struct error *err)
{
    struct error why = {0};
    if (cache->is_hit)
        return boot_cache_introduce(cache, client, config, err);
    int r = guest_boot_await(client, dir, config->name, err);
    if (!r && !guest_client_state(client).has_migrated &&
        boot_cache_fill(cache, config->name, &why) != 0)
        fprintf(stderr, "warning: this boot isn't cached: %s\n", why.message);
    return r;
}

static int run_in_guest(struct guest_client *client, const struct run_command *command,
                        struct boot_cache *cache, const struct runtime_dir *dir,
                        const struct machine_config *config)
{
    struct command_options options = command->options;
    struct guest_exit end = {0};
    struct command_report report = {0};
    struct error err = {0};
    auto_close int console = start_phases_open_console(dir, config->name);
    options.interactive |= options.terminal || !isatty(STDIN_FILENO);
    guest_client_own_machine(client);
    guest_client_limit(client, stop_signals_fd(), UINT64_MAX);
    int r =
        command_report_open(&report, &options, dir->path, config->name, command->arguments, &err);
    if (!r)
        r = run_await_guest(client, cache, dir, config, &err)
                ?: run_prepare_files(client, command, &err);
    const bool has_run = r == 0;
    if (has_run)
        r = command_report_run(&report, client, &options, command->arguments, &end, &err);
    const int status =
        r || stop_signals_status() ? command_session_fail(&command_run, client, &err) : end.status;
    if (has_run && r && status == STATUS_GUEST_CRASHED && !guest_client_state(client).has_migrated)
        start_phases_print_crash(console);
    return command_report_end(&report, &command_run,
                              run_save_results(client, command, config, has_run, status));
}

int run_command_finish(const struct run_command *command, struct boot_cache *cache,
                       const char *runtime_dir, const struct machine_config *config)
{
    struct guest_client *client = NULL;
    struct runtime_dir dir;
    struct error err = {0};
    if (runtime_dir_open(&dir, runtime_dir, &err) != 0)
        return command_session_fail(&command_run, NULL, &err);
    const int status = guest_client_open(&client, &dir, config->name, &err) == 0
                           ? run_in_guest(client, command, cache, &dir, config)
                           : command_session_fail(&command_run, NULL, &err);
    run_end_machine(client, &dir, runtime_dir, config);
    guest_client_close(client);
    runtime_dir_close(&dir);
    return status;
}
