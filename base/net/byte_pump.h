// Passes bytes between two streams, in both directions: sockets, pipes, terminals and TLS sessions.
#pragma once

#include <stddef.h>

#include "base/tls/gnutls_library.h"

struct byte_pump_end {
    int in, out;              // the same for a socket; a TLS session's doesn't block
    gnutls_session_t session; // over that socket, after its handshake; NULL: none
    const void *first;        // what this end gets before the other one's data; may be NULL
    size_t first_length;
    size_t skip; // so many of the first bytes from this end are not passed on
};

// Returns when one end has closed its stream, and the other one has all of it, or when `stop` can
// be read or is closed (-1: never). From a socket that only sends no more, the pump continues in
// the other direction. If a socket closes with data still unread, its last bytes are only passed on
// as far as the other end takes them without blocking. The descriptors and sessions stay the
// caller's.
void byte_pump_run(const struct byte_pump_end ends[2], int stop);
// Connects standard input and output to a socket.
void byte_pump_stdio(int fd);
