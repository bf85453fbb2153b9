#include "devices/net/user/user_connection.h"

#include <linux/if_ether.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/param.h>

enum {
    SHIFT = 2,                  // enough for the largest buffer
    LIBRARY_BUFFER = 128 << 10, // libslirp rounds this up to whole segments
    LIBRARY_RESERVE = 32 << 10, // with less free space, libslirp stops extending its window
    OWN_MSS = 54500,            // three segments fit in the rest of the largest buffer
    BULK_SIZE = 1024,           // segments with this much data share one acknowledgment per turn
};

void user_connection_from_guest(struct user_connection *c, const struct user_frame *f,
                                uint8_t *frame)
{
    c->owes_ack |= f->data_length >= BULK_SIZE;
    c->is_silent = false;
    c->sent_acknowledged = f->acknowledged;
    if (f->finishes) {
        c->has_guest_fin = true;
        c->guest_end = f->sequence + f->data_length + 1;
    }
    if (!f->synchronizes) {
        user_frame_set_window(f, frame, (uint32_t)f->window << c->guest_shift);
        return;
    }
    const int shift = user_frame_option(f, frame, TCPOPT_WINDOW, TCPOLEN_WINDOW);
    const int offered_mss = user_frame_option(f, frame, TCPOPT_MAXSEG, TCPOLEN_MAXSEG);
    const int largest_mss = USER_MTU + ETH_HLEN - (int)(f->header + sizeof(struct tcphdr));
    const int mss = MAX(MIN(offered_mss, largest_mss), TCP_MSS);
    c->guest_shift = (uint8_t)MIN(MAX(shift, 0), TCP_MAX_WINSHIFT);
    c->capacity = shift < 0 ? 0 : (uint32_t)(howmany(LIBRARY_BUFFER, mss) * mss - LIBRARY_RESERVE);
    c->window_end = f->sequence;
}

bool user_connection_note_segment(struct user_connection *c, const struct user_frame *f)
{
    const uint32_t end = f->sequence + f->data_length + f->synchronizes + f->finishes;
    if (f->resets)
        return true;
    c->must_reset |= f->finishes && c->has_error;
    if (f->finishes && c->must_reset)
        return false;
    if (f->synchronizes || (int32_t)(end - c->sent_end) > 0)
        c->sent_end = end;
    // Duplicate acknowledgments report a loss, and the connection may close right after a FIN.
    const bool can_wait = c->owes_ack && end == f->sequence &&
                          f->acknowledged != c->guest_acknowledged && !c->has_guest_fin;
    c->guest_acknowledged = f->acknowledged;
    c->library_window = f->window;
    c->has_sent_fin |= f->finishes;
    return !can_wait;
}

void user_connection_to_guest(struct user_connection *c, const struct user_frame *f,
                              const uint8_t *frame, size_t length, struct user_stream *stream)
{
    uint8_t syn[USER_FRAME_SMALL];
    if (f->opens || (f->synchronizes && c->capacity)) {
        user_stream_put(stream, syn, user_frame_write_syn(f, frame, OWN_MSS, SHIFT, syn));
        return;
    }
    // Offering more than the buffer holds would lose segments whenever the peer falls behind.
    const uint32_t end = f->acknowledged + (c->is_drained && c->capacity ? c->capacity : f->window);
    const bool extends = (int32_t)(end - c->window_end) > 0;
    const bool is_duplicate = !extends && f->acknowledged == c->window_start && !f->data_length &&
                              !f->synchronizes && !f->finishes && !f->resets;
    // The guest expects one duplicate for each segment after a loss (RFC 5681, 3.2). If it receives
    // more, it assumes that the network reorders segments, and waits for a timeout at the next
    // loss.
    if (is_duplicate && c->is_unsolicited)
        return;
    uint8_t *copy = user_stream_reserve(stream, length);
    if (copy)
        memcpy(copy, frame, length);
    if (!copy || f->resets)
        return;
    c->window_start = f->acknowledged;
    if (extends) // a window must not shrink
        c->window_end = end;
    if (c->capacity)
        user_frame_set_window(f, copy, (c->window_end - f->acknowledged) >> SHIFT);
}
