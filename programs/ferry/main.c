// ferry: finds the subcommand and runs it.
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "base/files/standard_files.h"
#include "base/sandbox/helper_process.h"
#include "base/text/wrapped_text.h"
#include "host/machines/saved_command.h"
#include "programs/ferry/command.h"
#include "programs/ferry/command_group.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/run_command.h"
#include "programs/ferry/text/complete.h"

static const struct subcommand *const commands[] = {
    &command_run,
    &command_ps,
    &command_ssh,
    &command_console,
    &command_logs,
    &command_cp,
    &command_stop,
    &command_start,
    &command_rm,
    &command_image,

    &command_restart,
    &command_kill,
    &command_pause,
    &command_resume,
    &command_reset,
    &command_exec,
    &command_wait,

    &command_screen,
    &command_screenshot,
    &command_type,

    &command_set,
    &command_device,
    &command_cpu,
    &command_balloon,
    &command_inspect,

    &command_why,
    &command_top,
    &command_stats,
    &command_events,
    &command_bench,

    &command_snapshot,
    &command_restore,
    &command_clone,
    &command_commit,
    &command_backup,
    &command_migrate,
    &command_receive,
    &command_unforward,

    &command_net,
    &command_disk,
    &command_template,
    &command_libvirt,
    &command_ssh_config,
    &command_doctor,
    &command_cpu_model,
    &command_version,

    &command_cluster,
    &command_vm,
    &command_usage,
    &command_api,
    &command_store,
    &command_serve_disks,
    NULL,
};

// The first command of each group in the help.
static const struct {
    const struct subcommand *first;
    const char *text;
} headings[] = {
    {&command_run, "Most used"},
    {&command_restart, "Run and end machines"},
    {&command_set, "Change machines"},
    {&command_why, "Observe machines"},
    {&command_snapshot, "Save and migrate"},
    {&command_net, "This host"},
    {&command_cluster, "Clusters"},
};

static void print_help(FILE *out)
{
    unsigned group = 0;
    fprintf(out, "Usage: ferry COMMAND [ARGUMENT]... [OPTION]...\n"
                 "Runs guest machines on Linux KVM.\n");
    for (int i = 0; commands[i]; i++) {
        char name[40];
        if (commands[i] == &command_serve_disks) // only the service ferry-disks calls it
            continue;
        if (group < sizeof(headings) / sizeof(headings[0]) && commands[i] == headings[group].first)
            fprintf(out, "\n%s:\n", headings[group++].text);
        snprintf(name, sizeof(name), "  %s", commands[i]->name);
        wrapped_text_row(out, name, 15, commands[i]->summary);
    }
    fprintf(out, "\n`ferry COMMAND --help` shows the options of a command. See also: man ferry.\n");
}

static int help(int argc, char **argv)
{
    if (argc < 2 || strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0 ||
        strcmp(argv[1], "help") == 0) {
        print_help(stdout);
        return STATUS_OK;
    }
    const struct subcommand *command = command_group_find("", commands, argv[1]);
    if (!command)
        return STATUS_USAGE;
    return command_execute(command, 2, (char *[]){argv[1], (char *)"--help", NULL});
}

static int main_run_command(int argc, char **argv)
{
    if (argc < 2) {
        print_help(stderr);
        return STATUS_USAGE;
    }
    const char *name = argv[1];
    if (strcmp(name, "help") == 0 || strcmp(name, "--help") == 0 || strcmp(name, "-h") == 0)
        return help(argc - 1, argv + 1);
    if (strcmp(name, "__complete") == 0)
        return complete(commands, argc - 2, argv + 2);
    if (strcmp(name, COMMAND_PROGRAM) == 0 && argc == 4)
        return run_command_repeat(*argv[2] ? argv[2] : NULL, argv[3]);
    if (strcmp(name, "--version") == 0 || strcmp(name, "-v") == 0)
        name = "version";
    const struct subcommand *command = command_group_find("", commands, name);
    return command ? command_execute(command, argc - 1, argv + 1) : STATUS_USAGE;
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
    return standard_output_end("ferry", main_run_command(argc, argv));
}
