// Opens a file that an option names, such as that of --config. A guest may have put a symbolic link
// in its place (path_links.h).
#pragma once

#include <stddef.h>

#include "base/error.h"

// Opens the file for reading. It may be a pipe, or a path such as /dev/stdin. Returns a descriptor,
// or -errno with a message: -ELOOP for a link that leads out of a shared folder.
int named_file_open(const char *path, struct error *err);
// Reads such a file of at most `limit` bytes into a null-terminated *text, which the caller frees.
// `length` may be NULL. Returns 0, or -errno with a message.
int named_file_read(const char *path, size_t limit, char **text, size_t *length, struct error *err);
