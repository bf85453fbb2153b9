#include "programs/ferry-guest/measured_command.h"

#include <sys/param.h>
#include <unistd.h>

ssize_t held_output_read(struct held_output *held, int fd)
{
    const size_t at = held->total % held->size;
    const ssize_t n = read(fd, held->ring + at, held->size - at);
    held->total += n > 0 ? (size_t)n : 0;
    return n;
}

int held_output_send(const struct held_output *held, struct guest_channel *channel, uint8_t type,
                     struct error *err)
{
    int r = 0;
    for (uint64_t next = held->total - MIN(held->total, held->size); next < held->total && !r;) {
        const size_t at = next % held->size;
        const size_t length = MIN(MIN(held->total - next, held->size - at), GUEST_CHUNK_SIZE);
        r = guest_message_send(channel, type, held->ring + at, length, err);
        next += length;
    }
    return r;
}
