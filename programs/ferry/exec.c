// ferry exec: runs a command in a guest, through ferry-guest or else QEMU's guest agent
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/base64.h"
#include "base/text/message.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/agent_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/command_report.h"
#include "programs/ferry/guest/guest_access.h"
#include "programs/ferry/guest/run_files.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/text/guest_text.h"

enum {
    INPUT_LIMIT = 16 << 20,
    POLL_FIRST_MS = 5,
    POLL_LAST_MS = 500,
    KILL_MS = 60000,
    PROGRAM_START_MS = 10000,
};

// While a machine of a cluster migrates, its agent doesn't answer.
#define MIGRATION_NS (10 * NSEC_PER_SEC)

struct exec_options {
    struct common_options common;
    struct command_options command;
    struct run_files files;
    bool kill;
    uint64_t started_fd; // is closed when the command starts, for `ferry bench --at`; 0: none
};

// ---- QEMU's agent: the command's start ----

// Reads standard input to its end. Returns a new JSON string with the input as Base64.
static int exec_read_input(json_t **input, struct error *err)
{
    size_t length = 0;
    ssize_t n = 1;
    auto_free uint8_t *bytes = malloc(INPUT_LIMIT + 1);
    int r = bytes ? 0 : error_set(err, ENOMEM, "out of memory");
    while (r == 0 && n != 0 && length <= INPUT_LIMIT) {
        n = read(STDIN_FILENO, bytes + length, INPUT_LIMIT + 1 - length);
        if (n < 0 && errno != EINTR)
            r = error_set_errno(err, errno, "cannot read standard input");
        length += n > 0 ? (size_t)n : 0;
    }
    if (r == 0 && length > INPUT_LIMIT)
        r = error_set(
            err, EFBIG,
            "standard input exceeds the guest agent's 16 MiB limit. Use `ferry cp` instead");
    if (r)
        return r;
    *input = base64_to_json(bytes, length);
    return *input ? 0 : error_set(err, ENOMEM, "out of memory");
}

static int exec_start_command(const struct common_options *common, char **arguments,
                              bool interactive, json_int_t *pid, struct error *err)
{
    json_auto_t *input = NULL, *result = NULL, *list = json_array();
    int r = interactive ? exec_read_input(&input, err) : 0;
    for (char **argument = arguments + 2; *argument && r == 0; argument++)
        if (json_array_append_new(list, json_string(*argument)) != 0)
            r = error_set(err, EINVAL, "argument '%s' is not valid UTF-8", *argument);
    if (r)
        return r;
    json_t *command = json_pack("{s:s, s:O, s:b, s:O*}", "path", arguments[1], "arg", list,
                                "capture-output", 1, "input-data", input);
    // The agent answers when it has all of the input.
    r = command ? agent_link_call(common, arguments[0], "guest-exec", command, AGENT_OUTPUT_MS,
                                  &result, err)
                : error_set(err, EINVAL, "the command is not valid UTF-8");
    *pid = json_integer_value(json_object_get(result, "pid"));
    if (r == 0 && *pid <= 0)
        r = error_set(err, EPROTO, "invalid response from the guest agent");
    return r;
}

// ---- QEMU's agent: the command's exit ----

// While a machine is paused, also by a snapshot, its commands neither run nor end.
static bool is_paused(const struct common_options *common, const char *name)
{
    json_auto_t *summary = guest_access_query(common, name);
    const char *state = json_string_value(json_object_get(summary, "state"));
    return state && strcmp(state, "paused") == 0;
}

static int exec_await_end(const struct common_options *common, const char *name, json_int_t pid,
                          json_t **status, struct error *err)
{
    struct retry retry = retry_begin(RETRY_FOREVER, POLL_FIRST_MS);
    retry.longest_pause_ns = POLL_LAST_MS * NSEC_PER_MSEC;
    uint64_t answered = clock_monotonic_ns();
    while (!stop_signals_status()) {
        int r = agent_link_call(common, name, "guest-exec-status", json_pack("{s:I}", "pid", pid),
                                AGENT_OUTPUT_MS, status, err);
        bool patient = common->in_cluster && clock_monotonic_ns() - answered < MIGRATION_NS;
        if (r && !patient && !is_paused(common, name))
            return error_prefix(err, "the command started, but its result is unknown");
        if (r == 0 && json_field_flag(*status, "exited"))
            return 0;
        if (r == 0)
            answered = clock_monotonic_ns();
        json_decref(*status);
        *status = NULL;
        retry_pause(&retry);
    }
    return 0;
}

// Terminates the command in the guest when the user interrupts `ferry exec`.
static void kill_command(const struct common_options *common, const char *name, json_int_t pid)
{
    struct error err = {0};
    char number[24];
    snprintf(number, sizeof(number), "%lld", (long long)pid);
    json_t *command = json_pack("{s:s, s:[s, s]}", "path", "kill", "arg", "-TERM", number);
    if (agent_link_call(common, name, "guest-exec", command, AGENT_ANSWER_MS, NULL, &err) != 0)
        message_print("warning: the command is still running in the guest: %s\n", err.message);
}

// Prints one output stream of the command.
static void print_output(const json_t *status, const char *key, const char *truncated, FILE *stream)
{
    const json_t *data = json_object_get(status, key);
    size_t length = json_string_length(data);
    auto_free uint8_t *bytes = length ? (uint8_t *)strdup(json_string_value(data)) : NULL;
    if (!bytes)
        return;
    if (base64_decode(bytes, &length) != 0) {
        fprintf(stderr, "ferry exec: missing or invalid %s in the guest agent's response\n", key);
        length = 0;
    }
    struct guest_text text = {0};
    guest_text_print(&text, bytes, length, stream);
    guest_text_end(&text, stream);
    fflush(stream);
    if (json_field_flag(status, truncated))
        fprintf(stderr, "warning: the guest agent truncated the output to 16 MiB\n");
}

static int exec_finish(const json_t *status)
{
    const json_t *code = json_object_get(status, "exitcode");
    const json_t *killed_by = json_object_get(status, "signal");
    print_output(status, "out-data", "out-truncated", stdout);
    print_output(status, "err-data", "err-truncated", stderr);
    return killed_by ? STATUS_SIGNAL + (int)(json_integer_value(killed_by) & 127)
                     : (int)(json_integer_value(code) & 255);
}

// Without an agent, `ferry ssh` may help: but only with a machine to which ferry has a key.
static void hint_at_ssh(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    if (saved_machine_path(runtime_dir, name, "ssh_config", path, NULL) == 0 &&
        access(path, R_OK) == 0)
        fprintf(stderr, " (`ferry ssh %s` works without an agent)", name);
}

// The guest agent has one code for all its errors (GenericError). Only its message, which ends with
// the guest's strerror(), tells why a command didn't start.
static int exec_status_of(const struct error *err)
{
    if (err->code == EREMOTEIO && strstr(err->message, "No such file"))
        return STATUS_NOT_FOUND;
    if (err->code == EREMOTEIO && strstr(err->message, "Permission denied"))
        return STATUS_NOT_EXECUTABLE;
    return STATUS_FERRY_FAILED;
}

static void exec_note_migration(const char *runtime_dir, const char *name)
{
    struct runtime_dir dir;
    struct error note = {0};
    if (runtime_dir_open(&dir, runtime_dir, &note) != 0)
        return;
    if (machine_client_has_migrated(&dir, name, &note))
        fprintf(stderr, "note: %s\n", note.message);
    runtime_dir_close(&dir);
}

static int exec_fail(const struct subcommand *command, const struct common_options *common,
                     const struct error *err, const char *name)
{
    int status = exec_status_of(err);
    fprintf(stderr, "ferry %s: %s", command->name, err->message);
    bool without_agent = err->answer || err->code == ETIMEDOUT || err->code == ENOTSUP;
    if (status == STATUS_FERRY_FAILED && without_agent && !common->in_cluster)
        hint_at_ssh(common->runtime_dir, name);
    fprintf(stderr, "\n");
    // With ESRCH, the message has said why the machine isn't running.
    if (status == STATUS_FERRY_FAILED && !common->in_cluster && err->code != ESRCH)
        exec_note_migration(common->runtime_dir, name);
    return status;
}

static int exec_by_agent(const struct subcommand *command, const struct exec_options *o,
                         char **arguments)
{
    const struct common_options *common = &o->common;
    const struct command_options *wanted = &o->command;
    struct error err = {0};
    json_int_t pid = 0;
    json_auto_t *status = NULL;
    const bool reads = wanted->interactive && !wanted->is_detached;
    if (guest_access_confine(common, GUEST_ACCESS_CALLS, &err) != 0 ||
        exec_start_command(common, arguments, reads, &pid, &err) != 0)
        return exec_fail(command, common, &err, arguments[0]);
    if (wanted->is_detached)
        return STATUS_OK;
    if (stop_signals_begin(wanted->timeout_ns, &err) != 0 ||
        exec_await_end(common, arguments[0], pid, &status, &err) != 0)
        return exec_fail(command, common, &err, arguments[0]);
    if (!stop_signals_status())
        return exec_finish(status);
    kill_command(common, arguments[0], pid);
    return command_session_fail(command, NULL, &err);
}

// ---- ferry-guest ----

static int exec_open_files(struct exec_options *o, const char *name, struct error *err)
{
    auto_config struct machine_config config = {0};
    const bool has_files = o->files.inputs.count || o->files.outputs.count || o->command.report ||
                           o->command.variable_file_count;
    int r = has_files ? guest_access_read_shares(&o->common, name, &config, err) : 0;
    return r ? r : run_files_open(&o->files, &o->command, &config, err);
}

static int exec_by_program(const struct subcommand *command, struct exec_options *o,
                           char **arguments)
{
    struct guest_access access = {0};
    struct guest_exit end = {0};
    struct command_report report = {0};
    struct error err = {0};
    const char *name = arguments[0];
    int r = exec_open_files(o, name, &err)
                ?: command_report_open(&report, &o->command, o->common.runtime_dir, name,
                                       arguments + 1, &err);
    if (!r)
        r = stop_signals_begin(o->command.timeout_ns, &err);
    if (!r)
        r = guest_access_open(&access, &o->common, name, &err);
    if (r == -ENOTSUP)
        error_append(&err, "Without the agent, only --interactive and --timeout are supported");
    if (!r)
        r = guest_access_confine(&o->common, o->command.report ? CALLS_FILES : 0, &err);
    if (!r) {
        r = guest_client_await_program(access.client, PROGRAM_START_MS, &err);
        if (r == -ETIMEDOUT)
            error_set(&err, ENOTCONN,
                      "ferry-guest isn't running in '%s': the guest is still booting or doesn't "
                      "have cloud-init. To wait for it, run: ferry wait --ready %s",
                      name, name);
    }
    const bool kills = !r && o->kill;
    if (kills)
        guest_client_own_machine(access.client, -1);
    if (o->started_fd)
        close((int)o->started_fd);
    if (!r)
        r = run_files_copy_inputs(&o->files, access.client, &o->command, &err);
    const bool has_run = r == 0;
    if (has_run)
        r = command_report_run(&report, access.client, &o->command, arguments + 1, &end, &err);
    const bool was_stopped = has_run && stop_signals_status();
    int status = end.status;
    if (r || stop_signals_status())
        status = command_session_fail(command, access.client, &err);
    else if (!run_files_copy_outputs(&o->files, access.client, &o->command, command) && !status)
        status = STATUS_FERRY_FAILED;
    if (was_stopped && o->files.outputs.count) {
        command_session_continue(access.client);
        run_files_copy_outputs(&o->files, access.client, &o->command, command);
    }
    if (kills && !guest_client_kill_machine(access.client, false, KILL_MS))
        fprintf(stderr, "warning: '%s' may still be running. Use `ferry kill` to stop it\n", name);
    guest_access_close(&access);
    return command_report_end(&report, command, status);
}

static int exec_run_command(const struct subcommand *command, struct exec_options *o,
                            char **arguments, struct error *err)
{
    const struct command_options *wanted = &o->command;
    json_auto_t *summary = guest_access_query(&o->common, arguments[0]);
    const json_t *program = json_object_get(summary, "guest_program");
    const bool needs_program = *wanted->environment || wanted->directory || wanted->user ||
                               wanted->terminal || wanted->report || o->files.inputs.count ||
                               o->files.outputs.count || o->kill;
    if (!needs_program && !json_is_true(program) && (!program || json_field_flag(summary, "agent")))
        return exec_by_agent(command, o, arguments);
    if (guest_access_refuse_paused(summary, arguments[0], err) == 0)
        return exec_by_program(command, o, arguments);
    return command_session_fail(command, NULL, err);
}

static int exec(const struct subcommand *command, void *values, struct error *err)
{
    struct exec_options *o = values;
    char **arguments = o->common.arguments;
    o->command.is_in_background = o->command.is_detached;
    if (o->command.is_detached &&
        (o->files.outputs.count || o->command.report || o->kill || o->command.timeout_ns))
        return options_usage_error(command,
                                   "--detach cannot be used with --out, --report, --timeout or "
                                   "--kill, which wait for the command to exit");
    if (command_options_check(&o->command, err) != 0)
        return options_usage_error(command, "%s", err->message);
    if (machine_access_find(command, &o->common, arguments[0], NEED_GUEST, err) != 0)
        return exec_fail(command, &o->common, err, arguments[0]);
    // `ferry exec NAME -- COMMAND`: the dashes are only for readability.
    if (strcmp(arguments[1], "--") == 0 && arguments[2]) {
        arguments[1] = arguments[0];
        arguments++;
    } else if (*arguments[1] == '-') {
        return options_usage_error(
            command, "invalid command '%s': options must come before the machine name",
            arguments[1]);
    }
    const int status = exec_run_command(command, o, arguments, err);
    run_files_close(&o->files);
    return status;
}

static const char *const measure_names[] = {[MEASURE_OFF] = "off",
                                            [MEASURE_WITHOUT_OUTPUT] = "without-output",
                                            [MEASURE_WITH_OUTPUT] = "with-output",
                                            NULL};

static const struct option_spec options[] = {
    FLAG_OPTION("detach", struct exec_options, command.is_detached,
                "Run the command in the background and discard its output", .letter = 'd'),
    OPTIONS_COMMAND(struct exec_options, command),
    TEXT_OPTION("user", "USER[:GROUP]", struct exec_options, command.user,
                "User name or ID to run as, starting in that user's home directory (default: root)",
                .letter = 'u'),
    TIMEOUT_OPTION("timeout", "TIME", struct exec_options, command.timeout_ns,
                   "Stop the command after TIME (exit status 124)"),
    OPTIONS_RUN_FILES(struct exec_options, files),
    OPTION_REPORT(struct exec_options, command.report, .scope = OPTION_HERE),
    FLAG_OPTION("kill", struct exec_options, kill,
                "Kill the machine when the command exits, even if it has migrated to another host",
                .scope = OPTION_HERE),
    NUMBER_OPTION("started-fd", "N", struct exec_options, started_fd, NULL, .min = 3,
                  .max = INT_MAX),
    CHOICE_OPTION("measure", "HOW", measure_names, struct exec_options, command.measure, NULL,
                  .excludes = "tty"),
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand command_exec = {
    .name = "exec",
    .arguments = "NAME [--] COMMAND [ARGUMENT]...",
    .summary = "Run a command in a running machine",
    .details = "The command doesn't run in a shell, so wrap pipelines in `sh -c '...'`. Press "
               "Ctrl-C to interrupt it.\n\n"
               "Image-based machines use ferry's guest agent (ferry-guest), which keeps the "
               "command running across migrations. Other machines need the QEMU guest agent, which "
               "supports only -i, -d and --timeout. It reads all input up front and returns the "
               "output when the command exits, with a limit of 16 MiB each.\n\n"
               "ferry exits with the command's status, or one of the following:\n"
               "  123    The guest crashed or was reset\n"
               "  124    Timed out\n"
               "  125    ferry itself failed\n"
               "  126    Command can't be executed\n"
               "  127    Command not found\n"
               "  128+N  Killed by signal N",
    .examples = "# Run a single command\n"
                "ferry exec web -- uname -a\n"
                "# Open an interactive shell\n"
                "ferry exec -it web bash\n",
    .options = options,
    .options_first = true,
    OPTION_VALUES(struct exec_options),
    .act = exec,
};
