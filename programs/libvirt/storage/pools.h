// libvirt's storage pools: names for directories. One file beside the machines' data lists them as
// objects (programs/libvirt/objects.h) with "path", "permissions", and the "formats" of volumes.
//
// Functions that return an int return 0, or -errno with a message in call->err.
#pragma once

#include <limits.h>
#include <sys/stat.h>

#include "programs/libvirt/objects.h"
#include "programs/libvirt/rpc/xml_writer.h"

// virt-install uploads its seeds and kernels here, and deletes them while the guest runs.
#define STORAGE_SCRATCH "/var/lib/libvirt/boot"

// Initialize with {0}.
struct storage_pools {
    json_t *all;
    int lock; // the directory of the file; 0: not locked
};
#define auto_pools __attribute__((cleanup(storage_pools_close)))

// With `lock`, no other client changes a pool until storage_pools_close().
int storage_pools_open(struct libvirt_call *call, bool lock, struct storage_pools *pools);
int storage_pools_save(struct libvirt_call *call, const struct storage_pools *pools);
void storage_pools_close(struct storage_pools *pools);
// Returns the active pool of this name, or NULL with a message.
json_t *storage_pools_find_active(struct libvirt_call *call, const struct storage_pools *pools,
                                  const char *name);
// Returns the pool whose directory has this file, or NULL.
json_t *storage_pools_find_file(const struct storage_pools *pools, const char *path);

// Reads the <permissions> of a pool or volume. Returns a new object, or NULL with a message.
json_t *storage_read_permissions(struct libvirt_call *call, const struct xml_node *root);
int storage_set_permissions(struct libvirt_call *call, const json_t *permissions, const char *path);
void storage_dump_permissions(struct xml_writer *xml, const struct stat *st);
