// A machine's helpers (base/sandbox/helper_process.h) do what a sandboxed machine can no longer do:
// open sockets and start programs by name. They are started before the machine enters its sandbox,
// and exit when the machine's end of their socket closes.
#pragma once

#include <stdbool.h>

#include "base/error.h"

// Waits until a helper that provides connections has the first one, and leaves it in the socket.
// Returns -ENOTCONN with the helper's message if there is none, or -ETIMEDOUT.
int helper_await_connection(int socket, int limit_ms, struct error *err);

// For the processes of those helpers. `control` is the socket to the machine.
enum { HELPER_PAUSE_MS = 500 }; // between attempts, so that failures do not use a whole CPU
// Waits for an event on `fd` (-1 for none). Returns false if the machine has stopped, and true on
// an event or a timeout.
bool helper_wait(int control, int fd, short events, int timeout_ms);
// Reports why there is no connection, unless the reason is the same as before.
void helper_report(int control, const char *text);
// Sends a connection, which stays the caller's. Returns 0 or -errno.
int helper_provide(int control, int fd);

// Starts the helper of virtio-vsock, which connects to PATH_PORT on request
// (devices/virtio/virtio_vsock.h).
int helper_vsock_start(const char *path, int *socket, struct error *err);

// The helpers below serve networks over a stream (devices/net/net_stream.h). Each provides a
// connection and, when that has closed, the next one. So does helper_user_net.h.
//
// Uses a Unix socket. Connects to it and tries again until there is a listener, or listens itself.
int helper_stream_start(const char *path, bool listens, int *socket, struct error *err);
// Does the same for a disk of an NBD server (devices/block/block_nbd.h). Returns -EINVAL with a
// message if `address` is invalid. The helper reports why there is no connection.
int helper_nbd_start(const char *address, int *socket, struct error *err);
// Whether the server has accepted that helper's first connection, but sends no greeting within the
// limit. The connection stays in the socket.
bool helper_nbd_is_silent(int socket, const char *address, int limit_ms);
// Serves an image of a Ceph cluster to the machine, as an NBD server does
// (vmm/helpers/helper_rbd.c), and waits until it is open. With `lock`, a writable image is locked
// immediately, or this fails. Without it, the image is locked before the first write, or by its
// lock helper.
int helper_rbd_start(const char *path, bool read_only, bool lock, int *socket, struct error *err);
// Makes the process behind `socket` the disk's lock helper. Returns the socket for
// disk_epoch_claim().
int helper_rbd_open_lock_socket(int socket, struct error *err);

// If root runs the machine, virtiofsd acts as the users of the guest. For another user it can only
// act as that one, who has this user and group ID in the guest.
enum { HELPER_SHARE_USER = 1000 };
// Returns -ENOENT with a message if virtiofsd is not installed.
int helper_share_check(struct error *err);
// Starts virtiofsd for the folder at `path`. Returns the vhost-user connection to it, and the
// helper's socket, which reports why virtiofsd exited (devices/virtio/fs_server.h).
int helper_share_start(const char *path, bool read_only, int *connection, int *socket,
                       struct error *err);
