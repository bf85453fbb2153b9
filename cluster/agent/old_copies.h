// The old copies of disks that migrations have left on this host speed up a machine's return. They
// count as free space (host_pools.h), so a worker deletes them when their space is needed. It obeys
// the rules of `ferry prune disks`.
#pragma once

#include "cluster/agent/preparation.h"

struct agent_driver;
struct agent_slot;

// Frees the space for the disks of a machine that is about to be received or prepared here. Call it
// in each step, with `entry` as NULL if the machine needs no space. Returns whether the machine may
// continue.
bool old_copies_make_space(struct agent_driver *driver, struct agent_slot *slot,
                           const struct machine_entry *entry);
// Frees some space in the pools that are nearly full, because the disks of guests grow.
void old_copies_poll(struct agent_driver *driver);
