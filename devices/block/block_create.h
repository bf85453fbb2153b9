// Creates and grows disk images by name, before a machine opens them.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

// Makes sure that the image at `path` exists and has at least `size` bytes (0: any size). It never
// becomes smaller. A missing image is created: without `base` as a sparse file of `size` bytes,
// with `base` as a disk that starts with the contents of that raw image. Nothing is copied. After a
// crash the image is either complete or missing. Returns 1 if it was created, 0 if it was there, or
// -errno. `marks`: a new overlay gets a mark (overlay_mark.h).
int block_create(const char *path, const char *base, uint64_t size, bool marks, struct error *err);
// Like block_create(), but the image must not exist yet: returns -EEXIST if it does, and leaves it
// as it is.
int block_create_new(const char *path, const char *base, uint64_t size, bool marks,
                     struct error *err);
// Durably grows an existing image to at least `size` bytes. Returns 0 or -errno with a message:
// -EAGAIN if the image must grow, but another process holds its lock.
int block_create_grow(const char *path, uint64_t size, struct error *err);
