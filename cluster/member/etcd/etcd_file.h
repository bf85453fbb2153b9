// The file "etcd.json" in the data directory of a member whose cluster keeps its data in etcd
// instead of a log. It says where etcd is and how to log in there, and which member this is. A host
// that joins gets these settings from the member that admits it.
#pragma once

#include "cluster/store/etcd/etcd.h"

enum { ETCD_PREFIX_SIZE = 256 };

struct etcd_file {
    uint8_t cluster[16];
    uint64_t id;
    char prefix[ETCD_PREFIX_SIZE]; // prefix of all keys; ends with '/'
    struct etcd_options options;
    json_t *json;   // the options point into it
    char *paths[3]; // paths of the certificate files
};

bool etcd_file_exists(const char *directory);
// Reads etcd's location from `store`, the parameter of `cluster.init` or what a member has sent.
// Writes any certificates in it to `directory`. The caller frees the file, also on failure.
int etcd_file_take(struct etcd_file *file, const json_t *store, const char *directory,
                   struct error *err);
int etcd_file_load(struct etcd_file *file, const char *directory, struct error *err);
// Replaces the file atomically and syncs it.
int etcd_file_save(const struct etcd_file *file, const char *directory, struct error *err);
void etcd_file_free(struct etcd_file *file);
