#include "host/images/sparse.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"

enum { BLOCK = 4096, PIECE = 1 << 20 };

int sparse_write(struct sparse_writer *w, const void *bytes, size_t length)
{
    const char *at = bytes, *run = at; // the unwritten data starts at `run`
    int r = 0;
    if (length > w->limit || w->offset > w->limit - length)
        return -EFBIG;
    while (length && !r) {
        // Up to the next boundary, so that holes are whole blocks.
        size_t size = BLOCK - w->offset % BLOCK;
        size = size < length ? size : length;
        bool zero = bytes_are_zero(at, size);
        size_t ready = (size_t)(at - run) + (zero ? 0 : size);
        if (ready && (zero || length == size)) {
            r = file_range_write(w->fd, run, ready, w->offset - (uint64_t)(at - run));
            w->stored += ready;
        }
        w->offset += size;
        at += size;
        length -= size;
        if (zero)
            run = at;
    }
    return r;
}

int sparse_end(struct sparse_writer *w)
{
    return ftruncate(w->fd, (off_t)w->offset) != 0 ? -errno : 0;
}

int sparse_copy(int from, struct sparse_writer *w)
{
    struct stat st;
    if (fstat(from, &st) != 0)
        return -errno;
    if ((uint64_t)st.st_size > w->limit)
        return -EFBIG;
    w->offset = (uint64_t)st.st_size;
    if (ioctl(w->fd, FICLONE, from) == 0)
        return sparse_end(w);
    auto_free char *piece = malloc(PIECE);
    int r = piece ? 0 : -ENOMEM;
    for (uint64_t at = 0, length;
         !r && (length = file_range_find_data(from, &at, (uint64_t)st.st_size)); at += length) {
        off_t data = (off_t)at;
        const off_t hole = (off_t)(at + length);
        w->offset = at;
        while (!r && data < hole) {
            size_t wanted = hole - data < PIECE ? (size_t)(hole - data) : PIECE;
            ssize_t n = pread(from, piece, wanted, data);
            if (n > 0)
                r = sparse_write(w, piece, (size_t)n);
            else if (n == 0) // the file became shorter meanwhile
                r = -EIO;
            else
                r = errno == EINTR ? 0 : -errno;
            if (n > 0 && w->will_sync) // the later sync reports errors
                sync_file_range(w->fd, data, n, SYNC_FILE_RANGE_WRITE);
            data += n > 0 ? n : 0;
        }
    }
    w->offset = (uint64_t)st.st_size;
    return r ? r : sparse_end(w);
}

int sparse_dig(int fd)
{
    auto_free char *piece = malloc(PIECE);
    off_t offset = 0;
    ssize_t n = piece ? 1 : -1;
    int r = piece ? 0 : -ENOMEM;
    while (!r && n > 0) {
        n = pread(fd, piece, PIECE, offset);
        if (n < 0)
            r = -errno;
        for (ssize_t at = 0; at + BLOCK <= n && !r; at += BLOCK)
            if (bytes_are_zero(piece + at, BLOCK) &&
                fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset + at, BLOCK) != 0)
                r = -errno;
        offset += n > 0 ? n : 0;
    }
    return r == -EOPNOTSUPP ? 0 : r;
}
