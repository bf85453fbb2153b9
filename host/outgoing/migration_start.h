// Starts the migration of a machine of this host to a target that waits for it.
#pragma once

#include <signal.h>

#include "base/control/control_client.h"
#include "base/tls/tls_signer.h"

// The source's certificates for a single migration. Initialize with {0}.
struct migration_keys {
    int fds[3];        // this side's certificate, its key, and the CA
    char paths[3][32]; // of these descriptors
};

// Returns a new object with the target's "ca", "certificate" and "key", or NULL with a message.
// Call migration_keys_close() in either case.
json_t *migration_keys_create(struct migration_keys *keys, struct error *err);
struct tls_files migration_keys_files(const struct migration_keys *keys);
void migration_keys_close(struct migration_keys *keys);

struct migration_start {
    const char *runtime_dir, *name;
    const char *through;         // the target's numeric address, or a Unix socket that leads there
    const char *fallback;        // such a socket for connections that the address refuses, or NULL
    const struct tls_files *tls; // NULL: without TLS
    const char *tls_name;        // the host name in the target's certificate; NULL: any
    bool no_snapshots;
    int command;                           // from command_record_open()
    const volatile sig_atomic_t *canceled; // may be NULL
};

// Starts the helpers that the machine needs, adds them to `params`, and calls migrate.start. Takes
// ownership of `params`. Returns 0 or -errno with a message.
int migration_start_call(struct control_client *client, const struct migration_start *start,
                         json_t *params, struct error *err);
