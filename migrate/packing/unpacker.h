// Receives the frames of one data connection. The caller gets the frames inside a PACKED frame like
// any others (packer.h).
//
// The stream is hostile: both sizes of a PACKED frame are checked before anything is unpacked.
//
// Threads: one thread at a time.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "base/zstd_library.h"
#include "migrate/channel.h"

// Initialize the first two members, and the rest with zeros.
struct unpacker {
    struct channel *channel;
    _Atomic uint64_t *wire_bytes; // grows by the size of each frame that starts to arrive

    ZSTD_DCtx *context; // NULL until the first PACKED frame, like the buffers
    uint8_t *plain, *packed;
    size_t length, taken; // of the unpacked frames in `plain`
};

// Receives the header of the next frame. 0 or -errno with a message.
int unpacker_next(struct unpacker *unpacker, uint32_t *type, uint32_t *length, struct error *err);
// Receives exactly `length` bytes of that frame's contents. 0 or -errno.
int unpacker_receive(struct unpacker *unpacker, void *out, size_t length);
void unpacker_free(struct unpacker *unpacker);
