// Runs a command in a guest with this process's standard streams, for `ferry run` and `ferry exec`.
#pragma once

#include "host/guest/command_record.h"
#include "host/guest/guest_requests.h"
#include "programs/ferry/options.h"

enum { COMMAND_VARIABLES_LIMIT = 256, COMMAND_FILES_LIMIT = 16 };

// How a benchmark runs a command: the guest holds the output until the clock has stopped.
enum command_measure { MEASURE_OFF, MEASURE_WITHOUT_OUTPUT, MEASURE_WITH_OUTPUT };

struct command_options {
    const char *environment[COMMAND_VARIABLES_LIMIT + 1]; // NAME=VALUE; ends with NULL
    const char *variable_paths[COMMAND_FILES_LIMIT];
    ino_t variable_inodes[COMMAND_FILES_LIMIT];   // of the files that were read
    bool variable_file_asks[COMMAND_FILES_LIMIT]; // it has a name without a value
    unsigned variable_file_count;
    unsigned variables_from_files; // they come first in `environment`, so that --env wins
    const char *user, *directory;
    const char *report, *image_digest; // for command_report.h; each may be NULL
    bool interactive, terminal;
    bool is_in_background;               // the command gets none of this process's streams
    bool is_detached;                    // and the session ends as soon as the command runs
    bool is_aside;                       // the command's output goes to standard error, too
    const struct command_record *record; // also gets the output; may be NULL
    int measure;                         // enum command_measure
    bool is_of_run;        // the kernel's events since the boot count, not only new ones
    json_t *kernel_events; // a list that also gets these events (kernel_events.h); may be NULL
    // With `is_of_run`: is called when the program runs, so not if it isn't found. May be NULL.
    void (*started)(void *opaque);
    void *opaque;
    bool moves;                    // a migration hands the command over to the target
    struct guest_channel *resumed; // the session of a command that is already running, or NULL
    uint64_t timeout_ns;           // 0: none
};

// `type` is the struct with the command's values, and `member` its struct command_options.
#define OPTIONS_COMMAND(type, member)                                                              \
    OPTIONS_COMMAND_ENVIRONMENT(type, member),                                                     \
        FLAG_OPTION("interactive", type, member.interactive, "Pass standard input to the command", \
                    .letter = 'i'),                                                                \
        FLAG_OPTION("tty", type, member.terminal, "Allocate a terminal for the command",           \
                    .letter = 't')
#define OPTIONS_COMMAND_ENVIRONMENT(type, member)                                                  \
    MEMBER_CALL_OPTION("env", "NAME[=VALUE]", command_option_add_variable, type, member,           \
                       "Set an environment variable for the command; omit VALUE to inherit it "    \
                       "from your shell (repeatable)",                                             \
                       .letter = 'e', .is_secret = true),                                          \
        MEMBER_CALL_OPTION("env-file", "FILE", command_option_add_variables, type, member,         \
                           "Read environment variables from FILE, one per line"),                  \
        TEXT_OPTION("workdir", "DIR", type, member.directory,                                      \
                    "Working directory in the guest (default: /root)", .letter = 'w')
int command_option_add_variable(void *options, const char *text, struct error *err);
int command_option_add_variables(void *options, const char *path, struct error *err);
// Returns 0, or -EINVAL with a message if the options don't fit this process's standard input.
int command_options_check(const struct command_options *options, struct error *err);

// Returns when the command has exited: 0 with *end, or -errno with a message. A request to stop
// (stop_signals.h) goes to the command as a signal. The result is -EINTR if the command doesn't
// exit within a few seconds then; it is killed with the session.
int command_session_run(struct guest_client *client, const struct command_options *options,
                        char *const *arguments, struct guest_exit *end, struct error *err);
// Whether the failure `err` comes from a crash or a reset of the guest. `client` may be NULL.
bool command_session_has_crashed(struct guest_client *client, const struct error *err);
// Prints why `command` has failed or was stopped, and returns its exit status. `client` may be
// NULL.
int command_session_fail(const struct subcommand *command, struct guest_client *client,
                         const struct error *err);

enum {
    COMMAND_AFTER_TIMEOUT_S = 30, // for --out and the guest's caches
    COMMAND_AFTER_SIGNAL_S = 5,   // for each of the two
};
// After a signal or the timeout, gives the client's next step that much time.
void command_session_continue(struct guest_client *client);
