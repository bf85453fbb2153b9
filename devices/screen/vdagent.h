// The host's side of the protocol of spice-vdagent (spice/vd_agent.h), for texts in the clipboard.
// It has no I/O of its own.
//
//   chunk:    u32 port, u32 size, and that many bytes of one message
//   message:  u32 1, u32 type, u64 0, u32 size, and that many bytes
//
//   both sides:            CAPABILITIES
//   the side that copies:  GRAB             CLIPBOARD
//   the other side:               REQUEST
//
// The guest is asked for its text immediately. It asks for the host's text when a program pastes.
#pragma once

#include "base/bytes.h"

#define VDAGENT_PORT "com.redhat.spice.0"

enum {
    CLIPBOARD_LIMIT = 60 * 1024, // bytes; longer texts are ignored
    VDAGENT_CHUNK_HEAD = 8,
    VDAGENT_MESSAGE_HEAD = 20,
};

struct clipboard_text {
    size_t length;
    char bytes[CLIPBOARD_LIMIT];
};

// It starts as zeros. Others only read `copied`.
struct vdagent {
    uint8_t chunk[VDAGENT_CHUNK_HEAD];
    uint32_t chunk_got, chunk_left; // bytes of its head, and of its data
    uint64_t message_got;           // also counts what doesn't fit
    bool guest_shares;              // it has announced a clipboard
    bool is_asked;                  // for its text
    unsigned due;                   // messages that are still to be made
    uint32_t answers_due;
    size_t output_start, output_end;
    struct clipboard_text copied;  // the guest's last text; it may have any bytes
    struct clipboard_text offered; // the host's; empty if the guest has copied since
    uint8_t message[VDAGENT_MESSAGE_HEAD + 4 + CLIPBOARD_LIMIT];
    uint8_t output[CLIPBOARD_LIMIT + 512]; // the chunks of one message
};

// Greets the guest.
void vdagent_begin(struct vdagent *agent);
// Takes bytes from the guest. Returns whether `copied` is new. After a wrong head it drops the rest
// of these bytes, because a migration can cut a message.
bool vdagent_receive(struct vdagent *agent, const uint8_t *bytes, size_t length);
// Offers a text to the guest's programs.
void vdagent_offer(struct vdagent *agent, const char *text, size_t length);
// Returns how many *bytes wait for the guest. vdagent_sent() removes some of them.
size_t vdagent_output(struct vdagent *agent, const uint8_t **bytes);
void vdagent_sent(struct vdagent *agent, size_t length);
