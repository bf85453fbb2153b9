// Runs qemu-nbd and qemu-img on a qcow2 disk, in a sandbox that has nothing but the descriptors of
// the disk's files (docs/internals/disks.md).
//
// Each function locks the files, and returns 0 or -errno with a message: -EAGAIN if the disk is in
// use, -ENOENT if the program is not installed.
#pragma once

#include "vmm/boot/boot_disk.h"
#include "vmm/config/machine_config.h"

// Serves the disk, and waits until the server answers. `files` returns the control socket for
// block_nbd_create(), and a read-only descriptor of the file. The server exits when that socket is
// closed, and else is started again. Without `lock`, a writable disk gets its lock and its server
// only with BLOCK_NBD_OPEN, because a server caches tables that the lock's holder may still change.
int qcow2_helper_serve(const struct disk_config *disk, bool lock, struct block_files *files,
                       struct error *err);
// The same for a command, which uses the backend only with the functions of block_nbd.h.
int qcow2_helper_connect(const struct disk_config *disk, struct block_backend **backend,
                         struct error *err);
// For a trial start: lets a server open the disk for reading, and returns `files` through which
// nothing can be written. Locks only the backing files, because a machine may be using the disk.
int qcow2_helper_try(const struct disk_config *disk, struct block_files *files, struct error *err);
// Finds out how the disk boots. Locks only the backing files, too.
int qcow2_helper_probe(const struct disk_config *disk, struct boot_disk *found, struct error *err);
// Writes what the guest sees to `target`, an empty file that is open for reading and writing. The
// caller makes the file durable.
int qcow2_helper_convert(const struct disk_config *disk, int target, struct error *err);
// Changes the size that the guest sees, in bytes. Shrinking the disk discards the rest.
int qcow2_helper_resize(const struct disk_config *disk, uint64_t size, bool may_shrink,
                        struct error *err);
// Repairs the metadata of the disk's own file, and fails if any damage remains.
int qcow2_helper_repair(const struct disk_config *disk, struct error *err);
