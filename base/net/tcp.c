#include "base/net/tcp.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <unistd.h>

#include "base/wait_ready.h"

int tcp_connect(const struct sockaddr *address, socklen_t length, uint64_t deadline_ns)
{
    int code = 0, fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    socklen_t size = sizeof(code);
    if (fd < 0)
        return -errno;
    int r = connect(fd, address, length) == 0 ? 0 : -errno;
    if (r == -EINPROGRESS) {
        r = wait_ready(fd, POLLOUT, deadline_ns);
        if (r == 0 && getsockopt(fd, SOL_SOCKET, SO_ERROR, &code, &size) == 0)
            r = -code;
    }
    if (r == 0)
        return fd;
    close(fd);
    return r;
}

bool tcp_has_local_peer(int fd)
{
    union {
        struct sockaddr_in6 v6;
        struct sockaddr_in v4;
        struct sockaddr any;
    } own = {0}, peer = {0};
    socklen_t length = sizeof(own);
    if (getsockname(fd, &own.any, &length) != 0 || getpeername(fd, &peer.any, &length) != 0)
        return false;
    if (peer.any.sa_family == AF_INET6)
        return IN6_ARE_ADDR_EQUAL(&own.v6.sin6_addr, &peer.v6.sin6_addr);
    return own.v4.sin_addr.s_addr == peer.v4.sin_addr.s_addr ||
           ntohl(peer.v4.sin_addr.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET;
}

void tcp_limit_silence(int fd, unsigned limit_ms, bool may_pause)
{
    enum { PROBES = 3 };
    // The probes only start after half of the time, so that a connection with a request now and
    // then needs none.
    int on = 1, probes = PROBES, idle = (int)(limit_ms / 1000 / 2), seconds = idle / PROBES;
    unsigned unacknowledged = may_pause ? 0 : limit_ms;
    idle = idle ? idle : 1; // the kernel's minimum
    seconds = seconds ? seconds : 1;
    // Unix sockets refuse these options and do not need them.
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof(on));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle, sizeof(idle));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &seconds, sizeof(seconds));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof(probes));
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unacknowledged, sizeof(unacknowledged));
}

void tcp_delay_probes(int fd, int seconds)
{
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &seconds, sizeof(seconds));
}

void tcp_keep_open(int fd)
{
    const int on = 1, idle_seconds = 10, retry_seconds = 2, probes = 120;
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof(on));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &retry_seconds, sizeof(retry_seconds));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof(probes));
    tcp_delay_probes(fd, idle_seconds);
}
