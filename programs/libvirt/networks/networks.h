// libvirt's networks are ferry's named ones. The network `default` is always listed, and is made
// when a client starts it, or starts a domain that uses it.
#pragma once

#include "programs/libvirt/networks/network_xml.h"

// Makes the network `default` if it is missing. Returns 0, or -errno with a message.
int virtual_network_provide_default(struct error *err);
// Returns the name that clients know for one of ferry's networks, as a new string.
json_t *virtual_network_name(const char *own_name);
// Whether this is the name of the network `default`, or of its bridge.
bool virtual_network_is_default(const char *name);
// Whether libvirt's defaults hold in the network: a client has made it, or it doesn't exist yet.
bool virtual_network_is_libvirts(const char *own_name);
// Finds the network through which NICs reach a bridge, and makes one for a bridge of the host.
// If `own_name` is NULL, only checks that the bridge is available. Returns 0, or -errno.
int virtual_network_of_bridge(const char *bridge, char own_name[NETWORK_NAME_LIMIT + 1],
                              struct error *err);
