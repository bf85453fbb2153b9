#include "programs/ferry/command_group.h"

#include <stdio.h>
#include <string.h>

#include "base/text/word_distance.h"
#include "base/text/wrapped_text.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/other_names.h"

// ---- typing errors ----

static const char *command_group_word(const struct subcommand *command)
{
    const char *space = strrchr(command->name, ' ');
    return space ? space + 1 : command->name;
}

static const char *command_group_find_similar(const struct subcommand *const *commands,
                                              const char *name)
{
    const char *best = NULL;
    // A short word has many near matches that mean something else.
    unsigned limit = strlen(name) > 4 ? 3 : 2;
    for (; *commands; commands++) {
        const char *command = command_group_word(*commands);
        bool begins = strlen(name) > 2 && strncmp(command, name, strlen(name)) == 0;
        unsigned away = begins ? 0 : word_distance(name, command);
        if (away < limit) {
            limit = away;
            best = command;
        }
    }
    return best;
}

// ---- groups ----

static const struct subcommand *command_group_find_own(const struct subcommand *const *commands,
                                                       const char *name)
{
    for (; *commands; commands++)
        if (strcmp(command_group_word(*commands), name) == 0)
            return *commands;
    return NULL;
}

// Finds "image ls" in ferry's own commands, and "ls" in a group's.
static const struct subcommand *find_words(const struct subcommand *const *commands,
                                           const char *words)
{
    char first[32];
    snprintf(first, sizeof(first), "%.*s", (int)strcspn(words, " "), words);
    const struct subcommand *command = command_group_find_own(commands, first);
    const char *rest = strchr(words, ' ');
    return command && rest ? command_group_find_own(command->group, rest + 1) : command;
}

static void command_group_report_unknown(const char *group,
                                         const struct subcommand *const *commands, const char *name,
                                         const struct other_name *other)
{
    const char *space = *group ? " " : "";
    const char *similar = other ? NULL : command_group_find_similar(commands, name);
    if (*group)
        fprintf(stderr, "ferry: %s: there is no command '%s'", group, name);
    else
        fprintf(stderr, "ferry: '%s' is not a command", name);
    if (other && other->kind == OTHER_NAME_ADVICE)
        fprintf(stderr, ": %s", other->ours);
    else if (other)
        fprintf(stderr, ": use `ferry %s%s%s`", group, space, other->ours);
    else if (similar)
        fprintf(stderr, ": did you mean `ferry %s%s%s`?", group, space, similar);
    fprintf(stderr, " (`ferry help%s%s` lists them)\n", space, group);
}

const struct subcommand *
command_group_find(const char *group, const struct subcommand *const *commands, const char *name)
{
    const struct subcommand *command = command_group_find_own(commands, name);
    const struct other_name *other = command ? NULL : other_name_find(group, name);
    if (other && other->kind == OTHER_NAME_SAME)
        command = find_words(commands, other->ours);
    if (!command)
        command_group_report_unknown(group, commands, name, other);
    return command;
}

// ---- running a group ----

enum { COMMAND_NAME_SIZE = 64 };

// Returns a command as users call it in its group: `pause` of the group "vm" becomes "vm pause",
// and only finds machines of the cluster. `name` has the new name.
static struct subcommand command_group_member(const struct subcommand *group,
                                              const struct subcommand *command,
                                              char name[COMMAND_NAME_SIZE])
{
    struct subcommand member = *command;
    snprintf(name, COMMAND_NAME_SIZE, "%s %s", group->name, command_group_word(command));
    member.name = name;
    member.cluster_only = group->cluster_only;
    return member;
}

static void command_group_print_help(FILE *out, const struct subcommand *group)
{
    fprintf(out, "Usage: ferry %s COMMAND [ARGUMENT]... [OPTION]...\n", group->name);
    wrapped_text_print(out, group->summary, 0);
    fputc('\n', out);
    for (const struct subcommand *const *commands = group->group; *commands; commands++) {
        char name[40];
        snprintf(name, sizeof(name), "  %s", command_group_word(*commands));
        wrapped_text_row(out, name, 22, (*commands)->summary);
    }
    fprintf(out, "\n`ferry %s COMMAND --help` shows the options of a command.\n", group->name);
}

int command_group_run(const struct subcommand *group, int argc, char **argv)
{
    char name[COMMAND_NAME_SIZE];
    if (argc >= 2 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0)) {
        command_group_print_help(stdout, group);
        if (group->examples)
            options_print_examples(group->examples);
        return STATUS_OK;
    }
    if (argc < 2) {
        command_group_print_help(stderr, group);
        return STATUS_USAGE;
    }
    if (argv[1][0] == '-')
        return options_usage_error(group, "unknown option %s", argv[1]);
    const struct subcommand *found = command_group_find(group->name, group->group, argv[1]);
    if (!found)
        return STATUS_USAGE;
    const struct subcommand member = command_group_member(group, found, name);
    return command_execute(&member, argc - 1, argv + 1);
}
