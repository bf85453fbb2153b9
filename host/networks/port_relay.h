// The helper ferry-ports holds the published ports of one NIC in a named network.
//
// Its sockets reserve the ports, so that no service of the host listens there in vain. Clients at
// the host's other addresses never reach these sockets, because the network's rules translate their
// packets first (network_publish.h). The helper relays only the clients at a loopback address. The
// kernel could translate those only with route_localnet, which opens the host's 127.0.0.1 to the
// guests whenever the rules are missing.
//
// The helper exits with the NIC's tap. While it listens, it locks the byte of DIR/.relays whose
// offset is the tap's index. `port` is an element of network_ports_list(), and the caller holds the
// lock of all networks.
#pragma once

#include "host/networks/network.h"

// Whether the NIC publishes ports, and no helper listens on them.
bool port_relay_is_missing(const json_t *port);
// Returns 0 when the helper listens, or -errno with a message: -EADDRINUSE if a port is in use.
int port_relay_start(const struct network *network, const json_t *port, struct error *err);
// Waits, for a few seconds at most, until the helpers whose taps no longer exist have released
// their ports.
void port_relay_await_exited(void);
