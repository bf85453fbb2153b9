#include "migrate/channel_tls.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

enum {
    RECORD_SIZE = 16384, // of plain text at most (RFC 8446, 5.1)
    // Records are collected up to this size for one system call, and as much is read at a time.
    WIRE_SIZE = 128 * 1024,
    FIRST_READ_SIZE = 4096, // read at a time from a client that is not authenticated yet
};

#define OTHER_SIDE " (check that both hosts use tls://)"

struct channel_tls {
    gnutls_session_t session;
    int fd;
    bool shaking; // handshake: one thread uses both directions, and flushes before it waits for an
                  // answer
    bool polled;  // receiving never waits
    uint64_t deadline_ns; // of receiving
    int send_error,
        receive_error; // of the socket, as -errno: GnuTLS only reports that there was one

    uint8_t *out;
    size_t out_length;
    uint8_t *in;
    size_t in_length, in_taken;
    uint8_t *record; // collects small pieces into one record
};

// ---- below the session ----

static int channel_tls_flush(struct channel_tls *t)
{
    struct iovec iov = {t->out, t->out_length};
    int rc = t->out_length ? channel_socket_send(t->fd, &iov, 1) : 0;
    t->out_length = 0;
    if (rc < 0)
        t->send_error = rc;
    return rc;
}

static ssize_t push(gnutls_transport_ptr_t opaque, const void *bytes, size_t length)
{
    struct channel_tls *t = opaque;
    if (t->out_length + length > WIRE_SIZE && channel_tls_flush(t) < 0)
        goto failed;
    if (length <= WIRE_SIZE) {
        memcpy(t->out + t->out_length, bytes, length);
        t->out_length += length;
        return (ssize_t)length;
    }
    struct iovec iov = {(void *)bytes, length};
    t->send_error = channel_socket_send(t->fd, &iov, 1);
    if (t->send_error == 0)
        return (ssize_t)length;
failed:
    gnutls_transport_set_errno(t->session, EPIPE);
    return -1;
}

static ssize_t channel_tls_pull(gnutls_transport_ptr_t opaque, void *bytes, size_t length)
{
    struct channel_tls *t = opaque;
    if (t->shaking && channel_tls_flush(t) < 0) {
        gnutls_transport_set_errno(t->session, EPIPE);
        return -1;
    }
    if (t->in_taken == t->in_length) {
        ssize_t n = t->polled ? recv(t->fd, t->in, FIRST_READ_SIZE, MSG_DONTWAIT)
                              : channel_socket_receive(t->fd, t->in, WIRE_SIZE, 0, t->deadline_ns);
        if (n < 0 && t->polled && (errno == EAGAIN || errno == EINTR)) {
            gnutls_transport_set_errno(t->session, EAGAIN);
            return -1;
        }
        if (n < 0 && t->polled)
            n = -errno;
        if (n < 0) {
            t->receive_error = (int)n;
            gnutls_transport_set_errno(t->session, EIO);
            return -1;
        }
        t->in_length = (size_t)n;
        t->in_taken = 0;
    }
    size_t left = t->in_length - t->in_taken;
    if (length > left)
        length = left;
    memcpy(bytes, t->in + t->in_taken, length);
    t->in_taken += length;
    return (ssize_t)length; // 0: the end of the stream
}

// Always 0: channel_tls_pull() applies the socket's time limits.
static int pull_timeout(gnutls_transport_ptr_t opaque, unsigned milliseconds)
{
    return 1;
}

// ---- the session ----

int channel_tls_shake(struct channel_tls *t, struct error *err)
{
    int code;
    t->shaking = true;
    int r = tls_handshake_continue(t->session, &code);
    if ((r == 0 || (r == -EAGAIN && t->polled)) && channel_tls_flush(t) == 0) {
        t->shaking = r != 0;
        return r;
    }
    int failed = t->send_error < 0 ? t->send_error : t->receive_error;
    if (failed < 0)
        return error_set(err, -failed, "TLS handshake failed: %s%s", strerror(-failed),
                         failed == -ECONNRESET || failed == -EPIPE ? OTHER_SIDE : "");
    channel_tls_flush(t); // sends the alert
    if (code == GNUTLS_E_UNEXPECTED_PACKET || code == GNUTLS_E_UNEXPECTED_PACKET_LENGTH ||
        code == GNUTLS_E_PREMATURE_TERMINATION)
        return error_set(err, EPROTO, "TLS handshake failed: %s" OTHER_SIDE, gnutls_strerror(code));
    char text[TLS_FAILURE_SIZE];
    tls_describe_failure(t->session, code, text);
    return error_set(err, code == GNUTLS_E_CERTIFICATE_VERIFICATION_ERROR ? EACCES : EPROTO, "%s",
                     text);
}

static int make_session(struct channel_tls **out, int fd, const struct tls_credentials *credentials,
                        bool server, const char *peer_name)
{
    struct channel_tls *t = calloc(1, sizeof(*t));
    if (t) {
        t->out = malloc(WIRE_SIZE);
        t->in = malloc(WIRE_SIZE);
        t->record = malloc(RECORD_SIZE);
    }
    // Session tickets are off: without them a readable socket always means a frame.
    if (!t || !t->out || !t->in || !t->record ||
        tls_session_open(&t->session, credentials, server, GNUTLS_NO_TICKETS, peer_name) < 0) {
        channel_tls_close(t);
        return -ENOMEM;
    }
    t->fd = fd;
    gnutls_transport_set_ptr(t->session, t);
    gnutls_transport_set_push_function(t->session, push);
    gnutls_transport_set_pull_function(t->session, channel_tls_pull);
    gnutls_transport_set_pull_timeout_function(t->session, pull_timeout);
    *out = t;
    return 0;
}

int channel_tls_open(struct channel_tls **out, int fd, const struct tls_credentials *credentials,
                     bool server, const char *peer_name, uint64_t deadline_ns, struct error *err)
{
    struct channel_tls *t;
    if (make_session(&t, fd, credentials, server, peer_name) < 0)
        return error_set_errno(err, ENOMEM, "TLS");
    t->deadline_ns = deadline_ns;
    int rc = channel_tls_shake(t, err);
    if (rc < 0)
        channel_tls_close(t);
    else
        *out = t;
    return rc;
}

int channel_tls_begin(struct channel_tls **out, int fd, const struct tls_credentials *credentials)
{
    int rc = make_session(out, fd, credentials, true, NULL);
    if (rc == 0)
        (*out)->polled = true;
    return rc;
}

void channel_tls_wait(struct channel_tls *t)
{
    t->polled = false;
}

bool channel_tls_subject(const struct channel_tls *t, struct tls_subject *subject)
{
    return tls_session_subject(t->session, subject);
}

void channel_tls_close(struct channel_tls *t)
{
    if (!t)
        return;
    if (t->session)
        gnutls_deinit(t->session);
    free(t->out);
    free(t->in);
    free(t->record);
    free(t);
}

void channel_tls_set_deadline(struct channel_tls *t, uint64_t deadline_ns)
{
    t->deadline_ns = deadline_ns;
}

bool channel_tls_has_input(const struct channel_tls *t)
{
    return t->in_taken < t->in_length || gnutls_record_check_pending(t->session) > 0;
}

static int send_record(struct channel_tls *t, const uint8_t *bytes, size_t length)
{
    while (length > 0) {
        ssize_t n = gnutls_record_send(t->session, bytes, length);
        if (n == GNUTLS_E_INTERRUPTED)
            continue;
        if (n < 0)
            return t->send_error < 0 ? t->send_error : -EPROTO;
        bytes += n;
        length -= (size_t)n;
    }
    return 0;
}

int channel_tls_send(struct channel_tls *t, const struct iovec *iov, unsigned count)
{
    size_t gathered = 0;
    int rc = 0;
    for (unsigned i = 0; i < count && rc == 0; i++) {
        const uint8_t *bytes = iov[i].iov_base;
        size_t left = iov[i].iov_len;
        if (gathered || left < RECORD_SIZE) {
            size_t n = left < RECORD_SIZE - gathered ? left : RECORD_SIZE - gathered;
            if (n)
                memcpy(t->record + gathered, bytes, n);
            gathered += n;
            bytes += n;
            left -= n;
        }
        if (gathered == RECORD_SIZE || left > 0 || i == count - 1) {
            rc = send_record(t, t->record, gathered);
            gathered = 0;
        }
        if (rc == 0)
            rc = send_record(t, bytes, left);
    }
    return rc == 0 ? channel_tls_flush(t) : rc;
}

ssize_t channel_tls_receive(struct channel_tls *t, void *out, size_t length)
{
    ssize_t n;
    do
        n = gnutls_record_recv(t->session, out, length);
    while (n == GNUTLS_E_INTERRUPTED || (n == GNUTLS_E_AGAIN && !t->polled));
    if (n >= 0)
        return n;
    if (n == GNUTLS_E_AGAIN)
        return -EAGAIN;
    if (t->receive_error < 0)
        return t->receive_error;
    if (n == GNUTLS_E_FATAL_ALERT_RECEIVED)
        return -EKEYREJECTED; // in TLS 1.3 the client learns of it only after its own handshake
    return n == GNUTLS_E_PREMATURE_TERMINATION ? 0 : -EPROTO;
}
