// The process that is a machine, from its description to its end.
#pragma once

#include "host/process/start_request.h"

// The values of --sandbox, as indexes into its names. The option is an int in each command that
// becomes a machine.
enum sandbox_choice { SANDBOX_ON, SANDBOX_OFF };
extern const char *const sandbox_choice_names[];
#define OPTION_SANDBOX(type, member)                                                               \
    CHOICE_OPTION("sandbox", "on|off", sandbox_choice_names, type, member,                         \
                  "off: no sandbox for the process, for debugging (on)")

// Runs the machine and returns its exit status: one of enum exit_status, or the guest's own with
// debug_exit. If ferry itself fails, `err` has the message, and the status is
// machine_process_failure_status(). An empty name in `config` is replaced by a new one.
int machine_process_run(struct machine_config *config, const struct start_request *request,
                        struct error *err);
// The exit status when ferry itself fails. It depends on debug_exit, where odd statuses belong to
// the guest.
int machine_process_failure_status(const struct machine_config *config);
