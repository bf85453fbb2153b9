#include "devices/net/user/user_stream.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/tls/gnutls_library.h"

enum {
    LENGTH_SIZE = USER_STREAM_LENGTH_SIZE,
    RECORD_SIZE = 16384, // the most plain text in a TLS record
};

// The name of the key is also the version of the messages in user_links.h.
#define KEY_NAME   "ferry-relay-1"
#define PRIORITIES "SECURE128:-VERS-ALL:+VERS-TLS1.3:-KX-ALL:+ECDHE-PSK"

struct user_stream_tls {
    gnutls_session_t session;
    gnutls_psk_client_credentials_t client;
    gnutls_psk_server_credentials_t server;
    uint8_t key[USER_STREAM_KEY_SIZE];
    bool is_established;
    bool has_unsent_record;
};

static size_t user_stream_input_size(const struct user_stream *s)
{
    return 2 * (LENGTH_SIZE + s->message_limit);
}

static size_t user_stream_length_at(const uint8_t *bytes)
{
    uint32_t length;
    memcpy(&length, bytes, LENGTH_SIZE);
    return ntohl(length);
}

void user_stream_open(struct user_stream *s, int fd, size_t message_limit)
{
    *s = (struct user_stream){.fd = fd, .message_limit = message_limit};
    s->in = malloc(user_stream_input_size(s));
    s->is_broken = !s->in;
}

void user_stream_close(struct user_stream *s)
{
    if (s->tls && s->tls->session)
        gnutls_deinit(s->tls->session);
    if (s->tls && s->tls->client)
        gnutls_psk_free_client_credentials(s->tls->client);
    if (s->tls && s->tls->server)
        gnutls_psk_free_server_credentials(s->tls->server);
    if (s->fd >= 0)
        close(s->fd);
    free(s->tls);
    free(s->in);
    free(s->out);
    *s = (struct user_stream){.fd = -1};
}

// ---- TLS ----

static int user_stream_find_key(gnutls_session_t session, const char *name, gnutls_datum_t *key)
{
    const struct user_stream_tls *tls = gnutls_session_get_ptr(session);
    key->size = sizeof(tls->key);
    key->data = strcmp(name, KEY_NAME) == 0 ? malloc(key->size) : NULL; // GnuTLS frees the copy
    if (!key->data)
        return -1;
    memcpy(key->data, tls->key, key->size);
    return 0;
}

static bool user_stream_set_key(struct user_stream_tls *tls, bool is_server)
{
    const gnutls_datum_t key = {tls->key, sizeof(tls->key)};
    if (!is_server)
        return gnutls_psk_allocate_client_credentials(&tls->client) == 0 &&
               gnutls_psk_set_client_credentials(tls->client, KEY_NAME, &key, GNUTLS_PSK_KEY_RAW) ==
                   0 &&
               gnutls_credentials_set(tls->session, GNUTLS_CRD_PSK, tls->client) == 0;
    if (gnutls_psk_allocate_server_credentials(&tls->server) != 0)
        return false;
    gnutls_psk_set_server_credentials_function(tls->server, user_stream_find_key);
    return gnutls_credentials_set(tls->session, GNUTLS_CRD_PSK, tls->server) == 0;
}

static void user_stream_check_tls(struct user_stream *s, ssize_t result)
{
    s->is_broken |= result < 0 && result != GNUTLS_E_AGAIN && result != GNUTLS_E_INTERRUPTED;
}

// Continues the TLS handshake, if there is one. Returns whether messages can pass.
static bool user_stream_is_ready(struct user_stream *s)
{
    if (s->fd < 0 || s->is_broken)
        return false;
    if (!s->tls || s->tls->is_established)
        return true;
    int result = gnutls_handshake(s->tls->session);
    user_stream_check_tls(s, result);
    s->tls->is_established = result == 0;
    return result == 0;
}

void user_stream_secure(struct user_stream *s, const uint8_t key[USER_STREAM_KEY_SIZE],
                        bool is_server)
{
    const unsigned flags = GNUTLS_NONBLOCK | GNUTLS_NO_TICKETS | GNUTLS_NO_SIGNAL |
                           (is_server ? GNUTLS_SERVER : GNUTLS_CLIENT);
    gnutls_session_t session;
    s->tls = calloc(1, sizeof(*s->tls));
    if (!s->tls || gnutls_library_load(NULL) != 0 || gnutls_init(&session, flags) != 0) {
        s->is_broken = true;
        return;
    }
    s->tls->session = session;
    memcpy(s->tls->key, key, sizeof(s->tls->key));
    gnutls_session_set_ptr(session, s->tls);
    gnutls_transport_set_int2(session, s->fd, s->fd);
    s->is_broken |= fcntl(s->fd, F_SETFL, O_NONBLOCK) != 0 ||
                    gnutls_priority_set_direct(session, PRIORITIES, NULL) != 0 ||
                    !user_stream_set_key(s->tls, is_server);
    user_stream_is_ready(s);
}

// ---- receiving ----

short user_stream_events(const struct user_stream *s, bool wants_input)
{
    if (s->tls && !s->tls->is_established && !s->is_broken)
        return gnutls_record_get_direction(s->tls->session) ? POLLOUT : POLLIN;
    return (short)((wants_input ? POLLIN : 0) | (user_stream_queued(s) ? POLLOUT : 0));
}

// Takes only whole records, because poll() wouldn't report the rest of one.
static void user_stream_fill_tls(struct user_stream *s)
{
    while (user_stream_input_size(s) - s->in_end >= RECORD_SIZE) {
        ssize_t n = gnutls_record_recv(s->tls->session, s->in + s->in_end, RECORD_SIZE);
        user_stream_check_tls(s, n ? n : GNUTLS_E_PREMATURE_TERMINATION);
        if (n <= 0)
            return;
        s->in_end += (size_t)n;
    }
}

void user_stream_fill(struct user_stream *s)
{
    if (!user_stream_is_ready(s))
        return;
    memmove(s->in, s->in + s->in_start, s->in_end - s->in_start);
    s->in_end -= s->in_start;
    s->in_start = 0;
    if (s->tls) {
        user_stream_fill_tls(s);
        return;
    }
    ssize_t n = recv(s->fd, s->in + s->in_end, user_stream_input_size(s) - s->in_end, MSG_DONTWAIT);
    if (n > 0)
        s->in_end += (size_t)n;
    else
        s->is_broken = n == 0 || (errno != EAGAIN && errno != EINTR);
}

uint8_t *user_stream_next(struct user_stream *s, size_t *length)
{
    if (s->in_end - s->in_start < LENGTH_SIZE)
        return NULL;
    *length = user_stream_length_at(s->in + s->in_start);
    if (*length == 0 || *length > s->message_limit) {
        s->is_broken = true;
        return NULL;
    }
    if (s->in_end - s->in_start - LENGTH_SIZE < *length)
        return NULL;
    s->in_start += LENGTH_SIZE + *length;
    return s->in + s->in_start - *length;
}

// ---- sending ----

// Leaves half of the buffer free, so that the queue is rarely moved.
static bool user_stream_make_space(struct user_stream *s, size_t more)
{
    const size_t queued = user_stream_queued(s), capacity = 2 * (queued + more);
    if (queued > USER_STREAM_QUEUE_LIMIT)
        return false;
    if (capacity > s->out_capacity) {
        uint8_t *out = realloc(s->out, capacity);
        if (!out)
            return false;
        s->out = out;
        s->out_capacity = capacity;
    }
    memmove(s->out, s->out + s->out_start, queued);
    s->out_start = 0;
    s->out_end = queued;
    return true;
}

uint8_t *user_stream_reserve(struct user_stream *s, size_t length)
{
    const uint32_t prefix = htonl((uint32_t)length);
    if (s->fd < 0 || s->is_broken)
        return NULL;
    if (s->out_end + LENGTH_SIZE + length > s->out_capacity &&
        !user_stream_make_space(s, LENGTH_SIZE + length)) {
        s->is_broken = true;
        return NULL;
    }
    memcpy(s->out + s->out_end, &prefix, LENGTH_SIZE);
    s->out_end += LENGTH_SIZE + length;
    return s->out + s->out_end - length;
}

void user_stream_put(struct user_stream *s, const void *message, size_t length)
{
    uint8_t *to = length ? user_stream_reserve(s, length) : NULL;
    if (to)
        memcpy(to, message, length);
}

// Both return the number of bytes that were sent.
static size_t user_stream_send_plain(struct user_stream *s)
{
    ssize_t n =
        send(s->fd, s->out + s->out_start, user_stream_queued(s), MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < 0) {
        s->is_broken = errno != EAGAIN && errno != EINTR;
        return 0;
    }
    return (size_t)n;
}

static size_t user_stream_send_tls(struct user_stream *s)
{
    ssize_t n =
        s->tls->has_unsent_record
            ? gnutls_record_send(s->tls->session, NULL, 0)
            : gnutls_record_send(s->tls->session, s->out + s->out_start, user_stream_queued(s));
    user_stream_check_tls(s, n);
    s->tls->has_unsent_record = n < 0;
    return n < 0 ? 0 : (size_t)n;
}

void user_stream_flush(struct user_stream *s)
{
    if (!user_stream_is_ready(s))
        return;
    while (user_stream_queued(s)) {
        size_t sent = s->tls ? user_stream_send_tls(s) : user_stream_send_plain(s);
        s->out_start += sent;
        if (!sent || (!s->tls && user_stream_queued(s)))
            return;
    }
    s->out_start = s->out_end = 0;
}
