// The ports of a network: the taps of this host's machines, with their addresses and rules.
//
// Each port has a file in "hosts", which dnsmasq reads, too. The caller holds the lock of all
// networks, and `directory` is that of the network.
#pragma once

#include "host/networks/network.h"

enum { NETWORK_PORT_LINE_SIZE = 1024 }; // of a port's file; dnsmasq reads no longer lines

// Returns a new array with an object for each port: "name", "machine_uuid", "interface", "mac", the
// members of its struct nic_rules, and "forward" if it publishes ports. Removes the files of
// machines that have stopped.
json_t *network_ports_list(const struct network *network, const char *directory);
// Forgets the machine that had a tap of this name before.
void network_ports_forget(const char *directory, const char *tap);
// Checks that the NIC's name and rules suit the network and its `ports`.
int network_ports_check(const struct network *network, const json_t *ports,
                        const struct network_nic *nic, struct error *err);
// Finds the address that the NIC has or would get. *address is 0 if ferry chooses none.
int network_ports_find_address(const struct network *network, const char *directory,
                               const struct network_nic *nic, uint32_t *address, struct error *err);
// Checks the NIC, gives it an address if the network has a DHCP server, and writes its file.
int network_ports_add(const struct network *network, const char *directory, const char *tap,
                      const struct network_nic *nic, struct error *err);
// Rewrites the file of an attached NIC, which keeps its address.
int network_ports_update(const struct network *network, const char *directory,
                         const struct network_nic *nic, struct error *err);
