// The frames between clients, a machine and ferry-guest (docs/internals/guest-program.md). The code
// of this directory is also part of ferry-guest, so it uses only the C library.
#pragma once

#include "base/bytes.h"

// The number is the protocol's version.
#define GUEST_PORT_NAME "org.ferry.guest.1"

// The comments say what `number` means. Receivers ignore unknown types.
enum guest_frame_type {
    // Between a client and the program, about one session:
    GUEST_FRAME_OPEN = 1,   // how many milliseconds the session outlives its client's connection
    GUEST_FRAME_RESUME = 2, // frames may have been lost
    GUEST_FRAME_DATA = 3,   // the offset of the bytes
    GUEST_FRAME_ACK = 4,    // how many bytes have been delivered
    GUEST_FRAME_CLOSE = 5,
    // Between the machine and the program:
    GUEST_FRAME_READY = 16,       // the program has started
    GUEST_FRAME_GONE = 17,        // the connection of a session's client has closed
    GUEST_FRAME_NEW_PROCESS = 18, // how many milliseconds all sessions wait for their clients
    GUEST_FRAME_TIME = 19,        // nanoseconds since 1970
    // Between a client and the machine:
    GUEST_FRAME_STATE = 32, // a request; in the answer, 1 if the program runs
    GUEST_FRAME_STATS = 33, // a request, whose number the answer repeats; the answer has JSON
    GUEST_FRAME_OWN = 34,
    GUEST_FRAME_KILL = 35, // 1 if the machine's command has succeeded
    GUEST_FRAME_CRASHED = 36,
    GUEST_FRAME_RESET = 37,
    GUEST_FRAME_MIGRATED = 38, // the connection continues to the new host
    GUEST_FRAME_STOPPED = 39,  // the bytes are the reason
    // Another process takes over the machine's end. The client answers with the same frame, and
    // sends nothing more until GUEST_FRAME_MIGRATED.
    GUEST_FRAME_SWITCH = 40,
    // Between two clients, when a background command moves to its machine's new host:
    GUEST_FRAME_SUCCESSOR = 41, // the new host is ready to take over
    GUEST_FRAME_HANDOVER = 42,  // the bytes are the next part of the old client's state
    GUEST_FRAME_RELEASE = 43,   // the old client gives up the session and the machine
    GUEST_FRAME_TAKEN = 44,
    GUEST_FRAME_NO_SUCCESSOR = 45, // from the machine: its new host runs 0.4.0
};

enum {
    GUEST_FRAME_HEADER_SIZE = 17,
    GUEST_FRAME_DATA_LIMIT = 16000,       // bytes after the header, on the port
    GUEST_FRAME_SOCKET_LIMIT = 512 << 10, // of a whole frame on a socket
    GUEST_RECONNECT_MS = 60000,           // how long a client may take to find its machine again
};

struct guest_frame {
    uint8_t type;
    uint64_t session, number;
    const uint8_t *bytes; // not owned
    size_t length;
};

// Writes GUEST_FRAME_HEADER_SIZE + frame->length bytes.
void guest_frame_encode(const struct guest_frame *frame, uint8_t *out);
// Returns false if the header is incomplete. The frame points into `bytes`.
bool guest_frame_decode(struct guest_frame *frame, const uint8_t *bytes, size_t length);

// ---- the port ----
// A migration can cut a frame anywhere. So on the port, each frame is between two marker bytes that
// occur nowhere else.

struct guest_port_output { // initially zero; byte_writer_free() frees `bytes`
    struct byte_writer bytes;
    size_t sent;
};
void guest_port_put(struct guest_port_output *output, const struct guest_frame *frame);
// Drops `count` bytes from bytes.data + sent on.
void guest_port_advance(struct guest_port_output *output, size_t count);
static inline size_t guest_port_queued(const struct guest_port_output *output)
{
    return output->bytes.length - output->sent;
}

struct guest_port_input { // initially zero
    bool in_frame, escaped;
    size_t length;
    uint8_t bytes[GUEST_FRAME_HEADER_SIZE + GUEST_FRAME_DATA_LIMIT];
};
// Reads up to the end of the next whole frame, which is valid until the next call. Returns false
// when `from` is exhausted.
bool guest_port_next(struct guest_port_input *input, struct byte_reader *from,
                     struct guest_frame *frame);
