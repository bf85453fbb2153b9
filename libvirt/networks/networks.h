// libvirt's networks are ferry's named ones. The network `default` is always listed, and is made
// when a client starts it, or starts a domain that uses it.
#pragma once

#include "libvirt/networks/network_xml.h"

// Makes the network `default` if it is missing. Returns 0, or -errno with a message.
int virtual_network_provide_default(struct error *err);
// Returns the name that clients know for one of ferry's networks, as a new string.
json_t *virtual_network_name(const char *own_name);
