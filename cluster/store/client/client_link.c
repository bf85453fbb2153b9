// One connection to one member: its handshake and its frames.
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/crc32c.h"
#include "base/net/host_port.h"
#include "base/net/tcp.h"
#include "cluster/store/client/client_internal.h"
#include "cluster/store/net/connection.h"

enum { SILENCE_MS = 30000 };

void store_link_init(struct store_link *link)
{
    *link = (struct store_link){.stream.fd = -1};
    byte_writer_init(&link->in);
}

void store_link_close(struct store_link *link)
{
    tls_stream_end(&link->stream);
    byte_writer_free(&link->in);
    link->taken = 0;
    link->is_shaking = false;
    link->owed_until = 0;
    link->base.length = 0;
    link->refuses_patches = false;
    link->is_spare = link->is_no_member = false;
}

bool store_link_is_closed_by_member(const struct store_link *link)
{
    return poll(&(struct pollfd){.fd = link->stream.fd, .events = POLLRDHUP}, 1, 0) > 0;
}

bool store_link_repeats_data(const struct store_link *link)
{
    struct tcp_info info;
    socklen_t size = sizeof(info);
    return !store_address_is_local(link->address) &&
           (getsockopt(link->stream.fd, IPPROTO_TCP, TCP_INFO, &info, &size) ||
            info.tcpi_retransmits || info.tcpi_probes);
}

// ---- connecting ----

static int link_connect_tcp(struct tls_stream *stream, const char *where, uint64_t deadline)
{
    struct host_port endpoint;
    if (!host_port_parse(where, &endpoint))
        return -EINVAL;
    int r = tls_stream_connect(stream, endpoint.host, endpoint.port, deadline, NULL);
    // Requests have a timeout, but a watch waits without one and would not notice a dead member.
    if (!r)
        tcp_limit_silence(stream->fd, SILENCE_MS, false);
    return r;
}

static int client_load_tls(struct store_client *client, struct store_link *link)
{
    char **files = client->tls_files;
    struct error err = {0};
    int r = tls_credentials_load(&client->credentials, tls_source(files[0]), tls_source(files[1]),
                                 tls_source(files[2]), &err);
    if (r)
        snprintf(link->stream.fault, sizeof(link->stream.fault), "%.*s", TLS_FAILURE_SIZE - 1,
                 err.message);
    return r;
}

static int client_begin_tls(struct store_client *client, struct store_link *link)
{
    int r = client->credentials ? 0 : client_load_tls(client, link);
    if (!r)
        r = tls_stream_begin(&link->stream, client->credentials, false, client->tls_name);
    if (r)
        return r;
    if (client->pinned)
        tls_session_pin(link->stream.session, client->pin);
    link->is_shaking = true;
    link->opened_at = clock_monotonic_ns();
    return 0;
}

int store_link_open(struct store_client *client, struct store_link *link, const char *where,
                    uint64_t deadline)
{
    bool is_unix = store_address_is_local(where);
    store_link_close(link);
    link->stream.fault[0] = 0;
    snprintf(link->address, sizeof(link->address), "%s", where);
    if (is_unix)
        link->stream.fd = local_socket_connect_now(where + 5);
    int r = is_unix ? link->stream.fd : link_connect_tcp(&link->stream, where, deadline);
    if (r >= 0 && !is_unix && (client->credentials || client->tls_files[2]))
        r = client_begin_tls(client, link);
    if (r >= 0)
        return 0;
    store_link_close(link);
    return r;
}

int store_link_await(struct store_link *link, uint64_t deadline)
{
    struct tls_subject subject;
    if (!link->is_shaking)
        return 0;
    int r = tls_stream_handshake(&link->stream, deadline);
    link->is_shaking = r == -ETIMEDOUT;
    if (!r)
        link->is_no_member = !tls_session_subject(link->stream.session, &subject) ||
                             subject_is_client_host(&subject);
    else if (r != -ETIMEDOUT)
        store_link_close(link);
    return r;
}

// ---- frames ----

int store_link_send(struct store_link *link, enum protocol_request kind, const void *body,
                    size_t length, uint64_t deadline)
{
    struct byte_writer w = {0};
    byte_writer_u32(&w, (uint32_t)(9 + length));
    byte_writer_u32(&w, 0);
    byte_writer_u16(&w, CONNECTION_VERSION);
    byte_writer_u16(&w, PROTOCOL_REQUEST);
    byte_writer_u64(&w, link->request);
    byte_writer_u8(&w, (uint8_t)kind);
    byte_writer_bytes(&w, body, length);
    if (!w.failed)
        byte_writer_patch_u32(&w, 4, crc32c(0, w.data + 8, w.length - 8));
    int r = w.failed ? -ENOMEM : tls_stream_write(&link->stream, w.data, w.length, deadline);
    byte_writer_free(&w);
    return r;
}

static int link_receive_some(struct store_link *link, uint64_t deadline)
{
    uint8_t buffer[65536];
    ssize_t n = tls_stream_read(&link->stream, buffer, sizeof(buffer), deadline);
    if (n <= 0)
        return n == -ETIMEDOUT ? -ETIMEDOUT : -ECONNRESET;
    byte_writer_bytes(&link->in, buffer, (size_t)n);
    return link->in.failed ? -ENOMEM : 0;
}

// A member that expects TLS answers plain text with an alert: a record of type 21, version 3.x.
static bool link_was_answered_in_tls(const struct store_link *link)
{
    const struct byte_writer *in = &link->in;
    return !link->stream.session && in->length >= 2 && in->data[0] == 21 && in->data[1] == 3;
}

static int link_lost(struct store_link *link, struct store_route *route, int error,
                     struct error *err)
{
    bool tls = link_was_answered_in_tls(link);
    store_route_doubt(route, link->address);
    store_link_close(link);
    if (tls)
        return error_set(err, EPROTO,
                         "the store requires TLS. Pass --tls-cert, --tls-key and --tls-ca");
    if (link->stream.fault[0])
        return error_set(err, EPROTO, "cannot access the store: %s", link->stream.fault);
    return error_set_errno(err, -error, "lost connection to the store");
}

static bool frame_is_referral(uint16_t type, struct byte_reader payload)
{
    return type == PROTOCOL_ANSWER && byte_reader_u8(&payload) == STORE_NOT_LEADER;
}

// A stolen client host could confirm renewals, while the real store fences their hosts.
static int link_refuse_impostor(struct store_link *link, struct error *err)
{
    store_link_close(link);
    return error_set(err, EPROTO,
                     "%s claims to be a store member, but its certificate is for a client host",
                     link->address);
}

int store_link_next(struct store_link *link, struct store_route *route, uint64_t timeout_ns,
                    uint16_t *type, struct byte_reader *payload, struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + timeout_ns;
    struct byte_writer *in = &link->in;
    if (link->stream.fd < 0)
        return error_set(err, ENOTCONN, "not connected to the store");
    for (;;) {
        if (link->taken) {
            memmove(in->data, in->data + link->taken, in->length - link->taken);
            in->length -= link->taken;
            link->taken = 0;
        }
        long length = in->length ? connection_frame_check(in->data, in->length, type) : 0;
        if (length < 0 &&
            link_was_answered_in_tls(link)) // as by a leader to whom a local member refers
            return link_lost(link, route, -EPROTO, err);
        if (length < 0) {
            store_link_close(link);
            return error_set(err, EBADMSG,
                             "the response from %s is corrupt or from a different ferry version. "
                             "Check that the address belongs to a store member",
                             link->address);
        }
        if (length > 0) {
            link->taken = (size_t)length;
            link->owed_until = 0;
            byte_reader_init(payload, in->data + CONNECTION_HEADER,
                             (size_t)length - CONNECTION_HEADER);
            link->answered = byte_reader_u64(payload);
            if (link->is_no_member && !frame_is_referral(*type, *payload))
                return link_refuse_impostor(link, err);
            if (link->request - link->answered <= link->earlier && !payload->failed)
                return 0;
            continue; // the answer to an earlier request that was given up
        }
        int r = link_receive_some(link, deadline);
        if (r == -ETIMEDOUT)
            return r;
        if (r)
            return link_lost(link, route, r, err);
    }
}
