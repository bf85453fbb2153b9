// The file that keeps the maps of changes of a stopped machine (docs/reference/disk-map.md). A
// saved map counts only for the very file that it was saved for, and only while that is unchanged.
//
// The caller holds the locks of the disks. The file's contents may be hostile.
#pragma once

#include "base/files/file_stamp.h"
#include "devices/block/change_map.h"

#define CHANGE_FILE_NAME "changes"
enum { CHANGE_FILE_LIMIT = 1 << 30 }; // bytes

// Why a disk has lost its earlier map. The numbers are in files and in the control protocol.
enum change_loss {
    CHANGES_UNKNOWN,
    CHANGES_CRASHED,
    CHANGES_DAMAGED,
    CHANGES_FILE_CHANGED,
    CHANGES_NO_FILE,
    CHANGES_RESIZED,
    CHANGES_NOT_MIGRATED,
    CHANGES_UNLOCKED,
    CHANGES_WRITE_FAILED,
    CHANGES_WRONG,
    CHANGES_WRITTEN_IN_PAUSE,
    CHANGE_LOSSES,
};
// Returns the reason for users. Any number is allowed.
const char *change_loss_text(uint64_t loss);

// Identifies the contents of a disk that nobody writes to. All zero if that isn't possible.
struct change_stamp {
    struct file_stamp file;
    uint64_t overlay; // the checksum of an overlay's map, or change_stamp_sum_backing()
};
// `overlay_fd` is the map of an overlay, or -1.
struct change_stamp change_stamp_read(int image_fd, int overlay_fd);
// Returns a number that changes with the backing files of a qcow2 disk, or 0 if it has none. It
// looks at their paths, so a sandboxed process can't call it.
struct disk_config;
uint64_t change_stamp_sum_backing(const struct disk_config *disk);
// Whether both are known, and the same.
bool change_stamp_matches(const struct change_stamp *a, const struct change_stamp *b);
// Waits until a further write would change the stamp, because the times of files are coarse.
void change_stamp_settle(const struct change_stamp *stamp);

struct tracked_disk {
    unsigned number; // as in "disk0"
    int image_fd, overlay_fd;
    uint64_t size;          // of a qcow2 disk. 0: the image's file has the disk's size
    uint64_t backing;       // change_stamp_sum_backing()
    struct change_map *map; // NULL: none
    enum change_loss loss;
};
// Sets `map`, which the caller then owns, and `loss` of disks that have no map yet.
void change_file_load(int fd, struct tracked_disk *disks, unsigned count);
// Voids the file durably. Call it before a guest writes: a power failure may keep the new data of a
// disk, and lose the file's new times. Returns 0 or -errno.
int change_file_mark_in_use(int fd);
// Makes the disks durable, and then saves their maps. Returns 0 or -errno.
int change_file_save(int fd, const struct tracked_disk *disks, unsigned count);
