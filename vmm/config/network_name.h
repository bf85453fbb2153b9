// The names of networks that machines of a host, or of a cluster, share (host/networks/network.h).
#pragma once

#include <stdbool.h>

// The names of interfaces have at most 15 bytes, and start or end with the network's name.
enum { NETWORK_NAME_LIMIT = 10 };

// Whether a network can have this name: [a-z0-9][a-z0-9-]{0,9}, and no word that --net knows.
bool network_name_is_valid(const char *name);
