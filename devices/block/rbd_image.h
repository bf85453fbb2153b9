// An image of a Ceph cluster, and the right to write to it.
//
// The right is Ceph's exclusive lock. Only the client that has it may write, and it keeps the lock
// until it gives it up: other clients of Ceph ask for the lock in vain. The image's metadata say
// whose disk it is, as the file IMAGE.epoch does for other disks (vmm/disks/disk_epoch.h). The key
// is "ferry.owner" and the value "UUID EPOCH CLIENT". It is read and written only under the lock.
//
// **Why an owner that was replaced can't write.** Its client may hang with requests in flight, and
// continue later. So before the lock is taken from a client, Ceph's monitors put the client on
// their blocklist. Each later request of the new owner carries the number of the cluster map that
// has this entry. An OSD that receives one first gets that map, and then refuses the old client. On
// an object that the new owner has not touched yet, a request that was in flight can still take
// effect, as if it had arrived before the takeover. Breaking the lock alone would not be enough:
// the old client could get its lock back when it continues, and there would be two owners.
//
// Data is not cached here: a write that has completed is on the OSDs, and the next owner reads it.
//
// The functions block, with a timeout unless stated otherwise. One thread at a time calls them.
#pragma once

#include <rbd/librbd.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"
#include "devices/block/rbd_address.h"

struct rbd_image {
    struct rbd_address address;
    bool read_only;
    rados_t cluster;
    rados_ioctx_t pool;
    rbd_image_t image;               // NULL if it isn't open
    char header[RBD_NAME_SIZE + 16]; // the object with its lock
    char client[32];                 // this client's name in Ceph: "client." and a number
};

// Connects to the cluster and opens the image, without its lock. Returns 0 or -errno; the message
// doesn't name the disk.
int rbd_image_open(struct rbd_image *image, struct error *err);
void rbd_image_close(struct rbd_image *image);
// Locks the image for a machine that no cluster manages. Returns -EAGAIN if another client has the
// lock, and -EPERM if the image belongs to a machine of a cluster.
int rbd_image_lock(struct rbd_image *image, struct error *err);
// Locks the image and claims it for an epoch, as disk_epoch_claim() describes. It takes the lock
// from an earlier owner that doesn't give it up. If that has happened to this client itself, it
// opens the image again; so no request may be in flight.
int rbd_image_claim(struct rbd_image *image, const struct uuid *uuid, uint64_t epoch, uint64_t most,
                    bool create, struct error *err);
// Gives the lock up. No request may be in flight.
void rbd_image_unlock(struct rbd_image *image);
