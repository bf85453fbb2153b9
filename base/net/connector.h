// Opens a migration's connections for a machine. The machine's process runs in its own network
// namespace, and its filters forbid connect(): otherwise a guest that has taken over the process
// could reach whatever the host reaches. So the client that requests the migration starts a
// connector, and passes its socket to the machine.
//
// A connector connects only to the host of the migration's target: to the port of the control
// connection, and to one other port, which the target chooses for the data. If a Unix socket leads
// to the target, all connections go there. It exits when the machine closes the socket. A guest
// that has taken over the process would not do so. Therefore it also exits on its own after a day,
// or after more connections than a migration needs.
#pragma once

#include <stdatomic.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/error.h"

struct connector_target {
    struct sockaddr_storage address; // with the port of the control connection; or a Unix socket
    // A Unix socket that leads there, for each connection that the address refuses or doesn't take
    // within a few seconds. The family is 0 for none.
    struct sockaddr_storage fallback;
};

// Serves the machine at the other end of `socket` (SOCK_SEQPACKET). Returns when the connector has
// exited.
void connector_serve(int socket, const struct connector_target *target);
// The same in a thread. *socket is the machine's end.
int connector_start_thread(const struct connector_target *target, int *socket, struct error *err);

// The machine's side: returns a new connection to that port of the target, or -errno. -ECANCELED
// soon after *cancelled (NULL for never) became true. One thread at a time.
int connector_connect(int socket, uint16_t port, uint64_t limit_ns, const atomic_bool *cancelled);
