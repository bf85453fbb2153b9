// Reads and replaces what the guest sees of a qcow2 disk (docs/internals/disks.md). The disk's
// server does that, so the file keeps its backing file and its internal snapshots.
//
// Functions return 0, or -errno with a message.
#pragma once

#include "base/control/control_client.h"
#include "devices/block/block_reader.h"
#include "vmm/config/machine_config.h"

// Makes a complete reader. `machine` is the machine that writes to the disk, and must outlive the
// reader. If it is NULL, the reader has a server of its own, and locks the files against writers.
int qcow2_contents_open(struct block_reader *reader, const struct disk_config *disk,
                        struct control_client *machine, struct error *err);
// The same with the open qcow2 file, which may have been deleted if a machine writes to it.
int qcow2_contents_open_file(struct block_reader *reader, const struct disk_config *disk, int image,
                             struct control_client *machine, struct error *err);

// Checks that the disk's files can be used, and that a copy can be created next to the disk.
int qcow2_contents_check(const struct disk_config *disk, struct error *err);
// Prepares a file for new contents of `size` bytes. That is the disk's own file if `path` is its
// path. Otherwise it is a new copy in the same directory, which the caller deletes after a failure.
// If a running machine uses the disk, pass `is_in_use`. A write during the copy causes -EBUSY.
int qcow2_contents_prepare(const struct disk_config *disk, const char *path, uint64_t size,
                           bool is_in_use, struct error *err);
// Durably writes the blocks of `contents` that differ to the prepared file.
int qcow2_contents_write(const struct disk_config *disk, const char *path,
                         struct block_reader *contents, struct error *err);
