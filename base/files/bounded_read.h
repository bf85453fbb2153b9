// Reads what a less trusted process or peer has written, which can be as long as it likes.
#pragma once

#include <stddef.h>
#include <sys/types.h>

// Reads a file from its beginning, or a socket or pipe, to the end. Returns 0 and the text, which
// the caller frees, with a zero behind it. `length` may be NULL. Returns -EFBIG if there are more
// than `limit` bytes, or another -errno.
int bounded_read(int fd, size_t limit, char **text, size_t *length);
// Reads the beginning of a small file, such as one in /proc, with one read(). `format` gives its
// path. `out` always ends with a zero, and is "" after an error. Returns the length, or -errno.
ssize_t bounded_read_file(char *out, size_t size, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
// Reads the first line of such a file, without its newline. Returns 0 or -errno.
int bounded_read_line(const char *path, char *out, size_t size);
