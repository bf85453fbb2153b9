// Reports how a machine stopped: the exit status, log messages and exit.json.
#pragma once

#include <stdbool.h>
#include <time.h>

#include "migrate/migrate_control.h"
#include "vmm/machine.h"
#include "vmm/runtime_dir.h"

struct machine_end {
    const struct machine_config *config;
    struct machine *machine; // already stopped
    struct migrate_control *migrate;
    const struct runtime_machine *runtime;
    time_t started;
    bool foreground;
};

// Returns the exit status of the process.
int machine_end_status(const struct machine_end *end);
// Logs a crash of the guest, and in the foreground prints why the machine stopped.
void machine_end_report(const struct machine_end *end);
// Writes exit.json.
void machine_end_write(const struct machine_end *end, int status);
// Writes exit.json for the target of a migration in a cluster that has never run its guest. With
// this proof, the agent returns the machine to the source.
void machine_end_write_not_started(const struct runtime_machine *runtime, uint64_t epoch);
// Waits until the observer (start_request.observer) has read exit.json and written its report.
// Close the control socket first. Prints and logs a failure, and then returns false.
bool machine_end_await_observer(int observer);
