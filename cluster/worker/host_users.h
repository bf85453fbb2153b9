// The files that this host's own machines need, which no record of the cluster knows.
#pragma once

#include "host/disks/inventory.h"

// Initialize with {0}.
struct host_users {
    struct inventory inventories[2]; // of ferryd's runtime directory, and of the default one
    json_t *needs;                   // as from inventory_list_needs()
    const char *unreadable;          // a machine that may need any file, or NULL
};

// Reads the machines, unless `runtime_dir` is empty. With INVENTORY_LOCK in `flags`, none of them
// gets another disk until host_users_close(). Returns 0 or -errno with a message.
int host_users_open(struct host_users *users, const char *runtime_dir, unsigned flags,
                    struct error *err);
void host_users_close(struct host_users *users);
#define auto_host_users __attribute__((cleanup(host_users_close)))
// Returns the name of a machine or a snapshot that needs the file, by whatever path, or NULL.
const char *host_users_find(const struct host_users *users, const char *path);
