// Writes a disk as its guest sees it to one file that other programs can read.
//
// The end of the file's name chooses the format: .qcow2, .vmdk, .vdi or .vhdx, which need qemu-img,
// or else raw. The file appears when it is complete, and never replaces another one.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "devices/block/block_reader.h"
#include "host/snapshots/snapshots.h"

// Exports the disk `id` ("disk0") of a snapshot. Without `snapshot`, the machine must not run.
int disk_export(const struct snapshot_home *home, const char *snapshot, const char *id,
                const char *file, struct error *err);
// Exports a disk to which nobody writes.
int disk_export_files(const struct disk_config *disk, const char *file, struct error *err);
// Exports an open disk.
int disk_export_reader(const struct block_reader *disk, const char *file, struct error *err);
