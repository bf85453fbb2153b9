// Copies a qcow2 file for a restore while its machine may still be running.
#pragma once

#include "host/snapshots/snapshots.h"

// Like qcow2_contents_prepare(), but pauses a running guest so that the copy is consistent.
int snapshot_qcow2_prepare(const struct snapshot_home *home, const struct disk_config *disk,
                           const char *copy, uint64_t size, struct error *err);
