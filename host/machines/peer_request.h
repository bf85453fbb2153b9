// Decides what a host gives to a machine that `virsh migrate` brings. Its source has no login here,
// so the source's request only yields the guest's hardware, and claims (docs/internals/gate.md).
#pragma once

#include "vmm/config/machine_offer.h"

// Initialize with {0}.
struct peer_request {
    // The guest's hardware now and at the next start, with the settings that this host grants.
    // Disks have no paths.
    struct machine_config requested, next_start;

    char dropped[MACHINE_OFFER_DROPPED_SIZE]; // the settings that the machine loses, or ""
};

// In a network that one of libvirt's clients has made on this host, NICs have no filter by
// default, and so a NIC that arrives needs none either. This member of the network's notes says
// so.
#define NETWORK_NOTE_OF_LIBVIRT "of_libvirt"
bool peer_request_is_libvirts_network(const char *name);

void peer_request_free(struct peer_request *request);

// Reads the source's two configurations, of which `next_start` may be NULL, and adds the NICs that
// the machine gets to `devices`. A machine that this host has saved as `name` gets its settings and
// devices back. Returns 0, or -errno with a message: -EPERM if the guest needs more.
int peer_request_admit(struct peer_request *request, const json_t *config_json,
                       const json_t *next_start, const char *runtime_dir, const char *name,
                       struct machine_config *devices, struct error *err);
