// The marker of a pool in which a cluster keeps disks: a file with a random ID, which never
// changes. It tells the storage from an empty mount point. A copy of the directory has the same ID,
// but another stamp, and no lock on the original shows there (docs/internals/leases.md).
//
// Storage can hang, so these functions run in workers, and in a machine's process before its
// sandbox.
#pragma once

#include <jansson.h>

#include "base/error.h"
#include "vmm/config/machine_config.h"

#define STORAGE_MARKER_NAME ".ferry-storage"
#define STORAGE_IS_COPY                                                                            \
    "is a copy of the cluster's storage and may be stale. Mount the original, or run: "            \
    "ferry cluster adopt-storage HOST POOL"

struct storage_marker {
    char id[17]; // hexadecimal digits
    // The file's inode, the nanoseconds of its birth or 0, and its time of birth, or else its
    // ctime. A "~" comes first if a mount may change the inode.
    char stamp[72];
};

// Opens and reads the marker of an open directory, with O_RDONLY or O_RDWR. Returns the descriptor,
// -ENOENT if there is no valid marker, or another -errno.
int storage_marker_open(int directory, int flags, struct storage_marker *marker);
// Whether a stamp is that of another file than the one that this host has accepted. A new owner or
// mode doesn't count. Either stamp may be empty, which gives false.
bool storage_marker_is_copy(const char *stamp, const char *accepted);
// Creates the marker durably, unless there is one. Another host may do the same concurrently.
// Returns 0 or -errno.
int storage_marker_create(int directory);
// Returns -EROFS with a message if the directory at `path` has a marker, and is read-only. Without
// a marker it has never had a writable disk, and may be read-only on purpose.
int storage_marker_check_writable(const char *path, struct error *err);
// Whether a path below the pool's directory crosses neither a mount point nor a symbolic link,
// which ferry doesn't follow in pools. The file doesn't have to exist.
bool storage_marker_covers(const char *directory, const char *path);

// Checks the directories of a machine's disks before a start, or before a disk is created.
// `expected` may be NULL, or is a list of:
//
//   number      of a disk, as in "disk0"
//   directory   which must have the marker
//   marker      its ID
//   accepted    the stamp that this host knows. The directory must not be a copy of that one
//   stamp       only if the machine ran on another host last: the stamp that this host has proved
//
// Returns 0, or -ESTALE with a message. Changes nothing.
int storage_markers_check(const struct machine_config *config, const json_t *expected,
                          struct error *err);
// Checks one element of that list, for the disk at `file`.
int storage_marker_check(const char *file, const json_t *expected, struct error *err);
