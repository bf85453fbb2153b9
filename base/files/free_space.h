// The size and the free space of a file system.
#pragma once

#include <stdint.h>

struct free_space {
    uint64_t size;            // bytes
    uint64_t available;       // bytes that a user without root's reserve can still write
    uint64_t unused;          // bytes, with root's reserve
    uint64_t files_available; // UINT64_MAX if the file system has no such limit
};

// Measures the file system of `path`, or that of `fd` if `path` is NULL. Returns 0 or -errno.
// -ENODATA means that the file system reports no size, like ramfs and some FUSE file systems: such
// a file system isn't full. `space` is always set, and has no bytes after an error.
int free_space_measure(int fd, const char *path, struct free_space *space);
// Returns the bytes that an arriving machine must leave free, so that its neighbors keep running.
uint64_t free_space_margin(const struct free_space *space);
// Returns -ENOSPC if adding `bytes` to the file `fd` would cut into that margin, and otherwise 0.
int free_space_check(int fd, uint64_t bytes);
