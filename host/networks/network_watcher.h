// The helper ferry-firewall brings the rules of all networks back when a program removes or
// replaces them, as each reload of Debian's nftables.service does. It also restarts a ferry-ports
// (port_relay.h) or a dnsmasq that has died. It runs while a network is up, with or without ferryd,
// and sleeps until the kernel reports a change.
//
// There are two of these processes. One locks DIR/.watcher and works. The other one waits for that
// lock, so that each replaces the other after a crash. Both exit when the file is deleted.
//
// The caller holds the lock of all networks.
#pragma once

#include <stdbool.h>

#include "base/error.h"

// Whether a helper of this version watches the networks.
bool network_watcher_is_running(void);
// Starts the helper unless it runs, and stops one of another version, which would bring its own
// rules back. Returns 0, or -errno with a message.
int network_watcher_start(struct error *err);
