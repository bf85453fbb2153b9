#include "cluster/api/web/protocol.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "base/message_header.h"

enum { FIRST_READ_BYTES = 16384 }; // so most messages take one system call

void front_message_begin(struct byte_writer *message, uint8_t kind)
{
    byte_writer_init(message);
    uint8_t *header = byte_writer_reserve(message, MESSAGE_HEADER_SIZE);
    if (header)
        message_header_encode(header, kind, 0);
}

int front_message_send(int channel, struct byte_writer *message, int fd)
{
    if (message->failed)
        return -ENOMEM;
    const uint8_t kind = message_header_decode(message->data).type;
    message_header_encode(message->data, kind, message->length - MESSAGE_HEADER_SIZE);
    for (size_t sent = 0; sent < message->length;) {
        ssize_t n = descriptor_message_send(channel, message->data + sent, message->length - sent,
                                            &fd, fd >= 0 && !sent, 0);
        if (n < 0)
            return (int)n;
        sent += (size_t)n;
    }
    return 0;
}

// Appends up to `length` bytes.
static int front_message_read(int channel, struct byte_writer *buffer, size_t length, int *fd)
{
    uint8_t *end = byte_writer_reserve(buffer, length);
    if (!end)
        return -ENOMEM;
    ssize_t n = fd ? descriptor_message_receive(channel, end, length, fd, 0)
                   : TEMP_FAILURE_RETRY(recv(channel, end, length, 0));
    if (n <= 0)
        return -ECONNRESET;
    buffer->length -= length - (size_t)n;
    return 0;
}

int front_message_receive(int channel, size_t limit, struct byte_writer *buffer,
                          struct byte_reader *fields, int *fd)
{
    byte_writer_reset(buffer);
    int r = front_message_read(channel, buffer, FIRST_READ_BYTES, fd);
    while (!r && buffer->length < MESSAGE_HEADER_SIZE)
        r = front_message_read(channel, buffer, MESSAGE_HEADER_SIZE - buffer->length, NULL);
    if (r)
        return r;
    const struct message_header header = message_header_decode(buffer->data);
    const size_t whole = MESSAGE_HEADER_SIZE + (size_t)header.length;
    if (header.length > limit || buffer->length > whole)
        return -EPROTO;
    while (!r && buffer->length < whole)
        r = front_message_read(channel, buffer, whole - buffer->length, NULL);
    if (r)
        return r;
    byte_reader_init(fields, buffer->data + MESSAGE_HEADER_SIZE, header.length);
    return header.type;
}
