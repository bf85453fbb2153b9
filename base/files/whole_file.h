// Writes a file that appears under its name only when its contents are complete and on the disk.
// Only its owner can read it.
#pragma once

#include <limits.h>
#include <stdio.h>

#include "base/error.h"

struct whole_file {
    const char *path; // owned by the caller
    int directory;
    char partial[PATH_MAX];
    FILE *stream; // open for reading, too
};

// Returns 0, or -errno with a message; -EBUSY if another process is writing the file. If a signal
// other than SIGKILL terminates the process before whole_file_end(), the partial file is removed.
// The next attempt overwrites what a killed one left.
int whole_file_open(struct whole_file *file, const char *path, struct error *err);
// Refuses a path that rename() must not replace, such as a device, /dev/stdout or a disk in use.
// whole_file_open() does that itself. Returns 0 or -errno with a message.
int whole_file_check_path(const char *path, struct error *err);
// Fails with -EEXIST if `path` is a file that isn't empty, and doesn't start with `magic`. `kind`
// is for the message, such as "snapshot". So a slip of the user doesn't replace a disk. The
// path's directory must be resolved (confined_path.h).
int whole_file_check_kind(const char *path, const char *magic, const char *kind, struct error *err);
// The errno for a file that has its name already, but whose directory couldn't be flushed.
enum { WHOLE_FILE_UNFLUSHED = ENOTRECOVERABLE };
// Ends the file. If `error` is 0, the file gets its name; returns 0, or -errno with a message.
// Otherwise removes the partial file and returns `error`.
int whole_file_end(struct whole_file *file, int error, struct error *err);
