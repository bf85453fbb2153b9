// The disks of a running or stopped machine, as of one moment (docs/internals/backups.md).
//
// The caller's process reads a running machine's files in rounds, while the guest writes to them.
// The machine copies only the last changes, to a local buffer file. So the sink may block for any
// time without slowing the guest.
//
// Functions return 0, or -errno with a message. Threads: one thread at a time.
#pragma once

#include <stdint.h>

#include "host/snapshots/snapshots.h"

enum { BACKUP_SOURCE_BLOB = 512 << 10, BACKUP_POINT_SIZE = 96 };
#define BACKUP_BUFFER_DEFAULT (UINT64_C(4) << 30)
enum { BACKUP_VARIABLES_LIMIT = 16 << 20 }; // bytes of UEFI variables

struct backup_source_options {
    uint64_t buffer_size; // bytes for the last changes; 0: BACKUP_BUFFER_DEFAULT
    bool slow_guest;      // limit the guest's writes until the last changes fit, instead of failing
    const char *buffer_directory; // NULL: TMPDIR or /var/tmp
    // Called just before and just after the backup's moment, if the machine runs. They may be
    // called several times, in pairs. thaw() doesn't follow a freeze() that has failed.
    int (*freeze)(void *opaque, struct error *err);
    void (*thaw)(void *opaque);
    // Gets a part of config->disks[disk] that starts at a multiple of BACKUP_SOURCE_BLOB, and ends
    // at another one or at the end of the disk. Data is one blob, and valid during the call. NULL
    // means zeroes, which may be many blobs. A blob may come again: the last one counts.
    int (*put)(void *opaque, unsigned disk, uint64_t offset, const uint8_t *data, uint64_t length,
               struct error *err);
    void *opaque;
};

struct backup_source_disk {
    uint64_t size;           // bytes
    const char *why_omitted; // NULL, or why the disk isn't open, and must not be planned
    int image_fd;            // open unless the disk is omitted. It belongs to the source
    int map_fd;              // the same for an overlay's map; otherwise -1
    const char *base;        // NULL unless the image is an overlay that needs this file
    bool is_deleted;         // the running machine's image, map or base is no longer at any path
    bool is_base_missing;    // `base` is gone, modified or unreadable. Only set for a replica
    // After backup_source_plan(): NULL if put() gets only the changes. Otherwise put() gets the
    // whole disk, and this is the reason, such as "the machine didn't stop cleanly".
    const char *why_everything;
    // After backup_source_copy(): `since` for the next backup. Printable; may be empty.
    char point[BACKUP_POINT_SIZE];
};

struct backup_source {
    // If set, put() receives changes in runs of 4 KiB blocks instead of whole blobs, the thread
    // keeps its priority, and the bases of overlays may be missing.
    bool is_for_replica;
    struct backup_source_disk disks[MACHINE_DISKS_LIMIT]; // as in the configuration
    uint64_t read_bytes, planned_bytes; // for progress, without holes; the plan grows in each round
    // After backup_source_copy():
    int variables_fd; // the UEFI variables of that moment, or -1. It belongs to the source
    unsigned rounds;
    uint64_t buffered_bytes, paused_ns;
    bool was_slowed;
    struct backup_reading *reading; // private
};

// Opens all disks of `config`, also read-only ones, or refuses one with the reason. `client` is the
// running machine. If it is NULL, the disks are locked until backup_source_close(), so the machine
// can't start. `home` is as for the machine's snapshots; a cluster's directory needn't exist yet.
// The arguments must outlive the source. Close the source even after a failure.
int backup_source_open(struct backup_source *source, const struct snapshot_home *home,
                       const struct machine_config *config, struct control_client *client,
                       bool is_for_replica, struct error *err);
// Opens the file that a running machine uses as its "kernel", its "initrd" or a read-only disk such
// as "disk1", if `path` no longer leads to that file. Returns a descriptor, or -1 if the path will
// do or the process doesn't give the file. `client` may be NULL.
int backup_source_borrow_file(struct control_client *client, const char *what, const char *path);
// Whether this -errno means that a file or its storage is gone.
static inline bool backup_source_is_gone(int64_t result)
{
    return result == -ENOENT || result == -EIO || result == -ENOTCONN;
}
// Returns how many bytes of an open disk, including its base, may be data, or 0 if the base is
// missing.
uint64_t backup_source_count_data(struct backup_source *source, unsigned disk);
// Includes a disk in the backup, and finds what has changed since an earlier backup's point.
// `since` may be any text, or NULL for everything.
int backup_source_plan(struct backup_source *source, unsigned disk, const char *since,
                       struct error *err);
// Whether the plan includes any part of a disk.
bool backup_source_has_changes(const struct backup_source *source);
// For spot checks, between plan and copy: reads the blob at `offset`. *data is valid until the next
// call. If put() doesn't get this blob later, the blob must equal that of the earlier backup.
int backup_source_read(struct backup_source *source, unsigned disk, uint64_t offset,
                       const uint8_t **data, struct error *err);
// Passes the planned disks to put(). Call it once. It lowers the calling thread's priority for
// good.
int backup_source_copy(struct backup_source *source, const struct backup_source_options *options,
                       struct error *err);
// A spot check has failed: voids the disk's map, so that no snapshot or other backup relies on it.
// Afterwards close the source, and start again.
int backup_source_distrust(struct backup_source *source, unsigned disk, struct error *err);
void backup_source_close(struct backup_source *source);
