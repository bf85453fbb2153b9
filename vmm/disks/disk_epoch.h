// Records which machine a disk belongs to and under which epoch it was last used, in a small file
// beside the image: IMAGE.epoch. This is the second barrier against two users of one disk. A
// process that has locked the image checks the file before its first read or write. An owner that
// was replaced finds an epoch larger than its own.
//
// The file has two slots of 4096 bytes. They are written alternately and synced, so a power failure
// during a write leaves the other slot intact. A slot has magic "ferryEP1", 16 bytes uuid, u64
// epoch and u32 CRC-32C of these, little-endian. Of the valid slots, the one with the larger epoch
// counts. Epochs that no owner has mark an image as a copy of the machine's disk: 2^64 - 1 as an
// old one, 2^64 - 2 as an incomplete one, 2^64 - 3 as a replica, and multiples of 2^32 as an
// undecided one (docs/internals/leases.md). Such a mark is followed by u64 epoch, the stamp of the
// image (u64 size, mtime and ctime), and a CRC-32C of the slot up to there.
//
// The label at offset 8192 says which disk the image is: "ferryDL1", 16 bytes UUID, u32 branch, u32
// flags (1: ferry created the image, 2: `is_only_copy`, 4: `awaits_base`) and CRC-32C. An old file
// doesn't have the label and what follows a mark. At offset 8228, the members of a `struct
// disk_binding` follow in order, without a checksum.
//
// At offset 8704, "ferryFU1" and a u64 epoch say that a machine without a lease has had the image
// since the slot with that epoch was written.
//
// Block devices and the disks of servers have no such file. A disk lock helper keeps their epoch: a
// process beside the machine (host/disks/lock_helper.h). disk_epoch_claim() and
// disk_epoch_release() take the descriptor of a file as well as the socket of a lock helper.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"
#include "vmm/disks/disk_stamp.h"

// Opens the epoch file beside the image `path`, which is open as `image_fd` (-1: the file is for a
// disk elsewhere, and `path` only says where it is). With `create`, a missing file is created
// durably. Use that only for a machine's first start: later, an image without the file is not the
// machine's. The path may be an empty directory where a file system should be mounted. Block
// devices are refused, because no file can be kept beside them. Returns the descriptor, or -errno
// with a message.
int disk_epoch_open(int image_fd, const char *path, bool create, struct error *err);
// Whether a machine with an epoch has used the image. An empty file says nothing: a start that
// failed has left it.
bool disk_epoch_exists(const char *path);
// Notes durably that a machine without a lease is about to use the image, which is locked. Then
// only a new epoch's boot can claim the disk, and no guest that has used it continues. The epoch
// stays, because only the store gives epochs. Does nothing unless disk_epoch_exists(). Returns 0 or
// -errno with a message.
int disk_epoch_mark_forced(const char *path, struct error *err);
// Whether the image has been used by another machine than this one, or that can't be known.
bool disk_epoch_is_of_another(const char *path, const struct uuid *uuid);

// Reads the epoch under which the machine has used the image last. Returns 0 or -errno with a
// message: -ESTALE if the image has no epoch for this machine or is a copy, and -EIO if its storage
// fails.
int disk_epoch_read(const char *path, const struct uuid *uuid, uint64_t *epoch, struct error *err);

// What a migration has noted about a copy of a disk.
enum disk_copy {
    DISK_COPY_NONE,       // nothing
    DISK_COPY_INCOMPLETE, // its contents are still to come; no epoch can claim it
    // Source and target have the same contents. Only the cluster's record knows which of them has
    // got the machine. A claim ends this, so only that host may try one.
    DISK_COPY_UNDECIDED,
    DISK_COPY_OLD,     // the machine runs elsewhere; no epoch can claim it
    DISK_COPY_REPLICA, // it receives updates from the disk; no epoch can claim it until a failover
};
// Notes that durably, with the caller's epoch, and with the stamp of the image `image_fd`
// (-1: there is none yet). Returns 0 or -errno.
int disk_epoch_mark_copy(int fd, int image_fd, const struct uuid *uuid, enum disk_copy copy,
                         uint64_t epoch);
// Reads the note. It is DISK_COPY_NONE if the image isn't this machine's, or that can't be known.
enum disk_copy disk_epoch_find_copy(const char *path, const struct uuid *uuid);

struct disk_label {
    struct uuid uuid; // of the disk; all zero: there is no valid label
    // Copies on one branch are states of one history, which their epochs put in order. A start from
    // a copy that isn't known to be the newest one starts a branch with a random number.
    uint32_t branch;
    bool made_by_ferry;
    bool is_only_copy; // a replica whose original file was deleted or replaced
    bool awaits_base;  // `is_only_copy` only holds until the original's base image returns
};

// Identifies the file that a replica was last updated from. All zero if that isn't known.
struct disk_binding {
    uint64_t epoch_file; // from the inode number and birth time
    uint64_t image;      // the same for the image, combined with an overlay's map
    uint64_t size;       // in bytes; UINT64_MAX if it was truncated while in use
};

// All that an epoch file says about its image.
struct disk_evidence {
    enum { DISK_EVIDENCE_UNREADABLE, DISK_EVIDENCE_UNCLAIMED, DISK_EVIDENCE_CLAIMED } status;
    struct uuid machine;
    enum disk_copy copy;
    uint64_t epoch;          // of the last claim or mark; 0 for an old mark without an epoch
    enum disk_change change; // of the image since its mark
    struct disk_label label;
};
// Reads the epoch file beside the image `path`. A missing or empty one counts as unclaimed.
void disk_epoch_examine(const char *path, struct disk_evidence *evidence);
// Writes the label durably, clears the binding, and creates the epoch file if necessary. Returns 0
// or -errno with a message.
int disk_epoch_write_label(const char *path, const struct disk_label *label, struct error *err);
struct disk_binding disk_epoch_read_binding(const char *path);
// These write or clear the binding durably, unless that changes nothing. They return 0 or -errno
// with a message.
int disk_epoch_bind(const char *path, struct disk_binding binding, struct error *err);
static inline int disk_epoch_unbind(const char *path, struct error *err)
{
    return disk_epoch_bind(path, (struct disk_binding){0}, err);
}

// Returns the error of disk_epoch_claim() if the image is another machine's, or an old or
// incomplete copy, or if its record is damaged. Otherwise returns 0. Changes nothing.
int disk_epoch_check_owner(const char *path, const struct uuid *uuid, struct error *err);
// Claims a disk whose image is locked. Checks that the disk belongs to the machine and that no
// epoch above `most` has used it (`most` <= `epoch`). Then stores `epoch` on stable storage.
// `create` as above. Returns 0, -ESTALE if a later owner or a forced start has used the disk,
// -EPERM if it belongs to another machine or to none, or another -errno. A lock helper can also
// answer -EAGAIN: the previous owner still has the disk, or the storage is slow. Then try again
// later. The call waits for a lock helper for two seconds at most.
int disk_epoch_claim(int fd, const char *path, const struct uuid *uuid, uint64_t epoch,
                     uint64_t most, bool create, struct error *err);
// Returns the `most` for a claim by a process that has claimed the disk before, for the epoch `own`
// (0: never). That claim may have failed or come too late for another reason. Its epoch is still on
// the disk, and doesn't mean that another owner has used it.
static inline uint64_t disk_epoch_most(uint64_t epoch, uint64_t most, uint64_t own)
{
    return own > most && own <= epoch ? own : most;
}
// Gives the disk up. All I/O has finished, and what was written is durable. Does nothing for an
// epoch file, because there the lock on the image keeps others away. Does not wait for a lock
// helper: the next owner does.
void disk_epoch_release(int fd, const char *path);

// ---- what a machine and a disk lock helper send each other ----

enum lock_helper_action { LOCK_HELPER_CLAIM = 1, LOCK_HELPER_RELEASE };

// A request is one message. Only the newest one counts: a machine that sends another one no longer
// waits for the answer to the one before. Only a claim is answered.
struct lock_helper_request {
    uint64_t id;     // the answer has the same
    uint32_t action; // enum lock_helper_action
    uint32_t create;
    struct uuid uuid;
    uint64_t epoch, most;
};

struct lock_helper_answer {
    uint64_t id;
    struct error error; // its code is 0 if the machine has the disk now
};

// For the lock helper: waits for a request. If several have arrived, the machine waits only for an
// answer to the last. Returns false when the machine's end of the socket is closed.
bool lock_helper_receive(int socket, struct lock_helper_request *request);
