// What a machine's migration needs from the client that requests it (docs/reference/control.md,
// migrate.start). The machine itself can neither reach the network nor open the files of TLS.
#pragma once

#include <jansson.h>

#include "base/control/control_client.h"
#include "base/error.h"
#include "base/net/connector.h"
#include "base/tls/tls_signer.h"

enum { MIGRATION_FDS_LIMIT = 6 }; // three for TLS, the connector, and two other helpers

typedef int tls_signer_start(const struct tls_files *files, enum tls_signer_role role, int *socket,
                             struct error *err);

// Adds what a migration to tls:// needs to `fds` and, as "tls", to `params`: the certificate, the
// CA file, and a socket to a signer that has the key. `start` starts the signer. `fds` as below.
// Returns 0 or -errno with a message.
int migration_tls_add(json_t *params, const struct tls_files *files, tls_signer_start *start,
                      int *fds, unsigned *count, struct error *err);

typedef int connector_start(const struct connector_target *target, int *socket, struct error *err);
// For commands: starts the connector as a process, since the migration may outlast the command.
connector_start migration_connector_start_process;

// Adds a connector to `fds` and, as "connector", to `params`, for a migration to `to` (a numeric
// address, or the path or "@NAME" of a Unix socket that leads there). `fallback` is NULL, or such a
// socket for connections that `to` doesn't take. `start` starts it. `fds` needs a capacity of
// MIGRATION_FDS_LIMIT. The caller closes the descriptors after the request, even after a failure.
// Returns 0 or -errno with a message.
int migration_sockets_add(json_t *params, const char *to, const char *fallback,
                          connector_start *start, int *fds, unsigned *count, struct error *err);
// Adds a helper's socket to `fds` and, as `key`, to `params`.
void migration_helper_add(json_t *params, const char *key, int helper, int *fds, unsigned *count);
