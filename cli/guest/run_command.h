// `ferry run IMAGE -- COMMAND`: all that happens after the machine's start.
#pragma once

#include "cli/guest/command_session.h"
#include "host/provision/boot_cache.h"

enum { RUN_FILES_LIMIT = 64 };

struct run_files {
    const char *texts[RUN_FILES_LIMIT]; // PATH[:GUESTPATH]
    unsigned count;
};

struct run_command {
    char **arguments; // NULL: there is no command
    struct command_options options;
    struct run_files inputs, outputs;
    bool no_cache;
};

// `type` is the struct with the command's values, and `member` its struct run_command.
#define OPTIONS_RUN_COMMAND(type, member)                                                          \
    OPTIONS_COMMAND(type, member.options),                                                         \
        FLAG_OPTION("interactive", type, member.options.interactive,                               \
                    "let the command read standard input also if that is a terminal"),             \
        FLAG_OPTION("no-cache", type, member.no_cache,                                             \
                    "boot the image for the command, and keep no template of that boot"),          \
        MEMBER_CALL_OPTION("in", "PATH[:GUESTPATH]", run_command_add_file, type, member.inputs,    \
                           "copy a file or directory into the guest before the command; can be "   \
                           "repeated"),                                                            \
        MEMBER_CALL_OPTION("out", "PATH[:GUESTPATH]", run_command_add_file, type, member.outputs,  \
                           "copy a file or directory out of the guest after the command; PATH/ "   \
                           "is created there first; can be repeated")
int run_command_add_file(void *files, const char *text, struct error *err);

// Takes the words after "--" out of argv, before the options are parsed. Returns the new argc.
int run_command_split(struct run_command *command, int argc, char **argv);
// Checks the files of --in, --out and --report, and creates the directories of --out.
// Returns 0 or -errno with a message.
int run_command_check(const struct run_command *command, struct error *err);
// A Linux kernel of the user's may lack the pvpanic driver, and would hang after a panic. Makes it
// reboot instead, which ends the command. Returns 0 or -errno with a message.
int run_command_reboot_at_panic(struct machine_config *config, struct error *err);
// Copies the files of --out from the guest, as many as possible, and prints the errors as those of
// `caller`. Returns whether there were none.
bool run_command_copy_outputs(const struct subcommand *caller, struct guest_client *client,
                              const struct run_command *command);
// Copies the files of --in into the guest, and creates the directories of --out there. Returns 0 or
// -errno with a message.
int run_command_prepare_files(struct guest_client *client, const struct run_command *command,
                              struct error *err);
// Runs the command in a machine that has just started, and ends the machine, wherever it is by
// then. Call stop_signals_begin() before the start. Prints errors, and returns the exit status.
int run_command_finish(const struct run_command *command, struct boot_cache *cache,
                       const char *runtime_dir, const struct machine_config *config);
