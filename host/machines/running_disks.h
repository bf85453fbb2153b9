// Compares the disks that a running machine has open with the files that are now at their paths.
//
// If a file of a writable disk was deleted, or replaced by another one, the machine's process has
// the only copy of that disk. Such a disk is called deleted (docs/internals/disks.md).
#pragma once

#include "base/control/control_client.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// `running` is the configuration with which the machine runs. Returns -ESTALE with a message if
// another file has taken the path of a disk that the machine writes to. Such a file doesn't have
// the machine's lock. Don't call this while the machine migrates, because it then releases its
// locks. The same file is accepted after a remount, even though its lock was lost.
int running_disks_check_same_files(const struct runtime_dir *dir, const char *name,
                                   const struct machine_config *running, struct error *err);

// Keeps a machine's block devices open between its stop and its next start. Some devices vanish
// with their last user, such as a loop device after `losetup -d`.
struct held_devices {
    int fds[MACHINE_DISKS_LIMIT];
    unsigned count;
};
struct held_devices running_disks_hold_devices(const struct machine_config *config);
void running_disks_release_devices(struct held_devices *held);
#define auto_held_devices __attribute__((cleanup(running_disks_release_devices)))

// Opens the deleted files of each writable disk for reading, through the machine's process: images,
// overlay maps and bases. All other descriptors become -1. The caller closes them.
void running_disks_open_deleted(struct control_client *machine,
                                const struct machine_config *running,
                                struct block_files deleted[MACHINE_DISKS_LIMIT]);
static inline bool running_disks_has_any(const struct block_files *deleted)
{
    return deleted->fds[BLOCK_IN_IMAGE] >= 0 || deleted->fds[BLOCK_IN_MAP] >= 0 ||
           deleted->fds[BLOCK_IN_BASE] >= 0;
}
// Returns a new array with {"id", "path"} for each deleted disk, or NULL if there is none.
json_t *running_disks_list_deleted(struct control_client *machine);
// The same for a machine of this host by its name. Returns NULL if the machine doesn't answer.
json_t *running_disks_list_deleted_of(const struct runtime_dir *dir, const char *name);
// Returns -ESTALE with a message if the disk with this ID is deleted, or any disk if `id` is NULL.
int running_disks_check_not_deleted(struct control_client *machine, const char *id,
                                    struct error *err);

// Prints a warning for each writable disk whose file still exists under another name, while another
// file has taken its path. The machine's next start would use that other file.
void running_disks_warn_of_displaced(const struct runtime_dir *dir, const char *name);
