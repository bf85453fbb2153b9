// The conditions of a run, for its report. Each function returns a new object.
#pragma once

#include "vmm/config/machine_config.h"

// The hardware, the system and the sources of noise of this host.
json_t *conditions_of_host(void);
// The host's load average, and its CPU times since its boot.
json_t *conditions_of_load(void);
// The SHA-256 digests of the kernel, the initrd, and the images on which the disks are based.
json_t *conditions_digests(const struct machine_config *config);
