#include "programs/ferry/guest/run_files.h"

#include <fcntl.h>
#include <glob.h>
#include <libgen.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/data_dir.h"
#include "base/files/path_links.h"
#include "base/files/sync_directory.h"
#include "base/guest_link/file_tree.h"
#include "host/machines/host_path.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/report/run_report.h"

int run_files_add(void *opaque, const char *text, struct error *err)
{
    struct run_file_list *list = opaque;
    const size_t length = strlen(text);
    if (!length || length >= PATH_MAX || *text == ':' || text[length - 1] == ':')
        return error_set(err, EINVAL, "invalid path '%.100s': expected PATH or PATH:GUESTPATH",
                         text);
    if (list->count == RUN_FILES_LIMIT)
        return error_set(err, EINVAL, "too many paths (maximum: %d). Specify a directory instead",
                         RUN_FILES_LIMIT);
    list->texts[list->count++] = text;
    return 0;
}

static bool run_files_home_is_shared(const char *user, const struct machine_config *config)
{
    char home[PATH_MAX] = "/root";
    if (user && strcmp(user, "root") != 0)
        snprintf(home, sizeof(home), "/home/%s", user);
    for (unsigned i = 0; i < config->share_count; i++)
        if (strcmp(config->shares[i].mount, home) == 0)
            return true;
    return false;
}

void run_files_add_program(struct run_files *files, const struct command_options *options,
                           const struct machine_config *config, const char *program)
{
    struct stat st;
    // In a working directory of the user's choice, ./NAME may be there already.
    if (!options->directory && !run_files_home_is_shared(options->user, config) &&
        strncmp(program, "./", 2) == 0 && !strchr(program, ':') && stat(program, &st) == 0 &&
        S_ISREG(st.st_mode))
        files->inputs.texts[files->inputs.count++] = program;
}

// ---- one path ----

struct run_file {
    char host[PATH_MAX + 1], guest[2 * PATH_MAX]; // without slashes at the end
    bool is_directory;                            // the user has written such a slash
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
static void run_file_parse(struct run_file *file, const struct command_options *options,
                           const char *text)
{
    const char *colon = strrchr(text, ':'), *directory = options->directory;
    snprintf(file->host, PATH_MAX, "%.*s", colon ? (int)(colon - text) : PATH_MAX - 1, text);
    file->is_directory = run_file_trim(file->host);
    const char *name = colon ? colon + 1 : file->host;
    if (!colon && (*name == '/' || strstr(name, "../")))
        name = strrchr(name, '/') + 1;
    if (!colon && (!*name || strcmp(name, "..") == 0))
        name = ".";
    if (directory && *name != '/')
        snprintf(file->guest, sizeof(file->guest), "%.*s/%.*s", PATH_MAX - 1, directory,
                 PATH_MAX - 1, name);
    else
        snprintf(file->guest, sizeof(file->guest), "%s", name);
    file->is_directory |= run_file_trim(file->guest);
}

// ---- this host's side ----

// The report is written at the end, when the guest may have replaced a directory on its path.
static int run_files_open_report(struct run_files *files, struct command_options *options,
                                 const struct machine_config *config, struct error *err)
{
    struct host_path place;
    char name[NAME_MAX + 1];
    if (host_path_open(&place, options->report, config, err) != 0)
        return -err->code;
    auto_close int anchor __attribute__((unused)) = place.anchor;
    int r = place.is_shared ? 0 : run_report_check_path(options->report, err);
    if (r || (!place.is_shared && !options->is_in_background))
        return r;
    const int dir = host_path_open_parent(&place, false, name, err);
    if (dir < 0)
        return -err->code;
    files->report_directory = dir;
    snprintf(files->report, sizeof(files->report), "/proc/self/fd/%d/%s", dir, name);
    options->report = files->report;
    return run_report_check_path(options->report, err);
}

// Files of different directories can get the same name in the guest. `file` is input `index`.
static int run_files_check_distinct(const struct run_files *files, unsigned index,
                                    const struct run_file *file,
                                    const struct command_options *options, struct error *err)
{
    const struct run_file_list *inputs = &files->inputs;
    if (inputs->helpers[index].is_directory || strchr(inputs->texts[index], ':'))
        return 0;
    for (unsigned i = 0; i < index; i++) {
        struct run_file other;
        run_file_parse(&other, options, inputs->texts[i]);
        if (strcmp(other.guest, file->guest) == 0 && strcmp(other.host, file->host) != 0)
            return error_set(err, EINVAL,
                             "'%s' and '%s' would be copied to the same path in the guest. Give "
                             "one a different destination with --in PATH:GUESTPATH",
                             file->host, other.host);
    }
    return 0;
}

// The file was read before the shared folders were known, so a guest's link may be gone again.
static int run_files_check_variables(const struct command_options *options, unsigned index,
                                     const struct machine_config *config, struct error *err)
{
    const char *path = options->variable_paths[index];
    char resolved[PATH_MAX];
    struct stat st;
    const int r = host_path_resolve(path, config, resolved, err);
    if (r)
        return r;
    if (options->variable_file_asks[index] &&
        (path_links_was_shared(resolved) || host_path_check_unshared(path, "", config, NULL) != 0))
        return error_set(err, EPERM,
                         "env file '%s' can't inherit values from your environment because it's in "
                         "a shared folder, where a guest could edit it. Give each variable a "
                         "value, or pass it with -e NAME",
                         path);
    if (!config->share_count)
        return 0;
    auto_close int fd = path_open(resolved, O_PATH | O_CLOEXEC, 0);
    if (fd < 0 || fstat(fd, &st) != 0 || st.st_ino != options->variable_inodes[index])
        return error_set(err, ESTALE, "'%s' was replaced while being read. Try again", path);
    return 0;
}

int run_files_open(struct run_files *files, struct command_options *options,
                   const struct machine_config *config, struct error *err)
{
    struct run_file file;
    for (unsigned i = 0; i < options->variable_file_count; i++)
        if (run_files_check_variables(options, i, config, err) != 0)
            return -err->code;
    for (unsigned i = 0; i < files->inputs.count; i++) {
        run_file_parse(&file, options, files->inputs.texts[i]);
        if (copy_helper_open_source(&files->inputs.helpers[i], file.host, config, err) != 0 ||
            run_files_check_distinct(files, i, &file, options, err) != 0)
            return -err->code;
    }
    for (unsigned i = 0; i < files->outputs.count; i++) {
        run_file_parse(&file, options, files->outputs.texts[i]);
        // The report may go into this directory, and the guest can't put a file in its place.
        if (file.is_directory)
            memcpy(file.host + strlen(file.host), "/", 2);
        if (copy_helper_open_target(&files->outputs.helpers[i], file.host, NULL, config, err) != 0)
            return -err->code;
    }
    return options->report ? run_files_open_report(files, options, config, err) : 0;
}

char *run_files_export(const struct run_files *files, const struct command_options *options)
{
    if (!files->outputs.count && !options->report)
        return strdup("");
    json_auto_t *moved = json_pack("{s:[], s:b, s:s*, s:s*}", "out", "report", !!options->report,
                                   "user", options->user, "directory", options->directory);
    for (const char *const *text = files->outputs.texts; *text; text++)
        if (json_array_append_new(json_object_get(moved, "out"), json_string(*text)) != 0)
            return NULL;
    return json_dumps(moved, JSON_COMPACT);
}

int run_files_import(struct run_files *files, struct command_options *options, json_t *moved,
                     uint64_t limit, const char *runtime_dir, const struct machine_config *config,
                     struct error *err)
{
    const json_t *outputs = json_object_get(moved, "out");
    char path[sizeof(files->report)], *pending = files->pending;
    int r = saved_command_results(runtime_dir, config->name, NULL, files->results, err);
    if (r)
        return r;
    // Users clean up results/, so work outside it, or under a hidden name if it's a separate mount.
    const char *leaf = strrchr(files->results, '/') + 1;
    snprintf(path, sizeof(path), "running-%s", leaf);
    if (saved_machine_sibling(runtime_dir, path, pending, NULL) ||
        rename(files->results, pending)) {
        snprintf(pending, PATH_MAX, "%.*s.%s", (int)(leaf - files->results), files->results, leaf);
        if (rename(files->results, pending) != 0)
            return error_set_errno(err, errno, "cannot rename '%s'", files->results);
    }
    snprintf(files->report, sizeof(files->report), "%s/report.json", pending);
    options->report = json_is_true(json_object_get(moved, "report")) ? files->report : NULL;
    json_unpack(moved, "{s?s, s?s}", "user", &options->user, "directory", &options->directory);
    for (size_t i = 0; i < json_array_size(outputs) && !r; i++) {
        snprintf(path, sizeof(path), "%s/out%zu", pending, i + 1);
        files->outputs.helpers[i].size_limit = limit ? limit / json_array_size(outputs) + 1 : 0;
        r = run_files_add(&files->outputs, json_string_value(json_array_get(outputs, i)) ?: "",
                          err);
        if (!r)
            r = copy_helper_open_target(&files->outputs.helpers[i], path, NULL, config, err);
    }
    return r;
}

int run_files_publish(const struct run_files *files, struct error *err)
{
    char top[PATH_MAX];
    if (!files->pending[0])
        return 0;
    data_dir_create(dirname(strcpy(top, files->results))); // rename() reports a failure
    const int r =
        rename(files->pending, files->results) ? -errno : sync_directory_of(files->results);
    return r ? error_set_errno(err, -r, "cannot move the results from '%s' to '%s'", files->pending,
                               top)
             : 0;
}

void run_files_note_results(const char *runtime_dir, const char *name, int command)
{
    char pattern[PATH_MAX];
    glob_t found = {0};
    json_auto_t *record = command_record_read(command);
    const char *suffix = record ? json_string_value(json_object_get(record, "results")) : "??????";
    if (json_is_false(json_object_get(record, "results")))
        fprintf(stderr, "note: results for '%s' are on the previous host\n", name);
    if (record && suffix && strpbrk(suffix, "*?[")) // the machine can write to its record
        return;
    if (suffix && !saved_command_results(runtime_dir, name, suffix, pattern, &(struct error){0}))
        glob(pattern, 0, NULL, &found);
    for (size_t i = 0; i < found.gl_pathc; i++)
        fprintf(stderr, "note: results for '%s' are in %s\n", name, found.gl_pathv[i]);
    globfree(&found);
}

void run_files_close(struct run_files *files)
{
    for (unsigned i = 0; i <= RUN_FILES_LIMIT; i++) {
        copy_helper_close(&files->inputs.helpers[i]);
        copy_helper_close(&files->outputs.helpers[i]);
    }
    if (files->report_directory > 0)
        close(files->report_directory);
    files->report_directory = 0;
}

// ---- the copies ----

static int run_files_copy_input(struct copy_helper *helper, struct guest_client *client,
                                const struct command_options *options, const char *text,
                                struct error *err)
{
    struct run_file file;
    run_file_parse(&file, options, text);
    // FILE:/srv/ puts the file into that directory.
    const bool is_into = file.is_directory && strchr(text, ':') && !helper->is_directory;
    const struct guest_copy copy = {.user = options->user,
                                    .host_path = file.host,
                                    .guest_path = file.guest,
                                    .is_exact = !is_into};
    int r = is_into ? guest_make_directory(client, options->user, file.guest, err) : 0;
    if (!r)
        r = copy_helper_copy(helper, client, &copy, err);
    return r ? error_prefix(err, "cannot copy input '%s'", text) : 0;
}

int run_files_copy_inputs(struct run_files *files, struct guest_client *client,
                          const struct command_options *options, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < files->inputs.count && !r; i++)
        r = run_files_copy_input(&files->inputs.helpers[i], client, options, files->inputs.texts[i],
                                 err);
    for (unsigned i = 0; i < files->outputs.count && !r; i++) {
        struct run_file file;
        run_file_parse(&file, options, files->outputs.texts[i]);
        if (file.is_directory || strchr(file.guest, '/'))
            r = guest_make_directory(client, options->user,
                                     file.is_directory ? file.guest : dirname(file.guest), err);
    }
    return r;
}

bool run_files_copy_outputs(struct run_files *files, struct guest_client *client,
                            const struct command_options *options, const struct subcommand *caller)
{
    bool is_complete = true;
    for (unsigned i = 0; i < files->outputs.count; i++) {
        struct error err = {0};
        struct run_file file;
        run_file_parse(&file, options, files->outputs.texts[i]);
        const struct guest_copy copy = {.user = options->user, .guest_path = file.guest};
        if (copy_helper_copy(&files->outputs.helpers[i], client, &copy, &err) == 0)
            continue;
        // Another attempt wouldn't help with a missing file, or with unsafe entries.
        const bool is_missing = err.code == EREMOTEIO && strstr(err.message, "No such file");
        files->is_unstored |= !is_missing && err.code != FILE_TREE_SKIPPED;
        error_prefix(&err, "cannot copy '%s' to the host",
                     *files->results ? file.guest : files->outputs.texts[i]);
        command_fail(caller, &err);
        is_complete = false;
    }
    return is_complete;
}
