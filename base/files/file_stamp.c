#include "base/files/file_stamp.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/clock.h"

static uint64_t file_stamp_time_ns(const struct timespec *time)
{
    return (uint64_t)time->tv_sec * NSEC_PER_SEC + (uint64_t)time->tv_nsec;
}

struct file_stamp file_stamp_of(const struct stat *st)
{
    return (struct file_stamp){.inode = st->st_ino,
                               .size = (uint64_t)st->st_size,
                               .mtime_ns = file_stamp_time_ns(&st->st_mtim),
                               .ctime_ns = file_stamp_time_ns(&st->st_ctim)};
}

struct file_stamp file_stamp_read(const char *path)
{
    struct stat st;
    if (!path || stat(path, &st) != 0)
        return (struct file_stamp){0};
    return file_stamp_of(&st);
}

bool file_stamp_is_known(const struct file_stamp *stamp)
{
    return !file_stamp_equal(stamp, &(struct file_stamp){0});
}

bool file_stamp_equal(const struct file_stamp *a, const struct file_stamp *b)
{
    return a->inode == b->inode && a->size == b->size && a->mtime_ns == b->mtime_ns &&
           a->ctime_ns == b->ctime_ns;
}

const char *file_stamp_format(const struct file_stamp *stamp, char text[FILE_STAMP_TEXT_SIZE])
{
    snprintf(text, FILE_STAMP_TEXT_SIZE, "%" PRIx64 "-%" PRIx64 "-%" PRIx64 "-%" PRIx64,
             stamp->inode, stamp->size, stamp->mtime_ns, stamp->ctime_ns);
    return text;
}
