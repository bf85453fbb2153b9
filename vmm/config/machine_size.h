// The rules for a machine's size: what it boots with, and how far it can be resized while running.
#pragma once

#include "vmm/config/machine_config.h"

// Memory is plugged and unplugged in blocks of this many bytes.
#define MEMORY_BLOCK_SIZE (UINT64_C(128) << 20)

// Returns config->boot_size or, if the machine's size is fixed, that size as its own maximum.
static inline struct boot_size machine_config_boot_size(const struct machine_config *config)
{
    if (config->boot_size.cpus)
        return config->boot_size;
    return (struct boot_size){config->cpus, config->cpus, config->memory, config->memory};
}
