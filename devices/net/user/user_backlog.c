#include "devices/net/user/user_backlog.h"

#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "devices/net/user/user_frame.h"

enum {
    QUEUES = 256,
    WAYS = 8,            // queues among which a flow can have one of its own
    QUANTUM = 2048,      // bytes that a queue may send in its turn
    LITTLE = 8 << 10,    // see `is_full`
    LEAST_REPEATED = 64, // shorter data may be the padding of an acknowledgment
};

// Where the data of a TCP segment ends. `flow` is 0 for other frames.
struct user_position {
    uint32_t flow, end;
};

struct user_waiting {
    struct user_waiting *next;
    struct user_position position;
    size_t length;
    uint8_t message[];
};

// If there are too many flows, some share a queue.
struct user_queue {
    struct user_waiting *first, *last;
    struct user_queue *next; // in the round of those that aren't empty
    uint32_t flow;           // for which the queue was taken
    size_t bytes, credit;
    struct user_position newest; // of the waiting segments
};

struct user_backlog {
    size_t bytes;
    struct user_queue *first, *last; // the round
    struct user_queue queues[QUEUES];
};

struct user_backlog *user_backlog_create(void)
{
    return calloc(1, sizeof(struct user_backlog));
}

void user_backlog_free(struct user_backlog *b)
{
    for (struct user_queue *q = b ? b->first : NULL; q; q = q->next) {
        while (q->first) {
            struct user_waiting *waiting = q->first;
            q->first = waiting->next;
            free(waiting);
        }
    }
    free(b);
}

size_t user_backlog_bytes(const struct user_backlog *b)
{
    return b ? b->bytes : 0;
}

// Never 0. Acknowledgments without data are a flow of their own, because they mustn't wait behind
// their connection's data.
static uint32_t user_backlog_hash(const struct user_frame *f)
{
    const bool only_acknowledges = !f->data_length && !f->finishes && !f->resets;
    const uint16_t rest[] = {f->ends.remote_port, f->ends.guest_port, f->protocol,
                             only_acknowledges};
    return crc32c(crc32c(0, f->ends.remote, sizeof(f->ends.remote)), rest, sizeof(rest)) | 1u << 31;
}

// Whether the same data, or later data of that connection, is waiting. Sequence numbers wrap
// around.
static bool user_queue_is_ahead(const struct user_queue *q, const struct user_position *position)
{
    return position->flow && position->flow == q->newest.flow &&
           (int32_t)(position->end - q->newest.end) <= 0;
}

static struct user_queue *user_backlog_find_queue(struct user_backlog *b, uint32_t flow)
{
    struct user_queue *empty = NULL;
    for (unsigned i = 0; i < WAYS; i++) {
        struct user_queue *q = &b->queues[(flow + i) % QUEUES];
        if (q->first && q->flow == flow)
            return q;
        if (!q->first && !empty)
            empty = q;
    }
    return empty ? empty : &b->queues[flow % QUEUES];
}

static void user_backlog_append(struct user_backlog *b, struct user_queue *q)
{
    q->next = NULL;
    if (b->first)
        b->last->next = q;
    else
        b->first = q;
    b->last = q;
}

void user_backlog_push(struct user_backlog *b, const uint8_t *header, size_t header_length,
                       const uint8_t *frame, size_t length, bool from_guest, bool is_full)
{
    const struct user_frame f = user_frame_read(frame, length, from_guest);
    const uint32_t flow = user_backlog_hash(&f);
    const size_t size = header_length + length;
    struct user_queue *q = user_backlog_find_queue(b, flow);
    struct user_position position = {0};
    if (f.data_length >= LEAST_REPEATED && !f.synchronizes && !f.finishes && !f.resets)
        position = (struct user_position){flow, f.sequence + f.data_length};
    if (user_queue_is_ahead(q, &position) || (is_full && q->bytes + size > LITTLE))
        return;
    struct user_waiting *waiting = malloc(sizeof(*waiting) + size);
    if (!waiting)
        return;
    if (position.flow && (!q->newest.flow || q->newest.flow == flow))
        q->newest = position;
    *waiting = (struct user_waiting){.position = position, .length = size};
    memcpy(waiting->message, header, header_length);
    memcpy(waiting->message + header_length, frame, length);
    if (q->first) {
        q->last->next = waiting;
    } else {
        q->first = waiting;
        q->flow = flow;
        q->credit = QUANTUM;
        user_backlog_append(b, q);
    }
    q->last = waiting;
    q->bytes += size;
    b->bytes += size;
}

size_t user_backlog_pop(struct user_backlog *b, struct user_stream *stream)
{
    if (!b || !b->first)
        return 0;
    struct user_queue *q = b->first;
    for (; q->credit < q->first->length; q = b->first) {
        q->credit += QUANTUM;
        b->first = q->next;
        user_backlog_append(b, q);
    }
    struct user_waiting *waiting = q->first;
    const size_t length = waiting->length;
    user_stream_put(stream, waiting->message, length);
    if (waiting->position.flow == q->newest.flow && waiting->position.end == q->newest.end)
        q->newest = (struct user_position){0};
    q->first = waiting->next;
    q->credit -= length;
    q->bytes -= length;
    b->bytes -= length;
    free(waiting);
    if (!q->first)
        b->first = q->next;
    return length;
}
