// Detects a backing file that changed underneath a qcow2 disk, by comparing the chain with the
// record in DISK.ferry-backing (docs/internals/disks.md).
#pragma once

#include "vmm/qcow2/qcow2_chain.h"

enum backing_use {
    BACKING_INHERIT, // a guest continues from elsewhere, and can't wait for digests
    BACKING_COMPARE, // never changes the record
    BACKING_UPDATE,  // also updates an existing record; the chain must be locked
    BACKING_CREATE,  // also creates a missing record
};

// Returns 0, or -errno with a message: -ESTALE if a backing file changed and no file above it did.
// If the record matches the chain afterward, stores a descriptor for backing_record_stamp() in
// *record, which the caller closes. `record` may be NULL with BACKING_COMPARE.
int backing_record_check(const struct qcow2_chain *chain, enum backing_use use, int *record,
                         struct error *err);
// Records that ferry made all changes to the open file `image` so far. Ignores errors.
void backing_record_stamp(int record, int image);
// Writes the path of a disk's record to `out`, and returns `out`, which is empty if it's too long.
const char *backing_record_path(const char *disk, char out[PATH_MAX]);
// Deletes a disk's record, if it has one. Returns 0 or -errno.
int backing_record_delete(const char *disk);
