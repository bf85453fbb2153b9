// What the records say about the cluster's networks (docs/internals/networks.md).
//
// A machine's `addresses` is a JSON object with a member "NETWORK/MAC" for each of its NICs in
// such a network. The value is the IP address that the cluster has chosen, or "" if the NIC needs
// none. The addresses are no part of the configuration, so a copy of a configuration gets different
// addresses.
//
// A host reports two facts: "tunnel", with its "address" and its public "key" for WireGuard, and
// "cluster_nets", with the "id" of each network and the "problem" for which the host refuses it.
#pragma once

#include "cluster/records/view.h"

enum { NETWORKS_KEY_SIZE = 40 };

// Returns a new array of a machine's NICs in any named network: first those of its configuration,
// then those of its next start. Each has "network", "id", "mac", its struct nic_rules, and the
// "name" and "uuid" of the machine. Returns NULL with a message if a NIC is invalid.
json_t *networks_described_nics(const char *uuid, const struct machine_record *machine,
                                struct error *err);
// Like networks_described_nics(), but only for the cluster's networks, and each NIC has its
// address as "ip". With `is_brief`, a NIC that is in both configurations is listed once. Returns
// NULL if the machine has no addresses.
json_t *networks_nics(const struct machine_entry *entry, bool is_brief);
// Like networks_nics(), for all machines in one network. Returns NULL if out of memory.
json_t *networks_nics_in(const struct record_view *view, const char *network, bool is_brief);
// Writes a NIC's key in `addresses`, "NETWORK/MAC", and returns `out`.
const char *networks_key_of(const json_t *nic, char out[NETWORKS_KEY_SIZE]);
// Returns a host's facts as a new object, or NULL.
json_t *networks_facts_of(const struct host_entry *host);
