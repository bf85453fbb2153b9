// Sends frames through a stream socket, each after its length (4 bytes, big-endian). The relay of
// a `user` network, QEMU and other machines use the same format.
//
// A helper process makes the connections and sends them over a control socket (SOCK_SEQPACKET). A
// message with a descriptor is a new connection, which replaces the last one. A message without a
// descriptor contains the reason why there is no connection. Without a connection frames are
// dropped, like with an unplugged cable. A peer that violates the format is disconnected.
#pragma once

#include "base/error.h"
#include "devices/net/net_backend.h"

enum { NET_STREAM_TEXT = 200 }; // a message's limit, with its terminating zero

// On success the control socket belongs to the backend; -EINVAL if it is no such socket. `name` is
// for the log.
int net_stream_create(struct net_backend **backend, int control_fd, const char *name,
                      struct error *err);
// Sends a message to the helper, with a descriptor that stays the caller's (-1 for none). Any
// thread. Doesn't wait. Returns 0 or -errno.
int net_stream_tell_helper(struct net_backend *backend, const void *message, size_t length, int fd);
// Gives up the connection without ending it. Returns a file in memory with the bytes that were read
// from the connection but not delivered, or -1. The device must be quiesced.
int net_stream_detach(struct net_backend *backend);
