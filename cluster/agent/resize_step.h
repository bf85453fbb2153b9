// Decides how a running machine and its record follow a resize. Like agent.h, this is pure code.
//
// The record's `cpus` and `memory` are the machine's reservation. These rules keep the guest within
// it:
//   - The API only raises the reservation, and only the machine's agent lowers it.
//   - Only the agent sends a size to the process, after the store has confirmed its view. A late
//     request from anyone else could add resources that have been released in the meantime.
//   - The agent releases only parked vCPUs and unplugged blocks that the guest can't take back.
#pragma once

#include "cluster/records/view.h"

// What a process reports. Memory is in bytes. All zero if the machine's size is fixed.
struct process_size {
    uint32_t requested_cpus, actual_cpus;
    uint64_t requested_memory, actual_memory;
};

// What the agent remembers about a machine between two steps. It starts as all zero.
struct resize_state {
    uint64_t confirmed, rejected; // revisions of the machine's record; see enum resize_action
    uint64_t not_before;          // earliest time for the next partial release
};

enum resize_action {
    RESIZE_WAIT,
    RESIZE_CONFIRM, // commit *change, and set `confirmed` if that succeeds
    RESIZE_REQUEST, // send the target size to the process, and set `rejected` if it's impossible
    RESIZE_RELEASE, // commit *change
};

// The size that the running guest should have.
static inline uint32_t resize_target_cpus(const struct machine_record *machine)
{
    return machine->shrink_cpus ?: machine->cpus;
}

static inline uint64_t resize_target_memory(const struct machine_record *machine)
{
    return machine->shrink_memory ?: machine->memory;
}

// Changes the size that the running guest should have, and raises the reservation if necessary. The
// caller must store the resulting `cpus` and `memory` in the configuration, too.
void resize_set_target(struct machine_record *machine, uint32_t cpus, uint64_t memory);

// `size` must come from a live process of the owner record's epoch. `now` is CLOCK_BOOTTIME. The
// change may borrow *text, which the caller frees.
enum resize_action resize_step(const struct record_view *view, const struct machine_entry *entry,
                               const struct process_size *size, struct resize_state *state,
                               uint64_t now, struct change *change, char **text);
