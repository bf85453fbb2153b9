// ferry: finds the subcommand and runs it.
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/files/standard_files.h"
#include "base/process/janitor.h"
#include "base/sandbox/helper_process.h"
#include "base/text/text_list.h"
#include "base/text/wrapped_text.h"
#include "host/machines/saved_command.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/command_group.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/run_command.h"
#include "programs/ferry/text/complete.h"
#include "vmm/runtime_dir.h"

// In the order of the help.
// clang-format off
static const struct subcommand *const commands[] = {
    &command_run,
    &command_create,
    &command_ps,
    &command_start,
    &command_stop,
    &command_restart,
    &command_rm,

    &command_ssh,
    &command_exec,
    &command_console,
    &command_cp,
    &command_logs,

    &command_set,
    &command_info,
    &command_why,
    &command_bench,

    &command_snapshot,
    &command_restore,
    &command_clone,
    &command_backup,
    &command_migrate,

    &command_image,
    &command_net,
    &command_prune,
    &command_doctor,
    &command_cluster,

    &command_balloon,
    &command_commit,
    &command_disk,
    &command_dump,
    &command_events,
    &command_inspect,
    &command_kill,
    &command_libvirt,
    &command_pause,
    &command_port,
    &command_receive,
    &command_rename,
    &command_reset,
    &command_resume,
    &command_screen,
    &command_screenshot,
    &command_ssh_config,
    &command_stats,
    &command_top,
    &command_type,
    &command_version,
    &command_vm,
    &command_wait,

    &command_cpu_model,
    NULL,
};
// clang-format on

// How `ferry --help` shows the commands of a section. `ferry help --all` describes all of them.
enum help_style { HELP_DESCRIBED, HELP_NAMED, HELP_OMITTED };
static const struct help_section {
    const struct subcommand *first;
    const char *heading;
    enum help_style style;
} sections[] = {
    {&command_run, "Run machines", HELP_DESCRIBED},
    {&command_ssh, "Work in a machine", HELP_DESCRIBED},
    {&command_set, "Configure and diagnose", HELP_DESCRIBED},
    {&command_snapshot, "Save and move", HELP_DESCRIBED},
    {&command_image, "Manage the host", HELP_DESCRIBED},
    {&command_balloon, "Other commands", HELP_NAMED},
    {&command_cpu_model, "Mainly used by ferry itself", HELP_OMITTED},
    {0},
};

static void print_help(FILE *out, bool all)
{
    const struct subcommand *const *command = commands;
    fprintf(out, "Usage: ferry COMMAND [ARGUMENT]... [OPTION]...\n"
                 "Run virtual machines on Linux KVM\n");
    for (const struct help_section *section = sections; section->first; section++) {
        const enum help_style style = all ? HELP_DESCRIBED : section->style;
        char names[400] = "";
        if (style != HELP_OMITTED)
            fprintf(out, "\n%s:\n", section->heading);
        for (; *command != section[1].first; command++) {
            if (style == HELP_DESCRIBED)
                fprintf(out, "  %-12s %s\n", (*command)->name, (*command)->summary);
            else
                text_list_add(names, sizeof(names), ", ", "%s", (*command)->name);
        }
        if (style == HELP_NAMED)
            wrapped_text_row(out, "", 2, names);
    }
    fprintf(out, "\nRun `ferry COMMAND --help` for a command's options, `ferry help --all` for a\n"
                 "summary of every command, or `man ferry` for the full reference.\n");
}

// Multipass's `delete` can be undone, so for machines it gets a hint instead of meaning `rm`.
static const struct subcommand *main_find(const char *name)
{
    return strcmp(name, "delete") == 0 ? NULL : command_group_find(commands, name);
}

// ferry help [--all] [COMMAND]...
static int help(char **arguments, bool all)
{
    enum { DEPTH_LIMIT = 4 }; // as in `vm backup schedule add`
    const struct subcommand *first = NULL, *last = NULL;
    char *line[DEPTH_LIMIT + 2] = {0};
    int count = 0;
    for (; *arguments; arguments++) {
        const struct subcommand *const *group = last ? last->group : commands;
        all |= text_list_has("--all -a --help-all", ' ', *arguments);
        // Only command names are passed on, because `run IMAGE ls --help` would start a machine.
        if (**arguments == '-' || strcmp(*arguments, "help") == 0 || !group || count == DEPTH_LIMIT)
            continue;
        const struct subcommand *found =
            last ? command_group_find(group, *arguments) : main_find(*arguments);
        if (!found)
            return command_group_report_unknown(last ? last->name : "", group, arguments);
        last = found;
        first = first ?: found;
        line[count++] = *arguments;
    }
    line[count++] = (char *)(all ? "--help-all" : "--help");
    if (first)
        return command_execute(first, count, line);
    print_help(stdout, all);
    return STATUS_OK;
}

// Help must not wait for ferryd, so its lock file serves as the sign that this host is a member.
static bool main_has_cluster(const struct subcommand *command)
{
    const struct common_options common = {.cluster = getenv("FERRY_CLUSTER")};
    struct runtime_dir dir;
    if (strncmp(command->name, "cluster ", 8) == 0 || cluster_access_is_elsewhere(&common))
        return true;
    if (runtime_dir_open(&dir, NULL, &(struct error){0}) != 0)
        return false;
    const bool has_daemon = faccessat(dir.fd, RUNTIME_DAEMON_LOCK, F_OK, 0) == 0;
    runtime_dir_close(&dir);
    return has_daemon;
}

static int main_run_command(int argc, char **argv)
{
    if (argc < 2) {
        print_help(stderr, false);
        return STATUS_USAGE;
    }
    const char *name = argv[1];
    bool all;
    if (options_is_help(name, &all) || strcmp(name, "help") == 0)
        return help(argv + 2, all);
    if (strcmp(name, "__complete") == 0)
        return complete(commands, argc - 2, argv + 2);
    if (strcmp(name, COMMAND_PROGRAM) == 0 && (argc == 4 || argc == 6))
        return run_command_repeat(*argv[2] ? argv[2] : NULL, argv[3], argv + 4);
    if (strcmp(name, "--version") == 0 || strcmp(name, "-v") == 0)
        name = "version";
    const struct subcommand *command = main_find(name);
    return command ? command_execute(command, argc - 1, argv + 1)
                   : command_group_report_unknown("", commands, argv + 1);
}

static void main_ignore_signal(int number)
{
}

int main(int argc, char **argv)
{
    helper_main(argc, argv);
    // A write beyond `ulimit -f` then fails with an error. Other programs would inherit SIG_IGN.
    signal(SIGXFSZ, main_ignore_signal);
    standard_files_occupy();
    janitor_enable();
    options_set_cluster_probe(main_has_cluster);
    return standard_output_end("ferry", main_run_command(argc, argv));
}
