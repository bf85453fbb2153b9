// The only code that deletes, renames and replaces the files of disks. tests/repo/layers.py checks
// that. Paths may be confined (base/files/confined_path.h).
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "host/disks/disk_rules.h"

// Checks what disk_files_delete() checks, and changes nothing.
int disk_files_check_deletion(const char *path, const struct disk_facts *facts, struct error *err);
// Deletes an image and its map durably. Follows no symbolic link. Returns 0, also if the image is
// missing, or -errno with a message: -EPERM if the rules forbid it, -EBUSY if a process uses it.
int disk_files_delete(const char *path, const struct disk_facts *facts, struct error *err);
// Deletes an image that the caller has just created, and to which no guest has written, unless
// another process uses it.
void disk_files_undo_creation(const char *path);
// Gives an image that the caller has just enlarged its earlier size in bytes, unless a process uses
// it or has written to the new part.
void disk_files_undo_growth(const char *path, uint64_t size);
// Deletes a machine's data directory with its snapshots, after the inventory has dealt with the
// disks. Returns 0 or -errno with a message.
int disk_files_delete_machine_directory(const char *path, struct error *err);

// Gives the file `staged` the owner, the mode and the extended attributes of `path`, if that
// exists. Returns 0 or -errno.
int disk_files_copy_access(const char *path, const char *staged);
// Returns the file to which a symbolic link leads, which the caller frees. Returns NULL for other
// files, and for confined paths.
char *disk_files_link_target(const char *path);
// Puts the complete image `staged` and its map in the place of the image `path`. If `path` is a
// symbolic link, its target is replaced, and `staged` lies beside the target. `has_map`: the new
// image has a map. The caller has asked the rules, and has recorded its decision: after a crash it
// calls this again if `staged` still exists. Returns 0 or -errno with a message.
int disk_files_replace(const char *staged, const char *path, bool has_map, struct error *err);
// Opens an image that is about to get new contents, deletes its map, and sets its size in bytes.
// Without `keeps_contents`, it then reads as zeroes. The caller has asked the rules, and has
// recorded the image as incomplete. Returns a descriptor, or -errno with a message.
int disk_files_open_in_place(const char *path, uint64_t size, bool keeps_contents,
                             struct error *err);
// Deletes the map of an image whose contents are about to be overwritten. Returns 0 or -errno.
int disk_files_delete_map(const char *path);

// For the restore of a snapshot, which a user has asked for, and which is recorded: gives one file
// the contents of `staged`, which lies beside it. With `keep_links`, a file with several hard links
// is overwritten. Returns 0, also if it has been done before, or -errno with a message.
int disk_files_restore(const char *staged, const char *path, bool keep_links, struct error *err);
// Checks that there is space for overwriting such a file.
int disk_files_check_restore(const char *staged, const char *path, struct error *err);
// Before that: returns a descriptor that keeps the present contents of `path`, which is open as
// `fd`, or -errno. No file has them afterwards, so a crash leaves nothing behind.
int disk_files_hold_contents(int fd, const char *staged, const char *path, bool keep_links);
// Deletes the staged file of a restore that was given up.
void disk_files_delete_staged(const char *staged);
