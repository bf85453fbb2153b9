// Decides which files of a new snapshot become layers over its parent, and creates those layers
// (docs/internals/snapshots.md).
#pragma once

#include "host/snapshots/snapshots.h"

// Chooses a layer for at most `layers` disks, and checks that there is space for the whole copies.
// Without a `client`, the machine doesn't run, and the layers are complete. Otherwise the machine
// must add the blocks that it has dirtied since the point "since" of the file's entry. Returns 0 or
// -errno with a message.
int snapshot_plan(struct snapshot_copy *copy, struct control_client *client, int layers,
                  struct error *err);
// Whether this entry of copy->files has become a layer.
bool snapshot_plan_is_layer(const json_t *file);
// Returns the qcow2 disk to which an entry of copy->files belongs, or NULL. The snapshot has its
// contents as a raw file.
const struct disk_config *snapshot_plan_find_qcow2(const struct snapshot_copy *copy,
                                                   const json_t *file);
