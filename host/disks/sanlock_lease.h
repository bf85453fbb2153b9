// Leases on shared storage, by sanlock (Disk Paxos). They say which host may write to a disk, and
// need nothing but the storage itself.
//
// A directory or volume group whose disks have such leases contains `ferry-lockspace`: a file or
// volume with sanlock's lockspace, in which each host has a number, and with a lease for changes of
// the pool. The lease of a disk is in DISK.epoch, after the disk's epoch (vmm/disks/disk_epoch.h).
//
// A lease belongs to the process that has called sanlock_lease_register(). When the host can no
// longer renew its membership, sanlock's daemon kills that process. If even that fails, or if the
// daemon itself has died, the host's watchdog resets the host. Only then does another host get the
// lease. A host without a watchdog can't guarantee this last step.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

#define SANLOCK_LOCKSPACE    "ferry-lockspace"
#define SANLOCK_LEASE_OFFSET (UINT64_C(8) << 20)  // the offset of the lease in its file
#define SANLOCK_LEASE_SIZE   (UINT64_C(16) << 20) // the size of the whole file

// Whether the directory of the disk at `path` contains a lockspace.
bool sanlock_protects(const char *path);
// Makes this host a member of the lockspace in this directory, if it isn't yet. That takes half a
// minute. Returns 0, -EINPROGRESS if it isn't done after a minute, or another -errno.
int sanlock_join(const char *directory, const char *host, struct error *err);
// Registers this process. Returns the socket with which the other functions take leases for it. The
// process is killed, and its leases are free, when the last copy of the socket is closed.
int sanlock_lease_register(struct error *err);
// Formats the lease in `file`. `name` is only for display.
int sanlock_lease_format(const char *file, const char *name, struct error *err);
// Takes a lease. Returns -EAGAIN if another process or host has it. If that host is dead, the error
// persists until sanlock considers the host dead: 60 s and eight I/O timeouts of its lockspace.
int sanlock_lease_take(int socket, const char *file, struct error *err);
int sanlock_lease_drop(int socket, const char *file);
