// Drives the migration of one machine from this host to another cluster, on a thread of its own. It
// carries out what outbound_step() says (cluster/records/cross_cluster.h). It also pumps the
// machine's connections from a Unix socket to the other cluster.
#pragma once

#include "cluster/records/view.h"

struct agent_driver;

// Initialize with zeros. Only the agent's thread uses it.
struct outbound_slot {
    struct outbound *running; // or NULL
    char id[UUID_TEXT_SIZE];  // of the last migration that had a thread
};

// Starts the thread if the machine needs one, and frees one that has finished. `entry` may be NULL.
// Returns true if the machine may be waiting for the answer to a question that it asked before
// ferryd started.
bool outbound_follow(struct outbound_slot *slot, const struct agent_driver *driver,
                     const struct machine_entry *entry);
// Stops the thread and the connections, if there are any.
void outbound_stop(struct outbound_slot *slot);
