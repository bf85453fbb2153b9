// The named networks of this host (`ferry net create`). Placement needs to know which networks
// exist. A network's DHCP server needs to know the machines of all hosts, because it gives them
// their host names.
//
// In a network's directory, cluster/UUID has a line "MAC,NAME" for each NIC of a machine of the
// cluster, whichever host runs it. dnsmasq reads new files automatically.
#pragma once

#include <jansson.h>

#include "cluster/records/view.h"

// Calls visit() with the directory of each network, also of those that belong to the cluster.
void host_networks_visit(void (*visit)(int directory, const char *name, void *opaque),
                         void *opaque);
// Returns a copy of the host's facts, with the names of its own networks in "nets", or NULL if out
// of memory. `facts` may be NULL.
json_t *host_networks_add(const json_t *facts);
// Returns the nanoseconds since a network was last created or removed.
uint64_t host_networks_unchanged_ns(void);
// Whether this host is the DHCP server of a network that other hosts are connected to.
bool host_networks_serve_others(void);

// The state that host_networks_name_machines() has last written. Initialize with zeros.
struct named_machines {
    uint64_t members;  // a hash of the networks and of the machines' UUIDs
    uint64_t revision; // the highest revision of any machine record
};

// Writes the machines' names into all networks of this host, and removes those of machines that no
// longer exist. While the same machines and networks exist, it decodes only the records that have
// changed. If the view is filtered, networks that serve other hosts stay as they are.
void host_networks_name_machines(const struct record_view *view, bool is_filtered,
                                 struct named_machines *named);

struct network_guard {
    uint64_t due_at; // CLOCK_BOOTTIME; starts as 0
};

// Repairs all networks of this host that are up, if some seconds have passed. Needs no store.
void host_networks_guard(struct network_guard *guard);
