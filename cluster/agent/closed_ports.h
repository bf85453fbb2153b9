// Maintains NET_CLOSED_PORTS_FILE (base/net/net_reach.h). Each host reports its ports in its facts.
// The store's member list adds etcd, witnesses, 0.4.0 hosts and hosts that a filtered view omits.
#pragma once

#include "cluster/agent/agent_driver.h"

// Adds this host's "ports" to `facts`.
void closed_ports_add_facts(const struct agent_driver *driver, json_t *facts);
// Runs as an agent_driver's `ports_thread`, once per process. A failure never opens a port.
void *closed_ports_main(void *opaque);
