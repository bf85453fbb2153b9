#include "base/guest_link/guest_frame.h"

// UTF-8 has none of these bytes. ESCAPE is followed by a marker's distance from BEGIN.
enum { BEGIN = 0xf5, END = 0xf6, ESCAPE = 0xf7 };

static void guest_frame_encode_header(const struct guest_frame *frame, uint8_t *out)
{
    out[0] = frame->type;
    bytes_put_u64(out + 1, frame->session);
    bytes_put_u64(out + 9, frame->number);
}

void guest_frame_encode(const struct guest_frame *frame, uint8_t *out)
{
    guest_frame_encode_header(frame, out);
    if (frame->length)
        memcpy(out + GUEST_FRAME_HEADER_SIZE, frame->bytes, frame->length);
}

bool guest_frame_decode(struct guest_frame *frame, const uint8_t *bytes, size_t length)
{
    if (length < GUEST_FRAME_HEADER_SIZE)
        return false;
    *frame = (struct guest_frame){.type = bytes[0],
                                  .session = bytes_get_u64(bytes + 1),
                                  .number = bytes_get_u64(bytes + 9),
                                  .bytes = bytes + GUEST_FRAME_HEADER_SIZE,
                                  .length = length - GUEST_FRAME_HEADER_SIZE};
    return true;
}

static uint8_t *guest_port_escape(uint8_t *to, const uint8_t *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++) {
        uint8_t byte = bytes[i];
        if (byte >= BEGIN && byte <= ESCAPE) {
            *to++ = ESCAPE;
            byte -= BEGIN;
        }
        *to++ = byte;
    }
    return to;
}

void guest_port_put(struct guest_port_output *output, const struct guest_frame *frame)
{
    uint8_t header[GUEST_FRAME_HEADER_SIZE];
    uint8_t *to = byte_writer_reserve(&output->bytes, 2 * (sizeof(header) + frame->length) + 2);
    if (!to)
        return;
    guest_frame_encode_header(frame, header);
    *to++ = BEGIN;
    to = guest_port_escape(to, header, sizeof(header));
    to = guest_port_escape(to, frame->bytes, frame->length);
    *to++ = END;
    output->bytes.length = (size_t)(to - output->bytes.data);
}

void guest_port_advance(struct guest_port_output *output, size_t count)
{
    output->sent += count;
    const size_t queued = guest_port_queued(output);
    if (queued >= output->sent)
        return;
    memmove(output->bytes.data, output->bytes.data + output->sent, queued);
    output->bytes.length = queued;
    output->sent = 0;
}

bool guest_port_next(struct guest_port_input *input, struct byte_reader *from,
                     struct guest_frame *frame)
{
    while (from->offset < from->length) {
        const uint8_t byte = from->data[from->offset++];
        if (byte == BEGIN) {
            input->in_frame = true;
            input->escaped = false;
            input->length = 0;
        } else if (input->in_frame && byte == END) {
            input->in_frame = false;
            if (guest_frame_decode(frame, input->bytes, input->length))
                return true;
        } else if (!input->in_frame || input->length == sizeof(input->bytes)) {
            input->in_frame = false;
        } else if (byte == ESCAPE) {
            input->escaped = true;
        } else {
            input->bytes[input->length++] = input->escaped ? (uint8_t)(byte + BEGIN) : byte;
            input->escaped = false;
        }
    }
    return false;
}
