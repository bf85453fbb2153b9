// The options that say where a new cluster's etcd is.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

struct etcd_location {
    const char *url; // etcd://HOST:PORT,HOST:PORT/PREFIX; NULL: the cluster has a store of its own
    const char *ca, *certificate, *key, *user, *password;
};

#define ETCD_OPTIONS(type, base)                                                                   \
    TEXT_OPTION("store", "etcd://HOST:PORT,.../PREFIX", type, base.url,                            \
                "Store cluster data in etcd instead of on the hosts"),                             \
        TEXT_OPTION("store-ca", "FILE", type, base.ca, "CA certificate for verifying etcd",        \
                    .needs = "store"),                                                             \
        TEXT_OPTION("store-cert", "FILE", type, base.certificate, "Client certificate for etcd",   \
                    .needs = "store"),                                                             \
        TEXT_OPTION("store-key", "FILE", type, base.key, "Private key for --store-cert",           \
                    .needs = "store"),                                                             \
        TEXT_OPTION("store-user", "NAME", type, base.user, "Username for etcd", .needs = "store"), \
        TEXT_OPTION("store-password", "FILE", type, base.password,                                 \
                    "Read the etcd password from FILE", .needs = "store")

// Builds the parameter `etcd` of `cluster.init`, which is NULL without --store. Reads the files
// that the options name.
int etcd_location_read(const struct etcd_location *options, json_t **location, struct error *err);
