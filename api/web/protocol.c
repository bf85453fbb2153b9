#include "api/web/protocol.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"

enum { HEAD_BYTES = 4, FIRST_READ_BYTES = 16384 }; // so most messages take one system call

void front_message_begin(struct byte_writer *message)
{
    byte_writer_init(message);
    byte_writer_u32(message, 0);
}

int front_message_send(int channel, struct byte_writer *message, int fd)
{
    if (message->failed)
        return -ENOMEM;
    byte_writer_patch_u32(message, 0, (uint32_t)(message->length - HEAD_BYTES));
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
    while (!r && buffer->length < HEAD_BYTES)
        r = front_message_read(channel, buffer, HEAD_BYTES - buffer->length, NULL);
    if (r)
        return r;
    const size_t length = bytes_get_u32(buffer->data), whole = HEAD_BYTES + length;
    if (length > limit || buffer->length > whole)
        return -EPROTO;
    while (!r && buffer->length < whole)
        r = front_message_read(channel, buffer, whole - buffer->length, NULL);
    if (!r)
        byte_reader_init(fields, buffer->data + HEAD_BYTES, length);
    return r;
}
