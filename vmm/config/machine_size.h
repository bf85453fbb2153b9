// The rules for a machine's size: what it boots with, and how far it can be resized while running.
#pragma once

#include "devices/guest_memory.h" // MEMORY_BLOCK_SIZE
#include "vmm/config/machine_config.h"

// The most memory that a machine can have: the physical address width that CPUs commonly have.
#define MACHINE_MEMORY_LIMIT (UINT64_C(1) << 46)

// Returns config->boot_size or, if the machine's size is fixed, that size as its own maximum.
static inline struct boot_size machine_config_boot_size(const struct machine_config *config)
{
    if (config->boot_size.cpus)
        return config->boot_size;
    return (struct boot_size){config->cpus, config->cpus, config->memory, config->memory};
}

// The most vCPUs that the machine can have after its next cold start, if the host allows that many.
unsigned machine_size_max_cpus(const struct machine_config *config);
// The larger of that number and the running machine's maximum. All of these vCPUs can have their
// own CPU time settings, which apply whenever the vCPU is present.
unsigned machine_size_possible_cpus(const struct machine_config *config);
// Drops the CPU time settings of all but the first `count` vCPUs.
void machine_size_trim_cpu_time(struct machine_config *config, unsigned count);
// Lowers a resizable machine's size for its next start to `cpus` vCPUs and `memory` bytes, and
// drops the settings of vCPUs that it then can't have. Ignores a value that is 0 or above the
// current one, and does nothing if the size is fixed.
void machine_size_lower(struct machine_config *config, uint64_t cpus, uint64_t memory);
// Returns -EINVAL if a maximum that the user has just `chosen` is below the size. Saved maximums
// aren't checked, because a machine may outgrow them at its next start.
int machine_size_check_maximums(const struct machine_config *config, config_members chosen,
                                struct error *err);
// Replaces config->boot_size for a cold start. The maximums are reduced to `vcpu_limit` vCPUs and
// rounded up to whole blocks of memory, and are never below the current size.
void machine_size_choose(struct machine_config *config, unsigned vcpu_limit);
// Checks that the current size can be reached from a boot size that came from a migration or a
// snapshot. Returns 0, or -EINVAL with a message.
int machine_size_check(const struct machine_config *config, struct error *err);

// Whether a guest that is migrating or was saved as `saved` either has the size of `granted`, or
// can grow to exactly that size while running.
bool machine_size_fits(const struct machine_config *saved, const struct machine_config *granted);
// Gives `config` the size of the untrusted saved guest that it's about to resume. Returns -EACCES
// unless machine_size_fits() holds.
int machine_size_resume(struct machine_config *config, const struct machine_config *saved,
                        struct error *err);
