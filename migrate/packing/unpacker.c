#include "migrate/packing/unpacker.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "migrate/protocol.h"

static int unpacker_refuse(struct error *err, const char *what)
{
    return error_set(err, EPROTO, "corrupt RAM stream: compressed data %s", what);
}

static int unpacker_fail(int code, struct error *err)
{
    return channel_exchange_error(code, "cannot receive RAM from the source", err);
}

static int unpacker_prepare(struct unpacker *u, struct error *err)
{
    if (!zstd_library_load())
        return unpacker_refuse(err, "was sent without being negotiated");
    if (!u->context) {
        u->context = zstd_library.ZSTD_createDCtx();
        u->plain = malloc(MIGRATE_PACKED_LIMIT);
        u->packed = malloc(MIGRATE_PACKED_LIMIT);
    }
    return u->context && u->plain && u->packed
               ? 0
               : error_set_errno(err, ENOMEM, "cannot decompress data from the source");
}

// Receives the contents of a PACKED frame.
static int unpacker_unpack(struct unpacker *u, uint32_t length, struct error *err)
{
    if (length <= 4 || length > MIGRATE_PACKED_LIMIT)
        return unpacker_refuse(err, "has an invalid length");
    int rc = unpacker_prepare(u, err);
    if (rc < 0)
        return rc;
    rc = channel_receive(u->channel, u->packed, length);
    if (rc < 0)
        return unpacker_fail(rc, err);
    const size_t size = bytes_get_u32(u->packed);
    if (size == 0 || size > MIGRATE_PACKED_LIMIT ||
        zstd_library.ZSTD_getFrameContentSize(u->packed + 4, length - 4) != size)
        return unpacker_refuse(err, "declares an invalid size");
    // This call writes only into the buffer, and allocates no window, whatever the data asks for.
    if (zstd_library.ZSTD_decompressDCtx(u->context, u->plain, size, u->packed + 4, length - 4) !=
        size)
        return unpacker_refuse(err, "failed to decode");
    u->length = size;
    u->taken = 0;
    return 0;
}

int unpacker_next(struct unpacker *u, uint32_t *type, uint32_t *length, struct error *err)
{
    if (u->taken == u->length) {
        u->taken = u->length = 0;
        int rc = channel_receive_header(u->channel, type, length);
        if (rc < 0)
            return unpacker_fail(rc, err);
        atomic_fetch_add_explicit(u->wire_bytes, (uint64_t)*length + FRAME_HEADER_SIZE,
                                  memory_order_relaxed);
        if (*type != MIGRATE_PACKED)
            return 0;
        rc = unpacker_unpack(u, *length, err);
        if (rc < 0)
            return rc;
    }
    uint8_t header[FRAME_HEADER_SIZE];
    if (unpacker_receive(u, header, sizeof(header)) < 0 ||
        bytes_get_u32(header + 4) > u->length - u->taken)
        return unpacker_refuse(err, "ends in the middle of a frame");
    *type = bytes_get_u32(header);
    *length = bytes_get_u32(header + 4);
    return 0;
}

int unpacker_receive(struct unpacker *u, void *out, size_t length)
{
    if (u->length == 0)
        return channel_receive(u->channel, out, length);
    if (length > u->length - u->taken)
        return -EMSGSIZE;
    memcpy(out, u->plain + u->taken, length);
    u->taken += length;
    return 0;
}

void unpacker_free(struct unpacker *u)
{
    if (u->context)
        zstd_library.ZSTD_freeDCtx(u->context);
    free(u->plain);
    free(u->packed);
}
