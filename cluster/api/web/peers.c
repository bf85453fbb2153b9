// The connections of the web server. When there are too many, the clients with the most connections
// lose their oldest, so that others still get in.
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/net/tcp.h"
#include "cluster/api/web/web_internal.h"
#include "cluster/store/net/connection.h"

enum { SILENT_MS = 60000, UNREAD_SECONDS = 5 };

// ---- for all functions here, the caller holds web.lock ----

// Takes the connection out of the limits. Its address and share may be used by others afterwards.
static void discount(struct web *web, struct web_peer *peer)
{
    if (peer->closed)
        return;
    peer->closed = true;
    limits_disconnected(&web->limits, peer->address, peer->share != NULL);
    if (peer->share)
        peer->share->connections--;
}

// Shuts down the oldest connection of `share`, or if that is NULL, the oldest unauthenticated one
// from `address`. libmicrohttpd notices a little later.
static void end_oldest(struct web *web, const struct limits_address *address,
                       const struct web_share *share)
{
    struct web_peer *peer, *oldest = NULL;
    LIST_FOREACH (peer, &web->peers, link) // new connections are inserted at the head
        if (!peer->closed && peer->share == share && (share || peer->address == address))
            oldest = peer;
    if (!oldest)
        return;
    discount(web, oldest);
    shutdown(oldest->fd, SHUT_RDWR);
}

// Frees a slot for another connection of an authenticated client. Returns false if no other client
// has more connections than this client.
static bool peers_free_slot(struct web *web, const struct web_share *share)
{
    const struct web_share *most = share;
    struct web_peer *peer;
    LIST_FOREACH (peer, &web->peers, link)
        if (!peer->closed && peer->share && peer->share->connections > most->connections)
            most = peer->share;
    if (most == share)
        return false;
    end_oldest(web, NULL, most);
    return true;
}

// libmicrohttpd closes a connection after an answer that came before the request's body. If data of
// the client were unread then, the kernel would reset the connection, and a proxy that still sends
// would report the reset instead of the answer. So another descriptor keeps the connection open,
// and the watchdog reads the rest.
static void keep_unread(struct web *web, const struct web_peer *peer)
{
    if (!peer->answered_early || web->stopping || web->unread_count == WEB_UNREAD_MAX)
        return;
    int fd = fcntl(peer->fd, F_DUPFD_CLOEXEC, 0);
    if (fd < 0)
        return;
    shutdown(fd, SHUT_WR);
    web->unread[web->unread_count++] =
        (struct web_unread){fd, clock_monotonic_ns() + UNREAD_SECONDS * NSEC_PER_SEC};
}

// Returns whether the client may still send more.
static bool discard_input(int fd)
{
    enum { AT_ONCE = 1 << 20 };
    ssize_t n = recv(fd, NULL, AT_ONCE, MSG_DONTWAIT | MSG_TRUNC); // discards without copying
    return n > 0 || (n < 0 && errno == EAGAIN);
}

void web_unread_discard(struct web *web, bool all)
{
    uint64_t now = clock_monotonic_ns();
    pthread_mutex_lock(&web->lock);
    for (unsigned i = 0; i < web->unread_count;) {
        struct web_unread *unread = &web->unread[i];
        if (!all && now < unread->deadline_ns && discard_input(unread->fd)) {
            i++;
            continue;
        }
        close(unread->fd);
        *unread = web->unread[--web->unread_count];
    }
    pthread_mutex_unlock(&web->lock);
}

// ---- libmicrohttpd's callbacks ----

enum MHD_Result web_peer_admit(void *opaque, const struct sockaddr *address, socklen_t length)
{
    struct web *web = opaque;
    struct limits_address *crowded = NULL;
    pthread_mutex_lock(&web->lock);
    // libmicrohttpd calls web_peer_notice() next, on the same thread, which uses web->admitted.
    web->admitted = limits_admit(&web->limits, address, clock_monotonic_ns());
    if (web->admitted)
        crowded = limits_crowded(&web->limits, web->admitted);
    if (crowded)
        end_oldest(web, crowded, NULL);
    pthread_mutex_unlock(&web->lock);
    return web->admitted ? MHD_YES : MHD_NO;
}

static struct web_peer *begin_peer(struct web *web, struct MHD_Connection *connection)
{
    const union MHD_ConnectionInfo *tls =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    struct web_peer *peer = calloc(1, sizeof(*peer));
    if (tls)
        gnutls_session_set_ptr(tls->tls_session, NULL); // if `peer` is NULL, the handshake fails
    if (!peer)
        return NULL;
    if (tls)
        web_handshake_begin(&peer->handshake, web, tls->tls_session);
    peer->fd = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    connection_format_address(
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr,
        peer->peer_address);
    peer->address = web->admitted;
    peer->deadline_ns = clock_monotonic_ns() + WEB_UNAUTHENTICATED_SECONDS * NSEC_PER_SEC;
    // Detects clients that have lost power or their network, even on an idle stream.
    tcp_limit_silence(peer->fd, SILENT_MS, false);
    pthread_mutex_lock(&web->lock);
    limits_connected(&web->limits, peer->address);
    LIST_INSERT_HEAD(&web->peers, peer, link);
    pthread_mutex_unlock(&web->lock);
    sleeper_wake(&web->watchdog_sleeper);
    return peer;
}

void web_peer_notice(void *opaque, struct MHD_Connection *connection, void **context,
                     enum MHD_ConnectionNotificationCode code)
{
    struct web *web = opaque;
    struct web_peer *peer = *context;
    if (code == MHD_CONNECTION_NOTIFY_STARTED) {
        *context = begin_peer(web, connection);
        return;
    }
    if (!peer)
        return;
    pthread_mutex_lock(&web->lock);
    LIST_REMOVE(peer, link);
    keep_unread(web, peer);
    discount(web, peer);
    pthread_mutex_unlock(&web->lock);
    web_share_release(web, peer->share);
    web_handshake_free(&peer->handshake);
    free(peer);
    *context = NULL;
}

// ---- clients that have authenticated themselves ----

bool web_peer_know(struct web_request *request)
{
    struct web *web = request->web;
    struct web_peer *peer = request->peer;
    struct web_share *share = request->share, *before;
    pthread_mutex_lock(&web->lock);
    before = peer->share;
    bool known =
        !peer->closed &&
        (before || limits_authenticated(&web->limits, peer->address) ||
         (peers_free_slot(web, share) && limits_authenticated(&web->limits, peer->address)));
    if (known && before != share) { // a proxy's connection has requests of several clients
        if (before)
            before->connections--;
        else
            peer->deadline_ns = clock_monotonic_ns() + WEB_REQUEST_SECONDS * NSEC_PER_SEC;
        share->connections++;
        peer->share = web_share_use(web, share);
    } else {
        before = NULL;
    }
    pthread_mutex_unlock(&web->lock);
    web_share_release(web, before);
    return known;
}
