// Keeps a private TLS key in a separate process. TLS needs the key only to sign the end of a
// handshake. A machine's process gets a socket to the signer and never has the key itself, so a
// guest that takes over the process later cannot find it.
//
// While a process has the socket, it can prove to others that it is this host. It closes the socket
// when its migration has finished. A guest that has taken over the process would not do so.
// Therefore the signer also exits on its own. A client's signer exits after a day, or after more
// signatures than a migration needs. A server's signer exits soon after the guest's first
// instruction, which the process announces before.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/tls/tls.h"

struct tls_files {
    struct tls_source certificate, key, ca;
};

// The user of the signer. A client creates a known number of connections. To a server, any number
// of peers can connect.
enum tls_signer_role { TLS_SIGNER_CLIENT, TLS_SIGNER_SERVER };

// Starts a process that loads the files and signs for the owner of *socket. The caller never
// reads the key. Returns 0, or -errno with a message if the files are
// invalid.
int tls_signer_start_process(const struct tls_files *files, enum tls_signer_role role, int *socket,
                             struct error *err);
// The same in a thread, for a process that may have the key.
int tls_signer_start_thread(const struct tls_files *files, enum tls_signer_role role, int *socket,
                            struct error *err);

// Stops the signer after that many seconds. This cannot be undone.
void tls_signer_end_soon(int socket, unsigned seconds);
// Lets the signer behind `socket` sign a hash, or the data themselves if the algorithm needs that.
// The signature is allocated with malloc(). Returns 0 or an error code of GnuTLS.
int tls_signer_sign(int socket, bool is_hash, gnutls_sign_algorithm_t algorithm,
                    const gnutls_datum_t *data, gnutls_datum_t *signature);
