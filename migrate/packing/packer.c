#include "migrate/packing/packer.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/log.h"
#include "devices/guest_memory.h"
#include "migrate/protocol.h"

enum {
    HEAD_LIMIT = 32,
    BATCH = 256 << 10, // enough for zstd to find repetitions, and small enough for the CPU's cache
    CAPACITY = BATCH + FRAME_HEADER_SIZE + HEAD_LIMIT + MIGRATE_RUN_LIMIT * GUEST_PAGE_SIZE,
    PACKED_CAPACITY = ZSTD_COMPRESSBOUND(CAPACITY),
    LEAST_SAVING = 32, // the part of a batch that is worth the target's time for unpacking
};
_Static_assert((size_t)CAPACITY <= (size_t)MIGRATE_PACKED_LIMIT, "a target accepts each batch");
// Holes of a slow disk fill a batch so slowly that the target would consider the source dead.
#define BATCH_AGE_LIMIT (100 * NSEC_PER_MSEC)
// Only query TCP_INFO after sends that take at least this long.
#define SLOW_SEND NSEC_PER_MSEC

// Without the library or the memory, the migration continues uncompressed.
static bool packer_prepare(struct packer *p)
{
    if (!p->context && zstd_library_load()) {
        p->context = zstd_library.ZSTD_createCCtx();
        p->plain = malloc(CAPACITY);
        p->packed = malloc(PACKED_CAPACITY);
    }
    p->may_pack = p->context && p->plain && p->packed;
    return p->may_pack;
}

void packer_begin_round(struct packer *p)
{
    // The expected downtime relies on the switch being sent like the round before.
    if (!p->rate->capped && p->used_level)
        p->policy.level = p->used_level;
    p->used_level = 0;
}

// Nothing is tried out during the switch.
static void packer_count(struct packer *p, const struct packing_work *work)
{
    if (!p->may_pack || !p->rate->capped)
        return;
    const int before = p->policy.level;
    packing_policy_add(&p->policy, work);
    if (p->policy.level != before)
        log_debug("migration: compression level %d; %" PRIu64 " ns/KiB uncompressed, %" PRIu64
                  " ns/KiB compressed",
                  p->policy.level, p->policy.plain_cost, p->policy.packed_cost);
}

// Returns how much of a send that took `ns` was due to this host's CPU or to a slow receiver.
static uint64_t packer_host_time(struct packer *p, uint64_t ns)
{
    if (ns < SLOW_SEND || !p->policy.siblings)
        return 0;
    const uint64_t before = p->receiver_ns;
    p->receiver_ns = channel_receiver_limited_ns(p->channel);
    return channel_has_backlog(p->channel) ? MIN(p->receiver_ns - before, ns) : ns;
}

static int packer_write(struct packer *p, struct iovec iov[2], struct packing_work *work)
{
    const uint64_t start = clock_monotonic_ns();
    work->wire_bytes = iov[0].iov_len + iov[1].iov_len;
    send_rate_take(p->rate, work->wire_bytes);
    atomic_fetch_add_explicit(&p->rate->plain_bytes, work->plain_bytes, memory_order_relaxed);
    const uint64_t admitted = clock_monotonic_ns();
    int rc = channel_send(p->channel, iov, iov[1].iov_len ? 2 : 1);
    const uint64_t end = clock_monotonic_ns();
    work->sending_ns = end - start;
    work->host_ns = packer_host_time(p, end - admitted);
    packer_count(p, work);
    return rc;
}

int packer_flush(struct packer *p)
{
    const size_t length = p->length;
    if (length == 0)
        return 0;
    p->length = 0;
    p->used_level = p->policy.level;
    const uint64_t start = clock_monotonic_ns();
    const size_t packed = zstd_library.ZSTD_compressCCtx(p->context, p->packed, PACKED_CAPACITY,
                                                         p->plain, length, p->policy.level);
    struct packing_work work = {.plain_bytes = length, .packing_ns = clock_monotonic_ns() - start};
    if (!channel_has_backlog(p->channel))
        work.idle_ns = work.packing_ns;
    uint8_t header[FRAME_HEADER_SIZE + 4];
    if (zstd_library.ZSTD_isError(packed) ||
        sizeof(header) + packed > length - length / LEAST_SAVING)
        return packer_write(p, (struct iovec[2]){{p->plain, length}}, &work);
    bytes_put_u32(header, MIGRATE_PACKED);
    bytes_put_u32(header + 4, (uint32_t)packed + 4);
    bytes_put_u32(header + 8, (uint32_t)length);
    return packer_write(p, (struct iovec[2]){{header, sizeof(header)}, {p->packed, packed}}, &work);
}

int packer_send(struct packer *p, uint32_t type, const uint8_t *head, size_t head_length,
                const uint8_t *data, size_t length)
{
    uint8_t header[FRAME_HEADER_SIZE + HEAD_LIMIT];
    const size_t header_length = FRAME_HEADER_SIZE + head_length;
    assert(head_length <= HEAD_LIMIT && length <= MIGRATE_RUN_LIMIT * GUEST_PAGE_SIZE);
    bytes_put_u32(header, type);
    bytes_put_u32(header + 4, (uint32_t)(head_length + length));
    memcpy(header + FRAME_HEADER_SIZE, head, head_length);
    // The level only changes after a write, when nothing is collected. So frames keep their order.
    if (!p->may_pack || !p->policy.level || !packer_prepare(p)) {
        struct iovec iov[2] = {{header, header_length}, {(void *)(uintptr_t)data, length}};
        return packer_write(p, iov, &(struct packing_work){.plain_bytes = header_length + length});
    }
    const uint64_t now = clock_monotonic_ns();
    if (p->length == 0)
        p->since_ns = now;
    // zstd needs a copy: if its input changed meanwhile, it could damage other pages, too.
    memcpy(p->plain + p->length, header, header_length);
    if (length)
        memcpy(p->plain + p->length + header_length, data, length);
    p->length += header_length + length;
    bool is_due =
        p->length >= send_rate_piece(p->rate, BATCH) || now - p->since_ns >= BATCH_AGE_LIMIT;
    return is_due ? packer_flush(p) : 0;
}

void packer_note_drain(struct packer *p, uint64_t ns)
{
    packer_count(p, &(struct packing_work){.sending_ns = ns});
}

void packer_free(struct packer *p)
{
    if (p->context)
        zstd_library.ZSTD_freeCCtx(p->context);
    free(p->plain);
    free(p->packed);
}
