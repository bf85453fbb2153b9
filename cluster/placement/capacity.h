// Capacity for a failure: would the machines of a host find a place if that host were lost?
//
// The answer comes from playing the loss through placement_decide(), in the order in which the
// manager places machines. These functions change the placement, so they are for a
// placement_copy().
#pragma once

#include "cluster/placement/placement.h"

// A machine that would stay down.
struct capacity_stranded {
    const char *name;
    // No amount of capacity would help: the machine is bound to the host, or has its disks there,
    // or waits for an operator, or the cluster has no other host.
    bool is_bound;
    bool lacks_capacity; // some host would take it with more free CPUs or memory
    char reason[PLACEMENT_REASON_SIZE];
};

// The outcome of the loss of one host. Its pointers are valid during the visit.
struct capacity_loss {
    const char *host;
    unsigned machines;                        // that would have to start again
    const struct capacity_stranded *stranded; // in the order in which they would be tried
    unsigned stranded_count;
};

// Anticipates what the manager is about to do: completes the migrations that are under way or
// requested, and places the machines that wait for a host. Returns 0 or -ENOMEM.
int capacity_anticipate(struct placement *placement);
// Simulates the loss of each host that is healthy or has machines, in the order of their names. The
// placement is the same afterwards. Returns 0 or -ENOMEM.
int capacity_simulate_losses(struct placement *placement,
                             void (*visit)(void *opaque, const struct capacity_loss *loss),
                             void *opaque);

// What the loss of its host means for one machine. The names belong to the placement.
struct capacity_fate {
    const char *name, *host;
    char reason[PLACEMENT_REASON_SIZE]; // why it would stay down, or ""
};

// Simulates the loss of the host of the machine `id`, which should run. Returns 0, -ENOENT or
// -ENOMEM.
int capacity_simulate_fate(struct placement *placement, const char *id, struct capacity_fate *fate);
// Decides whether a cluster that keeps capacity may start the machine `id`, which the placement has
// already. It may not if afterwards a loss would leave any machine without capacity, or more
// machines than before without a host for other reasons. Calls capacity_anticipate(). Returns 0,
// -ENOMEM, or -ENOSPC with a sentence in `reason`.
enum { CAPACITY_REASON_SIZE = 2 * PLACEMENT_REASON_SIZE };
int capacity_admit(struct placement *placement, const char *id, char reason[CAPACITY_REASON_SIZE]);
