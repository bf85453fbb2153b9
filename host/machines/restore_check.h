// Checks that this host could restore a machine from a memory snapshot, or start it anew. The
// machine that the restore or the restart replaces may still be running.
#pragma once

#include "vmm/config/machine_config.h"
#include "vmm/cpu/cpuid.h"

// Checks KVM, the processor, the networks and the sockets; the caller checks the disks' files.
// `running` is the description of the machine that will end first, or NULL. Returns 0 or -errno
// with a message.
int restore_check_host(const struct machine_config *config, const struct cpuid_table *cpuid,
                       const struct machine_config *running, struct error *err);
// Checks the host, the files and the ports for the next start of a machine that runs. `running` is
// its present description; if that is NULL, the ports and the amount of memory aren't checked.
int restore_check_restart(const struct machine_config *config, const struct machine_config *running,
                          struct error *err);
// Checks only the CPU model, the CPU time, the tuning, and the memory. If `running` is NULL, the
// amount of memory isn't checked.
int restore_check_settings(const struct machine_config *config,
                           const struct machine_config *running, struct error *err);
// Checks only that the kernel, the initrd, the disks and their bases can be read.
int restore_check_files(const struct machine_config *config, struct error *err);
// Checks that a file can be made at `path`. `what` names the file in the message.
int restore_check_directory(const char *what, const char *path, struct error *err);
// Checks only the networks and the sockets.
int restore_check_networks(const struct machine_config *config,
                           const struct machine_config *running, struct error *err);
