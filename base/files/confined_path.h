// Files that a person without rights on this host has named, such as an operator of the cluster.
//
// ferryd writes the path of such a file as DIRECTORY//.//FILE. The kernel takes that for an
// ordinary path. path_open() opens FILE only below DIRECTORY, and follows no symbolic link there.
// So the check can't be deceived by a change between it and the opening.
//
// Below a directory that private_directory_mark() has marked, no such file can be opened at all,
// wherever DIRECTORY is. ferry marks the directories with its keys, records and sockets.
#pragma once

#include <limits.h>
#include <sys/types.h>

#define CONFINED_SEPARATOR "//.//"

// Returns 0, -ENAMETOOLONG, or -EPERM if the file is a mark of private directories.
int confined_path_make(const char *directory, const char *file, char out[PATH_MAX]);
// Like open(2), but returns a descriptor or -errno, and confines paths with the mark. Then -EPERM
// means that the file is ferry's own, or has several hard links, so that it may belong elsewhere.
int path_open(const char *path, int flags, mode_t mode);
// Makes the directory of a path, unless it exists. Returns 0, -EEXIST or another -errno.
int path_make_directory(const char *path, mode_t mode);
// Opens the directory of a path with O_PATH, for unlinkat() and the like. *name returns the rest of
// `path`. Returns a descriptor or -errno.
int path_open_parent(const char *path, const char **name);
// Like unlink(2). Returns 0 or -errno.
int path_remove(const char *path);
// Like rename(2), for two files of one directory. Returns 0 or -errno.
int path_rename(const char *from, const char *to);
// Marks an existing directory as ferry's own. Does nothing if that isn't possible: a process that
// can't write there can't reveal much of it either.
void private_directory_mark(const char *path);
