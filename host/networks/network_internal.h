// What the files of host/networks share. The caller holds the lock of all networks.
#pragma once

#include <limits.h>

#include "host/networks/network.h"

// Returns a descriptor that holds the lock until it is closed, or -errno with a message. Unless
// `waits` is set, it gives up after a moment, with -EAGAIN.
int network_lock(bool waits, struct error *err);
// Waits for the lock. Returns a negative value if this host has never had a network.
int network_lock_if_any(void);
// Takes the lock as network_lock() does, and reads a network.
int network_open(const char *name, bool waits, struct network *network, char directory[PATH_MAX],
                 struct error *err);
// Returns -EPERM with a message if this process can't change the host's interfaces.
int network_check_right(struct error *err);
int network_find_directory(const char *name, char out[PATH_MAX], struct error *err);
int network_write(const struct network *network, const char *directory, struct error *err);
// Replaces a file in the network's directory.
int network_write_file(const char *directory, const char *name, const char *text,
                       struct error *err);
// Returns the plan of a cluster's network (network_cluster.h) as a new object, or NULL.
json_t *network_read_plan(const char *directory);
// Reads the first and the last address that DHCP gives out: the "range" of the network's notes, or
// else the upper half of the subnet. Returns whether the notes have a range.
bool network_find_range(const struct network *network, uint32_t *first, uint32_t *last);
// Checks that a new network's subnet and bridge are free, and chooses them if the caller hasn't.
int network_settle(struct network *network, struct error *err);
// Calls visit() for each network that can be read, until it returns non-zero. Returns that value.
int network_visit(int (*visit)(const struct network *network, const char *directory, void *opaque),
                  void *opaque);
// Whether the network was brought up since the host's boot, and not down again.
bool network_was_brought_up(const struct network *network, const char *directory);
// Whether the host is the guests' gateway, so that the network's rules decide what it routes.
static inline bool network_may_route(const struct network *network)
{
    return network->nat || (network->own_bridge && network->subnet.prefix);
}

enum network_severity { NETWORK_FAULT, NETWORK_RISK, NETWORK_GUESS };
// Appends a finding (network_check.h) to `differences`, which may be NULL.
void network_report(json_t *differences, enum network_severity severity, const char *action,
                    const char *format, ...) __attribute__((format(printf, 4, 5)));
// The same for a fault that `ferry net up` repairs.
void network_report_repair(json_t *differences, const struct network *network, const char *format,
                           ...) __attribute__((format(printf, 3, 4)));
// Removes all of the network. Returns -EBUSY if a machine is connected.
int network_destroy(const struct network *network, const char *directory, struct error *err);
