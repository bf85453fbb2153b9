// Unix sockets of a machine. Only their owner can access them. The peer's user is checked as well,
// because the mode protects a path, but not a descriptor that was passed on.
#pragma once

#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"

// The capacity of struct sockaddr_un, including the terminating zero.
enum { LOCAL_SOCKET_PATH_LIMIT = 108, LOCAL_SOCKET_BACKLOG = 64 };

// Creates a listening stream socket with mode 0600, non-blocking and close-on-exec. Replaces an
// abandoned socket at `path`, but no other file. Returns the descriptor, -EADDRINUSE if another
// process still listens there after two seconds, -EEXIST if another kind of file has the name, or
// another -errno; with a message.
int local_socket_listen(const char *path, struct error *err);
// Removes an abandoned socket from `path`, for sockets that a library creates. Returns 0 also if
// there is none.
int local_socket_clear(const char *path, struct error *err);
// Checks that local_socket_listen() could use `path`, and changes nothing. Returns 0 or -errno with
// a message.
int local_socket_check_path(const char *path, struct error *err);
// Like local_socket_listen(), but clients are refused until the caller calls listen(). For
// processes that must create their sockets before they can serve.
int local_socket_bind(const char *path, struct error *err);
// Connects a blocking socket. A listener that hangs gets no more connections once its backlog is
// full, so this waits for `timeout_ms` at most (-1: no limit). Returns the descriptor or -errno
// with a message.
int local_socket_connect(const char *path, int timeout_ms, struct error *err);
// Connects a non-blocking socket without waiting. Returns the descriptor or -errno, which is
// -EAGAIN if the listener has too many connections that it hasn't accepted.
int local_socket_connect_now(const char *path);
// Accepts the next connection whose peer is this user or root, and closes others. The socket is
// non-blocking. In a user namespace, a peer without a mapping is taken for root, because the modes
// of the socket and its directory admit no other user. Returns the descriptor, -EAGAIN if there is
// none, or another -errno.
int local_socket_accept(int listen_fd);
// The process ID of the other end when the connection was made; for a client, that of the listener.
// 0 if unknown.
pid_t local_socket_peer_pid(int fd);
