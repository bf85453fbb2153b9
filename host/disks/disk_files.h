// The only code that deletes, renames and replaces the files of disks. tests/repo/layers.py checks
// that. Paths may be confined (base/files/confined_path.h).
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "host/disks/disk_rules.h"

// Runs the checks of disk_files_delete() without changing anything.
int disk_files_check_deletion(const char *path, const struct disk_facts *facts, struct error *err);
// Deletes an image and its map durably. Follows no symbolic link. Returns 0, even if the image is
// missing, or -errno with a message: -EPERM if the rules forbid it, -EBUSY if a process uses it.
int disk_files_delete(const char *path, const struct disk_facts *facts, struct error *err);
// Deletes a temporary medium of an installer, which running machines may still read. Returns 0, or
// -errno with a message, including when a process writes to the file.
int disk_files_delete_medium(const char *path, struct error *err);
// Deletes an image that the caller has just created, and to which no guest has written, unless
// another process uses it.
void disk_files_undo_creation(const char *path);
// Shrinks an image that the caller has just grown back to its earlier size in bytes, unless a
// process uses the image or has written to the new part.
void disk_files_undo_growth(const char *path, uint64_t size);
// Deletes a machine's data directory with its snapshots, or a template, after the inventory has
// dealt with the disks. The entry `first` goes before all others. Unless `record` is NULL, it has
// the descriptor of the machine's migration record, which is closed: on NFS and FUSE, a directory
// can't be removed while one of its files is open. A link goes together with its target. Returns 0
// or -errno with a message.
int disk_files_delete_directory(const char *path, const char *first, int *record,
                                struct error *err);

// Renames an image durably, without its map. Never replaces a file. Returns 0 or -errno with a
// message: -EXDEV if the image must be copied instead.
int disk_files_move(const char *from, const char *to, struct error *err);
// Deletes what is left at the former path of a disk, after the new path is recorded: its map, and
// the image if that was copied. Returns 0 or -errno with a message.
int disk_files_delete_moved(const char *path, bool is_copied, struct error *err);

// Whether a copy of the file `from` in the directory `dir` can be a reflink, which needs almost no
// space.
bool disk_files_can_share(int from, int dir);
// Returns the bytes that a copy of the file would take beside it. A reflink takes none.
uint64_t disk_files_measure_copy(const char *path);
// Gives the file `staged` the owner, the mode and the extended attributes of `path`, if that
// exists. Returns 0 or -errno.
int disk_files_copy_access(const char *path, const char *staged);
// The same for open files.
int disk_files_give_access(int from, int to);
// Returns the file to which a symbolic link leads, which the caller frees. Returns NULL for other
// files, and for confined paths.
char *disk_files_link_target(const char *path);
// Replaces the image `path` with the complete image `staged` and its map. If `path` is a symbolic
// link, its target is replaced, and `staged` must be next to the target. `has_map`: the new image
// has a map. The caller has checked the rules, and has recorded its decision: after a crash it
// calls this again if `staged` still exists. Returns 0 or -errno with a message.
int disk_files_replace(const char *staged, const char *path, bool has_map, struct error *err);
// Opens an image that is about to get new contents, deletes its map, and sets its size in bytes.
// Without `keeps_contents`, the image then reads as zeroes. The caller has checked the rules, and
// has recorded the image as incomplete. Returns a descriptor, or -errno with a message.
int disk_files_open_in_place(const char *path, uint64_t size, bool keeps_contents,
                             struct error *err);
// Deletes the map of an image whose contents are about to be overwritten. Returns 0 or -errno.
int disk_files_delete_map(const char *path);

// Gives one file the contents of `staged`, which is in the same directory. Only for a snapshot
// restore that a user has requested and that is already recorded. With `keep_links`, a file with
// several hard links is overwritten, and so is one whose owner or group `staged` doesn't have.
// Returns 0, even if it has been done before, or -errno with a message.
int disk_files_restore(const char *staged, const char *path, bool keep_links, struct error *err);
// Checks that there is enough free space to overwrite `path`, if a rename won't do.
int disk_files_check_restore(const char *staged, const char *path, struct error *err);
// Call this before disk_files_restore(). Returns a descriptor that keeps the current contents of
// `path`, which is open as `fd`, or -errno. The contents have no file name afterwards, so a crash
// leaves nothing behind.
int disk_files_hold_contents(int fd, const char *staged, const char *path, bool keep_links);
// Deletes the staged file of an aborted restore.
void disk_files_delete_staged(const char *staged);

// Creates the new file `path`, but without its name where the file system allows, so that a kill or
// a crash frees the space. Returns a descriptor that the caller closes, or -errno.
int disk_files_create_unnamed(const char *path);
// Makes that file durable and names it. Returns 0, -EEXIST or another -errno.
int disk_files_link(int fd, const char *path);
