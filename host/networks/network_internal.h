// What the files of host/networks share. The caller holds the lock of all networks.
#pragma once

#include <limits.h>

#include "host/networks/network.h"

// Returns a descriptor that holds the lock until it is closed, or -errno with a message. Unless
// `waits` is set, it gives up after a moment, with -EAGAIN.
int network_lock(bool waits, struct error *err);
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
// Checks that a new network's subnet and bridge are free, and chooses them if the caller hasn't.
int network_settle(struct network *network, struct error *err);
bool network_is_up(const struct network *network, const char *directory);
// Makes the missing interfaces, and replaces the rules. A running DHCP server stays.
int network_make_links(const struct network *network, const char *directory, struct error *err);
// Creates any missing interfaces, rules and DHCP server. With `all`, also replaces the existing
// rules and restarts the DHCP server.
int network_bring_up(const struct network *network, const char *directory, bool all,
                     struct error *err);
// Removes all of the network. Returns -EBUSY if a machine is connected.
int network_destroy(const struct network *network, const char *directory, struct error *err);
