#include "devices/screen/vdagent.h"

#include <string.h>
#include <sys/param.h>

enum {
    CLIENT_PORT = 1,
    PROTOCOL = 1,
    CHUNK_LIMIT = 2048, // an agent takes no larger ones, but sends them
    // Types of messages.
    CLIPBOARD = 4,
    CAPABILITIES = 6,
    GRAB = 7,
    REQUEST = 8,
    // The only capability of the host. Others would add fields to the messages.
    CLIPBOARD_BY_DEMAND = 1 << 5,
    FORMAT_NONE = 0,
    FORMAT_TEXT = 1,
};

// A guest can ask again and again without reading, so these are bits and not a list.
enum { DUE_GREETING = 1, DUE_CAPABILITIES = 2, DUE_GRAB = 4, DUE_REQUEST = 8 };

void vdagent_begin(struct vdagent *a)
{
    a->due = DUE_GREETING;
}

void vdagent_offer(struct vdagent *a, const char *text, size_t length)
{
    if (length == 0 || length > CLIPBOARD_LIMIT)
        return;
    memcpy(a->offered.bytes, text, length);
    a->offered.length = length;
    a->is_asked = false;
    a->due = (a->due & ~(unsigned)DUE_REQUEST) | (a->guest_shares ? DUE_GRAB : 0);
}

// ---- from the guest ----

static void vdagent_take_capabilities(struct vdagent *a, struct byte_reader *r)
{
    if (byte_reader_u32(r))
        a->due |= DUE_CAPABILITIES;
    a->guest_shares = byte_reader_u32(r) & CLIPBOARD_BY_DEMAND;
    if (a->guest_shares && a->offered.length)
        a->due |= DUE_GRAB;
}

static void vdagent_take_grab(struct vdagent *a, struct byte_reader *r)
{
    a->offered.length = 0;
    a->due &= ~(unsigned)DUE_GRAB;
    while (byte_reader_left(r))
        if (byte_reader_u32(r) == FORMAT_TEXT)
            a->due |= DUE_REQUEST;
}

static bool vdagent_take_text(struct vdagent *a, struct byte_reader *r)
{
    if (!a->is_asked || byte_reader_u32(r) != FORMAT_TEXT || !byte_reader_left(r))
        return false;
    a->copied.length = byte_reader_left(r);
    byte_reader_bytes(r, a->copied.bytes, a->copied.length);
    return true;
}

static bool vdagent_take_message(struct vdagent *a, size_t size)
{
    struct byte_reader r;
    byte_reader_init(&r, a->message + VDAGENT_MESSAGE_HEAD, size);
    uint32_t type = bytes_get_u32(a->message + 4);
    if (type == CAPABILITIES)
        vdagent_take_capabilities(a, &r);
    else if (type == GRAB)
        vdagent_take_grab(a, &r);
    else if (type == REQUEST) // a program waits until it has an answer
        a->answers_due++;
    return type == CLIPBOARD && vdagent_take_text(a, &r);
}

// Adds data of a chunk to the message. Returns false if they are no part of one.
static bool vdagent_add(struct vdagent *a, const uint8_t *bytes, size_t length, bool *is_new)
{
    if (a->message_got < sizeof(a->message))
        memcpy(a->message + a->message_got, bytes,
               MIN(length, sizeof(a->message) - a->message_got));
    a->message_got += length;
    if (a->message_got < VDAGENT_MESSAGE_HEAD)
        return true;
    uint64_t whole = VDAGENT_MESSAGE_HEAD + (uint64_t)bytes_get_u32(a->message + 16);
    if (bytes_get_u32(a->message) != PROTOCOL || a->message_got + a->chunk_left > whole)
        return false;
    if (a->message_got == whole) {
        a->message_got = 0;
        if (whole <= sizeof(a->message))
            *is_new |= vdagent_take_message(a, (size_t)whole - VDAGENT_MESSAGE_HEAD);
    }
    return true;
}

bool vdagent_receive(struct vdagent *a, const uint8_t *bytes, size_t length)
{
    bool is_new = false, is_valid = true;
    for (size_t at = 0, n; at < length && is_valid; at += n) {
        if (a->chunk_left) {
            n = MIN(length - at, a->chunk_left);
            a->chunk_left -= (uint32_t)n;
            is_valid = vdagent_add(a, bytes + at, n, &is_new);
            continue;
        }
        n = 1;
        a->chunk[a->chunk_got++] = bytes[at];
        if (a->chunk_got == VDAGENT_CHUNK_HEAD) {
            a->chunk_got = 0;
            a->chunk_left = bytes_get_u32(a->chunk + 4);
            is_valid = bytes_get_u32(a->chunk) == CLIENT_PORT;
        }
    }
    if (!is_valid)
        a->message_got = a->chunk_left = 0;
    return is_new;
}

// ---- to the guest ----

// The message's data are a number, and `rest`.
static void vdagent_make(struct vdagent *a, uint32_t type, uint32_t number, const void *rest,
                         size_t length)
{
    uint8_t head[VDAGENT_MESSAGE_HEAD + 4] = {PROTOCOL};
    struct byte_writer w;
    bytes_put_u32(head + 4, type);
    bytes_put_u32(head + 16, (uint32_t)(4 + length));
    bytes_put_u32(head + 20, number);
    byte_writer_init_fixed(&w, a->output, sizeof(a->output));
    for (size_t at = 0, before = sizeof(head); before || at < length; before = 0) {
        size_t n = MIN(length - at, CHUNK_LIMIT - before);
        byte_writer_u32(&w, CLIENT_PORT);
        byte_writer_u32(&w, (uint32_t)(before + n));
        byte_writer_bytes(&w, head, before);
        byte_writer_bytes(&w, (const char *)rest + at, n);
        at += n;
    }
    a->output_start = 0;
    a->output_end = w.length;
}

static void vdagent_make_next(struct vdagent *a)
{
    static const uint8_t capabilities[4] = {CLIPBOARD_BY_DEMAND};
    unsigned which = a->due & -a->due; // the lowest bit
    a->due &= ~which;
    if (which == DUE_GREETING || which == DUE_CAPABILITIES) {
        vdagent_make(a, CAPABILITIES, which == DUE_GREETING, capabilities, sizeof(capabilities));
    } else if (which) {
        a->is_asked = which == DUE_REQUEST;
        vdagent_make(a, which == DUE_GRAB ? GRAB : REQUEST, FORMAT_TEXT, "", 0);
    } else if (a->answers_due) {
        a->answers_due--;
        vdagent_make(a, CLIPBOARD, a->offered.length ? FORMAT_TEXT : FORMAT_NONE, a->offered.bytes,
                     a->offered.length);
    }
}

size_t vdagent_output(struct vdagent *a, const uint8_t **bytes)
{
    if (a->output_start == a->output_end)
        vdagent_make_next(a);
    *bytes = a->output + a->output_start;
    return a->output_end - a->output_start;
}

void vdagent_sent(struct vdagent *a, size_t length)
{
    a->output_start += length;
}
