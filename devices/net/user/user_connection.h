// Tracks the TCP segments between the guest and libslirp, and adds window scaling (RFC 7323).
// libslirp doesn't support scaling, so an upload could otherwise use only a third of its buffer.
#pragma once

#include "base/bytes.h"
#include "devices/net/user/user_frame.h"
#include "devices/net/user/user_stream.h"

// What the engine knows about one of libslirp's descriptors.
struct user_connection {
    uint32_t turn;       // of the loop, in which libslirp has asked for `wanted`
    uint8_t wanted;      // EPOLLIN and EPOLLOUT
    uint32_t registered; // what epoll reports. It may be more, until such an event comes
    uint8_t ready;       // what has happened in this turn
    bool is_open;        // it is a socket from the relay
    bool is_client;      // accepted on a published port
    bool is_offered;     // a client's connection that the guest hasn't accepted yet
    bool is_orphan;      // libslirp has closed its descriptor, but the peer is still owed data
    bool has_error;      // the socket has reported one, so the end of its data is no orderly end
    bool must_reset;
    bool is_cut_off; // the network side closed before the guest's FIN
    bool has_sent_fin, has_guest_fin;
    bool is_shut_down;       // libslirp writes nothing more
    bool owes_ack;           // see user_engine_acknowledge()
    bool is_silent;          // no frame has come from the guest since the last round of probes
    bool is_drained;         // libslirp's receive buffer is known to be empty
    bool is_unsolicited;     // libslirp is acknowledging at our request, not the guest's
    uint8_t guest_shift;     // the scale of the guest's windows
    uint16_t library_window; // what libslirp last offered, from `guest_acknowledged`
    uint32_t capacity;       // the largest window that we offer; 0 if the guest can't scale
    uint32_t window_start;   // the last acknowledgment that was passed on to the guest
    uint32_t window_end;     // the sequence number up to which the guest may send
    // For each direction: the sequence number after all that was sent, and the last one that was
    // acknowledged. `guest_end` counts only with `has_guest_fin`.
    uint32_t sent_end, sent_acknowledged, guest_end, guest_acknowledged;
    struct user_ends ends;
    struct user_saved_frame *syn; // the guest's, while the socket connects
    struct byte_writer rest;      // see user_engine_take_rest()
    size_t rest_written;
};

// Records the guest's segment before libslirp handles it, and unscales its window in place.
void user_connection_from_guest(struct user_connection *c, const struct user_frame *f,
                                uint8_t *frame);
// Records libslirp's segment. Returns false if the guest must not receive it.
bool user_connection_note_segment(struct user_connection *c, const struct user_frame *f);
// Queues libslirp's segment, with the scaling option if it's a SYN, or else with a scaled window.
// Drops an unsolicited acknowledgment that doesn't move the window.
void user_connection_to_guest(struct user_connection *c, const struct user_frame *f,
                              const uint8_t *frame, size_t length, struct user_stream *stream);
