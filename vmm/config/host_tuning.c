#include "vmm/config/host_tuning.h"

#include <errno.h>

#include "base/units.h"
#include "vmm/config/machine_config.h"

int host_tuning_set_numa_node(void *to, const char *text, struct error *err)
{
    struct host_tuning *tuning = to;
    uint64_t node;
    if (units_parse_number(text, NUMA_NODES_LIMIT - 1, &node) != 0)
        return error_set(err, EINVAL, "invalid NUMA node '%s': expected 0 to %d", text,
                         NUMA_NODES_LIMIT - 1);
    tuning->has_numa_node = true;
    tuning->numa_node = (unsigned)node;
    return 0;
}

int host_tuning_set_io_affinity(void *to, const char *text, struct error *err)
{
    struct host_tuning *tuning = to;
    if (cpu_list_parse(text, &tuning->io_affinity) != 0)
        return error_set(err, EINVAL,
                         "invalid CPU list '%s': expected CPU numbers below %d, such as 0-1,4",
                         text, SCHED_CPUS_LIMIT);
    tuning->has_io_affinity = true;
    return 0;
}

int host_tuning_read(struct machine_config *config, const json_t *value, struct error *err)
{
    int hugepages = 0, prealloc = 0;
    json_int_t node = 0;
    const char *cpus = NULL;
    json_error_t why;
    if (!json_is_null(value) &&
        json_unpack_ex((json_t *)value, &why, JSON_STRICT, "{s?b, s?b, s?I, s?s}", "hugepages",
                       &hugepages, "prealloc", &prealloc, "numa_node", &node, "io_affinity", &cpus))
        return error_set(err, EINVAL, "%s", why.text);
    if (node < 0 || node >= NUMA_NODES_LIMIT)
        return error_set(err, EINVAL, "numa_node: must be between 0 and %d", NUMA_NODES_LIMIT - 1);
    config->tuning =
        (struct host_tuning){.hugepages = hugepages,
                             .prealloc = prealloc || hugepages,
                             .has_numa_node = json_object_get(value, "numa_node") != NULL,
                             .numa_node = (unsigned)node};
    return cpus ? host_tuning_set_io_affinity(&config->tuning, cpus, err) : 0;
}

json_t *host_tuning_write(const struct machine_config *config)
{
    const struct host_tuning *t = &config->tuning;
    char cpus[1024];
    if (!host_tuning_is_set(t))
        return json_null();
    return json_pack(
        "{s:b, s:b, s:o*, s:s*}", "hugepages", t->hugepages, "prealloc", t->prealloc, "numa_node",
        t->has_numa_node ? json_integer(t->numa_node) : NULL, "io_affinity",
        t->has_io_affinity ? cpu_list_format(&t->io_affinity, cpus, sizeof(cpus)) : NULL);
}

int host_tuning_check(const struct machine_config *config, struct error *err)
{
    if (config->tuning.hugepages && config->memory % HUGE_PAGE_SIZE)
        return error_set(err, EINVAL, "--hugepages requires --memory to be a multiple of 2M");
    if (config->tuning.prealloc && config->balloon)
        return error_set(err, EINVAL,
                         "--balloon cannot be used with --prealloc or --hugepages, which keep all "
                         "memory allocated");
    return 0;
}
