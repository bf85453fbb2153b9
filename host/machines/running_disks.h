// Compares the disks that a running machine has open with the files that are now at their paths.
#pragma once

#include "vmm/config/machine_config.h"

// `running` is the description with which the machine runs. Returns -ESTALE with a message if
// another file has taken the path of a disk that the machine writes to. Such a file lacks the
// machine's lock. Don't call this while the machine migrates, because it then releases its locks.
int running_disks_check_same_files(const struct machine_config *running, struct error *err);
