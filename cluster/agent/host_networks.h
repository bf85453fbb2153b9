// The named networks of this host (`ferry net create`). Placement needs to know them, and the DHCP
// server of one host gives names to the machines of all hosts, so it has to know these machines.
//
// In a network's directory, cluster/UUID has a line "MAC,NAME" for each card of a machine of the
// cluster, whichever host runs it. dnsmasq reads new files by itself.
#pragma once

#include <jansson.h>

#include "cluster/records/view.h"

// Returns the host's facts as text, with the names of its networks in "nets", or NULL without
// memory. `facts` may be NULL.
char *host_networks_add(const json_t *facts);
// Returns for how long no network has been made or removed, in nanoseconds.
uint64_t host_networks_unchanged_ns(void);
// Whether this host is the DHCP server of a network that other hosts are connected to.
bool host_networks_serve_others(void);
// Writes the machines' names into all networks of this host, and removes those of machines that are
// gone. Does nothing if neither the machines nor the networks have changed since the call that
// returned `seen` (0 at first). If the view has only this host's part of the machines, networks
// that serve other hosts stay as they are.
uint64_t host_networks_name_machines(const struct record_view *view, bool is_part, uint64_t seen);
