// The report about a machine's whole life, for `ferry run` without a command, and `ferry wait`.
#pragma once

#include "programs/ferry/report/run_report.h"
#include "vmm/runtime_dir.h"

// Takes samples until the machine has stopped, or until `deadline_ns` (CLOCK_MONOTONIC; UINT64_MAX:
// none), and writes the opened report. Returns 0 or -errno with a message.
int machine_report_follow(struct run_report *report, const struct runtime_dir *dir,
                          const char *name, uint64_t deadline_ns, struct error *err);

// Starts a process that does this for a machine that is about to start. Returns a socket for
// start_request.observer, which the caller closes, or -errno with a message.
int machine_report_start_observer(const char *path, const char *runtime_dir,
                                  const struct machine_config *config, struct error *err);
