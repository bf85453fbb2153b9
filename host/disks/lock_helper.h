// Disk lock helpers keep a former owner from writing to disks that have no epoch file next to them,
// such as block devices. They are the second barrier, after the machine deadline.
//
// A managed machine claims each disk that it writes to for its epoch (vmm/disks/disk_epoch.h). For
// an image file, it does so in the file IMAGE.epoch. For other disks it asks a lock helper: a small
// separate process outside the machine's sandbox, which talks to the storage. There is one lock
// helper for each disk. It is started before the machine enters its sandbox, so such a disk can't
// be added to a running machine. The helper's socket replaces the epoch file's descriptor, so a
// start, a migration and a lost lease work in the same way with an epoch file and with a helper.
//
//   machine -> helper   claim {uuid, epoch, most, create}   before the first I/O
//   helper -> machine   0, or an error
//   machine -> helper   release                             paused for a migration, or lease lost
//   (socket closed)    release, once the last I/O has finished
//
// The only struct lock_helper_kind is for sanlock, but tests substitute one that needs no
// sanlock daemon. **A lock helper must be fail-safe**: if it dies, hangs or loses its lock, the
// machine must not be able to write to a disk that the next owner already has. Each kind says in a
// comment why that holds.
//
// A Ceph image needs no separate lock helper: the helper that serves the image also locks it
// (vmm/helpers/helper_rbd.c).
#pragma once

#include <limits.h>
#include <stdbool.h>

#include "base/error.h"
#include "base/sandbox/helper_process.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/machine.h"

// The disk of one lock helper.
struct lock_helper {
    const char *path; // as in the machine's configuration
    void *state;      // private data of the kind
    // A descriptor that prepare() has opened for the lock helper, or -1. In the lock helper's
    // process it has another number, and no other descriptor is inherited.
    int fd;
};

struct lock_helper_kind {
    const struct helper_kind *helper; // the helper process; its `run` must be lock_helper_run()
    // Whether this kind of lock helper is responsible for the disk.
    bool (*serves)(const struct disk_config *disk);
    // Runs before the lock helper's process exists, and sets `fd` for it. Returns 0
    // or -errno with a message, which prevents the machine's start.
    int (*prepare)(struct lock_helper *helper, struct error *err);

    // The following callbacks run in the lock helper's process. They may block, but only for a
    // limited time: the machine repeats its request until it gets an answer.
    //
    // Implements disk_epoch_claim(), with the same errors. -EAGAIN: another owner still has the
    // disk. Also called when the machine has the disk already, perhaps with a larger epoch.
    int (*claim)(struct lock_helper *helper, const struct lock_helper_request *request,
                 struct error *err);
    // Releases the disk for other owners. No I/O is still in flight. Also called after a claim
    // that has failed, to undo what it has done.
    void (*release)(struct lock_helper *helper);
};

// Opens the epoch file of a disk, or starts its lock helper. `image_fd` is the open disk. `create`
// as for disk_epoch_open(). `is_added`: the machine is already running, in another process. Returns
// the descriptor for disk_epoch_claim(), or -errno with a message, for example if a managed machine
// can't write to such a disk.
int lock_helper_open(const struct disk_config *disk, int image_fd, bool create, bool is_added,
                     struct error *err);
// For a trial start: opens the epoch file as lock_helper_open() does, and closes it. With `is_new`,
// the file may be missing. Starts no lock helper.
int lock_helper_try(const struct disk_config *disk, bool is_new, struct error *err);
// Fails if a disk of this kind can't be added to a running machine that a cluster manages.
int lock_helper_check_added(const struct disk_config *disk, struct error *err);
// Calls lock_helper_open() for all writable disks of a managed machine that is about to start, and
// fills files->epoch_fds. `new_disks` has one bit for each disk that may be missing an epoch file.
int lock_helpers_open(const struct machine_config *config, unsigned new_disks,
                      struct machine_files *files, struct error *err);

// Writes the path of the epoch file for a block device that only this host can reach. The file is
// in this host's data directory, as epochs/dev.group.volume.epoch. The result omits ".epoch".
int lock_helper_name_local(const char *disk, char path[PATH_MAX], struct error *err);
// The main function of every lock helper process: serves the machine's claims and releases.
int lock_helper_run(void *arguments, struct error *err);
// Waits for the last I/O of a machine that has stopped, or has removed the disk. The kernel keeps
// the machine's lock on a file or device until then, even after SIGKILL.
void lock_helper_await_last_io(const char *path);

extern const struct lock_helper_kind lock_helper_sanlock;
// Whether this writable disk is claimed through a lock helper instead of an epoch file.
bool lock_helper_is_needed(const struct disk_config *disk);
