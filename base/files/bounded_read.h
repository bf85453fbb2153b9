// Reads what a less trusted process or peer has written, which can be as long as it likes.
#pragma once

#include <stddef.h>

// Reads a file from its beginning, or a socket or pipe, to the end. Returns 0 and the text, which
// the caller frees, with a zero behind it. `length` may be NULL. Returns -EFBIG if there are more
// than `limit` bytes, or another -errno.
int bounded_read(int fd, size_t limit, char **text, size_t *length);
