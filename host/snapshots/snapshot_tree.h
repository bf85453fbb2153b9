// The snapshots of one machine as a tree: each names its parent, on whose files its layers are
// based. `snapshots` is their directory (snapshots.h).
//
// A snapshot is removed in two steps. The file "removed" hides it from users immediately. A merge
// then copies the data that its children need into them, and deletes the snapshot. Any later merge
// completes one that was interrupted.
//
// Locks, in this order: a command that changes the tree locks `snapshots`, and never waits for it.
// snapshot_tree_lock() locks the directory above: shared to read layers, exclusive to merge them.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/error.h"
#include "base/ids.h"
#include "host/snapshots/snapshot_layers.h"
#include "host/snapshots/snapshot_record.h"

#define SNAPSHOT_PARTIAL ".partial"
#define SNAPSHOT_PRESENT ".present"

// Waits for the lock; `how` is LOCK_SH or LOCK_EX. Returns a descriptor or -errno with a message.
int snapshot_tree_lock(int snapshots, int how, struct error *err);
// Unlocks and closes a descriptor, unless it is negative.
void snapshot_tree_unlock(int fd);

// Opens the directory of a snapshot. Returns a descriptor or -errno.
int snapshot_tree_open_directory(int snapshots, const char *name);
// Reads a record, by its path in `dir`. Returns NULL with a message if that fails.
json_t *snapshot_tree_read_file(int dir, const char *path, struct error *err);
// Reads the record of a snapshot, even of a removed one.
json_t *snapshot_tree_read(int snapshots, const char *name, struct error *err);
// Whether the snapshot is removed, and not merged yet.
bool snapshot_tree_is_removed(int snapshots, const char *name);
// Reads which snapshot the machine's disks come from. "" for none.
void snapshot_tree_present(int snapshots, char name[NAME_LIMIT + 1]);
int snapshot_tree_set_present(int snapshots, const char *name);
// As snapshot_list(), but a failure only sets errno.
json_t *snapshot_tree_list(int snapshots);

// Opens all layers of a snapshot's copy of `path`. The caller has the lock, and closes the layers
// even after a failure. Returns 0 or -errno with a message.
int snapshot_tree_open(int snapshots, const char *name, const char *path,
                       struct snapshot_layers *layers, struct error *err);
// The two steps of snapshot_tree_open(). snapshot_tree_add_parents() adds the ancestors' files to
// `layers`, which already has the file of the snapshot whose record is `top`. It opens the direct
// parent's file with `flags`. snapshot_tree_load_sums() loads the checksums from the file `name`,
// and checks them and the size against the file's `entry` in the record.
int snapshot_tree_add_parents(int snapshots, json_t *top, const char *path, int flags,
                              struct snapshot_layers *layers, struct error *err);
int snapshot_tree_load_sums(int dir, const char *name, const json_t *entry,
                            struct snapshot_layers *layers, struct error *err);

// The first step of a removal. It needs no space for data. Returns 0 or -errno.
int snapshot_tree_remove(int snapshots, const char *name);
// How many snapshots wait for their merge.
unsigned snapshot_tree_count_removed(int snapshots);
// The second step of a removal: merges all removed snapshots. Takes the lock if there is work.
// Returns 0, or -errno with the message of the last snapshot that couldn't be merged.
int snapshot_tree_merge(int snapshots, struct error *err);
