// One socket of the relay: messages, each after its length (4 bytes, big-endian),
// plain or with TLS. No call waits.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    USER_STREAM_LENGTH_SIZE = 4,
    USER_STREAM_KEY_SIZE = 32,
    USER_STREAM_QUEUE_LIMIT = 12 << 20, // a stream with more unsent bytes is broken
};

struct user_stream {
    int fd;         // -1 when closed
    bool is_broken; // the connection has closed or failed: the owner should close the stream
    size_t message_limit;
    uint8_t *in, *out;
    size_t in_start, in_end;                 // received, and not yet returned
    size_t out_start, out_end, out_capacity; // not yet sent
    struct user_stream_tls *tls;             // NULL: plain
};

// Takes ownership of `fd`. Without memory, the stream is broken.
void user_stream_open(struct user_stream *stream, int fd, size_t message_limit);
// Starts TLS 1.3 with a pre-shared key. Messages stay queued until the handshake has finished. The
// first call loads GnuTLS. A failure breaks the stream.
void user_stream_secure(struct user_stream *stream, const uint8_t key[USER_STREAM_KEY_SIZE],
                        bool is_server);
// Ignores a closed stream.
void user_stream_close(struct user_stream *stream);

// The events that the stream waits for, for poll().
short user_stream_events(const struct user_stream *stream, bool wants_input);
// Reads what has arrived. Call user_stream_next() afterwards until it returns NULL.
void user_stream_fill(struct user_stream *stream);
// Returns the next complete message, which is valid until user_stream_fill(), or NULL.
uint8_t *user_stream_next(struct user_stream *stream, size_t *length);

// Queues a message, and returns the buffer that the caller must fill. Returns NULL if the stream is
// closed or broken.
uint8_t *user_stream_reserve(struct user_stream *stream, size_t length);
// Queues a copy of a message, unless the message is empty.
void user_stream_put(struct user_stream *stream, const void *message, size_t length);
// Sends as much of the queue as the socket takes.
void user_stream_flush(struct user_stream *stream);

static inline size_t user_stream_queued(const struct user_stream *stream)
{
    return stream->out_end - stream->out_start;
}
