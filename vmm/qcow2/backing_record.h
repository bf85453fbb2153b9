// Detects a backing file that changed underneath a qcow2 disk, by comparing the chain with the
// record in DISK.ferry-backing (docs/internals/disks.md).
#pragma once

#include "vmm/qcow2/qcow2_chain.h"

enum backing_use {
    BACKING_INHERIT, // a guest continues from elsewhere, and can't wait for digests
    BACKING_LIVE, // ignores replaced files, because the running guest still has the originals open
    BACKING_COMPARE, // never changes the record
    BACKING_UPDATE,  // also updates an existing record
    BACKING_CREATE,  // also creates a missing record
};

// Returns 0, or -errno with a message: -ESTALE if a backing file changed, other than by a commit or
// a rebase. If the disk has a record and `record` isn't NULL, stores a descriptor for
// backing_record_stamp() there, which the caller closes even after a failure.
int backing_record_check(const struct qcow2_chain *chain, enum backing_use use, int *record,
                         struct error *err);
// Does the same for a disk that isn't open. Returns 0 if its files can't be opened.
int backing_record_check_disk(const struct disk_config *disk, enum backing_use use,
                              struct error *err);
// Records that ferry made all changes to the open file `image` so far, and whether more will
// follow. Ignores errors.
void backing_record_stamp(int record, int image, bool is_in_use);
// Writes the path of a disk's record to `out`, and returns `out`, which is empty if it's too long.
const char *backing_record_path(const char *disk, char out[PATH_MAX]);
// Deletes a disk's record, if it has one. Returns 0 or -errno.
int backing_record_delete(const char *disk);
