// Compares a machine's tuning (vmm/config/host_tuning.h) with this host, and applies it.
// Functions return 0 or -errno with a message, and make no system call for an untuned machine.
#pragma once

#include "vmm/config/machine_config.h"

// Checks that the host has the NUMA node, the CPUs, and enough free memory or huge pages. `running`
// is a machine that will stop first, or NULL. All of its memory counts as free.
int tuning_check_host(const struct machine_config *config, const struct machine_config *running,
                      struct error *err);
// Binds the calling process to the machine's NUMA node. Call it before the first thread starts.
int tuning_bind_process(const struct machine_config *config, struct error *err);
