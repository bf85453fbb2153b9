#include "cluster/images/image_wire.h"

#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/stream_request.h"
#include "base/message_header.h"
#include "base/net/host_port.h"
#include "cluster/store/client/protocol.h"

enum { STATUS_LIMIT = 64 << 10 };
#define DIAL_NS (5 * NSEC_PER_SEC)

// The timeout for a transfer: 15 s, plus one second for each 64 KiB.
static uint64_t image_wire_deadline(size_t length)
{
    return clock_monotonic_ns() + (15 + (length >> 16)) * NSEC_PER_SEC;
}

int image_wire_dial(struct tls_stream **stream, const struct tls_credentials *credentials,
                    const char *host, const char *address, const char *digest, struct error *err)
{
    const uint64_t deadline = clock_monotonic_ns() + DIAL_NS;
    struct tls_subject subject;
    struct host_port endpoint;
    if (!host_port_parse(address, &endpoint))
        return error_set(err, EINVAL, "the host has no advertised address");
    int r = tls_stream_dial(stream, endpoint.host, endpoint.port, credentials, PROTOCOL_STREAM,
                            deadline, err);
    if (r)
        return r;
    // Verify the peer's name, so that no host is blamed for wrong pieces from another host.
    if (!tls_session_subject((*stream)->session, &subject) || subject.client ||
        strcmp(subject.name, host) != 0)
        r = error_set(err, EPERM, "a different host responded at %s", address);
    json_auto_t *question = json_pack("{s:s, s:i, s:s}", "what", "image", "version",
                                      IMAGE_WIRE_VERSION, "digest", digest);
    if (!r) {
        r = stream_request(*stream, question, deadline, err);
        if (r == -ECONNREFUSED)
            error_prefix(err, "the request was rejected");
    }
    if (r) {
        tls_stream_close(*stream);
        *stream = NULL;
    }
    return r;
}

int image_wire_send(struct tls_stream *stream, enum image_message type, const void *bytes,
                    size_t length)
{
    const uint64_t deadline = image_wire_deadline(length);
    // A short message goes out in one write.
    uint8_t first[1024];
    size_t part = length <= sizeof(first) - MESSAGE_HEADER_SIZE ? length : 0;
    message_header_encode(first, (uint8_t)type, length);
    if (part)
        memcpy(first + MESSAGE_HEADER_SIZE, bytes, part);
    int r = tls_stream_write(stream, first, MESSAGE_HEADER_SIZE + part, deadline);
    return r || part ? r : tls_stream_write(stream, bytes, length, deadline);
}

int image_wire_receive(struct tls_stream *stream, void *bytes, size_t capacity, size_t *length)
{
    uint8_t first[MESSAGE_HEADER_SIZE];
    int r = tls_stream_read_all(stream, first, sizeof(first), image_wire_deadline(0));
    if (r)
        return r;
    const struct message_header header = message_header_decode(first);
    *length = header.length;
    if (*length > capacity)
        return -EMSGSIZE;
    r = tls_stream_read_all(stream, bytes, *length, image_wire_deadline(*length));
    return r ? r : header.type;
}

json_t *image_wire_ask_status(const struct tls_credentials *credentials, const char *host,
                              const char *address, const char *digest, struct error *err)
{
    auto_free char *text = malloc(STATUS_LIMIT);
    struct tls_stream *stream;
    json_t *status = NULL;
    size_t length;
    if (image_wire_dial(&stream, credentials, host, address, digest, err))
        return NULL;
    if (text && image_wire_send(stream, IMAGE_STATUS, NULL, 0) == 0 &&
        image_wire_receive(stream, text, STATUS_LIMIT, &length) == IMAGE_STATUS)
        // NOLINTNEXTLINE(clang-analyzer-core.CallAndMessage): an error is never IMAGE_STATUS
        status = json_loadb(text, length, 0, NULL);
    tls_stream_close(stream);
    if (!status)
        error_set(err, EBADMSG, "missing or malformed response");
    return status;
}
