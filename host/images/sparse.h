// Files with holes, which take no space where a disk has only zeros.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct sparse_writer {
    int fd;
    uint64_t offset; // where the next bytes go
    uint64_t limit;  // maximum file size
    uint64_t stored; // bytes actually written, without holes
    bool will_sync;  // makes sparse_copy() start the write-back early
};

// Appends bytes, and skips blocks of zeros. Returns 0, -EFBIG beyond the limit, or another -errno.
int sparse_write(struct sparse_writer *writer, const void *bytes, size_t length);
// Sets the file's final size, in case it ends with a hole.
int sparse_end(struct sparse_writer *writer);
// Copies a file, by reflink if the file system can do it. `writer` must be at offset 0.
int sparse_copy(int from, struct sparse_writer *writer);
// Punches holes where a file has blocks of zeros.
int sparse_dig(int fd);
