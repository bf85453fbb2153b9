// The argument parser. A table describes the options of a program or of one of ferry's subcommands,
// and its --help is made from the same table. getopt_long's rules apply: --name VALUE,
// --name=VALUE, unambiguous prefixes, -x VALUE, options and arguments in any order, and "--" ends
// the options.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

enum exit_status {
    STATUS_OK = 0,
    STATUS_FAILED = 1,
    STATUS_USAGE = 2,
    STATUS_DEGRADED = 3, // the answer is a problem (`ferry cluster status`)
    STATUS_CRASHED = 4,
    // Where the other statuses are those of a command in a guest. From 124 on, they are as in
    // timeout(1), docker and shells.
    STATUS_GUEST_CRASHED = 123,
    STATUS_TIMEOUT = 124,
    STATUS_FERRY_FAILED = 125,
    STATUS_NOT_EXECUTABLE = 126,
    STATUS_NOT_FOUND = 127,
    STATUS_SIGNAL = 128, // plus the signal's number
};

// The type of an option's value. The value is stored at `offset` in the subcommand's struct.
enum option_kind {
    OPTION_FLAG,     // bool, set to true
    OPTION_TEXT,     // const char *, points into argv
    OPTION_SIZE,     // uint64_t, bytes
    OPTION_MEMORY,   // the same; a small number without a unit is in MiB
    OPTION_DURATION, // uint64_t, nanoseconds
    OPTION_TIMEOUT,  // the same; a number without a unit is in seconds
    OPTION_NUMBER,   // uint64_t
    OPTION_CHOICE,   // int, index into `choices`
    OPTION_CALL,     // `call` handles the value: for repeatable options
};

// Some options of a command are only for machines of this host, or only for those of a cluster.
// The help lists those apart from the others, together with the options that choose a cluster.
enum option_scope { OPTION_ANYWHERE, OPTION_HERE, OPTION_IN_CLUSTER, OPTION_CHOOSES_CLUSTER };

struct option_spec {
    const char *name; // without the dashes; NULL ends the table
    char letter;      // 0 for none
    enum option_kind kind;
    size_t offset;
    const char *argument;       // the name of the value in the help; NULL for a flag
    const char *help;           // NULL: users neither see nor need it
    const char *const *choices; // ends with NULL
    uint64_t min, max;          // of a number, a size or a duration; max 0: no limit
    // `value` is at `offset`: the whole struct if that isn't set.
    int (*call)(void *value, const char *text, struct error *err);
    // Instead of `call`, for options that share a function. `key` says which one it is.
    int (*call_with_key)(void *value, const char *key, const char *text, struct error *err);
    const char *key;
    const char *environment; // for OPTION_TEXT: the environment variable that is used if the option
                             // isn't given
    const char *heading;     // printed above this option in the help, where a group starts
    const char
        *separator; // the value is a list: repeated options count as one, joined by this text
    bool repeats;   // it can be given several times
    // The parser overwrites the value in the process list, except for the NAME in NAME=VALUE. It's
    // visible until then, so the command must also accept it from a file.
    bool is_secret;
    enum option_scope scope;
    // An accepted option must have an effect. Each of these names another option of the command,
    // without the dashes. The parser enforces them, and the help mentions them.
    const char *needs;    // the option is refused without that one
    const char *excludes; // the option is refused together with that one
    const char *implies;  // a flag that the option also sets
    // For programs with a configuration file (base/options_file.h):
    bool command_line_only; // it can't be in the file
    bool live;              // a running program adopts a new value when it reads the file again
};

// Rows of a table. They start as the help does, with the option's name and that of its value.
// `member` of the struct `type` gets the value, and the compiler checks that it has the type for
// it. Further members of the row can follow the help:
//
//   NUMBER_OPTION("tail", "N", struct logs_options, tail, "only the last N lines", .letter = 'n')
//
// A type can't be in parentheses.
// NOLINTBEGIN(bugprone-macro-parentheses)
// clang-format off
#define OPTION_ROW(option, value, how, ...) \
    {.name = (option), .argument = (value), .kind = (how), __VA_ARGS__}
#define OPTION_AT(type, member, held) \
    .offset = _Generic(((type *)0)->member, held: offsetof(type, member))
#define OPTION_AT_INT_OR_ENUM(type, member) \
    .offset = _Generic(((type *)0)->member, int: offsetof(type, member), \
                       unsigned: offsetof(type, member))
// clang-format on
#define FLAG_OPTION(option, type, member, ...)                                                     \
    OPTION_ROW(option, NULL, OPTION_FLAG, OPTION_AT(type, member, bool), .help = __VA_ARGS__)
#define TEXT_OPTION(option, value, type, member, ...)                                              \
    OPTION_ROW(option, value, OPTION_TEXT, OPTION_AT(type, member, const char *),                  \
               .help = __VA_ARGS__)
#define CHOICE_OPTION(option, value, names, type, member, ...)                                     \
    OPTION_ROW(option, value, OPTION_CHOICE, OPTION_AT_INT_OR_ENUM(type, member),                  \
               .choices = (names), .help = __VA_ARGS__)
#define OPTION_U64(how, option, value, type, member, ...)                                          \
    OPTION_ROW(option, value, how, OPTION_AT(type, member, uint64_t), .help = __VA_ARGS__)
#define NUMBER_OPTION(...)   OPTION_U64(OPTION_NUMBER, __VA_ARGS__)
#define SIZE_OPTION(...)     OPTION_U64(OPTION_SIZE, __VA_ARGS__)
#define MEMORY_OPTION(...)   OPTION_U64(OPTION_MEMORY, __VA_ARGS__)
#define DURATION_OPTION(...) OPTION_U64(OPTION_DURATION, __VA_ARGS__)
#define TIMEOUT_OPTION(...)  OPTION_U64(OPTION_TIMEOUT, __VA_ARGS__)
// The function gets the whole struct, or its member.
#define CALL_OPTION(option, value, function, ...)                                                  \
    OPTION_ROW(option, value, OPTION_CALL, .call = (function), .help = __VA_ARGS__)
#define MEMBER_CALL_OPTION(option, value, function, type, member, ...)                             \
    CALL_OPTION(option, value, function, __VA_ARGS__, .offset = offsetof(type, member))
#define KEYED_OPTION(option, value, function, which, type, member, ...)                            \
    OPTION_ROW(option, value, OPTION_CALL, .call_with_key = (function), .key = (which),            \
               .offset = offsetof(type, member), .help = __VA_ARGS__)
// NOLINTEND(bugprone-macro-parentheses)

enum { OPTIONS_LIMIT = 96 }; // rows of a table

// An option from a similar tool, such as "--volume", and what to do instead. A hint that starts
// with "use --OPTION" is shown only by commands that have that option. "*" matches any other
// unknown option.
struct option_hint {
    const char *option, *hint;
};

// A part of the help. `options` has their names without dashes, with spaces between.
struct option_group {
    const char *heading, *options;
};

// A row of a command's short help.
struct short_help {
    const char *option;   // without the dashes; NULL ends the list
    const char *argument; // NULL: as in the option table
    const char *help;     // NULL: as in the option table
};

struct method_command;
struct machine_command;
struct subcommand {
    const char *name; // after "ferry"; or the name of a program, see below
    // "NAME", "NAME...", "[NAME]", "", or several such forms: "add HOST | remove HOST". They also
    // say how many arguments there can be.
    const char *arguments;
    const char *summary;  // one line
    const char *details;  // printed below the options; may be NULL
    const char *examples; // command lines at the end of the help, each with "\n"; may be NULL
    const struct option_spec *options;
    const struct subcommand *const *group;        // the commands of a group, which ends with NULL
    const struct option_hint *hints, *more_hints; // end with {0}; may be NULL
    bool is_program;                              // `name` is a program of its own, such as ferryd
    // The options end at the first argument: what follows belongs to another command, and may look
    // like options.
    bool options_first;
    // The same from the second argument on, so options can be before and after the first one.
    bool takes_command;
    unsigned first_secret; // arguments are secret from this one on, counting from 1; 0 for none
    // The order of the help; ends with {0}. Options that no group names come last. May be NULL.
    const struct option_group *groups;
    // If set, --help shows only these options and `examples`, and leaves the rest to --help-all.
    const struct short_help *short_help;
    const char *more_examples; // only for --help-all; may be NULL
    // The commands in `group` from this one on are listed only by --help-all, and --help prints
    // `details` in their place. May be NULL.
    const struct subcommand *first_unlisted;
    // Called as `ferry vm ...`, so that it only finds machines of the cluster.
    bool cluster_only;
    // What the command does, in one of these ways (programs/ferry/command.h).
    const struct machine_command *machines;
    const struct method_command *calls;
    int (*act)(const struct subcommand *command, void *values, struct error *err);
    int (*run)(const struct subcommand *command, int argc, char **argv); // also parses the options
    // Its struct of options, as it starts. NULL: struct common_options.
    const void *values;
    size_t size;
};
// The struct of a command's options, with the values of those that aren't given.
#define OPTION_VALUES(type, ...) .values = &(const type){__VA_ARGS__}, .size = sizeof(type)

// Parses the options into `values`. *arguments becomes the list of the remaining arguments, which
// is part of argv and ends with NULL. Returns OPTIONS_GO, or the exit status if help or an error
// was printed.
enum { OPTIONS_GO = -1 };
int options_parse(const struct subcommand *command, int argc, char **argv, void *values,
                  char ***arguments);
// The same, and sets `given` for each row of the table whose option was there.
int options_parse_given(const struct subcommand *command, int argc, char **argv, void *values,
                        char ***arguments, bool given[OPTIONS_LIMIT]);
// Whether the command line had the option `name`.
bool options_is_given(const struct subcommand *command, const bool *given, const char *name);
// For a form of a command that uses only some options: `used` has their names, separated by spaces.
// Returns OPTIONS_GO, or prints that another option "has no effect FORM" and returns STATUS_USAGE.
int options_check_form(const struct subcommand *command, const bool *given, const char *form,
                       const char *used);
// Sets the value of one option. `text` must exist as long as `values`.
int options_set(void *values, const struct option_spec *option, const char *text,
                struct error *err);
// Joins three strings into a copy that lasts as long as the process. Returns NULL if out of memory.
char *options_keep(const char *a, const char *b, const char *c);
// A `call` function that points the `const char *` at `value` to the first line of the file `path`.
// The text lasts as long as the process. Returns 0, or -errno if the file is unreadable or empty.
int options_read_secret(void *value, const char *path, struct error *err);
// Counts how many arguments the forms in command->arguments allow.
void options_count_arguments(const struct subcommand *command, unsigned *least, unsigned *most);
// Prints an error about the options as options_parse() does. Returns STATUS_USAGE.
int options_usage_error(const struct subcommand *command, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
// Whether the command has this option where the user has called it.
bool options_has(const struct subcommand *command, const struct option_spec *option);
// Prints the output of --help or, with `all`, of --help-all.
void options_print_help(const struct subcommand *command, bool all);
// Returns whether `argument` is -h, --help or --help-all, and sets *all for the last of these.
bool options_is_help(const char *argument, bool *all);
// Registers the function that decides whether a command's --help includes its cluster options.
void options_set_cluster_probe(bool (*probe)(const struct subcommand *command));
// Prints the lines of subcommand.examples below a heading.
void options_print_examples(const char *lines);
