// Adds, changes and removes the devices of a machine that is running on this host.
#pragma once

#include <jansson.h>

#include "base/clock.h"
#include "base/control/control_client.h"
#include "vmm/config/device_edit.h"

#define DEVICE_REMOVE_NS (30 * NSEC_PER_SEC)
// Extends the error of a removal that was saved. Takes the device's ID and the machine's name.
#define DEVICE_REMOVAL_PENDING                                                                     \
    "Meanwhile, %s stays attached until it's released or until '%s' restarts"

// Resolves the paths of new devices, with the folders that the machine shares (host_path.h).
// With `keeps_text`, their links are only recorded. Returns 0 or -errno with a message.
int device_resolve_paths(struct control_client *client, struct machine_config *added,
                         bool keeps_text, struct error *err);
// Checks the disks that a user adds (host/machines/image_check.h), gives them identities, creates
// the missing images, and checks that they can be opened. `config` must have the machine's name.
// Returns the result of machine_files_create_disks(), or -errno with a message: -EPERM if a disk
// belongs to a cluster's machine.
int device_create_disks(const char *runtime_dir, struct machine_config *config, struct error *err);
// Records in the inventory that these disks are attached to the machine. Returns 0 or -errno with a
// message.
int device_record_disks(const char *runtime_dir, const struct machine_config *config,
                        struct error *err);
// These hot-plug the disk or network `index` of `config`, which must have the machine's name. A
// disk's image must exist. `managed` means that a cluster manages the machine, and that its record
// has the disk. They return 0 or -errno with a message.
int device_call_add_disk(struct control_client *client, const struct machine_config *config,
                         unsigned index, bool managed, struct error *err);
int device_call_add_net(struct control_client *client, const struct machine_config *config,
                        unsigned index, struct error *err);
// Grows a running machine's raw, overlay or qcow2 disk to `size` bytes, or rereads the disk's size
// if `size` is 0. `disk` has the running machine's ID. Returns 0 or -errno with a message.
int device_call_resize(struct control_client *client, const struct disk_config *disk, uint64_t size,
                       uint64_t *new_size, struct error *err);
// Asks the guest to release the device, and waits until it has. `force` removes it without asking.
int device_call_remove(struct control_client *client, const char *id, bool force,
                       uint64_t timeout_ns, struct error *err);
// Gives the devices that `config` has got since `before` PCI slots that are also free in the
// running machine. Call this after removing devices, and before adding the new ones.
void device_choose_slots(struct control_client *client, struct machine_config *config,
                         const struct machine_config *before);
// Applies the limits, the link state and the open ports of `edit` to a device of `running`, the
// machine's current configuration. Returns 0 or -errno with a message.
int device_call_edit(struct control_client *client, const struct machine_config *running,
                     const struct device_edit *edit, struct error *err);
// Asks for the size in bytes that the guest sees for a disk. Returns 0 or -errno with a message.
int device_call_measure(struct control_client *client, const char *id, uint64_t *size,
                        struct error *err);
