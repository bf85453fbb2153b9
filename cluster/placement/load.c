#include "cluster/placement/load.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

enum {
    SATURATED_PERCENT = 97,     // of the host's CPUs. With less, vCPUs wait for other reasons
    WAITING_PERCENT = 1,        // of the time that all guests want together
    LEAST_WAIT = 100,           // in all; a small host's own services cause less than this
    STALLS = 100,               // thousandths of the time
    LITTLE_MEMORY_PERCENT = 10, // with more available, stalls come from a cgroup's own limit
    AT_CAP_PERCENT = 90,
    USUAL_PATIENCES = 30, // the length of the longer average
};

uint32_t load_wait_below_cap(uint32_t used, uint32_t waited, uint32_t cap)
{
    if (!cap)
        return waited;
    return used >= (uint64_t)cap * AT_CAP_PERCENT / 100 ? 0 : MIN(waited, cap - used);
}

uint64_t load_demand(const struct load_host *load)
{
    uint64_t demand = load->others;
    for (unsigned i = 0; i < load->machine_count; i++)
        demand += load->machines[i].demand;
    return demand;
}

bool load_lacks_cpus(const struct load_host *load)
{
    const uint64_t demand = load_demand(load);
    uint64_t waited = 0;
    for (unsigned i = 0; i < load->machine_count; i++)
        waited += load->machines[i].waited;
    return demand * 100 >= (uint64_t)load->cpus * SATURATED_PERCENT && waited >= LEAST_WAIT &&
           waited * 100 >= (demand - load->others) * WAITING_PERCENT;
}

bool load_lacks_memory(const struct load_host *load)
{
    return load->machine_count && load->memory_stalls >= STALLS &&
           load->memory_available < load->memory / 100 * LITTLE_MEMORY_PERCENT;
}

// The ID is the first member of a machine.
static int load_compare_ids(const void *a, const void *b)
{
    return strcmp(a, b);
}

void load_sort_machines(struct load_host *load)
{
    if (load->machine_count)
        qsort(load->machines, load->machine_count, sizeof(*load->machines), load_compare_ids);
}

const struct load_machine *load_find_machine(const struct load_host *load, const char *id)
{
    if (!load->machine_count)
        return NULL;
    return bsearch(id, load->machines, load->machine_count, sizeof(*load->machines),
                   load_compare_ids);
}

// One step of an exponential moving average over about `length_ms`.
static uint32_t load_average(uint32_t before, uint32_t now, uint64_t elapsed_ms, uint64_t length_ms)
{
    const uint64_t total = MAX(length_ms + elapsed_ms, 1);
    return (uint32_t)((before * length_ms + now * elapsed_ms + total / 2) / total);
}

// Whether machines have left that wanted a fiftieth of the host's CPUs, or any machine if memory is
// short.
static bool load_is_relieved(const struct load_host *before, const struct load_host *now)
{
    uint64_t demand = 0;
    bool has_left = false;
    for (unsigned i = 0; i < before->machine_count; i++) {
        if (load_find_machine(now, before->machines[i].id))
            continue;
        demand += before->machines[i].demand;
        has_left = true;
    }
    return has_left && (demand * 50 >= now->cpus || load_lacks_memory(before));
}

static void load_count_suffering(struct load_host *load, bool suffers, uint64_t elapsed_ms,
                                 uint64_t patience_ms)
{
    load->calm_ms = suffers ? 0 : load->calm_ms + elapsed_ms;
    // A sample that is late says little about how long the overload has lasted.
    if (suffers)
        load->suffered_ms += MIN(elapsed_ms, patience_ms / 2);
    else if (load->calm_ms >= patience_ms / 2)
        load->suffered_ms = 0;
}

int load_add_sample(struct load_host *load, const struct load_host *sample, uint64_t elapsed_ms,
                    uint64_t patience_ms)
{
    const uint64_t recent_ms = load->cpus ? patience_ms / 3 : 0;
    struct load_host next = *sample;
    next.machines = calloc(sample->machine_count + 1, sizeof(*next.machines));
    if (!next.machines)
        return -ENOMEM;
    for (unsigned i = 0; i < sample->machine_count; i++) {
        const struct load_machine *now = &sample->machines[i];
        const struct load_machine *before = load_find_machine(load, now->id);
        struct load_machine *machine = &next.machines[i];
        *machine = *now;
        machine->usual = now->demand;
        if (!before)
            continue;
        machine->demand = load_average(before->demand, now->demand, elapsed_ms, recent_ms);
        machine->waited = load_average(before->waited, now->waited, elapsed_ms, recent_ms);
        machine->usual =
            load_average(before->usual, now->demand, elapsed_ms, USUAL_PATIENCES * patience_ms);
    }
    load_sort_machines(&next);
    next.others = load_average(load->others, sample->others, elapsed_ms, recent_ms);
    next.memory_stalls =
        load_average(load->memory_stalls, sample->memory_stalls, elapsed_ms, recent_ms);
    next.calm_ms = load->calm_ms;
    // After a machine has left, the host has to show anew that it is overloaded.
    next.suffered_ms = load_is_relieved(load, &next) ? 0 : load->suffered_ms;
    load_count_suffering(&next, load_lacks_cpus(sample) || load_lacks_memory(sample), elapsed_ms,
                         patience_ms);
    free(load->machines);
    *load = next;
    return 0;
}

void load_free(struct load_host *load)
{
    free(load->machines);
    *load = (struct load_host){0};
}
