#include "base/files/file_range.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <unistd.h>

ssize_t file_range_read(int fd, void *bytes, size_t length, uint64_t offset)
{
    size_t done = 0;
    while (done < length) {
        ssize_t n = pread(fd, (char *)bytes + done, length - done, (off_t)(offset + done));
        if (n == 0)
            break;
        if (n < 0 && errno != EINTR)
            return -errno;
        done += n > 0 ? (size_t)n : 0;
    }
    return (ssize_t)done;
}

int file_range_read_all(int fd, void *bytes, size_t length, uint64_t offset)
{
    ssize_t n = file_range_read(fd, bytes, length, offset);
    if (n < 0)
        return (int)n;
    return (size_t)n < length ? -EIO : 0;
}

int file_range_write(int fd, const void *bytes, size_t length, uint64_t offset)
{
    for (size_t done = 0; done < length;) {
        ssize_t n = pwrite(fd, (const char *)bytes + done, length - done, (off_t)(offset + done));
        if (n == 0 || (n < 0 && errno != EINTR))
            return n < 0 ? -errno : -EIO;
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

int file_stream_write(int fd, const void *bytes, size_t length)
{
    for (size_t done = 0; done < length;) {
        ssize_t n = write(fd, (const char *)bytes + done, length - done);
        if (n >= 0)
            done += (size_t)n;
        else if (errno == EAGAIN)
            poll(&(struct pollfd){.fd = fd, .events = POLLOUT}, 1, -1);
        else if (errno != EINTR)
            return -errno;
    }
    return 0;
}

uint64_t file_range_skip_hole(int fd, uint64_t offset, uint64_t end)
{
    off_t data = lseek(fd, (off_t)offset, SEEK_DATA);
    if (data < 0)
        return errno == ENXIO ? end : offset;
    return (uint64_t)data < end ? (uint64_t)data : end;
}

uint64_t file_range_find_data(int fd, uint64_t *offset, uint64_t end)
{
    if (*offset < end)
        *offset = file_range_skip_hole(fd, *offset, end);
    if (*offset >= end)
        return 0;
    const off_t hole = lseek(fd, (off_t)*offset, SEEK_HOLE);
    const bool ends_early = hole > (off_t)*offset && (uint64_t)hole < end;
    return (ends_early ? (uint64_t)hole : end) - *offset;
}

uint64_t file_range_count_data(int fd)
{
    const off_t position = lseek(fd, 0, SEEK_CUR);
    const off_t size = lseek(fd, 0, SEEK_END);
    uint64_t sum = 0, length;
    for (uint64_t at = 0; size > 0 && (length = file_range_find_data(fd, &at, (uint64_t)size));
         at += length)
        sum += length;
    lseek(fd, position, SEEK_SET);
    return sum;
}

bool file_range_is_hole(int fd, uint64_t length, uint64_t offset)
{
    return file_range_skip_hole(fd, offset, offset + length) == offset + length;
}

int file_range_zero(int fd, uint64_t length, uint64_t offset)
{
    static const char zeroes[4096];
    const int punch = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
    if (file_range_is_hole(fd, length, offset) ||
        fallocate(fd, punch, (off_t)offset, (off_t)length) == 0)
        return 0;
    int r = 0;
    for (uint64_t at = 0; at < length && r == 0; at += sizeof(zeroes))
        r = file_range_write(
            fd, zeroes, length - at < sizeof(zeroes) ? length - at : sizeof(zeroes), offset + at);
    return r;
}
