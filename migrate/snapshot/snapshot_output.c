#include "migrate/snapshot/snapshot_output.h"

#include <errno.h>
#include <poll.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/files/file_range.h"

enum { HELD_LIMIT = 64 << 20, HELD_RESERVE = 2 << 20 }; // bytes

struct record {
    uint64_t offset;
    size_t length; // of the bytes that follow
    int fd;
};

static int write_all(struct snapshot_output *o, int fd, const uint8_t *bytes, size_t length,
                     uint64_t offset)
{
    int r = file_range_write(fd, bytes, length, offset);
    o->bytes += length;
    return r;
}

bool snapshot_output_is_cancelled(struct snapshot_output *o)
{
    // The pause can't afford a system call.
    o->has_lost_client =
        !o->held && o->client >= 0 && poll(&(struct pollfd){.fd = o->client}, 1, 0) > 0;
    return o->has_lost_client || atomic_load(&o->cancelled);
}

int snapshot_output_write(struct snapshot_output *o, int fd, const void *bytes, size_t length,
                          uint64_t offset)
{
    const struct record record = {offset, length, fd};
    if (snapshot_output_is_cancelled(o))
        return -ECANCELED;
    if (!o->held || length + sizeof(record) > HELD_LIMIT - o->length)
        return write_all(o, fd, bytes, length, offset);
    memcpy(o->held + o->length, &record, sizeof(record));
    memcpy(o->held + o->length + sizeof(record), bytes, length);
    o->length += sizeof(record) + length;
    return 0;
}

int snapshot_output_hold(struct snapshot_output *o, uint64_t expected)
{
    void *held = mmap(NULL, HELD_LIMIT, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (held == MAP_FAILED)
        return -errno;
    // The kernel clears each page before its first use, which shouldn't lengthen the pause. But the
    // whole buffer may be more than the host has to spare.
    memset(held, 0, MIN(expected + HELD_RESERVE, HELD_LIMIT));
    o->held = held;
    return 0;
}

int snapshot_output_release(struct snapshot_output *o)
{
    struct record record;
    int r = 0;
    for (size_t at = 0; at < o->length && r == 0; at += sizeof(record) + record.length) {
        memcpy(&record, o->held + at, sizeof(record));
        r = write_all(o, record.fd, o->held + at + sizeof(record), record.length, record.offset);
    }
    if (o->held)
        munmap(o->held, HELD_LIMIT);
    o->held = NULL;
    o->length = 0;
    return r;
}
