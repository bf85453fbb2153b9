// A file in memory for the errors of a program that a hostile server can make write without an end.
#pragma once

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

// Returns a descriptor that the caller closes, or -errno. Writes beyond `limit` bytes fail. The
// file has that size from the start: its text ends at the file offset, and zeros follow.
static inline int program_log_create(off_t limit)
{
    const int fd = memfd_create("errors", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (fd < 0)
        return -errno;
    if (ftruncate(fd, limit) == 0 && fcntl(fd, F_ADD_SEALS, F_SEAL_GROW) == 0)
        return fd;
    const int r = -errno;
    close(fd);
    return r;
}
