// Adds and removes devices while the machine runs. Main thread only.
//
// During a migration or snapshot, and after the machine stops, every change is refused. A removed
// device's memory is freed only when it is no longer in use: no vCPU runs its handlers, its
// doorbells, vectors and address ranges are released, its thread has exited, and its disk is
// unlocked.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/block/block_backend.h"
#include "vmm/machine.h"

enum { MACHINE_ID_SIZE = 24 };

struct device;

// Returns 0 if the machine's hardware may be changed now, else -EBUSY with only the reason.
int machine_may_change(const struct machine *machine, struct error *err);
// The same, with a complete message for a change of devices.
int machine_devices_may_change(const struct machine *machine, struct error *err);
// Adds a disk and notifies the guest. `disk` has the form of an element of "disks". `files` are its
// open files; this call locks the image. `connected` is the connected backend of an NBD disk, so
// that this call does not wait for the server; NULL for files. `epoch_fd` is the disk's epoch file
// (vmm/disks/disk_epoch.h), or -1: a managed machine needs it for each disk that it writes to, and
// claims the disk for its epoch. On success the machine owns the descriptors and the backend.
int machine_add_disk(struct machine *machine, json_t *disk, struct block_files *files,
                     struct block_backend *connected, int epoch_fd, char id[MACHINE_ID_SIZE],
                     struct error *err);
// Does the same for a network, with one descriptor for each queue pair.
int machine_add_net(struct machine *machine, json_t *net, const int *fds, unsigned fd_count,
                    const struct net_facts *facts, char id[MACHINE_ID_SIZE], struct error *err);
// Requests that the guest release a disk or network. When it has done so, "device-removed" follows.
// With `force`, removes the device immediately, which may cause errors in the guest. *gone returns
// whether it was removed.
int machine_remove_device(struct machine *machine, const char *id, bool force, bool *gone,
                          struct error *err);
// Grows a disk's image and notifies the guest. If *size is 0, only reads the current size. *size
// returns the new size.
int machine_resize_disk(struct machine *machine, const char *id, uint64_t *size, struct error *err);
// Checks that a disk of `current` bytes may grow to `size` bytes, whether or not its machine is
// running. Returns 0, or -ENOTSUP or -EINVAL with a message.
int machine_check_disk_growth(const struct disk_config *disk, bool is_file, uint64_t current,
                              uint64_t size, struct error *err);
// Calls block_nbd_ping() for a disk of an NBD server. Returns 0, or -ENODEV with a message.
int machine_ping_disk(struct machine *machine, const char *id, uint64_t *answers,
                      struct error *err);
// Takes ownership of O_PATH descriptors of the backing files of the qcow2 disk with this index,
// which was just added. They show the machine whether such a file is deleted. Unused ones are -1.
void machine_watch_backing(struct machine *machine, unsigned index,
                           const int fds[DISK_BACKING_LIMIT]);
// Returns a list with the size of each disk, in the order of the configuration. Read-only disks
// have 0. The caller releases it.
json_t *machine_disk_sizes(const struct machine *machine);
// Changes the limits of a disk or network that the object contains, also in the configuration. *now
// returns all limits that apply afterwards.
int machine_set_limits(struct machine *machine, const char *id, const json_t *limits, json_t **now,
                       struct error *err);
// Connects or disconnects a network's cable, as the guest sees it. The state survives resets and
// migrations.
int machine_set_link(struct machine *machine, const char *id, bool up, struct error *err);
// Returns a new array with one object for each device on the PCI bus, or NULL if memory is
// exhausted.
json_t *machine_list_devices(struct machine *machine);
// Adds whether the device is connected, and why not, if it needs a connection.
void machine_add_connection(struct machine *machine, struct device *device, json_t *object);
// Returns the IDs of disks and shared folders whose servers have exited. For networks this is no
// fault: a peer may come later.
json_t *machine_list_lost(struct machine *machine);
// Returns -EBUSY with a message if a disk's file has made no progress for 30 s. This is for
// snapshots and migrations, which shouldn't fail because of one long flush.
int machine_check_storage(struct machine *machine, struct error *err);
// Waits for each stalled file to make progress, and returns -EBUSY with a message once one counts
// as hanging. Call it before a halt, which can't be abandoned and blocks the main thread.
int machine_await_storage(struct machine *machine, struct error *err);
// While this is set, a guest that panics or reboots only stops its vCPUs.
void machine_set_dumping(struct machine *machine, bool is_dumping);
// Lists the disks that are failing or hanging, with the causes, in the `size` bytes of `text`.
// Writes "" if there are none. Never waits for an I/O thread.
void machine_describe_disk_problems(struct machine *machine, char *text, size_t size);
// Returns the configuration, and for shared folders that are lost, why: a new object.
json_t *machine_describe(struct machine *machine);
