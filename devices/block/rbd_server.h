// Serves an image of a Ceph cluster to its machine, in NBD's protocol.
//
// The machine is sandboxed and can't use librbd, which opens sockets and starts threads. So a
// process beside it does (vmm/helpers/helper_rbd.c), and the machine uses the disk like that of any
// NBD server (block_nbd.h). That process is also the one that has the image's lock, because Ceph
// keeps away those clients that don't have it. A third-party server, such as qemu-nbd, would give
// the lock to any client that asks for it.
//
// One thread reads requests; librbd's threads send the answers. Reads are always served, other
// requests only while writing is allowed.
#pragma once

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>

#include "devices/block/rbd_image.h"

struct rbd_server {
    struct rbd_image *image;
    // Called before a request that writes, if writing is not allowed and `locks_itself`. It may
    // call rbd_server_continue(). On the reading thread.
    void (*lock)(void *opaque);
    // Called when Ceph has refused this client, which is on its blocklist. Any thread.
    void (*refused)(void *opaque);
    void *opaque;
    pthread_mutex_t mutex; // protects what follows, and the answers on the socket
    pthread_cond_t idle;   // no request is in flight
    pthread_cond_t continued;
    unsigned in_flight;
    bool suspended; // new requests wait
    bool may_write, locks_itself;
    int fd;      // of the connection, or -1
    bool is_old; // the machine has closed the connection; what it still contains is not written
};

void rbd_server_init(struct rbd_server *server, struct rbd_image *image);
// Serves a connection until it ends and its requests have finished. Closes it.
void rbd_server_run(struct rbd_server *server, int fd);
// From now on the image is locked only on request, through the lock helper's socket.
void rbd_server_lock_on_request(struct rbd_server *server);
// Keeps new requests waiting, and waits until none is in flight. Returns false if that takes more
// than `limit_ms`.
bool rbd_server_suspend(struct rbd_server *server, unsigned limit_ms);
// Resumes the server. If the machine has closed its connection, nothing more is written for it:
// another owner may use the image before the rest is read.
void rbd_server_continue(struct rbd_server *server, bool may_write);
