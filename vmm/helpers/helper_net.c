// Helpers that provide connections: for NICs, to another machine; for disks, to
// an NBD server.
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/descriptor_message.h"
#include "base/control/local_socket.h"
#include "base/net/resolve.h"
#include "base/net/tcp.h"
#include "base/sandbox/helper_process.h"
#include "devices/block/block_nbd.h"
#include "devices/net/net_stream.h"
#include "vmm/helpers/helper.h"
#include "vmm/helpers/nbd_tls.h"

enum {
    CONNECT_MS = 5000,
    SERVER_SILENCE_MS = 30000,
};

// The parameters and state of a network's helper.
struct net_helper {
    const char *path; // socket's path; or
    const struct block_nbd_endpoint *nbd;
    struct nbd_tls *tls; // of the current connection to an NBD server; NULL for none
    int listen_fd;       // -1 if it connects
};

// ---- sockets ----

static int connect_path(const char *path)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof(address.sun_path), "%s", path);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0 && connect(fd, (struct sockaddr *)&address, sizeof(address)) == 0)
        return fd;
    int code = errno;
    cleanup_close(&fd);
    return -code;
}

static int connect_peer(const char *path, int control)
{
    char text[NET_STREAM_TEXT];
    int fd = connect_path(path);
    if (fd < 0) {
        snprintf(text, sizeof(text), "nothing is listening yet (%s): %s", strerror(-fd), path);
        helper_report(control, text);
    }
    return fd;
}

// ---- NBD ----

// Connects, but stops waiting when the machine stops. Returns the descriptor or -errno.
static int connect_address(int control, const struct resolved_address *at)
{
    int fd = socket(at->any.sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    int code = connect(fd, &at->any, at->length) == 0 ? 0 : errno;
    if (code == EINPROGRESS) {
        struct pollfd ends[2] = {{.fd = control, .events = POLLRDHUP},
                                 {.fd = fd, .events = POLLOUT}};
        socklen_t length = sizeof(code);
        if (poll(ends, 2, CONNECT_MS) <= 0 || ends[0].revents)
            code = ETIMEDOUT;
        else
            getsockopt(fd, SOL_SOCKET, SO_ERROR, &code, &length);
    }
    if (code == 0) {
        const int on = 1;
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
        // Detects a lost server before the guest needs it. A server that is only slow keeps its
        // connection, since requests would fail with it.
        tcp_limit_silence(fd, SERVER_SILENCE_MS, true);
        return fd;
    }
    close(fd);
    return -code;
}

// Resolves the host and connects. *why returns the reason if the lookup failed.
static int connect_host(int control, const struct block_nbd_endpoint *place, const char **why)
{
    struct resolved found;
    if (!resolve_host(place->server.host, place->server.port, 0, &found))
        *why = found.failure;
    int r = -EHOSTUNREACH;
    for (unsigned i = 0; i < found.count && r < 0; i++)
        r = connect_address(control, &found.addresses[i]);
    return r;
}

static int connect_nbd(struct net_helper *h, int control)
{
    const struct block_nbd_endpoint *place = h->nbd;
    char text[NET_STREAM_TEXT];
    const char *why = NULL;
    struct error err = {0};
    int machine;
    int fd = *place->path ? connect_path(place->path) : connect_host(control, place, &why);
    if (fd < 0) {
        snprintf(text, sizeof(text), "the server is unreachable (%s)", why ? why : strerror(-fd));
        helper_report(control, text);
    }
    if (fd < 0 || !place->tls)
        return fd;
    int r = nbd_tls_start(&h->tls, fd, place, &machine, &err);
    if (r == 0)
        return machine;
    helper_report(control, err.message);
    return r;
}

// Waits until the connection closes or the machine stops.
static void helper_net_await_end(struct net_helper *h, int control, int *fd)
{
    if (!h->tls) {
        helper_wait(control, *fd, POLLRDHUP, -1);
        return;
    }
    close(*fd); // the machine has it
    *fd = -1;
    nbd_tls_run(h->tls, control);
    h->tls = NULL;
}

// Obtains the next connection. Returns -errno if there is none yet.
static int helper_net_obtain(struct net_helper *h, int control)
{
    if (h->nbd)
        return connect_nbd(h, control);
    if (h->listen_fd < 0)
        return connect_peer(h->path, control);
    if (!helper_wait(control, h->listen_fd, POLLIN, -1))
        return -ECANCELED;
    return local_socket_accept(h->listen_fd);
}

static int helper_net_serve(struct net_helper h)
{
    const int control = HELPER_SOCKET;
    for (;;) {
        int fd = helper_net_obtain(&h, control);
        if (fd >= 0 && helper_provide(control, fd) == 0)
            helper_net_await_end(&h, control, &fd);
        cleanup_close(&fd);
        // Pause before the next attempt, so that attempts that fail immediately do not use a whole
        // CPU.
        if (!helper_wait(control, -1, 0, HELPER_PAUSE_MS))
            return 0;
    }
}

// ---- the kinds ----

// With an empty path, it has a listening socket.
static int helper_stream_run(void *arguments, struct error *err)
{
    const char *path = arguments;
    helper_leave_directory(path);
    return helper_net_serve(
        (struct net_helper){.path = path, .listen_fd = *path ? -1 : HELPER_FIRST_FD});
}

HELPER_KIND(stream_helper, .name = "ferry-net", .calls = CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS, .run = helper_stream_run);

static int helper_nbd_run(void *arguments, struct error *err)
{
    return helper_net_serve((struct net_helper){.nbd = arguments, .listen_fd = -1});
}

// It reads the certificates for each connection, because they may have been renewed.
HELPER_KIND(nbd_helper, .name = "ferry-nbd", .calls = CALLS_READ_FILES | CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS, .run = helper_nbd_run);

// ---- starting ----

int helper_stream_start(const char *path, bool listens, int *socket, struct error *err)
{
    auto_close int listener = listens ? local_socket_listen(path, err) : -1;
    if (listens && listener < 0)
        return error_prefix(err, "network socket");
    const char *peer = listens ? "" : path;
    const struct helper_request request = {.kind = &stream_helper,
                                           .arguments = peer,
                                           .size = strlen(peer) + 1,
                                           .fds = {listener},
                                           .fd_count = listens};
    return helper_start(&request, socket, err);
}

int helper_nbd_start(const char *address, int *socket, struct error *err)
{
    struct block_nbd_endpoint nbd = {0};
    const struct helper_request request = {
        .kind = &nbd_helper, .arguments = &nbd, .size = sizeof(nbd)};
    int r = block_nbd_parse(address, &nbd, err);
    return r < 0 ? r : helper_start(&request, socket, err);
}

bool helper_nbd_is_silent(int socket, const char *address, int limit_ms)
{
    struct block_nbd_endpoint place;
    char text[NET_STREAM_TEXT];
    auto_close int connection = -1;
    // With TLS, the helper passes the connection on only after the server's greeting.
    if (poll(&(struct pollfd){.fd = socket, .events = POLLIN}, 1, limit_ms) == 0)
        return block_nbd_parse(address, &place, NULL) == 0 && place.tls;
    descriptor_message_receive(socket, text, sizeof(text), &connection, MSG_PEEK | MSG_DONTWAIT);
    return connection >= 0 &&
           poll(&(struct pollfd){.fd = connection, .events = POLLIN}, 1, limit_ms) == 0;
}
