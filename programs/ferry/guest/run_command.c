#include "programs/ferry/guest/run_command.h"

#include <stdlib.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_scope.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/background.h"
#include "programs/ferry/guest/guest_access.h"
#include "programs/ferry/guest/guest_boot.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/text/output.h"
#include "vmm/recorded_process.h"

enum {
    FLUSH_MS = 300000,
    END_MS = 60000,
    END_CHECK_MS = 500,
};

// ---- options ----

int run_command_add_setup(void *opaque, const char *script, struct error *err)
{
    struct run_command *command = opaque;
    for (unsigned i = 0; i < RUN_SETUP_LIMIT; i++) {
        if (!command->setup[i]) {
            command->setup[i] = script;
            return 0;
        }
    }
    return error_set(err, EINVAL, "too many scripts (maximum: %d)", RUN_SETUP_LIMIT);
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

// ---- the saved command ----

static bool run_has_preparation(const struct run_command *command)
{
    return *command->setup || command->files.inputs.count;
}

static int run_write_command(struct run_command *command, const char *name, bool is_prepared,
                             struct error *err)
{
    struct command_options *options = &command->options;
    const struct saved_command saved = {.arguments = (const char **)command->arguments,
                                        .environment = options->environment,
                                        .user = options->user,
                                        .directory = options->directory,
                                        .interactive = options->interactive,
                                        .terminal = options->terminal,
                                        .is_prepared = is_prepared,
                                        .timeout_ns = options->timeout_ns};
    return saved_command_write(command->runtime_dir, name, &saved, err);
}

int run_command_save(struct run_command *command, const struct machine_config *config,
                     struct error *err)
{
    command->is_saved = command->options.is_in_background;
    if (!command->is_saved)
        return 0;
    return run_write_command(command, config->name, !run_has_preparation(command), err);
}

// ---- the machine's exit ----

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
    error_append(&err, "Recent guest writes may have been lost");
    command_fail(&command_run, &err);
    return false;
}

// Whether the machine's summary has this flag.
static bool run_machine_reports(const struct runtime_dir *dir, const char *name, const char *flag)
{
    json_auto_t *summary = NULL;
    return machine_client_call(dir, name, "query", &summary, &(struct error){0}) == 0 &&
           json_field_flag(summary, flag);
}

// `client` may be NULL. `process` is a pidfd of the machine, or -1: after a restart, the name
// belongs to another process. Prints a warning if the machine may still run.
static void run_end_machine(struct guest_client *client, int process, const struct runtime_dir *dir,
                            const struct machine_config *config, bool has_succeeded)
{
    struct error err = {0};
    const char *name = config->name;
    bool has_stopped = false;
    for (unsigned i = 0; client && !has_stopped && i < END_MS / END_CHECK_MS; i++) {
        has_stopped = guest_client_kill_machine(client, has_succeeded, END_CHECK_MS);
        if (!has_stopped && run_machine_reports(dir, name, "guest_has_ended")) {
            fprintf(stderr,
                    "warning: '%s' was left paused because it holds the only copy of a deleted "
                    "disk. Use `ferry stop` to save the disk or `ferry kill` to discard it\n",
                    name);
            return;
        }
        if (guest_client_state(client).is_lost)
            break;
    }
    const bool has_migrated = client && guest_client_state(client).has_migrated;
    if (!has_migrated && process >= 0 && !recorded_process_outlasts(process, 0))
        has_stopped = true;
    if (!has_stopped && !has_migrated) {
        machine_client_call(dir, name, "kill", NULL, &err);
        has_stopped = machine_client_await_end(dir, name, END_MS);
    }
    if (!has_stopped)
        fprintf(stderr, "warning: '%s' may still be running%s. Use `ferry kill` to stop it\n", name,
                has_migrated ? " on the host it migrated to" : "");
}

// ---- the whole run ----

// Suspends --rm while the machine's disk may have the only copy of a background command's results.
// Returns whether the machine is now held. After a migration, its name may have been reused here.
static bool run_hold_machine(struct guest_client *client, const struct run_command *command,
                             const char *name, bool is_held)
{
    struct error err = {0};
    if (!command->options.is_in_background || !command->files.outputs.count ||
        guest_client_state(client).has_migrated)
        return false;
    if (saved_machine_hold(command->runtime_dir, name, is_held, &err) != 0)
        fprintf(stderr, "warning: %s\n", err.message);
    return is_held && !err.code;
}

// Saves what the command has written, even if it has failed. Returns the final exit status.
static int run_save_results(struct guest_client *client, struct run_command *command,
                            const struct machine_config *config, bool has_run, int status)
{
    const struct guest_state state = guest_client_state(client);
    if (status && (!state.program_runs || state.has_crashed || state.is_lost))
        return status;
    stop_signals_delay_timeout(COMMAND_AFTER_TIMEOUT_S);
    command_session_continue(client);
    struct guest_channel *frozen; // writes the results from the guest's cache to the held disk
    if (run_hold_machine(client, command, config->name, has_run) &&
        guest_freeze(client, FLUSH_MS, &frozen, &(struct error){0}) == 0)
        guest_thaw(client, frozen, &(struct error){0});
    bool is_saved = !has_run || run_files_copy_outputs(&command->files, client, &command->options,
                                                       &command_run);
    command_session_continue(client);
    if (run_hold_machine(client, command, config->name, command->files.is_unstored))
        fprintf(stderr,
                "note: to recover the files, use `ferry start %s --no-command` and `ferry cp`\n",
                config->name);
    if (run_keeps_data(config) || command->files.is_unstored)
        is_saved &= run_flush_disks(client);
    return status || is_saved ? status : stop_signals_status() ?: STATUS_FERRY_FAILED;
}

// The scripts get no files, so the key of the cache needs only their text and their variables.
static int run_set_up(struct guest_client *client, const struct run_command *command,
                      struct error *err)
{
    struct command_options options = {.is_aside = true};
    memcpy(options.environment, command->options.environment, sizeof(options.environment));
    for (const char *const *script = command->setup; *script; script++) {
        const char *const arguments[] = {"sh", "-c", *script, NULL};
        struct guest_exit end = {0};
        if (command_session_run(client, &options, (char *const *)arguments, &end, err) != 0)
            return error_prefix(err, "--setup");
        if (stop_signals_status())
            return error_set(err, EINTR, "interrupted");
        if (end.status)
            return error_set(err, EREMOTEIO, "--setup '%.100s' failed with exit status %d", *script,
                             end.status);
    }
    return 0;
}

static int run_await_guest(struct guest_client *client, const struct run_command *command,
                           struct boot_cache *cache, const struct runtime_dir *dir,
                           const struct machine_config *config, struct error *err)
{
    struct error why = {0};
    if (cache->is_hit)
        return boot_cache_introduce(cache, client, config, err);
    if (*command->setup && !cache->key && !command->no_cache)
        fprintf(stderr, "note: this boot can't be cached, so --setup will run every time. To save "
                        "the result as an image, use `ferry commit`\n");
    int r = guest_boot_await(client, dir, config->name, command->first_phase, err);
    if (!r)
        r = run_set_up(client, command, err);
    if (!r && !guest_client_state(client).has_migrated &&
        boot_cache_fill(cache, config->name, &why) != 0)
        message_print("warning: failed to cache this boot: %s\n", why.message);
    return r;
}

// As in docker, the working directory is created even if the user couldn't do that.
static int run_prepare_files(struct guest_client *client, struct run_command *command,
                             struct error *err)
{
    const char *user = command->options.user, *directory = command->options.directory;
    int r = directory ? guest_make_directory(client, user, directory, err) : 0;
    if (r == -EREMOTEIO && user && *directory == '/')
        r = guest_make_directory(client, NULL, directory, err);
    return r ? r : run_files_copy_inputs(&command->files, client, &command->options, err);
}

struct run_departure {
    struct run_command *command;
    const char *name;
    int log;
};

// With --detach, prints the machine's name, and lets the user's process exit.
static void run_leave_user(void *opaque)
{
    const struct run_departure *departure = opaque;
    struct run_command *command = departure->command;
    if (!command->options.is_in_background || command->ready < 0)
        return;
    output_running(&command->format, departure->name);
    background_leave(command->ready, departure->log);
    command->ready = -1;
}

static int run_in_guest(struct guest_client *client, struct run_command *command,
                        struct command_record *record, struct boot_cache *cache,
                        const struct runtime_dir *dir, const struct machine_config *config)
{
    struct command_options options = command->options;
    struct guest_exit end = {0};
    struct error err = {0};
    auto_close int console = start_phases_open_console(dir, config->name);
    struct run_departure departure = {command, config->name, record->log};
    options.record = record;
    options.is_of_run = true;
    options.started = command->no_wait ? NULL : run_leave_user;
    options.opaque = &departure;
    // Create the hold file now, in case the disk fills up.
    run_hold_machine(client, command, config->name, false);
    guest_client_own_machine(client, dir->fd);
    guest_client_limit(client, stop_signals_fd(), UINT64_MAX);
    if (command->no_wait)
        run_leave_user(&departure);
    int r = options.resumed ? 0 : run_await_guest(client, command, cache, dir, config, &err);
    // Until now, the cache may have needed helpers.
    if (!r)
        r = guest_access_confine(&(struct common_options){0}, CALLS_FILES | CALLS_SOCKETS, &err);
    if (!r && !options.resumed)
        r = run_prepare_files(client, command, &err);
    if (!r && command->is_saved && run_has_preparation(command))
        r = run_write_command(command, config->name, true, &err);
    const bool has_run = r == 0;
    // Without a start, the log shows only errors that the user hasn't seen.
    if (has_run || command->no_wait)
        command_record_start(record);
    if (has_run)
        r = command_report_run(&command->report, client, &options, command->arguments, &end, &err);
    if (r && guest_client_state(client).is_moving) {
        run_leave_user(&departure);
        return STATUS_FERRY_FAILED; // only counts if the handover fails
    }
    const bool has_exited = !r && !stop_signals_status();
    int status = has_exited ? end.status : command_session_fail(&command_run, client, &err);
    if (has_run && r && status == STATUS_GUEST_CRASHED && !guest_client_state(client).has_migrated)
        start_phases_print_crash(console);
    command->has_succeeded = status == STATUS_OK; // a failed --out must not trigger a restart
    status = run_save_results(client, command, config, has_run, status);
    status = command_report_end(&command->report, &command_run, status);
    if (run_files_publish(&command->files, &err) != 0)
        status = command_session_fail(&command_run, NULL, &err);
    command_record_end(record, status, has_exited);
    return status;
}

// Returns whether the machine's new host took over the command, or its result if it just exited.
static bool run_hand_over(struct guest_client *client, struct run_command *command,
                          const struct command_record *record)
{
    struct byte_writer state = {0};
    if (!client || !guest_client_state(client).has_migrated)
        return false;
    byte_writer_u64(&state, stop_signals_time_left());
    json_object_set_new(record->document, "report", run_report_export(&command->report.file));
    json_object_set_new(record->document, "unstored", json_boolean(command->files.is_unstored));
    command_record_export(record, &state);
    // Otherwise an earlier run's report would remain at the user's path, and look like this one's.
    if (command->report.file.document && !command->takes_over) {
        run_report_set(&command->report.file, "outcome", json_string("migrated"));
        run_report_write(&command->report.file, false, &(struct error){0});
    }
    const bool is_taken = guest_client_hand_over(client, &state);
    byte_writer_free(&state);
    return is_taken;
}

// Continues what run_hand_over() sends, and returns the exit status.
static int run_take_over(struct guest_client *client, struct run_command *command,
                         struct command_record *record, const struct runtime_dir *dir,
                         const struct machine_config *config)
{
    struct byte_writer state = {0};
    struct byte_reader reader;
    struct error err = {0};
    run_leave_user(&(struct run_departure){command, config->name, record->log});
    // The previous host may still be copying the results.
    run_hold_machine(client, command, config->name, true);
    if (guest_access_confine(&(struct common_options){0}, CALLS_FILES | CALLS_SOCKETS, &err) == 0)
        guest_client_take_over(client, &state);
    byte_reader_init(&reader, state.data, state.length);
    const uint64_t timeout_ns =
        state.length ? byte_reader_u64(&reader) : command->options.timeout_ns;
    command_record_import(record, &reader);
    run_report_import(&command->report.file, json_object_get(record->document, "report"));
    json_object_del(record->document, "report");
    const json_t *status = json_object_get(record->document, "exit_status");
    const char *dot = strrchr(command->files.results, '.');
    json_object_del(record->document, "results");
    if (dot)
        json_object_set_new(record->document, "results",
                            status ? json_false() : json_string(dot + 1));
    command_record_start(record);
    if (reader.failed)
        fprintf(
            stderr,
            "warning: the command's earlier output wasn't transferred from the previous host\n");
    const bool has_stopped = reader.failed && guest_client_state(client).is_lost;
    if (!has_stopped && stop_signals_begin(timeout_ns, &err) == 0)
        command->options.resumed = guest_client_resume(client, &reader, &err);
    byte_writer_free(&state);
    if (!command->options.resumed)
        return STATUS_FERRY_FAILED;
    run_hold_machine(client, command, config->name,
                     json_is_true(json_object_get(record->document, "unstored")));
    return status ? (uint8_t)json_integer_value(status)
                  : run_in_guest(client, command, record, &(struct boot_cache){0}, dir, config);
}

int run_command_finish(struct run_command *command, struct boot_cache *cache,
                       const struct machine_config *config)
{
    const char *runtime_dir = command->runtime_dir;
    struct guest_client *client = NULL;
    struct command_record record = {0};
    struct runtime_dir dir;
    struct error err = {0};
    if (runtime_dir_open(&dir, runtime_dir, &err) != 0)
        return command_session_fail(&command_run, NULL, &err);
    // The machine's directory lasts at least until the first client has connected.
    auto_close int process = machine_client_open_process(&dir, config->name, NULL);
    struct command_options *options = &command->options;
    auto_free char *moves =
        options->is_in_background ? run_files_export(&command->files, options) : NULL;
    options->moves = moves != NULL;
    int r = command_record_create(&record, &dir, config->name, command->arguments, moves, &err);
    int status;
    if (guest_client_open(&client, &dir, config->name, &err) != 0 || r ||
        command_report_open(&command->report, options, dir.path, config->name, command->arguments,
                            &err) != 0)
        status = command_session_fail(&command_run, NULL, &err);
    else if (!command->takes_over)
        status = run_in_guest(client, command, &record, cache, &dir, config);
    else
        status = run_take_over(client, command, &record, &dir, config);
    const bool is_kept = status && config->on_panic == ON_PANIC_PAUSE &&
                         run_machine_reports(&dir, config->name, "guest_panicked");
    if (is_kept)
        fprintf(stderr,
                "note: '%s' was left paused. Use `ferry dump` to save its memory, and `ferry kill` "
                "to stop it\n",
                config->name);
    // The user sees this failure, so no restart policy should start the machine again.
    if (!is_kept && command->is_saved && command->ready >= 0 &&
        recorded_process_outlasts(process, 0))
        machine_client_call(&dir, config->name, "kill", NULL, &err);
    const bool owns_machine = !is_kept && (!command->takes_over || options->resumed);
    if (owns_machine && !(options->moves && run_hand_over(client, command, &record)))
        run_end_machine(client, process, &dir, config, !status || command->has_succeeded);
    rmdir(command->files.results); // succeeds only if there are no results on this host
    rmdir(command->files.pending);
    run_report_free(&command->report.file);
    command_record_close(&record);
    guest_client_close(client);
    runtime_dir_close(&dir);
    return status;
}

// ---- a later start ----

struct run_again {
    struct saved_command saved;
    struct machine_config config;
    struct run_command command; // borrows the strings of `saved`
};

// --setup, --in, --out and --report are only for the first run. Free `again` also after a failure.
static int run_again_load(struct run_again *again, const char *runtime_dir, const char *name,
                          struct error *err)
{
    struct saved_command *saved = &again->saved;
    *again = (struct run_again){0};
    int r = saved_machine_read(runtime_dir, name, &again->config, err);
    if (!r)
        r = saved_command_read_for(runtime_dir, &again->config, saved, err);
    if (r)
        return r;
    if (!saved->is_prepared)
        return error_set(err, ENOENT,
                         "cannot rerun the command in machine '%s': its initial setup (--setup, "
                         "--in) never finished. To boot without the command, use --no-command",
                         name);
    again->command =
        (struct run_command){.arguments = (char **)saved->arguments,
                             .runtime_dir = runtime_dir,
                             .options = {.user = saved->user,
                                         .directory = saved->directory,
                                         .interactive = saved->interactive,
                                         .terminal = saved->terminal},
                             .first_phase = again->config.kernel ? START_KERNEL : START_FIRMWARE};
    for (unsigned i = 0; i < COMMAND_VARIABLES_LIMIT && saved->environment[i]; i++)
        again->command.options.environment[i] = saved->environment[i];
    return 0;
}

static void run_again_free(struct run_again *again)
{
    saved_command_free(&again->saved);
    machine_config_free(&again->config);
}

// Returns the exit status, or -errno with a message.
static int run_again_in_background(struct run_again *again, struct error *err)
{
    struct run_command *command = &again->command;
    command->options.is_in_background = command->no_wait = true;
    const int status = background_detach(&command->ready, err);
    if (status != OPTIONS_GO)
        return status;
    // The machine stops with this process, which therefore must outlast the user's login, too.
    int r =
        command->takes_over ? 0 : machine_scope_enter(command->runtime_dir, &again->config, err);
    if (!r && !command->takes_over) // a takeover inherits the scope and receives the timeout
        r = stop_signals_begin(again->saved.timeout_ns, err);
    return r ? r : run_command_finish(command, &(struct boot_cache){0}, &again->config);
}

int run_command_repeat(const char *runtime_dir, const char *name, char *const *optional)
{
    const char *moved = optional[0];
    struct error err = {0};
    // An incoming machine may have nothing saved on this host, and only its name is needed.
    struct run_again again = {.command = {.runtime_dir = runtime_dir, .takes_over = moved != NULL}};
    snprintf(again.config.name, sizeof(again.config.name), "%s", name);
    if (moved && saved_command_read(runtime_dir, name, &again.saved, &(struct error){0}) == 0)
        again.command.arguments = (char **)again.saved.arguments;
    again.command.options.timeout_ns = again.saved.timeout_ns;
    int r = moved ? 0 : run_again_load(&again, runtime_dir, name, &err);
    json_auto_t *results = json_loads(moved ?: "", 0, NULL);
    if (results)
        r = run_files_import(&again.command.files, &again.command.options, results,
                             strtoull(optional[1], NULL, 10), runtime_dir, &again.config, &err);
    if (!r)
        r = run_again_in_background(&again, &err);
    run_again_free(&again);
    return r < 0 ? command_fail(&command_run, &err) : r;
}

int run_command_attach(const char *name, struct start_request *request)
{
    struct error err = {0};
    struct run_again again;
    request->command = NULL;
    request->foreground = false;
    request->awaits_client = true;
    const bool has_started = run_again_load(&again, request->runtime_dir, name, &err) == 0 &&
                             command_options_check(&again.command.options, &err) == 0 &&
                             stop_signals_begin(again.saved.timeout_ns, &err) == 0 &&
                             machine_spawn_saved(name, request, &err) == STATUS_OK;
    const int status =
        has_started ? run_command_finish(&again.command, &(struct boot_cache){0}, &again.config)
                    : command_session_fail(&command_start, NULL, &err);
    run_again_free(&again);
    return status;
}
