#include "cluster/worker/replica/replica_protocol.h"

#include <netinet/in.h>
#include <netinet/tcp.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/net/tcp.h"

enum { SILENCE_MS = 20000, HANDSHAKE_SECONDS = 10 };

void replica_frame_encode(const struct replica_frame *frame, uint8_t out[REPLICA_HEADER_SIZE])
{
    bytes_put_u32(out, frame->type);
    bytes_put_u32(out + 4, frame->file);
    bytes_put_u64(out + 8, frame->offset);
    bytes_put_u64(out + 16, frame->length);
}

struct replica_frame replica_frame_decode(const uint8_t bytes[REPLICA_HEADER_SIZE])
{
    return (struct replica_frame){bytes_get_u32(bytes), bytes_get_u32(bytes + 4),
                                  bytes_get_u64(bytes + 8), bytes_get_u64(bytes + 16)};
}

uint64_t replica_frame_payload(const struct replica_frame *frame)
{
    return frame->type == REPLICA_ZERO || frame->type == REPLICA_COMPARE ? 0 : frame->length;
}

// ---- connections ----

static int replica_link_fail(const struct replica_link *link, int result, struct error *err)
{
    if (result == -EPROTO)
        return error_set(err, EPROTO, "TLS failed: %s", tls_stream_fault(&link->stream));
    return error_set_errno(err, -result, "the connection failed");
}

int replica_link_secure(struct replica_link *link, const json_t *job, bool is_server,
                        struct error *err)
{
    setsockopt(link->stream.fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    tcp_limit_silence(link->stream.fd, SILENCE_MS, false);
    if (!json_object_get(job, "ca"))
        return 0;
    // The files are read for each connection, because certificates are renewed.
    int r = tls_credentials_load(
        &link->credentials, tls_source(json_field_text(job, "certificate")),
        tls_source(json_field_text(job, "key_file")), tls_source(json_field_text(job, "ca")), err);
    if (r)
        return r;
    r = tls_stream_begin(&link->stream, link->credentials, is_server, NULL);
    if (!r)
        r = tls_stream_handshake(&link->stream,
                                 clock_monotonic_ns() + HANDSHAKE_SECONDS * NSEC_PER_SEC);
    return r ? replica_link_fail(link, r, err) : 0;
}

int replica_link_check_peer(const struct replica_link *link, const json_t *job, struct error *err)
{
    struct tls_subject subject;
    const char *peer = json_field_text(job, "peer");
    if (!link->stream.session || !peer[0] ||
        (tls_session_subject(link->stream.session, &subject) && tls_subject_is(&subject, peer)))
        return 0;
    return error_set(err, EACCES, "the peer's certificate belongs to a different host");
}

void replica_link_close(struct replica_link *link)
{
    tls_stream_end(&link->stream);
    link->stream = (struct tls_stream){.fd = -1};
    tls_credentials_free(link->credentials);
    link->credentials = NULL;
    byte_writer_reset(&link->output);
}

// ---- frames ----

void replica_link_queue(struct replica_link *link, struct replica_frame frame, const void *payload)
{
    uint8_t header[REPLICA_HEADER_SIZE];
    replica_frame_encode(&frame, header);
    byte_writer_bytes(&link->output, header, sizeof(header));
    if (payload)
        byte_writer_bytes(&link->output, payload, frame.length);
}

void replica_link_queue_json(struct replica_link *link, enum replica_frame_type type, json_t *json)
{
    auto_free char *text = json_dumps(json, JSON_COMPACT);
    json_decref(json);
    link->output.failed |= !text;
    if (text)
        replica_link_queue(link, (struct replica_frame){.type = type, .length = strlen(text)},
                           text);
}

int replica_link_flush(struct replica_link *link, struct error *err)
{
    struct byte_writer *output = &link->output;
    const int r = output->failed
                      ? -ENOMEM
                      : tls_stream_write(&link->stream, output->data, output->length, UINT64_MAX);
    link->sent_bytes += output->length;
    byte_writer_reset(output);
    return r ? replica_link_fail(link, r, err) : 0;
}

int replica_link_receive(struct replica_link *link, struct replica_frame *frame,
                         uint64_t deadline_ns, struct error *err)
{
    uint8_t header[REPLICA_HEADER_SIZE];
    if (replica_link_flush(link, err))
        return -err->code;
    int r = tls_stream_read_all(&link->stream, header, sizeof(header), deadline_ns);
    if (r)
        return replica_link_fail(link, r, err);
    *frame = replica_frame_decode(header);
    if (replica_frame_payload(frame) > REPLICA_PAYLOAD_LIMIT)
        return error_set(err, EPROTO, "the peer sent an invalid message");
    r = tls_stream_read_all(&link->stream, link->payload, replica_frame_payload(frame),
                            deadline_ns);
    return r ? replica_link_fail(link, r, err) : 0;
}
