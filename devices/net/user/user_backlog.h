// The messages with frames that wait for a slow link. Each flow has a queue of its own, and the
// queues take turns (deficit round robin). So a login doesn't wait behind uploads, and each
// connection makes progress before its sender's timeout.
//
// A sender repeats its segments if they wait for longer than its timeout. A link loses
// nothing, so the backlog drops a repeated TCP segment while newer data of its connection waits. If
// the segment was lost elsewhere, the connection stalls, its queue empties, and the next repetition
// passes.
#pragma once

#include "devices/net/user/user_stream.h"

struct user_backlog;

// Returns NULL without memory.
struct user_backlog *user_backlog_create(void);
// These three take NULL for an empty backlog.
void user_backlog_free(struct user_backlog *backlog);
size_t user_backlog_bytes(const struct user_backlog *backlog);
// Moves the next message to the stream. Returns its length, or 0 if none waits.
size_t user_backlog_pop(struct user_backlog *backlog, struct user_stream *stream);

// Queues a message that has `header_length` bytes before its Ethernet frame. With `is_full`, only
// flows that have little in the backlog get a place.
void user_backlog_push(struct user_backlog *backlog, const uint8_t *header, size_t header_length,
                       const uint8_t *frame, size_t length, bool from_guest, bool is_full);
