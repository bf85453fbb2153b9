// Helpers for small files and for the "box": a directory in a work directory, with the files that a
// confined program works on (base/sandbox/confined_program.h).
#pragma once

#include <stddef.h>

#include "base/error.h"
#include "host/images/store_internal.h"

// Opens an empty box. Returns a descriptor, or -errno with a message.
int work_box_open(const struct image_work *work, struct error *err);
// Closes the box and removes it with its files.
void work_box_close(const struct image_work *work, int box);

// Creates a file. Returns 0, or -errno with a message.
int work_file_create(int dir, const char *name, const void *bytes, size_t length,
                     struct error *err);
// Reads a regular file of at most `limit` bytes, without following symbolic links in `dir`. The
// caller frees *text, which is NUL-terminated. Returns 0 or -errno.
int work_file_read(int dir, const char *name, size_t limit, char **text, size_t *length);
