// Access of the command line to a cluster from a machine outside it: over TLS, with a client
// certificate, to any of the cluster's hosts.
//
// There are two ways to name a cluster. A directory contains ca.pem, cert.pem, key.pem and
// `addresses` (one HOST:PORT per line); `ferry cluster client-certificate` makes it.
// "tls://HOST:PORT[,HOST:PORT...]" lists the addresses, and the certificates come from another
// directory.
#pragma once

#include <limits.h>

#include "base/control/control_client.h"
#include "base/tls/tls_stream.h"
#include "cli/options.h"

enum { CLUSTER_ADDRESSES_MAX = 16, CLUSTER_ADDRESS_SIZE = 280 };

struct cluster_access {
    char directory[PATH_MAX]; // with the certificates
    char addresses[CLUSTER_ADDRESSES_MAX][CLUSTER_ADDRESS_SIZE];
    unsigned count, first; // number of addresses, and the index of the one to try first
    struct tls_credentials *credentials;
};

// Whether --cluster or FERRY_CLUSTER names a cluster. --runtime-dir overrides FERRY_CLUSTER.
bool cluster_access_is_elsewhere(const struct common_options *common);
// Whether the user has chosen a cluster for this command: with --cluster, not by the environment.
bool cluster_access_is_chosen(const struct common_options *common);
// Whether the user has excluded the cluster, with `--cluster none`.
bool cluster_access_is_none(const struct common_options *common);
// Whether the certificate for that cluster belongs to a tenant, whose machines ferryd describes.
bool cluster_access_is_tenant(const struct common_options *common);
// Returns 0, or -errno with a message. Call cluster_access_close() in both cases.
int cluster_access_open(struct cluster_access *access, const struct common_options *common,
                        struct error *err);
// Connects to `address`, or to the first host that answers if it is NULL, and negotiates
// `protocol`.
int cluster_access_dial(struct cluster_access *access, const char *address, const char *protocol,
                        int timeout_ms, struct tls_stream **stream, struct error *err);
// Connects to the first host that serves this client. The search starts at index `first`.
int cluster_access_control(struct cluster_access *access, struct control_client **client,
                           int timeout_ms, struct error *err);
// Close all connections made through `access` before this call.
void cluster_access_close(struct cluster_access *access);
