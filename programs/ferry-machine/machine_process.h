// The life cycle of a machine's process, from creating the machine to cleaning up.
#pragma once

#include "host/machines/start_request.h"

// Runs the machine and returns its exit status: one of enum exit_status, or the guest's own with
// debug_exit. If ferry itself fails, `err` has the message, and the status is
// start_failure_status(). An empty name in `config` is replaced by a new one.
int machine_process_run(struct machine_config *config, const struct start_request *request,
                        struct error *err);
