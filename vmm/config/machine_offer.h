// A machine as an origin that isn't trusted describes it: the guest's hardware, and claims about a
// host (docs/internals/gate.md).
#pragma once

#include "vmm/config/guest_hardware.h"

// A text that the other side has chosen, or NULL. It is a struct so that no function takes it for a
// path or a name. Use it only to search among what this host or its user has allowed, and in
// messages. tests/repo/gate.sh lists the files that may do so.
struct claim {
    char *unchecked;
};

struct offered_disk {
    struct claim path, base;
    struct disk_identity identity; // is only compared with copies of the same machine's disks
    // These claims name nothing of the host.
    bool is_qcow2;
    uint64_t size;
    enum block_cache cache;
    struct rate_limits limits;
};

struct offered_nic {
    enum net_kind kind;
    bool listens;
    struct claim interface, forwards, allow;
    struct nic_rules claimed_rules;
    struct rate_limits limits;
};

struct machine_offer {
    struct guest_hardware hardware;
    struct uuid uuid;
    struct machine_lineage lineage;
    struct claim name, kernel, initrd, firmware_vars, vsock;
    struct offered_disk disks[MACHINE_DISKS_LIMIT]; // in the order of `hardware`
    struct offered_nic nics[MACHINE_NETS_LIMIT];
    bool has_shares;
    bool has_host_settings; // the gate has dropped some: see machine_offer_list_dropped()
    config_members dropped; // the members that say more than their defaults, and have no place here
};

#define auto_offer __attribute__((cleanup(machine_offer_free)))

// Functions return 0 or -errno with a message.

// Reads a configuration. An unknown member is refused, because it may be a device of a newer
// version. Streams and processes must describe a whole machine, and the others may do so as the
// records of a cluster do. Free `offer` also after a failure.
int machine_offer_read(struct machine_offer *offer, const json_t *config_json,
                       enum config_origin origin, struct error *err);
void machine_offer_free(struct machine_offer *offer);

// Gives the hardware and the identities to a new `config`. Its name, paths and interfaces are
// empty, so machine_config_check() refuses it until the host has added its part (vmm/grants.h).
int machine_offer_describe(const struct machine_offer *offer, struct machine_config *config,
                           struct error *err);

// Finds the part of a NIC's claims that a tenant could choose, and that any host may therefore
// grant: the network "user" without ports, or a named network in which the NIC is no router.
// `net` borrows its strings from the offer. Returns false if there is no such part.
bool machine_offer_plain_nic(const struct machine_offer *offer, unsigned index,
                             struct net_config *net);
// Whether that part is all that the NIC claims. The port of `ferry ssh` doesn't count.
bool machine_offer_nic_is_plain(const struct machine_offer *offer, unsigned index);
// Whether a NIC of this host's records is connected as the offered NIC claims to be.
bool machine_offer_nic_is(const struct machine_offer *offer, unsigned index,
                          const struct net_config *net);
// Writes a NIC's claims as a value of --net, for a message, and returns `out`.
const char *machine_offer_format_nic(const struct machine_offer *offer, unsigned index, char *out,
                                     size_t size);

// Replaces the claims by what a trusted record says about the running machine. -EPERM if the offer
// is of another machine, or has other sizes or devices.
int machine_offer_confirm(struct machine_offer *offer, const struct machine_config *record,
                          struct error *err);

// Lists, for a message, the settings of `config` that an offer has no place for. Returns whether
// there are any.
enum { MACHINE_OFFER_DROPPED_SIZE = 120 };
bool machine_offer_list_dropped(const struct machine_config *config,
                                char out[MACHINE_OFFER_DROPPED_SIZE]);
// Whether the source's disk with the same number has the base of `disk`, or its path if there is no
// base.
bool machine_offer_has_file(const struct machine_offer *offer, const struct disk_config *disk);
