// Files with holes, which take no space where a disk has only zeros.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct sparse_writer {
    int fd;
    uint64_t offset; // where the next bytes go
    uint64_t limit;  // largest size
    uint64_t stored; // bytes that were written and not left out
    bool will_sync;  // so sparse_copy() lets the disk begin to write at once
};

// Appends bytes, and leaves out blocks of zeros. Returns 0, -EFBIG beyond the limit, or another
// -errno.
int sparse_write(struct sparse_writer *writer, const void *bytes, size_t length);
// Sets the file's size, up to which it may have a hole.
int sparse_end(struct sparse_writer *writer);
// Copies a file, by reflink if the file system can do it. `writer` is at its beginning.
int sparse_copy(int from, struct sparse_writer *writer);
// Frees the space of the blocks of a file that have only zeros.
int sparse_dig(int fd);
// Returns the bytes of a file without its holes. Keeps the position.
uint64_t sparse_data_size(int fd);
