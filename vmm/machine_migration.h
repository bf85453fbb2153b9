// Functions that only migrations and snapshots use, in addition to vmm/machine.h. Main thread,
// unless a comment says otherwise.
#pragma once

#include "base/error.h"
#include "devices/block/block_changes.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/dirty_log.h"
#include "vmm/machine.h"

// Like machine_create(), but loads no images: RAM and state come from another host or a file. The
// images are used only for a reset, and their descriptors may be set later. The vCPUs get `cpuid`,
// after a check whether this host supports it. If it is NULL, the configuration's CPU model
// applies.
int machine_create_incoming(struct machine **machine, const struct machine_config *config,
                            const struct cpuid_table *cpuid, struct machine_files *files,
                            uv_loop_t *loop, struct console_hub *hub,
                            const struct machine_listener *listener, struct error *err);

// Marks a migration or snapshot as in progress, so that resets are refused. Calls nest.
void machine_hold(struct machine *machine, bool on);
bool machine_is_held(const struct machine *machine);

// Halts the machine without an event: vCPUs parked, I/O drained. Until machine_unfreeze(), no other
// caller can resume it. *was_running returns whether it was running. The guest's pending requests
// are served first, so this may reset the machine, or stop it and return -EBUSY.
int machine_freeze(struct machine *machine, bool *was_running, struct error *err);
void machine_unfreeze(struct machine *machine, bool resume);
// Marks the current freeze as brief. If the machine was running, machine_is_frozen_briefly()
// returns true until the freeze ends, for at most one second.
void machine_expect_brief_freeze(struct machine *machine);
bool machine_is_frozen_briefly(const struct machine *machine);
// Keeps the vCPUs parked until machine_unfreeze_vcpus(), without changing the machine's state or
// waiting for its devices, whose storage may be full or hung. Returns 0 or -EBUSY with a message.
int machine_freeze_vcpus(struct machine *machine, struct error *err);
void machine_unfreeze_vcpus(struct machine *machine);
// Stops the machine for good, because it runs on the target now.
void machine_migrated(struct machine *machine);

// Flushes all writes of the guest to stable storage and unlocks the disks. The machine is halted.
int machine_disks_release(struct machine *machine, struct error *err);
// Locks all disks again, or none on failure. -EAGAIN names the process that holds a lock. A managed
// machine also needs a valid lease and checks the epoch files: -ESTALE if a later owner has used a
// disk.
int machine_disks_acquire(struct machine *machine, struct error *err);

// Makes a disk's completed writes durable, even while the guest runs. Never flush the disk's
// descriptor instead: the guest would miss the error. Any thread, while the machine is held.
int machine_disk_sync(struct machine *machine, unsigned index, struct error *err);
// As virtio_blk_track_cache() and virtio_device_oldest_request(). Any thread, while the machine is
// held.
void machine_disk_track_cache(struct machine *machine, unsigned index,
                              struct block_changes *changes, uint64_t bytes_per_second);
uint64_t machine_disk_oldest_request(struct machine *machine, unsigned index);

// Locks the file of a writable qcow2 disk and starts its server, or stops the server and unlocks
// the file. Does nothing for other disks. Any thread, while the guest doesn't run.
int machine_disk_open_server(struct machine *machine, unsigned index, bool open, struct error *err);

// ---- comparing the disks of both sides of a migration (docs/internals/migration.md) ----

enum {
    DISK_RANGE_LENGTH = 1 << 20, // maximum
    DISK_SAMPLE_RANGES = 64,     // number of ranges in a sample
};
struct disk_range {
    uint64_t offset;
    uint32_t length;
};

// Puts a probe lock on each disk that is a file or device on this host, for the other side to
// check. A disk without a probe lock gets 0.
void machine_disks_set_probes(struct machine *machine, uint64_t probes[MACHINE_DISKS_LIMIT]);
void machine_disks_unmark(struct machine *machine);
// If the disk has the source's probe lock, adds a probe lock that replies to it. Returns whether it
// has done so.
bool machine_disk_reply_to_probe(struct machine *machine, unsigned index, uint64_t probe);
// Whether the target has replied, which proves that it has this very file open.
bool machine_disk_has_reply(struct machine *machine, unsigned index, uint64_t probe);
// Whether a disk is a regular file. Its probe lock is then visible to every host that has it open.
bool machine_disk_is_regular(struct machine *machine, unsigned index);
// The size of a disk in bytes, as the guest sees it.
uint64_t machine_disk_size(struct machine *machine, unsigned index);
// Computes the CRC-32C of each range, as the storage has it now.
int machine_disk_checksums(struct machine *machine, unsigned index, const struct disk_range *ranges,
                           unsigned count, uint32_t *sums, struct error *err);
// Chooses ranges that distinguish a disk from a copy of it: some spread over the disk, and those
// that the guest wrote last. Returns their number. The machine is halted.
unsigned machine_disk_sample(struct machine *machine, unsigned index,
                             struct disk_range ranges[DISK_SAMPLE_RANGES]);
// Records the sample's ranges as written by this host, for the next migration. Call it before the
// machine runs.
void machine_disk_take_sample(struct machine *machine, unsigned index,
                              const struct disk_range *ranges, unsigned count);

// ---- copying disks to the other side of a migration (migrate/disk_sender.h) ----

// Whether the disk is in files of this host that can be read while the guest writes.
bool machine_disk_can_be_copied(struct machine *machine, unsigned index);
// Fails with -ESTALE and a message if the disk's file is shorter than the disk, or if its base
// image was written to. A copy would otherwise make the damage permanent.
int machine_disk_check_intact(struct machine *machine, unsigned index, struct error *err);
// Marks everything in `changes` that the guest writes from now on; NULL ends that. The guest can
// add only so many marked bytes per second; 0: no limit. Such a disk stays on this host, so
// machine_disks_release() doesn't flush it.
void machine_disk_track(struct machine *machine, unsigned index, struct block_changes *changes,
                        uint64_t bytes_per_second);
// Marks what the disk has. Holes don't count. Any thread, while the machine is held.
void machine_disk_mark_data(struct machine *machine, unsigned index, struct block_changes *changes);
// Skips the holes from *offset on, and returns the length of the data there, or 0 if there is none
// before `end`. Any thread, while the machine is held.
uint64_t machine_disk_find_data(struct machine *machine, unsigned index, uint64_t *offset,
                                uint64_t end);
// How many bytes of the disk are no holes.
uint64_t machine_disk_data(struct machine *machine, unsigned index);
// Reads a part of the disk that starts at a page. `buffer` starts at a page too, and has whole
// pages. Any thread, while the machine is held. 0 or -errno with a message.
int machine_disk_read(struct machine *machine, unsigned index, uint8_t *buffer, size_t length,
                      uint64_t offset, struct error *err);

// These two fill an incoming qcow2 disk through its server, as block_nbd_write() and
// block_nbd_flush() do. Any thread. They return 0 or -errno.
int machine_disk_write(struct machine *machine, unsigned index, const uint8_t *buffer,
                       uint64_t length, uint64_t offset);
int machine_disk_flush_writes(struct machine *machine, unsigned index);

// Reads a part of a disk's file that starts at a page, into whole pages: the file may be open for
// direct I/O. It can end within the last page. Returns 0 or -errno.
int machine_file_read(int fd, uint8_t *buffer, size_t length, uint64_t offset);
// Finds a file that the machine writes to, by its path in the configuration. Returns the machine's
// descriptor, or -1. That of a qcow2 disk only identifies the file. *disk returns the disk whose
// image it is, else -1, and *map_fd the map of an overlay, else -1. Main thread.
int machine_find_file(const struct machine *machine, const char *path, int *disk, int *map_fd);

// In a cluster, the epoch files say that the copies of these disks (one bit for each) are complete,
// and that the record decides which of them counts. Both sides call it before the source can give
// the machine up. The target also stores the UEFI variables. 0 or -errno with a message.
int machine_disks_complete(struct machine *machine, unsigned disks, struct error *err);
// They say that the disks of this host are old copies, because the machine runs on the target.
void machine_disks_disown(struct machine *machine, unsigned disks);
// Whether the disk is one of those. `st` then returns the status of its file, or zeroes.
bool machine_disk_is_disowned(const struct machine *machine, unsigned index, struct stat *st);

// Returns the size of a disk and the time of its last change. Fails if its files are missing
// something that the guest has written. `flush` makes them durable first. The machine is halted.
int machine_disk_fingerprint(struct machine *machine, unsigned index, bool flush, uint64_t *size,
                             uint64_t *changed_ns, struct error *err);
// The same for a descriptor. Returns 0 or -errno. The time is 0 for a block device, which has none.
int machine_file_fingerprint(int fd, uint64_t *size, uint64_t *changed_ns);

// Gives the machine a new generation ID, so that the guest draws new random numbers
// (devices/generation_id.h). Needed after loading a snapshot, because other machines may be loaded
// from it too.
int machine_renew_generation(struct machine *machine, struct error *err);

// Runs a machine after its RAM and state were loaded. If `running` is false, it stays paused.
int machine_start_loaded(struct machine *machine, bool running, struct error *err);
// The host's figures, for host_memory_fill(). Any thread may use them until the next function.
struct host_memory *machine_host_memory(struct machine *machine);
// Call it once, when the machine has started. With `loads_file`, RAM that is mapped from a snapshot
// is loaded in the background (vmm/ram_loader.h). Otherwise it stays shared with other clones.
void machine_memory_end_filling(struct machine *machine, bool loads_file);
// After a migration: asks the guest to announce its addresses to the network, and announces them
// for the guest several times within a second.
void machine_announce(struct machine *machine);
// Cancels the remaining announcements, which would misdirect traffic once the machine has left.
void machine_announce_stop(struct machine *machine);
// Call it once, after machine_start_loaded(). Takes the link of each NIC down for a few seconds if
// the NIC's network has other addresses than the guest knows. machine_announce() includes this.
void machine_renew_addresses(struct machine *machine);

// Marks the machine as in doubt: the source does not know whether the target runs it. A resume then
// needs `force`.
void machine_set_doubt(struct machine *machine, bool in_doubt);
bool machine_is_in_doubt(const struct machine *machine);

// Both are constant while the machine exists. Any thread may call these.
const struct kvm *machine_kvm(const struct machine *machine);
const struct cpuid_table *machine_cpuid(const struct machine *machine);
// Returns the descriptor of the kernel (0), the initrd (1) or a disk's read-only file (2 + its
// index), which is its base image if it has one. The machine owns it. Returns -1 if there is none.
int machine_image_fd(const struct machine *machine, unsigned index);

// The MAC address of network `index`: the configured one, or one derived from the machine's name.
void machine_net_mac(const struct machine_config *config, unsigned index, uint8_t mac[6]);

// The CPU time that each of the busiest writing vCPUs used since the last call, or since
// machine_hold(): thousandths of a CPU, at least 1. Any thread.
unsigned machine_writers_share(struct machine *machine);

// Keeps those vCPUs out of the guest for `thousandths` of the time, so that a migration can keep up
// with their writes. 0 ends this. Any thread.
void machine_throttle(struct machine *machine, unsigned thousandths);
#include <sys/stat.h>
