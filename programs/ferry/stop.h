// Shuts a machine down, for the commands `ferry stop` and `ferry restart`.
#pragma once

#include "base/clock.h"
#include "programs/ferry/cluster/vm.h"
#include "vmm/runtime_dir.h"

// For a struct vm_options, whose timeout starts as VM_TIMEOUT_UNSET.
#define OPTION_STOP_TIMEOUT                                                                        \
    TIMEOUT_OPTION("timeout", "TIME", struct vm_options, timeout,                                  \
                   "How long to wait for the guest to shut down before killing it (default: 30s)", \
                   .letter = 't')

// Returns how long the guest may take.
uint64_t stop_timeout(const struct vm_options *o);
// Whether the machine is paused until its host has space for a disk. It then resumes automatically.
bool stop_waits_for_space(const struct runtime_dir *dir, const char *name);
// Sends vm.stop or vm.restart with the timeout, and waits. *how is as below.
int stop_by_cluster(const struct vm_options *o, const char *name, const char *method,
                    const char **how, struct error *err);
// Ends `ferry stop` or `ferry kill` for a machine of this host, after an attempt with the result
// `r`. A machine that had stopped already is no error. Returns 0 or `r`.
int stop_report(const struct runtime_dir *dir, const struct common_options *common,
                const char *name, int r, const char *how);
// Presses the power button, and kills the machine after the timeout. `runtime_dir` is the command's
// option; may be NULL. *how becomes "stopped" or "killed". Returns 0 or -errno with a message.
int stop_machine(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                 uint64_t timeout_ns, const char **how, struct error *err);
