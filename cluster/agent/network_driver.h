// Sets up the cluster's networks on this host according to the records. It runs on the agent's
// thread, before the machines' steps, so a machine's networks exist when it starts or arrives.
//
// The kernel and dnsmasq do the work afterwards, so the networks outlive ferryd and the store.
#pragma once

#include "cluster/records/view.h"
#include "host/networks/network_cluster.h"
#include "host/networks/wireguard.h"

// Initialize with zeros.
struct network_driver {
    const char *host;
    uint64_t version;      // network_plans_version() of `plans`
    json_t *plans, *hosts; // from network_plans_make() and network_plans_hosts()
    bool is_partial;       // the plans come from a filtered view
    bool is_pending;       // the plans aren't applied yet, so machines with addresses must wait
    bool has_unused;       // a network that is no longer needed couldn't be removed yet
    uint64_t checked_at;   // when the plans were last compared with the host (CLOCK_BOOTTIME)
    json_t *applied;       // the set of networks whose plans were last applied successfully
    json_t *probes;        // by network, while a foreign firewall exists: what it drops, or ""
    json_t *verdicts;      // the fact "cluster_nets" (cluster/records/networks.h)
    struct network_underlay underlay;
    char key[WIREGUARD_KEY_SIZE]; // "": WireGuard isn't set up
    json_t *peers;                // the peers that are configured in WireGuard
    struct error underlay_fault, wireguard_fault;
};

// Makes the plans if the records have changed. Starts no program, because the caller holds the
// shared view. Returns whether this host needs a network, and therefore all records.
bool network_driver_plan(struct network_driver *driver, const char *host,
                         const struct record_view *view, bool is_filtered);
// Applies the plans. Every few seconds it also restores anything that other programs have removed.
// `view` must have the same networks as in network_driver_plan(). `address` is this host's
// "NAME:PORT". Returns whether the facts may have changed.
bool network_driver_apply(struct network_driver *driver, const struct record_view *view,
                          const char *address);
// Adds the facts about the cluster's networks, and makes "nets" list those that the host accepts.
void network_driver_add_facts(const struct network_driver *driver, json_t *facts);
// Sets `err` if the host refuses a network of this machine.
void network_driver_check_machine(const struct network_driver *driver,
                                  const struct machine_entry *entry, struct error *err);
// Frees the memory. The networks stay.
void network_driver_close(struct network_driver *driver);
