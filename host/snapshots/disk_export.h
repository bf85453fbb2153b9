// Writes a disk as its guest sees it to one file that other programs can read.
//
// The file's extension chooses the format: .qcow2, .vmdk, .vdi or .vhdx, which need qemu-img, or
// else raw. The file appears when it is complete, and usually replaces no other one.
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
// Like disk_export_files(), but also accepts a truncated overlay, whose lost blocks become zeros.
int disk_export_salvage(const struct disk_config *disk, const char *file, struct error *err);
// Exports an open disk in the format of `extension`, to a file without a name in the directory of
// `beside`. Returns its descriptor, which the caller closes.
int disk_export_unnamed(const char *extension, const struct block_reader *disk, const char *beside,
                        struct error *err);
// Creates an empty file without a name in the directory of `beside`, and returns its descriptor.
int disk_export_scratch(const char *beside, struct error *err);

// ---- the two halves of disk_export(), for a disk on another host ----

// An `id` that selects a snapshot's memory file (migrate/snapshot/snapshot.h) instead of a disk.
#define DISK_EXPORT_MEMORY "memory/state"
// Opens and checks the disk, and passes it to `sink`.
typedef int disk_export_sink(void *opaque, struct block_reader *disk, struct error *err);
int disk_export_open(const struct snapshot_home *home, const char *snapshot, const char *id,
                     disk_export_sink *sink, void *opaque, struct error *err);
// Like disk_export_open(), for a disk that no process is writing to.
int disk_export_open_files(const struct disk_config *disk, disk_export_sink *sink, void *opaque,
                           struct error *err);
// Writes a raw image to the empty file `raw`, and leaves that open.
typedef int disk_export_writer(void *opaque, int raw, struct error *err);
// Creates `file` from that image, in the format given by the file extension, and fails if an old
// overlay's map is still beside it. With "", it writes the bytes as they are, without that check.
int disk_export_as(const char *extension, disk_export_writer *write_raw, void *opaque,
                   const char *file, struct error *err);
// Like disk_export_as() with "", but replaces an existing file, which the caller has checked.
int disk_export_replacing(disk_export_writer *write, void *opaque, const char *file,
                          struct error *err);
