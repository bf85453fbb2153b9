#include "migrate/channel.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/tcp.h> // glibc's doesn't have tcpi_min_rtt
#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/net/connector.h"
#include "base/net/host_port.h"
#include "base/net/resolve.h"
#include "base/units.h"
#include "migrate/channel_tls.h"

enum { LISTEN_BACKLOG = 128, DEFER_SECONDS = 5, CANCEL_POLL_MS = 50, SCHEME_LENGTH = 6 };
enum { DEAD_LINK_MS = 25000 }; // a little less than the limit for silence

// ---- addresses ----

// Removes the interface from "fe80::1%2". The interface must be a number: to look up a name, the C
// library makes a socket, which a sandboxed machine may not. False if it is no number.
static bool take_scope(char *host, uint32_t *scope)
{
    char *percent = strchr(host, '%');
    uint64_t number = 0;
    *scope = 0;
    if (!percent)
        return true;
    *percent = 0;
    if (units_parse_number(percent + 1, UINT32_MAX, &number) != 0 || number == 0)
        return false;
    *scope = (uint32_t)number;
    return true;
}

static int channel_parse(const char *text, bool for_listening, enum resolve_flags flags,
                         struct channel_address *address, struct error *err)
{
    bool tls = strncmp(text, "tls://", SCHEME_LENGTH) == 0;
    struct host_port endpoint;
    if (strlen(text) >= sizeof(address->text))
        return error_set(err, EINVAL, "address '%.60s...' is too long", text);
    if (!tls && strncmp(text, "tcp://", SCHEME_LENGTH) != 0)
        return error_set(err, EINVAL,
                         "invalid address '%s': expected tcp://HOST:PORT or tls://HOST:PORT", text);
    // For listening, ":PORT" means all addresses, like "*:PORT".
    char all[sizeof(address->text) + 1];
    snprintf(all, sizeof(all), "%s%s", for_listening && text[SCHEME_LENGTH] == ':' ? "*" : "",
             text + SCHEME_LENGTH);
    // A listener can have a range of ports, as in "HOST:7100-7163".
    const char *colon = strrchr(all, ':'),
               *dash = colon && for_listening ? strchr(colon, '-') : NULL;
    if (!host_port_parse_part(all, dash ? (size_t)(dash - all) : strlen(all), false, &endpoint))
        return error_set(err, EINVAL,
                         "invalid address '%s': expected %.6sHOST:PORT (port 0 to 65535, IPv6 "
                         "addresses in brackets)",
                         text, text);
    uint32_t scope = 0;
    if ((flags & RESOLVE_NUMERIC) && !take_scope(endpoint.host, &scope))
        return error_set(err, EINVAL, "invalid address '%s': expected a numeric interface index",
                         text);
    struct resolved found;
    if (!resolve_host(endpoint.host, endpoint.port, flags, &found))
        return error_set(err, EINVAL, "cannot resolve '%s': %s", text, found.failure);
    *address = (struct channel_address){.length = found.addresses[0].length, .tls = tls};
    memcpy(&address->address, &found.addresses[0], address->length);
    snprintf(address->text, sizeof(address->text), "%s", text);
    if (scope && address->address.ss_family == AF_INET6)
        ((struct sockaddr_in6 *)&address->address)->sin6_scope_id = scope;
    if (dash && !host_port_parse_range(colon + 1, 0, &address->first_port, &address->last_port))
        return error_set(
            err, EINVAL,
            "invalid address '%s': expected an ascending port range between 1 and 65535", text);
    return 0;
}

int channel_address_parse(const char *text, bool for_listening, struct channel_address *address,
                          struct error *err)
{
    return channel_parse(text, for_listening, for_listening ? RESOLVE_LISTEN : 0, address, err);
}

int channel_address_parse_numeric(const char *text, struct channel_address *address,
                                  struct error *err)
{
    return channel_parse(text, false, RESOLVE_NUMERIC, address, err);
}

void channel_address_format(const struct channel_address *address, char *out, size_t size)
{
    char host[NI_MAXHOST] = "?", port[NI_MAXSERV] = "?";
    getnameinfo((const struct sockaddr *)&address->address, address->length, host, sizeof(host),
                port, sizeof(port), NI_NUMERICHOST | NI_NUMERICSERV);
    const struct sockaddr_in6 *v6 = (const struct sockaddr_in6 *)&address->address;
    char *percent = strchr(host, '%');
    if (percent && address->address.ss_family == AF_INET6)
        snprintf(percent + 1, sizeof(host) - (size_t)(percent + 1 - host), "%u", v6->sin6_scope_id);
    snprintf(out, size, strchr(host, ':') ? "%s://[%s]:%s" : "%s://%s:%s",
             address->tls ? "tls" : "tcp", host, port);
}

// The port is at the same place for both families (struct sockaddr_in and sockaddr_in6).
uint16_t channel_address_port(const struct channel_address *address)
{
    return ntohs(((const struct sockaddr_in *)&address->address)->sin_port);
}

void channel_address_set_port(struct channel_address *address, uint16_t port)
{
    ((struct sockaddr_in *)&address->address)->sin_port = htons(port);
}

static int listen_once(struct channel_address *address)
{
    int one = 1, seconds = DEFER_SECONDS;
    int fd = socket(address->address.ss_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof(one));
    // The kernel reports a connection only after its first data. A silent connection cannot delay
    // others.
    setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &seconds, sizeof(seconds));
    if (bind(fd, (struct sockaddr *)&address->address, address->length) < 0 ||
        listen(fd, LISTEN_BACKLOG) < 0 ||
        getsockname(fd, (struct sockaddr *)&address->address, &address->length) < 0) {
        int code = errno;
        close(fd);
        return -code;
    }
    return fd;
}

int channel_listen(struct channel_address *address, struct error *err)
{
    int fd = listen_once(address);
    while (fd == -EADDRINUSE && channel_address_port(address) < address->last_port) {
        channel_address_set_port(address, channel_address_port(address) + 1);
        fd = listen_once(address);
    }
    return fd < 0 ? error_set_errno(err, -fd, "cannot listen on '%s'", address->text) : fd;
}

// ---- connections ----

void channel_adopt(struct channel *channel, int fd)
{
    int one = 1;
    *channel = (struct channel){.fd = fd};
    // Small frames end a round or a phase, and the peer waits for each of them.
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one));
}

void channel_set_limit(struct channel *channel, uint64_t limit_ns)
{
    struct timeval limit = {.tv_sec = (time_t)(limit_ns / NSEC_PER_SEC),
                            .tv_usec = (suseconds_t)(limit_ns % NSEC_PER_SEC / NSEC_PER_USEC)};
    setsockopt(channel->fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit));
    setsockopt(channel->fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof(limit));
}

void channel_set_deadline(struct channel *channel, uint64_t limit_ns)
{
    channel->deadline_ns = limit_ns ? clock_monotonic_ns() + limit_ns : 0;
    if (channel->tls)
        channel_tls_set_deadline(channel->tls, channel->deadline_ns);
}

bool channel_has_input(const struct channel *channel)
{
    struct pollfd wanted = {.fd = channel->fd, .events = POLLIN};
    if (channel->tls && channel_tls_has_input(channel->tls))
        return true;
    return poll(&wanted, 1, 0) != 0;
}

static int wait_connected(int fd, uint64_t limit_ns, const atomic_bool *cancelled)
{
    struct pollfd wanted = {.fd = fd, .events = POLLOUT};
    uint64_t give_up = clock_monotonic_ns() + limit_ns;
    int code = 0, rc = 0;
    socklen_t size = sizeof(code);
    while (rc == 0) {
        if (cancelled && atomic_load(cancelled))
            return -ECANCELED;
        if (clock_monotonic_ns() >= give_up)
            return -ETIMEDOUT;
        rc = poll(&wanted, 1, CANCEL_POLL_MS);
        if (rc < 0 && errno != EINTR)
            return -errno;
    }
    getsockopt(fd, SOL_SOCKET, SO_ERROR, &code, &size);
    return -code;
}

// Returns a connected socket or -errno.
static int channel_connect_here(const struct channel_address *address, uint64_t limit_ns,
                                const atomic_bool *cancelled)
{
    int fd = socket(address->address.ss_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    int rc =
        connect(fd, (const struct sockaddr *)&address->address, address->length) < 0 ? -errno : 0;
    if (rc == -EINPROGRESS)
        rc = wait_connected(fd, limit_ns, cancelled);
    if (rc < 0)
        close(fd);
    return rc < 0 ? rc : fd;
}

int channel_connect(struct channel *channel, int connector, const struct channel_address *address,
                    uint64_t limit_ns, const atomic_bool *cancelled, struct error *err)
{
    *channel = (struct channel){.fd = -1};
    int fd = connector < 0
                 ? channel_connect_here(address, limit_ns, cancelled)
                 : connector_connect(connector, channel_address_port(address), limit_ns, cancelled);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot connect to '%s'", address->text);
    fcntl(fd, F_SETFL, fcntl(fd, F_GETFL) & ~O_NONBLOCK);
    channel_adopt(channel, fd);
    channel_set_limit(channel, limit_ns);
    return 0;
}

void channel_shutdown(struct channel *channel)
{
    if (channel->fd >= 0)
        shutdown(channel->fd, SHUT_RDWR);
}

void channel_close(struct channel *channel)
{
    channel_tls_close(channel->tls);
    channel->tls = NULL;
    descriptor_close(&channel->fd);
}

int channel_secure(struct channel *channel, const struct tls_credentials *credentials, bool server,
                   const char *peer_name, struct error *err)
{
    return channel_tls_open(&channel->tls, channel->fd, credentials, server, peer_name,
                            channel->deadline_ns, err);
}

int channel_begin_tls(struct channel *channel, const struct tls_credentials *credentials)
{
    return channel_tls_begin(&channel->tls, channel->fd, credentials);
}

int channel_handshake(struct channel *channel, struct error *err)
{
    return channel_tls_shake(channel->tls, err);
}

ssize_t channel_receive_some(struct channel *channel, void *out, size_t length)
{
    if (channel->tls)
        return channel_tls_receive(channel->tls, out, length);
    const ssize_t n = TEMP_FAILURE_RETRY(recv(channel->fd, out, length, MSG_DONTWAIT));
    return n < 0 ? -errno : n;
}

void channel_end_handshake(struct channel *channel)
{
    if (channel->tls)
        channel_tls_wait(channel->tls);
}

int channel_check_peer(const struct channel *channel, const char *wanted, struct error *err)
{
    struct tls_subject subject = {.name = ""};
    if (channel->tls && channel_tls_subject(channel->tls, &subject) &&
        tls_subject_is(&subject, wanted))
        return 0;
    return error_set(err, EACCES,
                     "received an unexpected TLS certificate from '%s' (expected %s). Check "
                     "whether that host was removed from the cluster",
                     subject.name, wanted);
}

// ---- bytes ----

static int time_out(int code)
{
    return code == EAGAIN || code == EWOULDBLOCK ? -ETIMEDOUT : -code;
}

// All zero for a connection that isn't TCP.
static struct tcp_info channel_tcp_info(int fd)
{
    struct tcp_info info = {0};
    socklen_t length = sizeof(info);
    getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &length);
    return info;
}

// A call that reaches its time limit still succeeds if the kernel's buffer has taken some bytes,
// and so may the next call. That is no progress.
static bool channel_link_is_dead(int fd)
{
    const struct tcp_info info = channel_tcp_info(fd);
    return info.tcpi_retransmits > 0 && info.tcpi_last_ack_recv >= DEAD_LINK_MS;
}

int channel_socket_send(int fd, struct iovec *iov, unsigned count)
{
    while (count > 0) {
        struct msghdr message = {.msg_iov = iov, .msg_iovlen = count};
        ssize_t n = TEMP_FAILURE_RETRY(sendmsg(fd, &message, MSG_NOSIGNAL));
        if (n < 0)
            return time_out(errno);
        while (count > 0 && (size_t)n >= iov->iov_len) {
            n -= (ssize_t)iov->iov_len;
            iov++;
            count--;
        }
        if (count > 0 && channel_link_is_dead(fd))
            return -ETIMEDOUT;
        if (count > 0) {
            iov->iov_base = (uint8_t *)iov->iov_base + n;
            iov->iov_len -= (size_t)n;
        }
    }
    return 0;
}

int channel_send(struct channel *channel, struct iovec *iov, unsigned count)
{
    return channel->tls ? channel_tls_send(channel->tls, iov, count)
                        : channel_socket_send(channel->fd, iov, count);
}

ssize_t channel_socket_receive(int fd, void *out, size_t length, int flags, uint64_t deadline_ns)
{
    for (;;) {
        uint64_t now = deadline_ns ? clock_monotonic_ns() : 0;
        if (deadline_ns && now >= deadline_ns)
            return -ETIMEDOUT;
        // The time until the deadline becomes the limit of the next call.
        if (deadline_ns)
            channel_set_limit(&(struct channel){.fd = fd}, deadline_ns - now + NSEC_PER_MSEC);
        ssize_t n = recv(fd, out, length, flags);
        if (n < 0 && errno == EINTR)
            continue;
        return n < 0 ? time_out(errno) : n;
    }
}

int channel_receive(struct channel *channel, void *out, size_t length)
{
    uint8_t *p = out;
    while (length > 0) {
        ssize_t n = channel->tls ? channel_tls_receive(channel->tls, p, length)
                                 : channel_socket_receive(channel->fd, p, length, MSG_WAITALL,
                                                          channel->deadline_ns);
        if (n <= 0)
            return n < 0 ? (int)n : -ECONNRESET;
        p += n;
        length -= (size_t)n;
    }
    return 0;
}

int channel_exchange_error(int code, const char *doing, struct error *err)
{
    switch (-code) {
    case EMSGSIZE:
        return error_set(err, EMSGSIZE,
                         "%s: received an oversized message. Either the peer isn't ferry or data "
                         "was corrupted in transit",
                         doing);
    case ECONNRESET:
    case EPIPE:
        return error_set(
            err, -code,
            "%s: the connection was lost (%s). Check the network and the other host's ferry log",
            doing, strerror(-code));
    case ETIMEDOUT:
        return error_set(err, ETIMEDOUT,
                         "%s: the connection timed out. Check the other host and the network",
                         doing);
    case EPROTO:
        return error_set(
            err, EPROTO,
            "%s: received invalid TLS data, which was corrupted or tampered with in transit",
            doing);
    case EKEYREJECTED:
        return error_set(err, EKEYREJECTED,
                         "%s: the peer closed the TLS connection and may have rejected this host's "
                         "certificate. Check the ferry log on the other host",
                         doing);
    default:
        return error_set_errno(err, -code, "%s", doing);
    }
}

// ---- frames ----

int channel_send_frame(struct channel *channel, uint32_t type, const struct byte_writer *contents)
{
    size_t length = contents ? contents->length : 0;
    if (contents && contents->failed)
        return -ENOMEM;
    if (length > UINT32_MAX)
        return -EMSGSIZE;
    uint8_t header[FRAME_HEADER_SIZE];
    bytes_put_u32(header, type);
    bytes_put_u32(header + 4, (uint32_t)length);
    struct iovec iov[2] = {{header, sizeof(header)}, {contents ? contents->data : NULL, length}};
    return channel_send(channel, iov, length ? 2 : 1);
}

int channel_receive_header(struct channel *channel, uint32_t *type, uint32_t *length)
{
    uint8_t header[FRAME_HEADER_SIZE];
    int rc = channel_receive(channel, header, sizeof(header));
    *type = rc == 0 ? bytes_get_u32(header) : 0;
    *length = rc == 0 ? bytes_get_u32(header + 4) : 0;
    return rc;
}

int channel_receive_frame(struct channel *channel, size_t limit, uint32_t *type,
                          struct byte_writer *buffer)
{
    uint32_t length;
    byte_writer_reset(buffer);
    int rc = channel_receive_header(channel, type, &length);
    if (rc < 0)
        return rc;
    if (length > limit)
        return -EMSGSIZE;
    if (length == 0)
        return 0;
    uint8_t *bytes = byte_writer_reserve(buffer, length);
    if (!bytes)
        return -ENOMEM;
    return channel_receive(channel, bytes, length);
}

uint64_t channel_round_trip_ns(const struct channel *c)
{
    return (uint64_t)channel_tcp_info(c->fd).tcpi_min_rtt * NSEC_PER_USEC;
}

uint64_t channel_acknowledged_bytes(const struct channel *c)
{
    return channel_tcp_info(c->fd).tcpi_bytes_acked;
}

uint64_t channel_receiver_limited_ns(const struct channel *c)
{
    return channel_tcp_info(c->fd).tcpi_rwnd_limited * NSEC_PER_USEC;
}

bool channel_has_backlog(const struct channel *c)
{
    return channel_tcp_info(c->fd).tcpi_notsent_bytes > 0;
}
