// The options that say where a new cluster's etcd is.
#pragma once

#include <jansson.h>

#include "cli/options.h"

struct etcd_place {
    const char *url; // etcd://HOST:PORT,HOST:PORT/PREFIX; NULL: the cluster has a store of its own
    const char *ca, *certificate, *key, *user, *password;
};

#define ETCD_OPTION(option, type, base, member, value, text)                                       \
    {                                                                                              \
        .name = (option), .kind = OPTION_TEXT,                                                     \
        .offset = offsetof(type, base) + offsetof(struct etcd_place, member), .argument = (value), \
        .help = (text)                                                                             \
    }
#define ETCD_OPTIONS(type, base)                                                                   \
    ETCD_OPTION("store", type, base, url, "etcd://HOST:PORT,.../PREFIX",                           \
                "keep the cluster's data in this etcd, instead of on the hosts"),                  \
        ETCD_OPTION("store-ca", type, base, ca, "FILE", "CA of etcd's certificates"),              \
        ETCD_OPTION("store-cert", type, base, certificate, "FILE", "certificate for etcd"),        \
        ETCD_OPTION("store-key", type, base, key, "FILE", "its key"),                              \
        ETCD_OPTION("store-user", type, base, user, "NAME", "user of etcd"),                       \
        ETCD_OPTION("store-password", type, base, password, "FILE",                                \
                    "file with the user's password")

// Sets `place` to the parameter `etcd` of `cluster.init`, or to NULL without --store. Reads the
// files that the options name.
int etcd_place_read(const struct etcd_place *options, json_t **place, struct error *err);
