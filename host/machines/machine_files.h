// Opens all files of a machine by name, before the machine starts.
#pragma once

#include "host/machines/machine_trial.h"
#include "host/networks/network.h"
#include "vmm/machine.h"

// Creates the disk images that are missing, and grows those that are smaller than their
// configuration says. Afterwards the configuration has no sizes, and a base only where the image
// needs it. Don't call this for a restored or incoming machine. `create` has one bit for each disk;
// without its bit, a missing image stays missing. Returns one bit for each disk that was created,
// or -errno with a message. `marks` is as for block_create(), and false in a cluster.
int machine_files_create_disks(struct machine_config *config, unsigned create, bool marks,
                               struct error *err);
// Removes the disks that machine_files_create_disks() has created, after a start that failed.
void machine_files_undo_disks(const struct machine_config *config, unsigned created);
// Returns -EADDRINUSE with a message if another machine has one of the MAC addresses in a named
// network. Don't call this for an incoming machine, whose source may still be using the addresses.
int machine_files_check_macs(const struct machine_config *config, struct error *err);
// The same for one NIC.
int machine_files_check_nic(const struct machine_config *config, unsigned index, struct error *err);
// Checks what machine_files_open() will need from this host: KVM, firmware, disks, networks,
// folders, libslirp and virtiofsd. For callers that are about to start a long download. Returns 0
// or -errno with a message.
int machine_files_check_host(const struct machine_config *config, struct error *err);
// The same for the disks, networks and shared folders alone.
int machine_files_check_devices(const struct machine_config *config, struct error *err);

// How a start opens a machine's files, and what it takes immediately.
struct machine_opening {
    const char *machine_path; // the machine's directory in the runtime directory
    // Lock the disks now. Otherwise another process may still use them for a while, and shared
    // folders are refused, because their state can't be taken over from another process.
    bool locks;
    bool at_once;        // the host's ports must be free now
    bool without_images; // the kernel, the initrd or the firmware come with the machine's state
    bool without_ports;  // the guest won't run, and other machines may be using its ports
    // Take nothing (machine_trial.h). Devices that can't be tried are removed from the
    // configuration.
    struct machine_trial *trial;
};
// Opens /dev/kvm and all files of the configuration, and starts the helpers of its devices. On
// failure, the message names the reason, and no file stays open.
int machine_files_open(struct machine_files *files, struct machine_config *config,
                       const struct machine_opening *how, struct error *err);

// Returns -EPERM if a disk of an unmanaged machine has an epoch file, because the disk then belongs
// to a cluster.
int machine_files_check_unmanaged(const struct machine_config *config, struct error *err);
// Opens the files of one disk, with or without a lock on its image. On failure nothing stays open.
int machine_files_open_disk(const struct disk_config *disk, bool lock, struct block_files *files,
                            struct error *err);
// Opens what one network needs and fills net->queues entries of `fds`. On failure nothing stays
// open. With `at_once` the host's ports must be free now; otherwise another machine may still use
// them.
int machine_files_open_net(const struct net_config *net, const char *machine_path, bool at_once,
                           int fds[MACHINE_NET_QUEUES_LIMIT], struct error *err);
// Call this after machine_files_open_net(), with fds[0] as `fd`. Connects the NIC to its named
// network, if any, and fills `facts`.
int machine_files_attach_net(const struct machine_config *config, unsigned index, int fd,
                             struct net_facts *facts, struct error *err);
// Returns the addresses that the NIC with this index has, or would get, if it is connected as
// `net` says. Changes nothing.
struct net_addressing machine_files_find_addressing(const struct machine_config *config,
                                                    unsigned index, const struct net_config *net);
// Returns the MTU that a NIC has or would get on this host, or 0 if the NIC has none.
unsigned machine_files_find_mtu(const struct net_config *net);
// Whether this NIC's network on this host supports published ports.
bool machine_files_can_publish(const struct net_config *net);
// Describes the NIC with this index to its named network. The result borrows from `config`.
struct network_nic machine_files_describe_nic(const struct machine_config *config, unsigned index);
