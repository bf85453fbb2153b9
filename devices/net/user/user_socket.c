#include "devices/net/user/user_socket.h"

#include <errno.h>
#include <netinet/tcp.h>
#include <string.h>
#include <unistd.h>

enum { LOCAL_PORT_RANGE = 51 }; // IP_LOCAL_PORT_RANGE, since Linux 6.3

union socket_address user_address_make(const uint8_t address[NET_ADDRESS_SIZE], uint16_t port)
{
    union socket_address made = {.ipv6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)}};
    if (net_address_is_ipv4(address)) {
        made.ipv4.sin_family = AF_INET;
        memcpy(&made.ipv4.sin_addr, address + 12, sizeof(made.ipv4.sin_addr));
    } else {
        memcpy(&made.ipv6.sin6_addr, address, NET_ADDRESS_SIZE);
    }
    return made;
}

uint16_t user_address_read(const union socket_address *from, uint8_t address[NET_ADDRESS_SIZE])
{
    if (from->any.sa_family == AF_INET)
        net_address_map((const uint8_t *)&from->ipv4.sin_addr, address);
    else
        memcpy(address, &from->ipv6.sin6_addr, NET_ADDRESS_SIZE);
    return ntohs(from->ipv4.sin_port); // same place for IPv6
}

void user_socket_prepare_tcp(int fd)
{
    const int on = 1, idle_seconds = 120;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on)); // the guest has its own algorithm
    setsockopt(fd, SOL_SOCKET, SO_OOBINLINE, &on, sizeof(on));
    setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &(int){USER_BUFFER_NORMAL}, sizeof(int));
    // The guest's own probes end at the engine. These find dead peers, and keep NAT mappings open.
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof(on));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_seconds, sizeof(idle_seconds));
}

// Returns 0 or -errno.
static int user_socket_start(int fd, const union socket_address *to, bool is_tcp, uint16_t port)
{
    const union socket_address from = {
        .ipv6 = {.sin6_family = to->any.sa_family, .sin6_port = htons(port)}};
    // TCP connections share their port with those to other destinations, and with a host service
    // that starts later. Datagram sockets must not, or they could receive each other's responses.
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){is_tcp}, sizeof(int));
    if (port && bind(fd, &from.any, socket_address_size(&from)) != 0) {
        // bind() conflicts with the host's own connections to any destination, even in TIME_WAIT.
        // connect() can share their port if it chooses it, so offer it a range of only that port.
        const int error = errno;
        const uint32_t range = (uint32_t)port << 16 | port;
        if (!is_tcp || setsockopt(fd, IPPROTO_IP, LOCAL_PORT_RANGE, &range, sizeof(range)) != 0)
            return -error;
    }
    if (connect(fd, &to->any, socket_address_size(to)) != 0 && errno != EINPROGRESS)
        return -errno;
    // Between bind() and connect(), the socket accepted datagrams from anyone.
    return !is_tcp && recv(fd, &(char){0}, 1, 0) >= 0 ? -EADDRINUSE : 0;
}

int user_socket_connect(const union socket_address *to, int protocol, uint16_t port)
{
    const int type = protocol == IPPROTO_TCP ? SOCK_STREAM : SOCK_DGRAM;
    if (protocol == IPPROTO_ICMP && to->any.sa_family == AF_INET6)
        protocol = IPPROTO_ICMPV6;
    int fd = socket(to->any.sa_family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, protocol);
    if (fd < 0)
        return -errno;
    if (protocol == IPPROTO_TCP)
        user_socket_prepare_tcp(fd);
    const int r = user_socket_start(fd, to, protocol == IPPROTO_TCP, port);
    if (r == 0)
        return fd;
    close(fd);
    return r;
}
