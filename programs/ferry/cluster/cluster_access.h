// How the command line reaches a cluster from a computer outside it: over TLS, with a client
// certificate, to any of the cluster's hosts.
//
// There are two ways to name a cluster. A directory contains ca.pem, cert.pem, key.pem and
// `addresses` (one HOST:PORT per line); `ferry cluster client-certificate` makes it.
// "tls://HOST:PORT[,HOST:PORT...]" lists the addresses, and the certificates come from another
// directory.
#pragma once

#include "cluster/store/client/cluster_directory.h"
#include "programs/ferry/options.h"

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
