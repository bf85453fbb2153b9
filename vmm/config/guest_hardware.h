// What a guest sees of its machine, and the gate through which it comes from outside
// (docs/internals/gate.md).
//
// Machines' processes, snapshots, migration sources and other clusters supply only this type. It
// has no member for a path, a port, a name, a limit or a policy of the host. Those are in struct
// machine_config, which comes from the host's own records or from its user.
#pragma once

#include "vmm/config/machine_config.h"

struct guest_disk {
    unsigned number, slot;
    bool read_only;
    uint32_t sector_size;
    char serial[DISK_SERIAL_SIZE];
};

struct guest_nic {
    unsigned number, slot;
    bool has_offloads; // as with a tap
    bool link_down;
    unsigned queues;
    uint8_t mac[6];
};

struct guest_hardware {
    json_t *settings; // private: the members of CONFIG_GUEST_SETTINGS that the configuration has
    config_members given; // which ones these are
    unsigned cpus;
    uint64_t memory; // bytes
    struct boot_size boot_size;
    enum firmware firmware;
    bool balloon, guest_agent;
    bool has_kernel, has_initrd;
    struct guest_disk disks[MACHINE_DISKS_LIMIT];
    unsigned disk_count;
    struct guest_nic nics[MACHINE_NETS_LIMIT];
    unsigned nic_count;
    bool has_net_none;  // the configuration says "none" instead of listing no NICs
    uint32_t vsock_cid; // 0: no such device
};

#define auto_hardware __attribute__((cleanup(guest_hardware_free)))

// The gate. Takes the members of the allow list from a hostile configuration, checks each value,
// and ignores all other members. Returns 0 or -errno with a message. Free `hardware` in either
// case.
int guest_hardware_read(struct guest_hardware *hardware, const json_t *config_json,
                        enum config_origin origin, struct error *err);
// The same for the guest's part of a configuration of this host.
int guest_hardware_of(struct guest_hardware *hardware, const struct machine_config *config,
                      struct error *err);
void guest_hardware_free(struct guest_hardware *hardware);

// Replaces those of the guest's settings in `config` that are among `members`. A setting that
// wasn't given gets its default. Disks, NICs and vsock stay as they are, because the caller has to
// connect each of them. Returns 0 or -errno with a message.
int guest_hardware_apply(const struct guest_hardware *hardware, config_members members,
                         struct machine_config *config, struct error *err);
// Give a device of the host the number, the slot and all else that the guest sees.
void guest_disk_apply(const struct guest_disk *seen, struct disk_config *disk);
void guest_nic_apply(const struct guest_nic *seen, struct net_config *net);
// Returns a new object for guest_hardware_read(), or NULL. It has no vsock device, and no NIC with
// offloads.
json_t *guest_hardware_to_json(const struct guest_hardware *hardware);
