// The bytes of a file from which its digest is computed.
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct digest_input {
    int fd;
    uint64_t size;
    // Large disks are mostly zeros. With this, the input is each piece of 64 KiB that has other
    // bytes than zeros, with its offset before it, and the size at the end (both u64,
    // little-endian). So a copy with other holes has the same digest.
    bool of_data;
    int (*add)(void *opaque, const void *bytes, size_t length); // returns 0 or -errno
    void *opaque;
    atomic_uint_fast64_t *done; // gets the offset up to which the file was read; may be NULL
};

// Passes all input to add(). Moves the file's position. Returns 0 or -errno.
int digest_input_read(const struct digest_input *input);
// Whether the `length` bytes of a file have the form of the input that `of_data` makes of a disk
// with at least `least` bytes. The plain digest of that file would be the digest of the disk.
bool digest_input_imitates_disk(int fd, uint64_t length, uint64_t least);
