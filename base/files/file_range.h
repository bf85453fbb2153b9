// Reads and writes ranges of files, and streams, completely, even if signals interrupt that.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

// Returns the number of bytes, which is smaller than `length` only at the end of the file, or
// -errno.
ssize_t file_range_read(int fd, void *bytes, size_t length, uint64_t offset);
// Returns 0, -EIO if the file ends before, or another -errno.
int file_range_read_all(int fd, void *bytes, size_t length, uint64_t offset);
// Returns 0 or -errno.
int file_range_write(int fd, const void *bytes, size_t length, uint64_t offset);
// The same for a pipe, terminal or socket. It also waits if another process has made the descriptor
// non-blocking.
int file_stream_write(int fd, const void *bytes, size_t length);
// Makes a range read as zeroes, and frees its space if the file system can. Returns 0 or -errno.
int file_range_zero(int fd, uint64_t length, uint64_t offset);

// Only these functions ask for a file's holes. They move the file's position, and never fail: where
// the file system doesn't answer, everything may be data. NFS 4.2 refuses the question if the
// process has given up its privileges after it opened the file.

// Returns the offset of the first byte from `offset` on that may be data, at most `end`.
uint64_t file_range_skip_hole(int fd, uint64_t offset, uint64_t end);
// Advances `*offset` in the same way, and returns how many bytes before `end` may be data there. 0:
// only holes are left.
uint64_t file_range_find_data(int fd, uint64_t *offset, uint64_t end);
// Returns how many bytes of a file may be data. Only this one restores the position.
uint64_t file_range_count_data(int fd);
// Whether a range is known to be a hole.
bool file_range_is_hole(int fd, uint64_t length, uint64_t offset);
