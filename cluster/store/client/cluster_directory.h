// A client's directory for a cluster: ca.pem, cert.pem, key.pem and `addresses`, with one HOST:PORT
// per line. `ferry cluster client-certificate` makes it. The calls block.
#pragma once

#include <limits.h>

#include "base/control/control_client.h"
#include "base/tls/tls_stream.h"

enum { CLUSTER_ADDRESSES_MAX = 16, CLUSTER_ADDRESS_SIZE = 280 };

struct cluster_access {
    char directory[PATH_MAX]; // with the certificates
    char addresses[CLUSTER_ADDRESSES_MAX][CLUSTER_ADDRESS_SIZE];
    unsigned count, first; // number of addresses, and the index of the one to try first
    struct tls_credentials *credentials;
};

// Adds an address, for callers that don't use the directory's.
int cluster_access_add_address(struct cluster_access *access, const char *text, size_t length,
                               struct error *err);
// Loads the certificates in access->directory, and the addresses unless there are some.
int cluster_access_load(struct cluster_access *access, struct error *err);
// Connects to the API of the host at `address`.
int cluster_access_control_at(struct cluster_access *access, const char *address,
                              struct control_client **client, int timeout_ms, struct error *err);
// Connects to `address`, or to the first host that answers if it is NULL, and negotiates
// `protocol`.
int cluster_access_dial(struct cluster_access *access, const char *address, const char *protocol,
                        int timeout_ms, struct tls_stream **stream, struct error *err);
// Connects to the first host that serves this client. The search starts at index `first`.
int cluster_access_control(struct cluster_access *access, struct control_client **client,
                           int timeout_ms, struct error *err);
// Close all connections made through `access` before this call.
void cluster_access_close(struct cluster_access *access);
