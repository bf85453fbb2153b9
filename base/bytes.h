// The byte cursors. All wire and file formats are written and read through them.
//
// Everything is little-endian and of fixed width. A failure is sticky: it sets `failed`, and
// further calls do nothing (reads return zero). A write fails without memory or capacity, a read
// fails past the end. So an encoder or decoder checks `failed` once, at its end.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

// An output buffer that grows or has a fixed size. Invariant: length <= capacity, and
// data[0..length) was written.
struct byte_writer {
    uint8_t *data;
    size_t length;
    size_t capacity;
    bool fixed;  // data belongs to the caller and never moves
    bool failed; // out of memory, or the fixed buffer is full
};

// Starts an empty buffer that grows with realloc(). byte_writer_free() frees it.
void byte_writer_init(struct byte_writer *w);
// Starts a writer over `capacity` bytes that belong to the caller.
void byte_writer_init_fixed(struct byte_writer *w, void *buffer, size_t capacity);
void byte_writer_free(struct byte_writer *w);
// Drops the contents and the failure, but keeps the memory.
void byte_writer_reset(struct byte_writer *w);

void byte_writer_u8(struct byte_writer *w, uint8_t v);
void byte_writer_u16(struct byte_writer *w, uint16_t v);
void byte_writer_u32(struct byte_writer *w, uint32_t v);
void byte_writer_u64(struct byte_writer *w, uint64_t v);
void byte_writer_bytes(struct byte_writer *w, const void *bytes, size_t length);
// Writes a u32 length, then the bytes.
void byte_writer_blob(struct byte_writer *w, const void *bytes, size_t length);
// Writes a string as a blob, without the terminating zero.
void byte_writer_string(struct byte_writer *w, const char *s);
// Reserves `length` bytes, which the caller must fill immediately. Returns NULL after a failure.
uint8_t *byte_writer_reserve(struct byte_writer *w, size_t length);
// Appends the rest of the stream. Returns 0, -EIO if it cannot be read, or -ENOMEM.
int byte_writer_stream(struct byte_writer *w, FILE *in);
// Overwrites four bytes at `offset` that were written before, such as a length that is known only
// later.
void byte_writer_patch_u32(struct byte_writer *w, size_t offset, uint32_t v);

// A read cursor over bytes that belong to the caller. Invariant: offset <= length.
struct byte_reader {
    const uint8_t *data;
    size_t length;
    size_t offset;
    bool failed; // a read went past the end
};

void byte_reader_init(struct byte_reader *r, const void *data, size_t length);
static inline size_t byte_reader_left(const struct byte_reader *r)
{
    return r->failed ? 0 : r->length - r->offset;
}
uint8_t byte_reader_u8(struct byte_reader *r);
uint16_t byte_reader_u16(struct byte_reader *r);
uint32_t byte_reader_u32(struct byte_reader *r);
uint64_t byte_reader_u64(struct byte_reader *r);
// Copies `length` bytes to `out`. Fills `out` with zeroes on failure.
void byte_reader_bytes(struct byte_reader *r, void *out, size_t length);
// Returns a pointer to `length` bytes, which is valid as long as the reader's data. Returns NULL on
// failure.
const uint8_t *byte_reader_view(struct byte_reader *r, size_t length);
// Returns a pointer to the bytes of a blob. Its length must not exceed `limit` or the remaining
// data. Returns NULL on failure.
const uint8_t *byte_reader_blob(struct byte_reader *r, size_t limit, size_t *length);
// Copies a string (a blob without zero bytes) to `out`, which has `size` bytes, and terminates it.
// Returns false on failure.
bool byte_reader_string(struct byte_reader *r, char *out, size_t size);

static inline bool bytes_are_zero(const void *bytes, size_t length)
{
    const uint8_t *b = bytes;
    return length == 0 || (b[0] == 0 && memcmp(b, b + 1, length - 1) == 0);
}

// Unaligned little-endian access to memory, for formats whose headers are not read in sequence.
static inline uint16_t bytes_get_u16(const void *p)
{
    const uint8_t *b = p;
    return (uint16_t)(b[0] | b[1] << 8);
}
static inline uint32_t bytes_get_u32(const void *p)
{
    const uint8_t *b = p;
    // The analyzer imagines reads that return a positive error and leave `p` unset.
    // NOLINTNEXTLINE(clang-analyzer-core.UndefinedBinaryOperatorResult)
    return (uint32_t)b[0] | (uint32_t)b[1] << 8 | (uint32_t)b[2] << 16 | (uint32_t)b[3] << 24;
}
static inline uint64_t bytes_get_u64(const void *p)
{
    const uint8_t *b = p;
    return bytes_get_u32(b) | (uint64_t)bytes_get_u32(b + 4) << 32;
}
static inline void bytes_put_u16(void *p, uint16_t v)
{
    uint8_t *b = p;
    b[0] = (uint8_t)v;
    b[1] = (uint8_t)(v >> 8);
}
static inline void bytes_put_u32(void *p, uint32_t v)
{
    bytes_put_u16(p, (uint16_t)v);
    bytes_put_u16((uint8_t *)p + 2, (uint16_t)(v >> 16));
}
static inline void bytes_put_u64(void *p, uint64_t v)
{
    bytes_put_u32(p, (uint32_t)v);
    bytes_put_u32((uint8_t *)p + 4, (uint32_t)(v >> 32));
}
