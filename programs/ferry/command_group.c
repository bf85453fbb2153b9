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

// Allows only a prefix or a single typo, since anything looser pairs unrelated words such as
// "export" and "port", or "get" and "set".
static const char *command_group_find_similar(const struct subcommand *const *commands,
                                              const char *name)
{
    const char *best = NULL;
    for (; *commands && strlen(name) > 2; commands++) {
        const char *command = command_group_word(*commands);
        if (strncmp(command, name, strlen(name)) == 0)
            return command;
        if (!best && *command == *name && word_distance(name, command) == 1)
            best = command;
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

const struct subcommand *command_group_find(const struct subcommand *const *commands,
                                            const char *name)
{
    const struct subcommand *command = command_group_find_own(commands, name);
    for (const struct other_name *alias = command_aliases; alias->typed && !command; alias++)
        if (strcmp(alias->typed, name) == 0)
            command = find_words(commands, alias->replacement);
    return command;
}

// Returns the first entry that `line` starts with. Each word in `line` is followed by a space.
static const struct other_name *command_group_match(const struct other_name *table,
                                                    const char *line)
{
    for (; table->typed; table++) {
        const size_t length = strlen(table->typed);
        if (strncmp(line, table->typed, length) == 0 && line[length] == ' ')
            return table;
    }
    return NULL;
}

int command_group_report_unknown(const char *group, const struct subcommand *const *commands,
                                 char **arguments)
{
    const char *space = *group ? " " : "", *name = arguments[0];
    char line[128];
    snprintf(line, sizeof(line), "%s%s%s %s ", group, space, name, arguments[1] ?: "");
    const char *without_vm = strcmp(group, "vm") == 0 ? line + strlen("vm ") : line;
    const struct other_name *removed = command_group_match(removed_commands, without_vm);
    if (removed) {
        fprintf(stderr, "ferry: '%s' was removed in 0.5.0: %s\n", removed->typed,
                removed->replacement);
        return STATUS_USAGE;
    }
    const struct other_name *hint = command_group_match(command_hints, line);
    const char *similar = command_group_find_similar(commands, name);
    fprintf(stderr, "ferry: '%s%s%s' is not a command", group, space, name);
    if (hint)
        fprintf(stderr, ": %s\n", hint->replacement);
    else if (similar)
        fprintf(stderr, "; did you mean `ferry %s%s%s`?\n", group, space, similar);
    else
        fprintf(stderr, " (see `ferry %s%s--help`)\n", group, space);
    return STATUS_USAGE;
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

static void command_group_print_help(FILE *out, const struct subcommand *group, bool all)
{
    fprintf(out, "Usage: ferry %s COMMAND [ARGUMENT]... [OPTION]...\n", group->name);
    wrapped_text_print(out, group->summary, 0);
    fputc('\n', out);
    for (const struct subcommand *const *commands = group->group; *commands; commands++) {
        char name[40];
        if (*commands == group->first_unlisted && !all)
            break;
        snprintf(name, sizeof(name), "  %s", command_group_word(*commands));
        wrapped_text_row(out, name, 22, (*commands)->summary);
    }
    if (group->first_unlisted && !all) {
        fputc('\n', out);
        wrapped_text_print(out, group->details, 0);
    }
    fprintf(out, "\nRun `ferry %s COMMAND --help` for a command's options.\n", group->name);
}

int command_group_run(const struct subcommand *group, int argc, char **argv)
{
    char name[COMMAND_NAME_SIZE];
    bool all;
    if (argc >= 2 && options_is_help(argv[1], &all)) {
        command_group_print_help(stdout, group, all);
        if (group->examples)
            options_print_examples(group->examples);
        return STATUS_OK;
    }
    if (argc < 2) {
        command_group_print_help(stderr, group, false);
        return STATUS_USAGE;
    }
    if (argv[1][0] == '-')
        return options_usage_error(group, "unknown option '%s'", argv[1]);
    const struct subcommand *found = command_group_find(group->group, argv[1]);
    if (!found)
        return command_group_report_unknown(group->name, group->group, argv + 1);
    const struct subcommand member = command_group_member(group, found, name);
    return command_execute(&member, argc - 1, argv + 1);
}
