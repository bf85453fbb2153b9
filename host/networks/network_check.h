// Finds out what is wrong with this host's networks, for `ferry net check`, `doctor`, `why`, ferryd
// and the plan of a migration. All need CAP_NET_ADMIN.
//
// Each finding is an object that is appended to `differences`:
//
//   text     what is wrong: a sentence without a capital letter and a full stop
//   action   a command or advice, or ""
//   fault    true if something doesn't work; false if it only may not
//   guess    present if network_check() can find out whether it works
#pragma once

#include "host/networks/network.h"

enum network_health {
    NETWORK_WORKS,
    NETWORK_BLOCKED, // guests wouldn't reach each other or DHCP
    NETWORK_DOWN,    // its links or rules are missing, so nothing was tried
};
enum network_locking { NETWORK_LOCK_TRY, NETWORK_LOCK_WAIT };

// Compares the network with its wanted state. If it is up, also sends packets the way of a guest's
// (network_probe.h). Changes nothing. Returns an enum network_health, or -errno with a message:
// -EAGAIN with NETWORK_LOCK_TRY, if another process changes a network.
int network_check(const char *name, enum network_locking locking, json_t *differences,
                  struct error *err);
// Sets the network up as a machine's start would. Returns 0 or -errno with a message.
int network_repair(const char *name, struct error *err);
// Whether a firewall that ferry doesn't open may drop the network's packets. The network needn't
// exist on this host. Starts no program.
bool network_check_has_foreign_firewall(const struct network *network);
// Compares each network that is up or has machines, and adds "network" to its findings. With a
// `machine`, its name or UUID, only the networks of that machine count, and the packets of its
// NICs that were dropped in the last minute are reported, too.
void network_check_all(const char *machine, json_t *differences);
// Returns the MTU that the network's guests get, or 0 if the network isn't up.
unsigned network_find_mtu(const char *name);
// Returns the first fault, or NULL.
const json_t *network_check_find_fault(const json_t *differences);
// Writes a finding with its action as one line, and returns `out`.
const char *network_check_format(const json_t *difference, char *out, size_t size);
