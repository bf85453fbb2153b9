// A host that doesn't belong to a cluster yet. Its socket only offers `cluster.init`,
// `cluster.join` and `cluster.restore`, until one of them has succeeded.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

struct supervision;

struct waiting {
    struct supervision *supervision;
    const char *runtime_dir; // NULL: the default
    // Why this host takes no part in its cluster. Every request gets this answer until ferryd is
    // restarted. NULL: the host belongs to no cluster.
    const char *refusal;
    uint64_t election_max_ns;
    // Prepares the data directory: creates a cluster, or joins one with "TOKEN@ADDRESS". `role` is
    // a value of ferryd's --role, or NULL to use that option. A new cluster keeps its data in
    // `etcd` if that isn't NULL. Returns 0, or a negative errno and the message in `err`.
    int (*prepare)(void *context, bool bootstrap, const json_t *etcd, const char *join,
                   const char *role, struct error *err);
    // Prepares the data directory from a backup, with the data in `etcd` if that isn't NULL.
    int (*restore)(void *context, const json_t *etcd, const char *path, struct error *err);
    void *context;
};

// Blocks until the directory is prepared. Returns 0, or a negative errno and the message in `err`
// if it can't wait.
int waiting_run(const struct waiting *waiting, struct error *err);
