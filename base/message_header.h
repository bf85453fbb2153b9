// The framing of binary messages on a byte stream: a type (u8), a length (u32, little-endian), and
// that many bytes. Use it for each new protocol that can't use SOCK_SEQPACKET or lines of JSON.
// docs/internals/processes.md says why some protocols have another header.
#pragma once

#include "base/bytes.h"

enum { MESSAGE_HEADER_SIZE = 5 };

struct message_header {
    uint8_t type;
    uint32_t length; // of the contents. The peer chooses it, so the receiver must check it
};

// Writes MESSAGE_HEADER_SIZE bytes. `length` is at most UINT32_MAX.
static inline void message_header_encode(uint8_t *out, uint8_t type, size_t length)
{
    out[0] = type;
    bytes_put_u32(out + 1, (uint32_t)length);
}

// Reads MESSAGE_HEADER_SIZE bytes.
static inline struct message_header message_header_decode(const uint8_t *bytes)
{
    return (struct message_header){.type = bytes[0], .length = bytes_get_u32(bytes + 1)};
}
