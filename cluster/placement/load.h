// The load of a host, and whether it is overloaded. This is pure code: the caller
// measures.
//
// CPU time is in thousandths of a CPU. A host is overloaded if its CPUs are saturated and vCPUs
// wait for them, or if the host stalls for lack of memory. High use alone isn't overload.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"

struct load_machine {
    char id[UUID_TEXT_SIZE];
    uint32_t demand; // what the machine has used, plus `waited`
    uint32_t waited; // its vCPUs were ready, and not held back by their own cap
    uint32_t usual;  // the mean of `demand` over a longer time; not part of a sample
};

// One sample, or the moving averages of samples.
struct load_host {
    uint32_t cpus;   // what the host has for machines
    uint32_t others; // used by other programs
    uint64_t memory, memory_available;
    uint32_t memory_stalls;        // thousandths of the time in which tasks waited for memory
    struct load_machine *machines; // in the order of their IDs
    unsigned machine_count;
    // Not part of a sample:
    uint64_t suffered_ms; // for how long it has been overloaded; 0: it isn't
    uint64_t calm_ms;     // time since the last sample in which they did
};

// Returns the part of a waiting time that isn't due to a cap. `cap` is 0 if there is none.
uint32_t load_wait_below_cap(uint32_t used, uint32_t waited, uint32_t cap);
// Returns the CPU time that the machines and other programs want together.
uint64_t load_demand(const struct load_host *load);
bool load_lacks_cpus(const struct load_host *load);
bool load_lacks_memory(const struct load_host *load);
// Returns NULL if the load doesn't list the machine.
const struct load_machine *load_find_machine(const struct load_host *load, const char *id);

// Adds a sample of the last `elapsed_ms` to the averages, which start as all zero. The sample's
// machines may be in any order. `patience_ms` is how long overload must last before a machine
// migrates, and sets the lengths of the averages. Returns 0, or -ENOMEM and changes nothing.
int load_add_sample(struct load_host *load, const struct load_host *sample, uint64_t elapsed_ms,
                    uint64_t patience_ms);
// Frees the machines of averages, and resets them.
void load_free(struct load_host *load);
void load_sort_machines(struct load_host *load);
