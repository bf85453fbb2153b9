// --report of `ferry run -- COMMAND` and `ferry exec`. The samples come through the command's
// connection, and so follow the machine through migrations.
#pragma once

#include "base/sleeper.h"
#include "programs/ferry/guest/command_session.h"
#include "programs/ferry/report/run_report.h"

// Starts as all zero. Without --report it stays so, and the functions only run the command.
struct command_report {
    struct run_report file;
    struct sleeping_thread sampler;
    struct guest_client *client;
    bool is_complete;
};

// Records the conditions for options->report, if that is set. Returns 0 or -errno with a message.
int command_report_open(struct command_report *report, const struct command_options *options,
                        const char *runtime_dir, const char *name, char *const *arguments,
                        struct error *err);
// Calls command_session_run(), and takes samples meanwhile.
int command_report_run(struct command_report *report, struct guest_client *client,
                       const struct command_options *options, char *const *arguments,
                       struct guest_exit *end, struct error *err);
// Writes and frees the report. Returns `status`, or STATUS_FERRY_FAILED after printing an error.
int command_report_end(struct command_report *report, const struct subcommand *command, int status);
