// Grows the disks of stopped machines. For a running machine, use device_call_resize().
//
// Sizes are in bytes, as the guest sees them. Functions return 0, or -errno with a message that
// gives only the reason, so that the caller can prefix the operation.
#pragma once

#include "vmm/config/machine_config.h"

// Finds the disk's size without locking it. Fails with -ENOTSUP for an NBD or Ceph disk.
int disk_growth_measure(const struct disk_config *disk, uint64_t *size, struct error *err);
// Runs the checks of disk_growth_apply() without growing the disk. `runtime_dir` is as for
// saved_machine_path().
int disk_growth_check(const char *runtime_dir, const struct disk_config *disk, uint64_t size,
                      struct error *err);
// Durably grows an existing raw, overlay or qcow2 file while holding its lock. After a crash, the
// disk has either the old or the new size. Does nothing if the disk already has this size, and
// fails with -EINVAL if it's larger, or with -EAGAIN if it's in use.
int disk_growth_apply(const char *runtime_dir, const struct disk_config *disk, uint64_t size,
                      struct error *err);
