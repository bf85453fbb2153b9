// The one way to the files of a machine: its disks and their side files, its kernel, its UEFI
// variables and its snapshots. tests/repo/layers.py keeps other code from opening such paths.
//
// These functions follow no symbolic link but those that path_links.h allows, and fail with -ELOOP
// at any other. The kernel enforces that while it opens the file, so no change of a directory can
// deceive them.
#pragma once

#include <limits.h>
#include <stdbool.h>
#include <sys/types.h>

// Like open(2), but returns a descriptor or -errno, and sets errno, too. It never waits for the
// other end of a FIFO: without O_NONBLOCK, a FIFO gives -ESPIPE.
int path_open(const char *path, int flags, mode_t mode);
// Opens the directory of a path with O_PATH, for unlinkat() and the like. *name returns the rest of
// `path`, which the caller must not follow if it is a link. Returns a descriptor or -errno.
int path_open_parent(const char *path, const char **name);
// Makes the directory of a path, unless it exists. Returns 0, -EEXIST or another -errno.
int path_make_directory(const char *path, mode_t mode);
// Like unlink(2). Returns 0 or -errno.
int path_remove(const char *path);
// Like rmdir(2). Returns 0 or -errno.
int path_remove_directory(const char *path);
// Like rename(2), for two files of one directory. Returns 0 or -errno.
int path_rename(const char *from, const char *to);
// Like rename(2), but fails with -EEXIST instead of replacing a file. Returns 0 or -errno.
int path_move(const char *from, const char *to);
// Gives a file that was opened with O_TMPFILE a name. Returns 0, -EEXIST or another -errno.
int path_link_unnamed(int fd, const char *path);
// Whether hard links in an open directory can be trusted, because no other user can write to it.
// Elsewhere, another user could plant a link to a file that only ferry's user may access.
bool directory_may_have_links(int directory);

// ---- files that an operator or a tenant of a cluster has named ----

// Confines the paths that start with `prefix`, for the rest of this process. The prefix is
// DIRECTORY/FILE, and FILE has no "..". The functions above then follow no link at all below the
// directory. They fail with -EPERM if a file lies below a private directory, and with -EMLINK if it
// has several hard links, because another link may be outside the directory. Returns 0 or -ENOMEM.
int path_confine(const char *prefix, size_t directory_length);
// Whether a path names the mark of private directories. Whoever makes such a file would take the
// whole directory from all others.
bool path_is_reserved(const char *path);
// Marks an existing directory as private: ferry keeps keys, records or sockets there. Does nothing
// if that isn't possible: a process that can't write there can't reveal much of it either. Returns
// whether it succeeded.
bool private_directory_mark(const char *path);
// The same for an open directory. Use this one if others could replace a part of the path.
bool private_directory_mark_at(int directory);
