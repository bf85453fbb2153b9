#include "programs/ferry/text/guest_text.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include "programs/ferry/text/style.h"

enum { ESC = 0x1b, DELETE = 0x7f };

// Takes a byte of a sequence that began with ESC [. Only colors ("ESC [ 0;32 m") are kept. Returns
// how many bytes it has written to `out`.
static size_t take_sequence(struct guest_text *text, uint8_t c, char *out)
{
    if (c < 0x40 || c > 0x7e) {
        // An overlong sequence is dropped: its length stays at the limit.
        if (text->length < GUEST_TEXT_SEQUENCE_SIZE)
            text->sequence[text->length++] = (char)c;
        return 0;
    }
    text->state = GUEST_TEXT_PLAIN;
    size_t length = text->length;
    bool is_colour = text->colours && c == 'm' && length < GUEST_TEXT_SEQUENCE_SIZE;
    for (size_t i = 0; i < length && is_colour; i++)
        is_colour = strchr("0123456789;", text->sequence[i]) && text->sequence[i];
    if (!is_colour)
        return 0;
    text->coloured = length && !(length == 1 && text->sequence[0] == '0'); // else it is a reset
    memcpy(out, "\033[", 2);
    memcpy(out + 2, text->sequence, length);
    out[2 + length] = 'm';
    return length + 3;
}

static void begin_escape(struct guest_text *text, uint8_t c)
{
    text->length = 0;
    if (c == '[')
        text->state = GUEST_TEXT_SEQUENCE;
    else if (strchr("]PX^_", c) && c)
        text->state = GUEST_TEXT_STRING;
    else if (c < 0x20 || c > 0x2f) // 0x20 to 0x2f are intermediate bytes, as in "ESC ( B"
        text->state = GUEST_TEXT_PLAIN;
}

static size_t take_plain(struct guest_text *text, uint8_t c, char *out)
{
    if (c == 0xc2)
        text->state = GUEST_TEXT_C2;
    else if ((c >= ' ' && c != DELETE) || c == '\n' || c == '\r' || c == '\t' || c == '\b') {
        *out = (char)c;
        return 1;
    }
    return 0;
}

static size_t take_byte(struct guest_text *text, uint8_t c, char *out)
{
    // These characters end any open sequence, so that a guest can't hide its later output.
    bool ends = c == ESC || c == '\n' || c == 0x18 || c == 0x1a;
    if (ends && text->state != GUEST_TEXT_PLAIN)
        text->state = GUEST_TEXT_PLAIN;
    if (c == ESC) {
        text->state = GUEST_TEXT_ESCAPE;
        return 0;
    }
    switch (text->state) {
    case GUEST_TEXT_PLAIN:
        return take_plain(text, c, out);
    case GUEST_TEXT_ESCAPE:
        begin_escape(text, c);
        return 0;
    case GUEST_TEXT_SEQUENCE:
        return take_sequence(text, c, out);
    case GUEST_TEXT_STRING:
        text->state = c == '\a' ? GUEST_TEXT_PLAIN : GUEST_TEXT_STRING;
        return 0;
    case GUEST_TEXT_C2:
        text->state = GUEST_TEXT_PLAIN;
        if (c < 0x80 || c > 0xbf) // the byte before it wasn't UTF-8
            return take_plain(text, c, out);
        // U+0080 to U+009F are control characters, too: U+009B means ESC [.
        if (c < 0xa0)
            return 0;
        out[0] = (char)0xc2;
        out[1] = (char)c;
        return 2;
    }
    return 0;
}

size_t guest_text_filter(struct guest_text *text, const void *bytes, size_t length, char *out)
{
    size_t used = 0;
    for (size_t i = 0; i < length; i++)
        used += take_byte(text, ((const uint8_t *)bytes)[i], out + used);
    return used;
}

int guest_text_print(struct guest_text *text, const void *bytes, size_t length, FILE *stream)
{
    enum { PIECE = 4096 };
    char out[PIECE + GUEST_TEXT_SPARE];
    const char *at = bytes;
    if (!isatty(fileno(stream)))
        return fwrite(bytes, 1, length, stream) == length ? 0 : -errno;
    text->colours = style_is_on(stream);
    while (length) {
        size_t piece = length < PIECE ? length : PIECE;
        size_t used = guest_text_filter(text, at, piece, out);
        if (fwrite(out, 1, used, stream) != used)
            return -errno;
        at += piece;
        length -= piece;
    }
    return 0;
}

void guest_text_end(struct guest_text *text, FILE *stream)
{
    if (text->coloured)
        fputs("\033[0m", stream);
    text->coloured = false;
}
