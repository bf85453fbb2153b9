// Sends and receives descriptors over a Unix socket (SCM_RIGHTS).
#pragma once

#include <stddef.h>
#include <sys/types.h>

enum { DESCRIPTORS_IN_MESSAGE = 32 };

// Sends a message, or the first part of it on a stream socket, with `count` descriptors. Returns
// the number of bytes that were sent, or -errno. `flags` are those of sendmsg(); the call never
// raises SIGPIPE, and repeats after a signal.
ssize_t descriptor_message_send(int socket, const void *message, size_t length, const int *fds,
                                unsigned count, int flags);
// Receives a message with at most one descriptor: *fd (close-on-exec), or -1 if there is none.
// Returns the message's length, 0 at the end, or -errno. Repeats after a signal.
ssize_t descriptor_message_receive(int socket, void *message, size_t length, int *fd, int flags);
