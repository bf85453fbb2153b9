// One end of a session: carries the bytes of a socket to the other end's socket, exactly once and
// in order, over frames that a migration may lose. No call waits.
//
// Invariants: acknowledged <= sent <= taken <= acknowledged + GUEST_STREAM_WINDOW, and
// delivered <= received <= delivered + GUEST_STREAM_WINDOW, whatever the other end sends.
#pragma once

#include <poll.h>

#include "base/guest_link/guest_frame.h"

enum { GUEST_STREAM_WINDOW = 128 << 10 };

struct guest_stream { // initially zero, apart from the first two members
    uint64_t session;
    int fd;
    uint64_t taken, sent, acknowledged; // of the bytes from `fd`
    uint64_t received, delivered;       // of the bytes for `fd`
    bool has_closed;                    // `fd` has no more bytes
    bool owes_ack;
    uint8_t out[GUEST_STREAM_WINDOW], in[GUEST_STREAM_WINDOW]; // rings
};

// What guest_stream_transfer() waits for.
struct pollfd guest_stream_poll(const struct guest_stream *stream);
// Reads and writes the socket.
void guest_stream_transfer(struct guest_stream *stream);
// Takes DATA and ACK, and ignores other frames.
void guest_stream_receive(struct guest_stream *stream, const struct guest_frame *frame);
// Returns false if there is no frame to send. The frame points into the stream.
bool guest_stream_next(struct guest_stream *stream, struct guest_frame *frame);
// Sends everything again that may have been lost.
void guest_stream_rewind(struct guest_stream *stream);
