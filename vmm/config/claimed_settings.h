// The host's part of a configuration in a backup (docs/internals/gate.md). It has two kinds of
// settings:
//
//   restrictions   limits, caps, closed ports, and addresses that the guest may not reach. They
//                  always apply.
//   claims         networks, ports, folders, sockets, policies and tuning. They would give the
//                  machine something of the host, so they apply only if the user accepts them.
//
// The paths of disks, kernels and UEFI variables are neither: the restore chooses them.
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "vmm/config/guest_hardware.h"

// The members that a user can accept. A cluster has its own restart policy, and shares no folders.
// The only claim in a CPU model is nested virtualization.
#define CLAIMS_IN_CLUSTER                                                                          \
    (CONFIG_NETS | CONFIG_CPU_MODEL | CONFIG_CPU_TIME | CONFIG_TUNING | CONFIG_FORCE)
#define CLAIMS_ON_HOST (CLAIMS_IN_CLUSTER | CONFIG_SHARES | CONFIG_VSOCK | CONFIG_RESTART)

struct claimed_settings {
    struct machine_config unchecked;
    config_members faulty; // these members can't be read
    unsigned closed_nics;  // how many NICs claimed_settings_add_nic() has left without a network
    uint32_t settled_nics; // a bit for the position of each NIC that has no claim left
};
#define auto_claims __attribute__((cleanup(claimed_settings_free)))

// Reads a hostile configuration. Free `claims` even after a failure.
int claimed_settings_read(struct claimed_settings *claims, const json_t *config_json,
                          struct error *err);
void claimed_settings_free(struct claimed_settings *claims);

// Returns the machine's lineage.
struct machine_lineage claimed_settings_lineage(const struct claimed_settings *claims);
// Returns the identity that the same disk has had, which is only for comparisons, or NULL.
const struct disk_identity *claimed_settings_find_disk(const struct claimed_settings *claims,
                                                       const struct disk_identity *identity);
// Returns the name of the network that a NIC claims, or NULL. Only use it to search.
const char *claimed_settings_network(const struct claimed_settings *claims, unsigned number);

// Gives a disk the limits, the cache mode and the choice about backups that it has had.
void claimed_settings_apply_disk(const struct claimed_settings *claims, struct disk_config *disk);

enum nic_grant {
    NIC_GETS_NOTHING, // a NIC of another kind than "user" becomes one that reaches nothing
    NIC_GETS_NETWORK, // it joins its named network, but is no router
    NIC_GETS_ALL,
};
// Adds a NIC of the guest to `config`, with its restrictions. `asked` is the connection that the
// user has chosen instead of the claimed one, or NULL.
int claimed_settings_add_nic(struct claimed_settings *claims, const struct guest_nic *seen,
                             const struct net_config *asked, enum nic_grant grant,
                             struct machine_config *config, struct error *err);
// Applies the other restrictions, and the members that are `accepted`, except for the NICs.
// `config` must already have the guest's CPU model.
int claimed_settings_apply(const struct claimed_settings *claims, config_members accepted,
                           struct machine_config *config, struct error *err);

// Returns the claims in these members as options of `ferry set`, or "" if there are none. The text
// is complete, and safe to paste into a shell. The caller frees it. NULL without memory.
char *claimed_settings_format(const struct claimed_settings *claims, config_members members);
