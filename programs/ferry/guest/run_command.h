// `ferry run IMAGE COMMAND`: all that happens after the machine's start.
#pragma once

#include "host/machines/start_request.h"
#include "host/provision/boot_cache.h"
#include "programs/ferry/guest/command_report.h"
#include "programs/ferry/guest/run_files.h"
#include "programs/ferry/text/start_phases.h"

enum { RUN_SETUP_LIMIT = 32 };

struct run_command {
    char **arguments;        // NULL: there is no command to start
    const char *runtime_dir; // the option; may be NULL
    struct command_options options;
    struct run_files files;
    struct command_report report;
    const char *setup[RUN_SETUP_LIMIT + 1]; // scripts; ends with NULL
    bool no_cache, has_succeeded;
    enum start_phase first_phase;
    // With options.is_in_background:
    int ready;       // from background_detach()
    int format;      // in which the machine's name is printed
    bool no_wait;    // the user's process exits before the boot
    bool is_saved;   // each start repeats the command; set by run_command_save()
    bool takes_over; // the command is already running in a machine that migrated here
};

// `type` is the struct with the command's values, and `member` its struct run_command.
#define OPTIONS_RUN_COMMAND(type, member)                                                          \
    OPTIONS_COMMAND(type, member.options), OPTIONS_RUN_FILES(type, member.files),                  \
        MEMBER_CALL_OPTION(                                                                        \
            "setup", "SCRIPT", run_command_add_setup, type, member,                                \
            "Run a shell script as root before the command, for example to install packages. The " \
            "result is cached for runs with the same script (repeatable)"),                        \
        FLAG_OPTION("no-cache", type, member.no_cache,                                             \
                    "Boot the image from scratch for the command, and don't cache a template")
int run_command_add_setup(void *command, const char *script, struct error *err);

// A Linux kernel of the user's may not have the pvpanic driver, and would hang after a panic. Makes
// it reboot instead, which ends the command. Returns 0 or -errno with a message.
int run_command_reboot_at_panic(struct machine_config *config, struct error *err);
// Saves a command in the background for later starts. Call it when the machine has its data
// directory. Returns 0 or -errno with a message.
int run_command_save(struct run_command *command, const struct machine_config *config,
                     struct error *err);
// Runs the command in a machine that has just started, and stops the machine, wherever it is by
// then. Call run_files_open() and stop_signals_begin() before the start. Prints errors, and returns
// the exit status.
int run_command_finish(struct run_command *command, struct boot_cache *cache,
                       const struct machine_config *config);
// COMMAND_PROGRAM (saved_command.h). Prints errors and returns the exit status.
int run_command_repeat(const char *runtime_dir, const char *name, char *const *optional);
// Starts a saved machine in the background, and runs its saved command with this process's streams.
// Changes `request`. Prints errors, and returns the exit status.
int run_command_attach(const char *name, struct start_request *request);
