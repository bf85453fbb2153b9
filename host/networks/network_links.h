// A network's interfaces and packet filter rules, made by the programs ip, bridge and nft.
#pragma once

#include "host/networks/network.h"

enum { NETWORK_DNS_PORT = 10053 };

// Whether the bridge exists and is up.
bool network_links_are_up(const struct network *network);
// Makes what is missing, and replaces the rules.
int network_links_up(const struct network *network, struct error *err);
// Removes what network_links_up() has made.
int network_links_down(const struct network *network, struct error *err);
// Connects a new tap.
int network_links_attach(const struct network *network, const char *tap, struct error *err);
// Finds the bridge's address in the network's subnet.
int network_find_router(const struct network *network, uint32_t *address, struct error *err);
