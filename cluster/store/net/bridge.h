// Copies bytes between a TLS connection and a local descriptor, in both directions, until one side
// ends.
//
// The amount of unsent data is limited. When one side is too slow, the bridge stops reading from
// the other. It closes both if a side takes nothing for too long. When one side ends, its remaining
// data still reaches the other.
//
// Threads: only the thread of the loop may use a bridge.
#pragma once

#include <uv.h>

#include "cluster/store/net/connection.h"

struct bridge;

// Takes ownership of `connection`, whose callbacks it replaces, and of `fd`, a stream socket. On
// failure the caller keeps both. `first` has the bytes that the connection has already received.
// `closed` is called once, when both are closed and the bridge is about to be freed; `reason` is a
// message for users. Returns 0 or -errno.
int bridge_create(struct bridge **bridge, uv_loop_t *loop, struct connection *connection, int fd,
                  const void *first, size_t length,
                  void (*closed)(void *context, const char *reason), void *context);
// Closes the bridge immediately. Unsent data is lost.
void bridge_end(struct bridge *bridge, const char *reason);
