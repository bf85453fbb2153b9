#include "programs/libvirt/rpc/message.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "base/files/file_range.h"

enum { WORD_SIZE = 4, HEAD_SIZE = 7 * WORD_SIZE };

static int message_read(int socket, uint8_t *bytes, size_t length)
{
    for (size_t done = 0; done < length;) {
        const ssize_t n = read(socket, bytes + done, length - done);
        if (n == 0 || (n < 0 && errno != EINTR))
            return -ECONNRESET;
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

int libvirt_message_receive(int socket, struct byte_writer *buffer, struct libvirt_header *header,
                            struct byte_reader *body)
{
    uint32_t *const fields[] = {&header->service, &header->version, &header->procedure,
                                &header->type,    &header->serial,  &header->status};
    uint8_t word[WORD_SIZE], carriers[DESCRIPTORS_IN_MESSAGE];
    int r = message_read(socket, word, sizeof(word));
    if (r)
        return r;
    const uint32_t length =
        xdr_get_u32(&(struct byte_reader){.data = word, .length = sizeof(word)});
    if (length < HEAD_SIZE || length > LIBVIRT_MESSAGE_LIMIT)
        return -EPROTO;
    byte_writer_reset(buffer);
    uint8_t *bytes = byte_writer_reserve(buffer, length - WORD_SIZE);
    r = bytes ? message_read(socket, bytes, buffer->length) : -ENOMEM;
    if (r)
        return r;
    byte_reader_init(body, bytes, buffer->length);
    for (size_t i = 0; i < sizeof(fields) / sizeof(fields[0]); i++)
        *fields[i] = xdr_get_u32(body);
    if (header->type != LIBVIRT_CALL_WITH_FDS)
        return 0;
    // Each descriptor follows with a byte of its own. The kernel closes those that read() meets.
    header->type = LIBVIRT_CALL;
    const uint32_t count = xdr_get_u32(body);
    return count > sizeof(carriers) ? -EPROTO : message_read(socket, carriers, count);
}

void libvirt_message_send(int socket, struct libvirt_header header, const void *body, size_t length,
                          int fd)
{
    const size_t head_size = HEAD_SIZE + (fd < 0 ? 0 : WORD_SIZE);
    const uint32_t words[] = {(uint32_t)(head_size + length),
                              header.service,
                              header.version,
                              header.procedure,
                              fd < 0 ? header.type : LIBVIRT_REPLY_WITH_FDS,
                              header.serial,
                              header.status,
                              1};
    struct byte_writer out = {0};
    for (size_t i = 0; i < head_size / WORD_SIZE; i++)
        xdr_put_u32(&out, words[i]);
    if (length)
        byte_writer_bytes(&out, body, length);
    if (out.failed || file_stream_write(socket, out.data, out.length) != 0 ||
        (fd >= 0 && descriptor_message_send(socket, "", 1, &fd, 1, 0) != 1))
        shutdown(socket, SHUT_RDWR);
    byte_writer_free(&out);
}

void libvirt_message_send_error(int socket, struct libvirt_header header, enum libvirt_code code,
                                const char *message)
{
    uint8_t bytes[2 * LIBVIRT_ERROR_SIZE];
    struct byte_writer body;
    byte_writer_init_fixed(&body, bytes, sizeof(bytes));
    libvirt_put_error(&body, code, message);
    header.status = LIBVIRT_ERROR;
    libvirt_message_send(socket, header, bytes, body.length, -1);
}
