#include "base/tls/tls_stream.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/net/byte_pump.h"
#include "base/net/resolve.h"
#include "base/net/tcp.h"
#include "base/wait_ready.h"

enum { SILENCE_MS = 30000 };

int tls_stream_connect(struct tls_stream *stream, const char *host, const char *port,
                       uint64_t deadline, struct error *err)
{
    struct resolved found;
    if (!resolve_host(host, port, 0, &found))
        return error_set(err, EHOSTUNREACH, "cannot resolve %s:%s: %s", host, port, found.failure);
    int fd = -EHOSTUNREACH;
    for (unsigned i = 0; i < found.count && fd < 0; i++)
        fd = tcp_connect(&found.addresses[i].any, found.addresses[i].length, deadline);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot connect to %s:%s", host, port);
    stream->fd = fd;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    tcp_limit_silence(fd, SILENCE_MS, true); // the guest behind a console may pause too
    return 0;
}

static bool is_again(ssize_t code)
{
    return code == GNUTLS_E_AGAIN || code == GNUTLS_E_INTERRUPTED ||
           code == GNUTLS_E_WARNING_ALERT_RECEIVED;
}

// Waits until the socket can continue with what the session was doing.
static int tls_stream_wait(const struct tls_stream *stream, uint64_t deadline_ns)
{
    return wait_ready(stream->fd, gnutls_record_get_direction(stream->session) ? POLLOUT : POLLIN,
                      deadline_ns);
}

static int tls_stream_failed(struct tls_stream *stream, ssize_t code)
{
    tls_describe_failure(stream->session, (int)code, stream->fault);
    return -EPROTO;
}

int tls_stream_begin(struct tls_stream *stream, const struct tls_credentials *credentials,
                     bool server, const char *peer_name)
{
    int r = tls_session_open(&stream->session, credentials, server,
                             GNUTLS_NONBLOCK | GNUTLS_NO_SIGNAL, peer_name);
    if (r == 0)
        gnutls_transport_set_int(stream->session, stream->fd);
    return r;
}

int tls_stream_handshake(struct tls_stream *stream, uint64_t deadline_ns)
{
    int code, r;
    while ((r = tls_handshake_continue(stream->session, &code)) == -EAGAIN) {
        r = tls_stream_wait(stream, deadline_ns);
        if (r)
            return r;
    }
    return r ? tls_stream_failed(stream, code) : 0;
}

int tls_stream_dial(struct tls_stream **out, const char *host, const char *port,
                    const struct tls_credentials *credentials, const char *protocol,
                    uint64_t deadline_ns, struct error *err)
{
    struct tls_stream *stream = calloc(1, sizeof(*stream));
    if (!stream)
        return error_set(err, ENOMEM, "out of memory");
    stream->fd = -1;
    int r = tls_stream_connect(stream, host, port, deadline_ns, err);
    if (!r && tls_stream_begin(stream, credentials, false, NULL))
        r = error_set(err, ENOMEM, "out of memory");
    if (r) {
        tls_stream_close(stream);
        return r;
    }
    tls_session_offer(stream->session, &protocol, 1);
    r = tls_stream_handshake(stream, deadline_ns);
    if (r == -EPROTO)
        error_set(err, EPROTO, "cannot connect to %s:%s: %s", host, port, stream->fault);
    else if (r)
        error_set_errno(err, -r, "TLS handshake with %s:%s failed", host, port);
    else if (!tls_session_speaks(stream->session, protocol))
        r = error_set(err, EPROTO,
                      "%s:%s doesn't support protocol '%s'. Either the address is wrong or ferryd "
                      "is too old. To find the right address, run: ferry cluster hosts",
                      host, port, protocol);
    if (r)
        tls_stream_close(stream);
    else
        *out = stream;
    return r;
}

void tls_stream_pump(struct tls_stream *stream, int plain, int stop)
{
    const struct byte_pump_end ends[2] = {
        {.in = stream->fd, .out = stream->fd, .session = stream->session},
        {.in = plain, .out = plain}};
    byte_pump_run(ends, stop);
}

void tls_stream_close(struct tls_stream *stream)
{
    if (stream)
        tls_stream_end(stream);
    free(stream);
}

void tls_stream_end(struct tls_stream *stream)
{
    if (stream->session)
        gnutls_deinit(stream->session);
    stream->session = NULL;
    descriptor_close(&stream->fd);
}

// Reads or writes a plain socket. The other side takes some time, so reading waits first.
static ssize_t transfer_plain(struct tls_stream *stream, void *in, const void *out, size_t length,
                              uint64_t deadline_ns)
{
    for (bool waits = in != NULL;; waits = true) {
        int r = waits ? wait_ready(stream->fd, in ? POLLIN : POLLOUT, deadline_ns) : 0;
        if (r)
            return r;
        ssize_t n = in ? recv(stream->fd, in, length, MSG_DONTWAIT)
                       : send(stream->fd, out, length, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (n >= 0 || (errno != EAGAIN && errno != EINTR))
            return n < 0 ? -errno : n;
    }
}

ssize_t tls_stream_read(struct tls_stream *stream, void *bytes, size_t length, uint64_t deadline_ns)
{
    if (!stream->session)
        return transfer_plain(stream, bytes, NULL, length, deadline_ns);
    for (;;) {
        ssize_t n = gnutls_record_recv(stream->session, bytes, length);
        if (n >= 0)
            return n;
        if (n == GNUTLS_E_PREMATURE_TERMINATION)
            return 0; // ferry's own framing detects missing data
        if (n == GNUTLS_E_PULL_ERROR)
            return -ECONNRESET;
        if (!is_again(n))
            return tls_stream_failed(stream, n);
        int r = tls_stream_wait(stream, deadline_ns);
        if (r)
            return r;
    }
}

int tls_stream_read_all(struct tls_stream *stream, void *bytes, size_t length, uint64_t deadline_ns)
{
    for (size_t got = 0; got < length;) {
        ssize_t n = tls_stream_read(stream, (char *)bytes + got, length - got, deadline_ns);
        if (n <= 0)
            return n < 0 ? (int)n : -ECONNRESET;
        got += (size_t)n;
    }
    return 0;
}

int tls_stream_write(struct tls_stream *stream, const void *bytes, size_t length,
                     uint64_t deadline_ns)
{
    const char *at = bytes;
    while (length) {
        ssize_t n = stream->session ? gnutls_record_send(stream->session, at, length)
                                    : transfer_plain(stream, NULL, at, length, deadline_ns);
        if (n == GNUTLS_E_PUSH_ERROR)
            return -ECONNRESET;
        if (n < 0 && !stream->session)
            return (int)n;
        if (n < 0 && !is_again(n))
            return tls_stream_failed(stream, n);
        if (n < 0) {
            int r = tls_stream_wait(stream, deadline_ns);
            if (r)
                return r;
            continue;
        }
        at += n;
        length -= (size_t)n;
    }
    return 0;
}

const char *tls_stream_fault(const struct tls_stream *stream)
{
    return stream->fault;
}
