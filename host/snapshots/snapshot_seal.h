// Completes the directory of a new snapshot, after its data has been written.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/error.h"
#include "vmm/config/machine_config.h"

// Syncs the files in `directory` of `snapshots`, and writes their checksums. Adds the sizes and the
// CRCs to `record`, and saves it. The caller holds the lock that blocks merges, and then gives the
// directory its name. Returns 0 or -errno with a message.
int snapshot_seal(int snapshots, const char *directory, json_t *record, struct error *err);

// A guest's memory is only consistent with the read-only disks that the guest has seen. Those disks
// aren't copied, and a migration changes their timestamps. So this function adds their checksums to
// `record`, except for very large ones. It reads only disks that have changed since `parent`, which
// may be NULL.
void snapshot_seal_read_only_disks(json_t *record, const struct machine_config *config,
                                   const json_t *parent);
// Returns the entry for one read-only disk as a new object {"file", "sums"}, or NULL. `before` is
// the parent snapshot's entry, or NULL.
json_t *snapshot_seal_read_only_disk(const char *path, json_t *before);
// Whether the file `fd` has the recorded contents of the read-only disk with this number.
bool snapshot_seal_fits_read_only_disk(const json_t *record, unsigned number, int fd);
