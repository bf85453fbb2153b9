#include "host/machines/saved_command.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/data_dir.h"
#include "base/files/regular_file.h"
#include "base/files/whole_file.h"
#include "base/process/own_program.h"
#include "base/process/run_program.h"
#include "base/text/base64.h"
#include "base/units.h"
#include "host/machines/machine_kill.h"
#include "host/machines/saved_machine.h"

#define FIRST_ENTRY "format=1"
enum {
    FILE_LIMIT = 32 << 20,
    EXPORT_LIMIT = 512 << 10, // a migration's request and a backup's record have at most 1 MiB
};

// ---- the file ----

static void saved_command_print(FILE *stream, const char *key, const char *value)
{
    if (value)
        fprintf(stream, "%s=%s%c", key, value, 0);
}

int saved_command_write(const char *runtime_dir, const char *name,
                        const struct saved_command *command, struct error *err)
{
    char path[PATH_MAX];
    struct whole_file file;
    int r = saved_machine_path(runtime_dir, name, SAVED_COMMAND_FILE, path, err);
    if (!r)
        r = whole_file_open(&file, path, err);
    if (r)
        return error_prefix(err, "cannot save the command");
    fprintf(file.stream, FIRST_ENTRY "%c", 0);
    for (const char **argument = command->arguments; *argument; argument++)
        saved_command_print(file.stream, "argument", *argument);
    for (const char **variable = command->environment; *variable; variable++)
        saved_command_print(file.stream, "variable", *variable);
    saved_command_print(file.stream, "user", command->user);
    saved_command_print(file.stream, "directory", command->directory);
    saved_command_print(file.stream, "interactive", command->interactive ? "yes" : NULL);
    saved_command_print(file.stream, "terminal", command->terminal ? "yes" : NULL);
    saved_command_print(file.stream, "prepared", command->is_prepared ? "yes" : NULL);
    fprintf(file.stream, "timeout_ns=%" PRIu64 "%c", command->timeout_ns, 0);
    return whole_file_end(&file, 0, err) ? error_prefix(err, "cannot save the command") : 0;
}

bool saved_command_exists(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    return saved_machine_path(runtime_dir, name, SAVED_COMMAND_FILE, path, NULL) == 0 &&
           access(path, F_OK) == 0;
}

// Splits command->text, which has `length` bytes. Returns 0, -EINVAL or -ENOMEM.
static int saved_command_parse(struct saved_command *command, size_t length)
{
    size_t entries = 0, arguments = 0, variables = 0;
    if (strcmp(command->text, FIRST_ENTRY) != 0 || command->text[length - 1])
        return -EINVAL;
    for (size_t i = 0; i < length; i++)
        entries += !command->text[i];
    command->arguments = calloc(entries + 1, sizeof(char *));
    command->environment = calloc(entries + 1, sizeof(char *));
    if (!command->arguments || !command->environment)
        return -ENOMEM;
    for (char *next = command->text; next < command->text + length;) {
        char *value = next;
        next += strlen(next) + 1;
        const char *key = strsep(&value, "=");
        if (!value)
            return -EINVAL;
        if (strcmp(key, "argument") == 0)
            command->arguments[arguments++] = value;
        else if (strcmp(key, "variable") == 0)
            command->environment[variables++] = value;
        else if (strcmp(key, "user") == 0)
            command->user = value;
        else if (strcmp(key, "directory") == 0)
            command->directory = value;
        else if (strcmp(key, "timeout_ns") == 0) // the last entry, so the file is complete
            return arguments && !units_parse_number(value, INT64_MAX, &command->timeout_ns)
                       ? 0
                       : -EINVAL;
        command->interactive |= strcmp(key, "interactive") == 0;
        command->terminal |= strcmp(key, "terminal") == 0;
        command->is_prepared |= strcmp(key, "prepared") == 0;
    }
    return -EINVAL;
}

int saved_command_read(const char *runtime_dir, const char *name, struct saved_command *command,
                       struct error *err)
{
    char path[PATH_MAX];
    size_t length = 0;
    *command = (struct saved_command){0};
    int r = saved_machine_path(runtime_dir, name, SAVED_COMMAND_FILE, path, err);
    if (r)
        return r;
    auto_close int fd = regular_file_open(AT_FDCWD, path);
    if (fd == -ENOENT)
        return 0;
    r = fd < 0 ? fd : bounded_read(fd, FILE_LIMIT, &command->text, &length);
    if (!r)
        r = saved_command_parse(command, length);
    if (r == -EINVAL)
        return error_set(
            err, EINVAL,
            "the saved command in '%s' is corrupt or unsupported (expected " FIRST_ENTRY
            "). To boot without it, use --no-command",
            path);
    return r ? error_set_errno(err, -r, "cannot read the saved command from '%s'", path) : 0;
}

int saved_command_read_for(const char *runtime_dir, const struct machine_config *config,
                           struct saved_command *command, struct error *err)
{
    const int r = saved_command_read(runtime_dir, config->name, command, err);
    if (r || !command->is_prepared || config->guest_program)
        return r;
    return error_set(err, ENOTSUP,
                     "machine '%s' needs the guest agent to run its startup command. Skip the "
                     "command with --no-command, or enable the agent: ferry set %s --agent auto",
                     config->name, config->name);
}

void saved_command_free(struct saved_command *command)
{
    free(command->arguments);
    free(command->environment);
    free(command->text);
    *command = (struct saved_command){0};
}

// ---- another host ----

json_t *saved_command_export(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    auto_free char *bytes = NULL;
    size_t length;
    if (saved_machine_path(runtime_dir, name, SAVED_COMMAND_FILE, path, NULL) != 0)
        return NULL;
    auto_close int fd = regular_file_open(AT_FDCWD, path);
    if (fd < 0 || bounded_read(fd, EXPORT_LIMIT, &bytes, &length) != 0)
        return NULL;
    return base64_to_json(bytes, length);
}

int saved_command_import(const char *runtime_dir, const char *name, const json_t *exported,
                         bool is_staged, struct error *err)
{
    char path[PATH_MAX];
    struct whole_file file;
    if (!exported)
        return 0;
    auto_free char *bytes = strdup(json_string_value(exported) ?: "?");
    size_t length = bytes ? strlen(bytes) : 0;
    if (!bytes || base64_decode((uint8_t *)bytes, &length) != 0)
        return error_set(err, EINVAL, "cannot decode the machine's command");
    const char *to = is_staged ? SAVED_COMMAND_FILE SAVED_NEXT : SAVED_COMMAND_FILE;
    if (saved_machine_path(runtime_dir, name, to, path, err) || whole_file_open(&file, path, err))
        return error_prefix(err, "cannot save the command");
    fwrite(bytes, 1, length, file.stream);
    return whole_file_end(&file, 0, err) ? error_prefix(err, "cannot save the command") : 0;
}

// ---- a run ----

int saved_command_results(const char *runtime_dir, const char *name, const char *suffix, char *out,
                          struct error *err)
{
    char top[PATH_MAX];
    if (saved_machine_sibling(runtime_dir, "results", top, err) != 0)
        return -err->code;
    if (!name_is_valid(name) || (suffix && strchr(suffix, '/')) ||
        snprintf(out, PATH_MAX, "%s/%s.%.6s", top, name, suffix ?: "XXXXXX") >= PATH_MAX)
        return error_set(err, EINVAL, "invalid results directory name");
    if (!suffix && (data_dir_create(top) != 0 || !mkdtemp(out)))
        return error_set_errno(err, errno, "cannot create a directory in '%s'", top);
    return 0;
}

int saved_command_spawn(const char *runtime_dir, const char *name, const char *moved,
                        uint64_t limit, struct error *err)
{
    char program[PATH_MAX], bytes[24];
    snprintf(bytes, sizeof(bytes), "%" PRIu64, limit);
    // "" is the default runtime directory. A path instead would choose another data directory.
    const char *const arguments[] = {
        program, COMMAND_PROGRAM, runtime_dir ?: "", name, moved, bytes, NULL};
    int r = own_program_find("ferry", "runs commands in machines", program, err);
    return r ? r : run_program(arguments, "ferry", err);
}

int saved_command_start(const char *runtime_dir, const char *name, struct error *err)
{
    struct runtime_dir dir;
    if (saved_command_spawn(runtime_dir, name, NULL, 0, err) == 0)
        return 0;
    if (runtime_dir_open(&dir, runtime_dir, NULL) == 0) {
        kill_machine(&dir, name, &(struct error){0});
        runtime_dir_close(&dir);
    }
    return error_prefix(err, "cannot run the saved command in '%s' (use --no-command to skip it)",
                        name);
}

bool saved_command_is_left_out(const struct runtime_dir *dir, const char *runtime_dir,
                               const char *name)
{
    char record[PATH_MAX];
    return saved_command_exists(runtime_dir, name) &&
           runtime_dir_path(dir, name, RUNTIME_COMMAND_RECORD, record) == 0 &&
           access(record, F_OK) != 0;
}
