// Lets a network's packets pass the firewall that the host has already.
//
// A packet must pass all tables, so ferry's own rules can't overrule another program's. For Docker,
// ufw and firewalld, ferry therefore lets that firewall accept the packets of the network's bridge.
// Those openings are wide, and the network's own rules then keep the guests away from what the
// firewall has protected (network_rules.c). Any other firewall is only reported.
//
// The caller holds the lock of all networks. Functions return 0, or -errno with a message.
#pragma once

#include "host/networks/network.h"

// What a network's own rules must protect, because of its openings.
struct network_shields {
    bool containers; // the bridges of other programs
    bool host;       // the host's ports
};
struct network_shields network_firewall_find_shields(const struct network *network);

// Returns whether an opening is missing. Reports that, and the chains of other firewalls that may
// drop the network's packets (network_report()).
bool network_firewall_compare(const struct network *network, json_t *differences);
// Writes which foreign chains see the packets at a hook, "input" or "forward", and what to add
// there. Returns false if there is none.
bool network_firewall_name_suspects(const struct network *network, const char *hook, char *out,
                                    size_t size);
// Makes the missing openings. The network's own rules must exist.
int network_firewall_open(const struct network *network, struct error *err);
// Takes all openings back.
int network_firewall_close(const struct network *network, struct error *err);
