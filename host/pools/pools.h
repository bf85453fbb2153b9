// Storage pools: where the hosts of a cluster keep the disks of machines.
//
// A host has the pools that `ferryd --host-pool NAME=TYPE:WHERE[,local]` names. A disk
// "POOL:VOLUME" has the path PATH/VOLUME on the host, where PATH is derived by the type from WHERE:
// a directory, "/dev/GROUP", or "rbd:POOL".
//
// To add a type of storage, write one file with a struct pool_type, and name it in the table of
// pools.c. Storage can hang. So everything except find() runs only in short-lived processes that
// ferryd starts (cluster/worker/worker_program.h), and never on ferryd's own threads. Storage tools
// run with pool_run(), which limits their time.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

#include "base/error.h"
#include "base/ids.h"

struct disk_facts;

struct pool {
    const struct pool_type *type;
    char path[PATH_MAX];
    bool is_shared;   // other hosts have the same volumes
    const char *host; // this host's name in the cluster, for join(); else NULL
    // create() writes a line here for each step of a long operation. May be NULL.
    FILE *progress;
    // Optional, and only for LVM. create() calls it to write a new volume's contents durably, and
    // never calls it for a volume that was already complete. Returns 0 or -errno with a message.
    int (*fill)(void *opaque, int fd, struct error *err);
    void *opaque;
};

struct pool_space {
    uint64_t size, free; // bytes
};

// Selects which of the volumes that ferry has made for a deleted machine are removed.
struct pool_removal {
    struct uuid machine;
    const char *keys; // volume keys (pool_volume_key()), separated by spaces; "": all volumes
    // Checks that the volume at `path` can be removed. Returns 0 or -errno with a message.
    int (*check)(const struct pool_removal *removal, const char *path, struct error *err);
    // Optional. Whether another machine needs the file or the volume, which then stays.
    bool (*is_needed)(const struct pool_removal *removal, const char *path);
    const void *opaque; // for these two
};

// A volume that create() has made for a machine.
struct pool_volume {
    const char *name;
    struct uuid machine;
    uint64_t size; // bytes
};

struct pool_visitor {
    // Optional. Filters by name, so that list() needn't query the storage about other volumes.
    bool (*wants)(void *opaque, const char *name);
    void (*visit)(void *opaque, const struct pool_volume *volume);
    void *opaque;
};

struct pool_type {
    const char *name;   // the TYPE in --host-pool
    const char *syntax; // for messages, as "lvm:GROUP"
    // Checks WHERE, and writes the path of the pool. Doesn't touch the storage.
    int (*find)(const char *where, char path[PATH_MAX], struct error *err);
    // Makes the volume, filled with zeros, and tags it with its machine (NULL: no tag). If there is
    // one of that name already, only grows it if it is smaller. Another host may do the same
    // concurrently.
    int (*create)(const struct pool *pool, const char *volume, uint64_t size,
                  const struct uuid *machine, struct error *err);
    // Optional. For a trial start: fails if create() would, and changes nothing.
    int (*try_create)(const struct pool *pool, const char *volume, uint64_t size,
                      struct error *err);
    // Removes volumes that create() has made for a machine. An error doesn't keep the other volumes
    // from being removed.
    int (*remove)(const struct pool *pool, const struct pool_removal *removal, struct error *err);
    // Visits each volume that is tagged with a machine, if pool_visitor_wants() accepts it.
    int (*list)(const struct pool *pool, const struct pool_visitor *visitor, struct error *err);
    int (*space)(const struct pool *pool, struct pool_space *space, struct error *err);
    // Optional. Joins the lock service that protects the pool's disks. Called repeatedly.
    int (*join)(const struct pool *pool, struct error *err);
    // Optional. Makes an existing volume usable on this host, with its current size. Runs before
    // each start of a cluster's machine. Does nothing for paths of other types.
    int (*activate)(const char *path, struct error *err);
};

extern const struct pool_type pool_type_dir, pool_type_lvm, pool_type_rbd;

// Parses TYPE:WHERE, or the path of a directory. `is_shared` stays as it is.
int pool_parse(const char *text, struct pool *pool, struct error *err);

// Returns the length of the pool's name in "POOL:FILE", or 0 for a plain path and for a Ceph image.
size_t pool_name_length(const char *path);

// A pool in JSON, as the facts of a host have it (cluster/records/facts.h): {name, path, shared},
// and "type" unless it is a directory.
json_t *pool_to_json(const struct pool *pool, const char *name);
int pool_from_json(const json_t *object, struct pool *pool, struct error *err);

// Makes the volume at `path` usable on this host, whatever its type.
int pool_activate(const char *path, struct error *err);
// An empty mount point looks like an empty pool, and disks in it would be on the wrong file system.
// Returns 0, or -ENODEV with a message if /etc/fstab has a file system for `path` that isn't
// mounted.
int pool_check_mounted(const char *path, struct error *err);
// Creates the directory of a file in a pool, for a machine from an image. A marker file in it,
// named POOL_DIRECTORY_PREFIX plus the machine's UUID, records the owner, so that deleting the
// machine removes no other directory. Does nothing if the directory exists.
int pool_make_directory_of(const char *path, const struct uuid *machine, struct error *err);
// Whether the file is the seed in a directory that was made for this machine.
bool pool_is_seed(const char *path, const struct uuid *uuid);
// The same for a path whose name has POOL_COPIED_PREFIX. The file needn't exist.
bool pool_is_copied(const char *path, const struct uuid *uuid);
#define POOL_DIRECTORY_PREFIX "machine-"
// In a machine's directory, the names of copied kernels and read-only disks start with this.
#define POOL_COPIED_PREFIX "copied-"
#define POOL_VOLUME_INFIX  ".machine-"
// After a failover to a replica, the old disk is renamed to its path, this text and its last epoch.
#define POOL_LOST_INFIX   ".lost-"
#define POOL_LOST_PATTERN "*" POOL_LOST_INFIX "+([0-9])" // for fnmatch() with FNM_EXTMATCH
// Removes ferry's files from a directory made by pool_make_directory_of() after the machine's
// deletion, and the directory if it is empty then. Returns 0 or -errno with a message.
int pool_remove_directory(const char *directory, const struct pool_removal *removal,
                          struct error *err);
// Whether a marker file says that ferry has made the file for this machine.
bool pool_was_made_for(const char *path, const struct uuid *machine);
// Fails with -EBUSY if an overlay in the same directory is based on the file. The overlays' maps
// identify their bases, so this also finds detached overlays, and those that use another path.
// `only_claimed` skips overlays that no longer belong to a machine.
int pool_check_not_base(const char *path, bool only_claimed, struct error *err);
// Deletes a file in a directory pool with its marker files, if `facts` allow that
// (host/disks/disk_files.h).
int pool_delete_volume(const char *path, const struct uuid *machine, const struct disk_facts *facts,
                       struct error *err);
// Whether ferry has chosen this name for a new volume: NAME-1f2e3d4c, with a random number.
bool pool_volume_is_generated(const char *volume);
// Returns how much of a disk's path names the directory that the user chose: the disk's own
// directory, or the one above a directory that ferry has named for a machine. No slash is included
// at the end.
size_t pool_storage_length(const char *path);
// Returns the end of a path, which tells the volumes of one machine apart: the random number of a
// generated name, or the name of a disk in the machine's directory. NULL for other paths.
const char *pool_volume_key(const char *path);
// Whether the removal selects the volume, and no other machine needs it.
bool pool_removal_includes(const struct pool_removal *removal, const char *path);
// Whether the name is a generated one, and the visitor wants that volume.
bool pool_visitor_wants(const struct pool_visitor *visitor, const char *name);
// Runs a storage tool for at most a minute. *output receives its output, which the caller frees;
// NULL if that isn't needed. Returns 0, or -errno with a message.
int pool_run(const char *const *arguments, const char *package, char **output, struct error *err);
