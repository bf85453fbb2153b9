#include "migrate/acceptor.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/net/pending_clients.h"
#include "migrate/target_internal.h"

enum {
    CONNECTIONS_LIMIT = 64,
    HELLO_SIZE = 512, // a HELLO has at most 115 bytes; later versions may add to it
    WAIT_MS = 1000,
};

#define HANDSHAKE_LIMIT (10 * NSEC_PER_SEC)
#define SENDING_LIMIT   (100 * NSEC_PER_MSEC) // an answer fits into the socket's buffer
#define ACCEPT_PAUSE    (100 * NSEC_PER_MSEC) // pause when there are no descriptors left

struct pending {
    struct channel channel; // fd -1: free
    bool secured;
    size_t length; // bytes of the frame received so far
    uint8_t frame[FRAME_HEADER_SIZE + HELLO_SIZE];
};

struct acceptor {
    int listen_fd;
    struct migration_target_params params;
    uint64_t accept_ns;   // accept no connection before this time
    struct log_limit log; // any client can cause these lines
    struct pending pending[CONNECTIONS_LIMIT];
    struct pending_client clients[CONNECTIONS_LIMIT]; // one for each of `pending`
};

struct acceptor *acceptor_create(int listen_fd, const struct migration_target_params *params)
{
    struct acceptor *g = calloc(1, sizeof(*g));
    if (!g)
        return NULL;
    g->listen_fd = listen_fd;
    g->params = *params;
    for (unsigned i = 0; i < CONNECTIONS_LIMIT; i++)
        g->pending[i].channel.fd = -1;
    // accept() must not block if the client has gone since poll().
    fcntl(listen_fd, F_SETFL, fcntl(listen_fd, F_GETFL) | O_NONBLOCK);
    return g;
}

void acceptor_free(struct acceptor *g)
{
    if (!g)
        return;
    for (unsigned i = 0; i < CONNECTIONS_LIMIT; i++)
        channel_close(&g->pending[i].channel);
    free(g);
}

static void log_refused(struct acceptor *g, const char *reason)
{
    bool last;
    if (log_limit_allows(&g->log, clock_monotonic_ns(), &last))
        log_warning("receive: rejected a connection: %s%s", reason, LOG_LIMIT_NOTE(last));
}

// Closes the connection. `answer` is sent to the peer; NULL if the peer is not ferry or must not
// know the reason.
static void acceptor_refuse(struct acceptor *g, struct pending *pending, const char *reason,
                            const char *answer)
{
    log_refused(g, reason);
    if (answer)
        target_send_text(&pending->channel, MIGRATE_REFUSE, answer);
    channel_close(&pending->channel);
    g->clients[pending - g->pending].since_ns = 0;
}

// ---- new connections ----

static void accept_one(struct acceptor *g)
{
    struct sockaddr_storage address = {0};
    socklen_t size = sizeof(address);
    int fd = accept4(g->listen_fd, (struct sockaddr *)&address, &size, SOCK_CLOEXEC);
    if (fd < 0) {
        if (errno == EAGAIN || errno == EINTR || errno == ECONNABORTED)
            return;
        char reason[80];
        snprintf(reason, sizeof(reason), "accept() failed: %s", strerror(errno));
        log_refused(g, reason);
        // The connection stays in the queue: without a pause this would be a busy loop.
        g->accept_ns = clock_monotonic_ns() + ACCEPT_PAUSE;
        return;
    }
    const unsigned slot = pending_clients_choose_slot(g->clients, CONNECTIONS_LIMIT);
    struct pending *pending = &g->pending[slot];
    if (pending->channel.fd >= 0)
        acceptor_refuse(g, pending, "too many idle connections", NULL);
    *pending = (struct pending){.secured = !g->params.tls};
    g->clients[slot] = pending_client_from((struct sockaddr *)&address);
    channel_adopt(&pending->channel, fd);
    channel_set_limit(&pending->channel, SENDING_LIMIT);
    if (g->params.tls && channel_begin_tls(&pending->channel, g->params.tls) < 0)
        acceptor_refuse(g, pending, "out of memory", NULL);
}

// ---- handshakes ----

// Compares in constant time, so that the time does not reveal how much of a token is right.
static bool same_token(const char *wanted, const char *shown)
{
    size_t length = strlen(wanted);
    unsigned char differs = 0;
    if (strlen(shown) != length)
        return false;
    for (size_t i = 0; i < length; i++)
        differs |= (unsigned char)(wanted[i] ^ shown[i]);
    return !differs;
}

// Reads up to the end of the HELLO, and no further. 1 when it is complete, 0 when more must arrive,
// or -errno.
static int read_hello(struct pending *pending)
{
    for (;;) {
        size_t wanted = FRAME_HEADER_SIZE;
        if (pending->length >= FRAME_HEADER_SIZE) {
            uint32_t length = bytes_get_u32(pending->frame + 4);
            if (bytes_get_u32(pending->frame) != MIGRATE_HELLO || length > HELLO_SIZE)
                return -EPROTO;
            wanted += length;
        }
        if (pending->length > FRAME_HEADER_SIZE && pending->length == wanted)
            return 1;
        ssize_t n = channel_receive_some(&pending->channel, pending->frame + pending->length,
                                         wanted - pending->length);
        if (n <= 0) {
            if (n == -EAGAIN)
                return 0;
            return n < 0 ? (int)n : -ECONNRESET;
        }
        pending->length += (size_t)n;
    }
}

static int acceptor_secure(struct acceptor *g, struct pending *pending)
{
    struct error err = {0};
    int r = channel_handshake(&pending->channel, &err);
    if (r == -EAGAIN)
        return 0;
    pending->secured = r == 0;
    if (r < 0)
        acceptor_refuse(g, pending, err.message, NULL);
    else if (g->params.tls_peer && channel_check_peer(&pending->channel, g->params.tls_peer, &err))
        acceptor_refuse(g, pending, err.message,
                        err.message); // TLS alerts cannot carry this reason
    return pending->channel.fd >= 0;
}

// Continues the handshake. True when it is complete and `hello` is valid.
static bool acceptor_advance(struct acceptor *g, struct pending *pending,
                             struct migrate_hello *hello)
{
    char versions[MIGRATE_TEXT_LIMIT];
    if (!pending->secured && !acceptor_secure(g, pending))
        return false;
    int r = read_hello(pending);
    if (r == 0)
        return false;
    if (r < 0 || !migrate_hello_decode(hello, pending->frame + FRAME_HEADER_SIZE,
                                       pending->length - FRAME_HEADER_SIZE)) {
        acceptor_refuse(g, pending, "the peer isn't using the migration protocol", NULL);
        return false;
    }
    if (hello->major != MIGRATE_VERSION_MAJOR || hello->minor < MIGRATE_MINOR_OLDEST) {
        snprintf(versions, sizeof(versions),
                 "migration protocol mismatch (source: %u.%u, destination: %u.%u). Upgrade both "
                 "hosts to the same ferry version",
                 hello->major, hello->minor, MIGRATE_VERSION_MAJOR, MIGRATE_VERSION_MINOR);
        acceptor_refuse(g, pending, versions, versions);
        return false;
    }
    if (g->params.token[0] && !same_token(g->params.token, hello->token)) {
        acceptor_refuse(g, pending, "invalid token",
                        "invalid token. Use the token printed by `ferry receive`");
        return false;
    }
    return true;
}

// ---- waiting ----

// Milliseconds until the next time limit.
static int next_timeout(const struct acceptor *g, uint64_t until_ns)
{
    uint64_t now = clock_boottime_ns();
    if (!until_ns || until_ns > now + WAIT_MS * NSEC_PER_MSEC)
        return g->accept_ns ? (int)(ACCEPT_PAUSE / NSEC_PER_MSEC) : WAIT_MS;
    return until_ns > now ? (int)((until_ns - now) / NSEC_PER_MSEC) + 1 : 0;
}

static void drop_late(struct acceptor *g)
{
    uint64_t now = clock_monotonic_ns();
    for (unsigned i = 0; i < CONNECTIONS_LIMIT; i++) {
        struct pending *pending = &g->pending[i];
        if (pending->channel.fd >= 0 && now - g->clients[i].since_ns > HANDSHAKE_LIMIT)
            acceptor_refuse(g, pending, "timed out waiting for HELLO", NULL);
    }
    if (g->accept_ns && now >= g->accept_ns)
        g->accept_ns = 0;
}

int acceptor_next(struct acceptor *g, uint64_t until_ns, int stop_fd, struct channel *channel,
                  struct migrate_hello *hello)
{
    struct pollfd fds[CONNECTIONS_LIMIT + 2];
    for (;;) {
        drop_late(g);
        for (unsigned i = 0; i < CONNECTIONS_LIMIT; i++)
            fds[i] = (struct pollfd){.fd = g->pending[i].channel.fd, .events = POLLIN};
        fds[CONNECTIONS_LIMIT] =
            (struct pollfd){.fd = g->accept_ns ? -1 : g->listen_fd, .events = POLLIN};
        fds[CONNECTIONS_LIMIT + 1] = (struct pollfd){.fd = stop_fd, .events = POLLIN};
        int n = poll(fds, CONNECTIONS_LIMIT + 2, next_timeout(g, until_ns));
        if (n > 0 && fds[CONNECTIONS_LIMIT + 1].revents)
            return 0;
        for (unsigned i = 0; i < CONNECTIONS_LIMIT && n > 0; i++) {
            struct pending *pending = &g->pending[i];
            if (!fds[i].revents || !acceptor_advance(g, pending, hello))
                continue;
            *channel = pending->channel;
            pending->channel = (struct channel){.fd = -1};
            g->clients[i].since_ns = 0;
            channel_end_handshake(channel);
            return 1;
        }
        if (n > 0 && fds[CONNECTIONS_LIMIT].revents)
            accept_one(g);
        if (until_ns && clock_boottime_ns() >= until_ns)
            return 0;
    }
}
