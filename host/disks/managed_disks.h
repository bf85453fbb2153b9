// Applies disk_evidence.h to the files of a machine that a cluster manages. Only writable disks in
// files have an identity: other storage has one copy of each volume.
//
// Storage can hang. So these functions run in workers, and in a machine's process before its
// sandbox. `new_disks` has one bit for each disk that the machine hasn't run with. Functions with
// `err` return 0, or -errno with a message.
#pragma once

#include "host/disks/disk_evidence.h"
#include "vmm/config/machine_config.h"

// Whether the disk has an epoch file beside it, once the machine has used it.
bool managed_disk_is_file(const struct disk_config *disk);
// Fails with -ESTALE if the image isn't the one that the machine has used last. Changes nothing.
int managed_disk_check(const struct disk_config *disk, const struct disk_expectation *expected,
                       bool is_new, struct error *err);
int managed_disks_check(const struct machine_config *config,
                        const struct disk_expectation *expected, unsigned new_disks,
                        struct error *err);
// Records that the disk is being replicated from `image_fd`, and from `map_fd` if it's an overlay
// (otherwise -1), so that managed_disk_check() rejects a replacement that would overwrite the
// replica. Fails with -ESTALE if a file was already replaced, truncated or emptied. Only writes if
// the files' identity or size has changed.
int managed_disk_bind(const struct disk_config *disk, int image_fd, int map_fd, bool is_running,
                      struct error *err);
// Labels the images that have no identity yet or start a new branch, and puts all identities into
// `config`. Images that were claimed under a later epoch than `epoch` keep their labels.
int managed_disks_identify(struct machine_config *config, const struct disk_expectation *expected,
                           unsigned new_disks, uint64_t epoch, struct error *err);
// Only reads the identities into `config`.
void managed_disks_read_identities(struct machine_config *config);
// Labels the images that ferry has just made as new disks. `created` has one bit for each.
int managed_disks_label_created(const struct machine_config *config, unsigned created,
                                struct error *err);
// Labels the copy that a migration brings, with the identity that `disk` has on the source.
int managed_disk_label_copy(const struct disk_config *disk, bool made_by_ferry, struct error *err);
// Assigns an identity to a locked image that has none. Fails if it's another machine's or a copy.
int managed_disk_adopt(const char *path, const struct uuid *machine, struct error *err);
// Whether the image has an identity, but no machine has started with it.
bool managed_disk_is_unused(const char *path);
// Flags the image as the given kind of copy of the machine's disk (disk_epoch_mark_copy()). The
// image of an incomplete copy needn't exist yet.
int managed_disk_mark(const char *path, const struct uuid *machine, enum disk_copy copy,
                      uint64_t epoch, struct error *err);

// Takes a shared lock on an open epoch file, which keeps the image from being deleted until the
// process exits. A migration's target needs this, because it can't lock the image itself before the
// switchover.
int managed_disk_hold(int epoch_fd, const char *path, struct error *err);
// Locks out migration targets, and then reads the evidence for a deletion. The caller closes *lock
// after the deletion; it is negative without an epoch file. -EBUSY: a machine has the image.
int managed_disk_examine_locked(const char *path, int *lock, struct disk_evidence *found,
                                struct error *err);
