#include "vmm/config/machine_size.h"

#include <sys/param.h>

#include "vmm/layout.h"

enum { DEFAULT_MAX_CPUS = 16 };
#define DEFAULT_GROWTH (UINT64_C(64) << 30)

unsigned machine_size_max_cpus(const struct machine_config *config)
{
    const unsigned standard = config->resizable ? DEFAULT_MAX_CPUS : 0;
    return MAX(config->cpus, config->max_cpus ?: standard);
}

unsigned machine_size_possible_cpus(const struct machine_config *config)
{
    return MAX(machine_size_max_cpus(config), config->boot_size.max_cpus);
}

void machine_size_trim_cpu_time(struct machine_config *config, unsigned count)
{
    for (unsigned i = count; i < CPU_SETTINGS_VCPUS; i++)
        config->cpu_time.vcpu[i] = (struct cpu_setting){0};
}

void machine_size_lower(struct machine_config *config, uint64_t cpus, uint64_t memory)
{
    if (!config->boot_size.cpus)
        return;
    config->cpus = (unsigned)MIN(config->cpus, cpus ?: UINT64_MAX);
    config->memory = MIN(config->memory, memory ?: UINT64_MAX);
    machine_size_trim_cpu_time(config, machine_size_max_cpus(config));
}

int machine_size_check_maximums(const struct machine_config *config, config_members chosen,
                                struct error *err)
{
    if (chosen & CONFIG_MAX_CPUS && config->max_cpus && config->max_cpus < config->cpus)
        return error_set(err, EINVAL, "--max-cpus must be at least as large as --cpus");
    if (chosen & CONFIG_MAX_MEMORY && config->max_memory && config->max_memory < config->memory)
        return error_set(err, EINVAL, "--max-memory must be at least as large as --memory");
    return 0;
}

void machine_size_choose(struct machine_config *config, unsigned vcpu_limit)
{
    config->boot_size = (struct boot_size){0};
    if (!config->resizable && !config->max_cpus && !config->max_memory)
        return;
    uint64_t growth = config->resizable ? DEFAULT_GROWTH : 0;
    if (config->max_memory)
        growth = MAX(config->max_memory, config->memory) - config->memory;
    if (config->tuning.prealloc) // also set with huge pages
        growth = 0;
    growth = MIN(roundup(growth, MEMORY_BLOCK_SIZE), MACHINE_MEMORY_LIMIT - config->memory);
    config->boot_size = (struct boot_size){
        .cpus = config->cpus,
        .max_cpus = MAX(config->cpus, MIN(machine_size_max_cpus(config), vcpu_limit)),
        .memory = config->memory,
        .max_memory = config->memory + growth - growth % MEMORY_BLOCK_SIZE};
}

int machine_size_check(const struct machine_config *config, struct error *err)
{
    const struct boot_size boot = machine_config_boot_size(config);
    if (MAX(boot.cpus, config->cpus) > boot.max_cpus)
        return error_set(err, EINVAL, "the machine has more vCPUs than its maximum of %u",
                         boot.max_cpus);
    if (boot.memory < LAYOUT_RAM_MINIMUM || boot.memory > config->memory ||
        config->memory > boot.max_memory || boot.max_memory > MACHINE_MEMORY_LIMIT ||
        (config->memory - boot.memory) % MEMORY_BLOCK_SIZE ||
        (boot.max_memory - boot.memory) % MEMORY_BLOCK_SIZE)
        return error_set(err, EINVAL,
                         "the machine's memory size doesn't match its boot size and maximum");
    return 0;
}

bool machine_size_fits(const struct machine_config *saved, const struct machine_config *granted)
{
    const struct boot_size boot = machine_config_boot_size(saved);
    return saved->cpus <= granted->cpus && granted->cpus <= boot.max_cpus &&
           saved->memory <= granted->memory && granted->memory <= boot.max_memory &&
           (granted->memory - saved->memory) % MEMORY_BLOCK_SIZE == 0;
}

int machine_size_resume(struct machine_config *config, const struct machine_config *saved,
                        struct error *err)
{
    if (!machine_size_fits(saved, config))
        return error_set(err, EACCES, "the saved memory doesn't match the machine's size");
    // The guest may have been saved before the machine's maximum was raised.
    machine_size_trim_cpu_time(config, machine_config_boot_size(saved).max_cpus);
    return machine_config_take(config, saved, CONFIG_CPUS | CONFIG_MEMORY | CONFIG_BOOT_SIZE, err);
}
