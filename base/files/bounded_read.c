#include "base/files/bounded_read.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"

enum { FIRST_BYTES = 4096 };

// The program that writes a file may share its position.
static ssize_t bounded_read_at(int fd, char *out, size_t size, size_t at)
{
    ssize_t n;
    do {
        n = pread(fd, out, size, (off_t)at);
        if (n < 0 && errno == ESPIPE)
            n = read(fd, out, size);
    } while (n < 0 && errno == EINTR);
    return n < 0 ? -errno : n;
}

int bounded_read(int fd, size_t limit, char **text, size_t *length)
{
    size_t capacity = 0, used = 0;
    char *bytes = NULL;
    ssize_t n = 1;
    while (n > 0 && used <= limit) {
        if (capacity - used < 2) {
            capacity = capacity ? 2 * capacity : FIRST_BYTES;
            char *grown = realloc(bytes, capacity);
            if (!grown) {
                n = -ENOMEM;
                break;
            }
            bytes = grown;
        }
        n = bounded_read_at(fd, bytes + used, capacity - used - 1, used);
        used += n > 0 ? (size_t)n : 0;
    }
    if (n < 0 || used > limit) {
        free(bytes);
        *text = NULL;
        return n < 0 ? (int)n : -EFBIG;
    }
    bytes[used] = 0;
    *text = bytes;
    if (length)
        *length = used;
    return 0;
}

ssize_t bounded_read_file(char *out, size_t size, const char *format, ...)
{
    char path[PATH_MAX];
    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(path, sizeof(path), format, arguments);
    va_end(arguments);
    out[0] = 0;
    if (length < 0 || length >= PATH_MAX)
        return -ENAMETOOLONG;
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? -errno : bounded_read_at(fd, out, size - 1, 0);
    out[n > 0 ? n : 0] = 0;
    return n;
}

int bounded_read_line(const char *path, char *out, size_t size)
{
    const ssize_t n = bounded_read_file(out, size, "%s", path);
    out[strcspn(out, "\n")] = 0;
    return n < 0 ? (int)n : 0;
}
