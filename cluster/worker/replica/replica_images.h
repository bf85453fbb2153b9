// Prepares the files that a replica writes to.
#pragma once

#include "cluster/worker/replica/replica_files.h"
#include "vmm/disks/disk_epoch.h"

// Whether an entry of a state's "images" describes a file that has this mark.
bool replica_image_is_marked(const json_t *image, const struct uuid *machine, enum disk_copy copy);
// Whether such an entry describes an old copy from this epoch that nothing has written to.
bool replica_image_is_old_copy(const json_t *image, const struct uuid *machine, uint64_t epoch);
// Marks each of the machine's disk files as an old copy if a lossless failover left it and it's
// unchanged. Any other file from before a failover is later kept as a lost disk. Returns 0 or
// -errno with a message.
int replica_images_mark_copied(const struct replica_files *replica, struct error *err);
// If the machine's disks that have a file here are all whole, unchanged copies from a migration or
// a lossless failover, returns a new state that describes them. Otherwise, or if there are none,
// returns NULL. Doesn't change any files.
json_t *replica_images_find_old_copies(const struct replica_files *replica);
// Opens a file that the replica overwrites, with additional open() `flags`. Rejects a hard link
// that another user could have planted to redirect the data. Returns a descriptor, or -errno with a
// message.
int replica_image_open_file(const char *path, int flags, struct error *err);
// Opens and locks the image for an entry of the update's "images", after making sure that the file
// at its path belongs to the replica. Returns a descriptor, or -errno with a message.
int replica_image_open(struct replica_files *replica, const json_t *image, struct error *err);
// Returns 63 bits of the digest of a read-only file that is open as `fd`, or -errno with a message.
// The file is only read again after it has changed.
int64_t replica_image_identify(int fd, const char *path, struct error *err);
// Returns a new unnamed file if the read-only file at `path` is missing, and -ENOENT if it matches
// `wanted`, an entry of the update's "files". Otherwise returns another -errno with a message.
int replica_image_open_read_only(const struct replica_files *replica, const char *path,
                                 const json_t *wanted, struct error *err);
// Turns one image of the replica's state into a disk that a forced start can claim. May be
// repeated. Returns 0 or -errno with a message.
int replica_image_promote(const struct replica_files *replica, const json_t *image,
                          struct error *err);
// If a disk's file is deleted or replaced while the machine runs, the replica has the only copy of
// the guest's data. Records this in the image's label, and moves the image aside once the machine
// uses another file. `image` is an entry of the update's "images". Returns 0 or -errno with a
// message.
int replica_image_protect(const struct replica_files *replica, const json_t *image,
                          struct error *err);
// Anyone who can write to the pool can forge a state or a log. So a path outside this host's local
// `pools` is replaced with /dev/null, and the state no longer matches. Returns `state`, which may
// be NULL.
json_t *replica_images_confine(json_t *state, const json_t *pools);
// Renames a file whose data exists nowhere else to PATH.lost-EPOCH. Returns 0 or -errno with a
// message.
int replica_image_move_aside(const char *path, const struct disk_evidence *evidence,
                             struct error *err);
// Whether a file that was renamed like this may still be beside `path`.
bool replica_image_has_lost_copy(const char *path);
// Does nothing unless the file at `path` was the machine's disk before `failover`, which is from
// replica_describe_failover() and may be NULL. Marks the file as an old copy if the replica had all
// of its writes, and otherwise renames it. Returns 0 or -errno with a message.
int replica_image_retire(const char *path, const struct uuid *machine, const json_t *failover,
                         struct error *err);
