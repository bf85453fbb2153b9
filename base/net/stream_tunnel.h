// Carries several connections over one byte stream, such as the standard input and output of an SSH
// login (docs/internals/migration.md has the frames). One end accepts connections, and the
// other end opens a connection to a fixed address for each of them.
//
// Each connection has its own window, so a reader that stalls doesn't delay the other connections.
// There is no half-close: the end of one direction ends the connection, after its data has arrived.
//
// Both functions block, and make the stream's descriptors non-blocking. The descriptors stay the
// caller's, who must ignore SIGPIPE. They return 0, also at the end of the stream, or -errno:
// -EPROTO if the peer has sent an invalid frame. All connections are closed by then.
#pragma once

#include <sys/socket.h>

// Accepts this user's connections at `listener`, a non-blocking Unix socket. Returns once the peer
// of the socket `owner` has closed it and no connection is left.
int stream_tunnel_accept(int stream, int listener, int owner);
// The other end, which connects to `address`.
int stream_tunnel_connect(int input, int output, const struct sockaddr *address, socklen_t length);
