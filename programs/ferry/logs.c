// ferry logs
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/regular_file.h"
#include "host/guest/command_record.h"
#include "host/machines/machine_log.h"
#include "programs/ferry/cluster/vm_follow.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/run_files.h"
#include "programs/ferry/text/guest_text.h"
#include "programs/ferry/text/output.h"

struct logs_options {
    struct common_options common;
    bool vmm, console, follow, previous;
    uint64_t tail; // UINT64_MAX: all lines
    uint64_t printed_bytes;
    struct guest_text text;
};

static const struct option_spec options[] = {
    FLAG_OPTION("vmm", struct logs_options, vmm, "Show ferry's own log for the machine instead"),
    FLAG_OPTION("console", struct logs_options, console,
                "Show console output instead of command output", .excludes = "vmm"),
    FLAG_OPTION("follow", struct logs_options, follow, "Follow the log until the machine stops",
                .letter = 'f'),
    FLAG_OPTION("previous", struct logs_options, previous,
                "Show the log from the machine's previous run", .letter = 'p',
                .excludes = "follow"),
    NUMBER_OPTION("tail", "N", struct logs_options, tail, "Start with the last N lines of the log",
                  .letter = 'n'),
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};

static int logs_print(void *opaque, const char *bytes, size_t length)
{
    struct logs_options *o = opaque;
    o->printed_bytes += length;
    int r = guest_text_print(&o->text, bytes, length, stdout);
    return !r && fflush(stdout) ? -errno : r;
}

// A reader that follows from the start, and keeps up, misses nothing.
static void logs_warn_of_gap(const struct logs_options *o, int command, int log)
{
    struct stat st;
    json_auto_t *record = command_record_read(command);
    const uint64_t dropped = output_number_of(record, "dropped_bytes");
    if (!dropped ||
        (o->follow && fstat(log, &st) == 0 && o->printed_bytes >= dropped + (uint64_t)st.st_size))
        return;
    fprintf(stderr,
            "warning: some output is missing because the log only keeps the last 2 to 4 MiB\n");
}

static int logs_here(const struct runtime_dir *dir, const char *name, void *opaque,
                     struct error *err)
{
    struct logs_options *o = opaque;
    auto_close int command = -1;
    if (!o->vmm && !o->console)
        command =
            o->previous ? command_record_open_previous(dir, name) : command_record_open(dir, name);
    json_auto_t *record = command_record_read(command);
    // Before the command's start, only the console says what is happening.
    const bool has_command =
        json_object_get(record, "has_started") || (o->follow && command_record_is_busy(command));
    const struct machine_log_request request = {.vmm = o->vmm,
                                                .command = has_command,
                                                .previous = o->previous,
                                                .follow = o->follow,
                                                .tail = o->tail,
                                                .print = logs_print,
                                                .opaque = o};
    if (!has_command && command_record_is_busy(command))
        fprintf(stderr, "note: showing the console because the command is still starting or "
                        "migrating here. To see output from before a restart, use --previous\n");
    struct error note;
    char path[PATH_MAX];
    auto_close int log = has_command && runtime_dir_path(dir, name, RUNTIME_COMMAND_LOG, path) == 0
                             ? regular_file_open(AT_FDCWD, path)
                             : -ENOENT;
    int r = machine_log_read(dir, name, &request, err);
    guest_text_end(&o->text, stdout);
    if (!r && has_command && o->tail == UINT64_MAX)
        logs_warn_of_gap(o, command, log);
    if (r || has_command)
        run_files_note_results(o->common.runtime_dir, name, command);
    if (!r && (o->follow || !runtime_dir_may_run(dir, name)) && !o->common.in_cluster &&
        machine_client_has_migrated(dir, name, &note))
        fprintf(stderr, "note: %s\n", note.message);
    return r;
}

// Prints the log that another host sends.
static int logs_elsewhere(int fd, void *opaque, struct error *err)
{
    struct logs_options *o = opaque;
    char bytes[65536];
    ssize_t n;
    int r = 0;
    while (!r && (n = read(fd, bytes, sizeof(bytes))) != 0) {
        if (n < 0 && errno != EINTR)
            r = error_set_errno(err, errno, "cannot read the log");
        else if (n > 0 && logs_print(o, bytes, (size_t)n))
            r = error_set_errno(err, errno, "cannot print the log");
    }
    guest_text_end(&o->text, stdout);
    close(fd);
    if (!r && o->previous && o->tail && !o->printed_bytes)
        fprintf(stderr, "note: no output from a previous run was found on the machine's host\n");
    return r;
}

static int logs_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct logs_options *o = opaque;
    json_t *question = json_pack("{s:s+, s:b}", "what", o->previous ? "previous-" : "",
                                 o->vmm ? "vmm-log" : "log", "follow", o->follow);
    if (o->tail != UINT64_MAX)
        json_object_set_new(question, "tail", json_integer((json_int_t)o->tail));
    return vm_follow(&o->common, name, question, logs_here, logs_elsewhere, opaque, err);
}

const struct subcommand command_logs = {
    .name = "logs",
    .arguments = "NAME",
    .summary = "Show a machine's console or command output",
    .details =
        "ferry keeps the last 2 to 4 MiB of each log, for both the current and the previous run.",
    .examples = "# Show the last 20 lines, then follow new output\n"
                "ferry logs web --follow --tail 20\n"
                "# Show ferry's log from the previous run\n"
                "ferry logs web --previous --vmm\n",
    .options = options,
    OPTION_VALUES(struct logs_options, .tail = UINT64_MAX),
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = logs_here,
                                                .in_cluster = logs_in_cluster},
};
