// Checks of images before a machine uses them.
#pragma once

#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// Whether the kernel is a small one that runs at CPL 3 and makes no hypercalls, so that it doesn't
// matter whether KVM emulates ring 0.
bool image_is_test_guest(const struct machine_config *config, int kernel_fd);
// If KVM emulates ring 0 on this host, only images that run at CPL 3 are usable. Other images are
// refused with a message, unless `force` is set. With debug_exit there is only a warning. Returns 0
// or -errno.
int image_check(const struct runtime_dir *dir, const struct machine_config *config, int kvm_fd,
                int kernel_fd, struct error *err);
// The same refusals before an image is downloaded. A configuration without a kernel will use
// firmware.
int image_check_early(const char *runtime_dir, const struct machine_config *config,
                      struct error *err);
// Refuses an image if this host or the configuration's CPU model doesn't support a feature that the
// catalog demands for `name`, unless `force` is set. The guest would only crash early in its boot.
// Returns 0 or -errno with a message.
int image_check_cpu(const char *name, const struct machine_config *config, struct error *err);

// Refuses disks and bases that don't have their disk's format, such as an archive: the guest would
// see the file's own contents, and could destroy them. Sets each disk's sector size to match its
// partition table, unless the configuration specifies a size. Returns 0 or -errno with a message.
int image_check_disks(struct machine_config *config, struct error *err);
// The same refusal for the base of an overlay that is about to be created. Doesn't read the base if
// the overlay exists, or if the configuration says format=raw, as it does for ferry's own images.
int image_check_base(const struct disk_config *disk, struct error *err);
// For disks that a user adds, after image_check_disks(). Guests only see whole sectors, so the size
// of a writable disk is rounded up to a whole sector. Logs a warning for a read-only file.
void image_check_sizes(struct machine_config *config);
