#include "host/networks/port_relay.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/rtnetlink.h>
#include <netinet/ip.h>
#include <netinet/tcp.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/resource.h>

#include "base/background.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/json_fields.h"
#include "base/net/udp_client.h"
#include "base/retry.h"
#include "base/sandbox/helper_process.h"
#include "base/wait_ready.h"
#include "host/networks/netlink.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_publish.h"

#define PORT_RELAY_LOCKS "networks/.relays"

enum {
    LOCK_FD = HELPER_FIRST_FD,
    BUFFER_SIZE = 64 << 10, // holds the largest datagram
    STACK_SIZE = 512 << 10,
    UDP_CLIENTS_LIMIT = 1024, // a further client replaces the one that was silent for longest
    START_SECONDS = 30,
    RELEASE_MS = 5000,
    DRAIN_MS = 2000,
    POLL_MS = 2,
};

struct relay_arguments {
    char forwards[NETWORK_PORT_LINE_SIZE];
    char bridge[IFNAMSIZ];
    unsigned tap;     // its index
    uint32_t address; // of the guest
};

// What the helper's loop waits for.
struct relay_socket {
    enum { RELAY_LINK_EVENTS, RELAY_TCP_LISTENER, RELAY_UDP_LISTENER, RELAY_UDP_CLIENT } kind;
    int fd;
    uint16_t guest_port;
    struct relay_socket *next; // of the listeners
};

struct relay_udp_client {
    struct relay_socket to_guest; // first, because the loop knows only this member
    struct udp_client sender;
    uint64_t used; // the relay's count of datagrams at its last one; 0: the entry is free
};

struct relay {
    struct relay_arguments nic;
    int epoll;
    struct relay_socket link_events, *listeners;
    atomic_uint connections; // each has a thread
    uint64_t datagrams;
    struct relay_udp_client clients[UDP_CLIENTS_LIMIT];
};

static void relay_enable(int fd, int level, int option)
{
    setsockopt(fd, level, option, &(int){1}, sizeof(int));
}

static int relay_watch(const struct relay *relay, struct relay_socket *socket)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = socket};
    return epoll_ctl(relay->epoll, EPOLL_CTL_ADD, socket->fd, &event) == 0 ? 0 : -errno;
}

// Returns a socket that is connected to the guest, or is connecting, or -1. It is bound to the
// bridge, so that no other route can take the client's data out of the host.
static int relay_connect(const struct relay *relay, int type, uint16_t port)
{
    const struct relay_arguments *nic = &relay->nic;
    const struct sockaddr_in guest = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(nic->address)};
    const int fd = socket(AF_INET, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -1;
    if (setsockopt(fd, SOL_SOCKET, SO_BINDTODEVICE, nic->bridge, sizeof(nic->bridge)) == 0 &&
        (connect(fd, (const struct sockaddr *)&guest, sizeof(guest)) == 0 || errno == EINPROGRESS))
        return fd;
    close(fd);
    return -1;
}

// ---- TCP ----

// One direction of a connection. The bytes from `start` to `end` are still to be sent.
struct relay_flow {
    int from, to;
    bool is_over;
    size_t start, end;
    uint8_t bytes[BUFFER_SIZE];
};

struct relay_connection {
    struct relay *relay;
    struct relay_flow flows[2];
};

// Closes a connection so that its peer sees an error, and can't take half a stream for a whole one.
static void relay_reset(int fd)
{
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));
    close(fd);
}

static struct pollfd relay_flow_wants(const struct relay_flow *flow)
{
    if (flow->is_over)
        return (struct pollfd){.fd = -1};
    return flow->start == flow->end ? (struct pollfd){.fd = flow->from, .events = POLLIN}
                                    : (struct pollfd){.fd = flow->to, .events = POLLOUT};
}

// Returns false if the connection has failed.
static bool relay_flow_step(struct relay_flow *flow)
{
    if (flow->start == flow->end) {
        const ssize_t received = recv(flow->from, flow->bytes, sizeof(flow->bytes), 0);
        if (received < 0)
            return errno == EAGAIN;
        flow->start = 0;
        flow->end = (size_t)received;
        flow->is_over = received == 0;
    }
    if (flow->is_over) {
        shutdown(flow->to, SHUT_WR);
        return true;
    }
    const ssize_t sent =
        send(flow->to, flow->bytes + flow->start, flow->end - flow->start, MSG_NOSIGNAL);
    if (sent < 0)
        return errno == EAGAIN;
    flow->start += (size_t)sent;
    return true;
}

// Returns whether both sides have closed their streams in order.
static bool relay_pump(struct relay_flow flows[2])
{
    struct pollfd connecting = {.fd = flows[0].to, .events = POLLOUT};
    if (poll(&connecting, 1, -1) < 0 || connecting.revents & POLLERR)
        return false;
    while (!flows[0].is_over || !flows[1].is_over) {
        struct pollfd fds[] = {relay_flow_wants(&flows[0]), relay_flow_wants(&flows[1])};
        if (poll(fds, 2, -1) < 0 && errno != EINTR)
            return false;
        // The guest's direction is first: its last answer may be followed by a reset.
        for (int i = 1; i >= 0; i--)
            if (fds[i].revents && !relay_flow_step(&flows[i]))
                return false;
    }
    return true;
}

static void *relay_serve_connection(void *opaque)
{
    auto_free struct relay_connection *connection = opaque;
    const bool is_complete = relay_pump(connection->flows);
    for (int i = 0; i < 2; i++) {
        if (is_complete)
            close(connection->flows[i].from);
        else
            relay_reset(connection->flows[i].from);
    }
    connection->relay->connections--;
    return NULL;
}

// Returns whether a new thread has taken both sockets.
static bool relay_start_connection(struct relay *relay, int client, int guest)
{
    struct relay_connection *connection = calloc(1, sizeof(*connection));
    if (!connection)
        return false;
    connection->relay = relay;
    connection->flows[0].from = connection->flows[1].to = client;
    connection->flows[0].to = connection->flows[1].from = guest;
    relay_enable(client, IPPROTO_TCP, TCP_NODELAY);
    relay_enable(guest, IPPROTO_TCP, TCP_NODELAY);
    const int failure = background_start_thread(relay_serve_connection, connection, STACK_SIZE);
    if (failure)
        free(connection);
    else
        relay->connections++;
    return !failure;
}

static void relay_accept(struct relay *relay, const struct relay_socket *listener)
{
    const int client = accept4(listener->fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (client < 0) {
        clock_sleep_ns(POLL_MS * NSEC_PER_MSEC); // without descriptors, the listener stays ready
        return;
    }
    int guest = relay_connect(relay, SOCK_STREAM, listener->guest_port);
    if (guest >= 0 && relay_start_connection(relay, client, guest))
        return;
    cleanup_close(&guest);
    relay_reset(client);
}

// ---- UDP ----

// Each client has a socket of its own to the guest, which tells whose answer arrives. Returns NULL
// if a new client can't get one.
static struct relay_udp_client *
relay_find_client(struct relay *relay, const struct udp_client *sender, uint16_t guest_port)
{
    struct relay_udp_client *oldest = relay->clients;
    for (size_t i = 0; i < UDP_CLIENTS_LIMIT; i++) {
        struct relay_udp_client *client = &relay->clients[i];
        // NOLINTNEXTLINE(bugprone-suspicious-memory-comparison): see struct udp_client
        if (client->used && memcmp(&client->sender, sender, sizeof(*sender)) == 0)
            return client;
        if (client->used < oldest->used)
            oldest = client;
    }
    if (oldest->used)
        close(oldest->to_guest.fd);
    oldest->used = 0;
    memcpy(&oldest->sender, sender, sizeof(*sender));
    oldest->to_guest.kind = RELAY_UDP_CLIENT;
    oldest->to_guest.fd = relay_connect(relay, SOCK_DGRAM, guest_port);
    if (oldest->to_guest.fd >= 0 && relay_watch(relay, &oldest->to_guest) == 0)
        return oldest;
    cleanup_close(&oldest->to_guest.fd);
    return NULL;
}

static void relay_pass_request(struct relay *relay, const struct relay_socket *listener)
{
    uint8_t bytes[BUFFER_SIZE];
    struct udp_client sender;
    const ssize_t length = udp_client_receive(&sender, listener->fd, bytes, sizeof(bytes));
    if (length < 0)
        return;
    struct relay_udp_client *client = relay_find_client(relay, &sender, listener->guest_port);
    if (!client)
        return;
    client->used = ++relay->datagrams;
    send(client->to_guest.fd, bytes, (size_t)length, 0);
}

static void relay_pass_answer(struct relay *relay, struct relay_udp_client *client)
{
    uint8_t bytes[BUFFER_SIZE];
    const ssize_t length = recv(client->to_guest.fd, bytes, sizeof(bytes), 0);
    if (length < 0)
        return;
    client->used = ++relay->datagrams;
    udp_client_reply(&client->sender, bytes, (size_t)length);
}

// ---- the helper ----

// While the rules are missing, packets from outside arrive at an IPv4 listener, too. The guest
// would take a new client for the host, and the kernel would reset the guest's open connections. So
// the listener drops these packets, and TCP sends them again. Returns 0 or -errno.
static int relay_hear_only_loopback(int listener)
{
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_B | BPF_ABS, (uint32_t)SKF_NET_OFF + offsetof(struct iphdr, daddr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, IN_LOOPBACKNET, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, UINT32_MAX), // the number of bytes to keep
        BPF_STMT(BPF_RET | BPF_K, 0)};
    const struct sock_fprog filter = {.len = sizeof(steps) / sizeof(steps[0]), .filter = steps};
    return setsockopt(listener, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof(filter)) ? -errno : 0;
}

// Returns 0 or -errno.
static int relay_listen(struct relay *relay, const union socket_address *address, bool is_tcp,
                        uint16_t guest_port)
{
    const int type = is_tcp ? SOCK_STREAM : SOCK_DGRAM;
    auto_close int fd = socket(address->any.sa_family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;
    if (is_tcp) // connections that have closed don't block the port
        relay_enable(fd, SOL_SOCKET, SO_REUSEADDR);
    if (address->any.sa_family == AF_INET) {
        relay_enable(fd, IPPROTO_IP, IP_PKTINFO);
        relay_enable(fd, IPPROTO_IP, IP_FREEBIND); // the host may have lost the address for a while
        const int r = relay_hear_only_loopback(fd);
        if (r)
            return r;
    }
    if (bind(fd, &address->any, sizeof(*address)) != 0 || (is_tcp && listen(fd, SOMAXCONN) != 0))
        return -errno;
    struct relay_socket *listener = malloc(sizeof(*listener));
    if (!listener)
        return -ENOMEM;
    *listener = (struct relay_socket){.kind = is_tcp ? RELAY_TCP_LISTENER : RELAY_UDP_LISTENER,
                                      .fd = fd,
                                      .guest_port = guest_port,
                                      .next = relay->listeners};
    relay->listeners = listener;
    fd = -1; // NOLINT(clang-analyzer-deadcode.DeadStores): auto_close reads it
    return relay_watch(relay, listener);
}

static int relay_listen_at_range(struct relay *relay, const struct published_ports *range,
                                 struct error *err)
{
    const struct port_forward *ports = &range->ports;
    for (unsigned port = ports->first; port <= ports->last; port++) {
        const uint16_t guest_port = (uint16_t)(port - ports->first + ports->guest_first);
        const union socket_address v4 = {.ipv4 = {.sin_family = AF_INET,
                                                  .sin_port = htons((uint16_t)port),
                                                  .sin_addr.s_addr = htonl(range->address)}};
        const union socket_address v6 = {.ipv6 = {.sin6_family = AF_INET6,
                                                  .sin6_port = htons((uint16_t)port),
                                                  .sin6_addr = IN6ADDR_LOOPBACK_INIT}};
        int r = relay_listen(relay, &v4, range->is_tcp, guest_port);
        // "localhost" often means ::1 first, so another program there would get the guest's
        // clients. Other errors mean that the host has no IPv6.
        if (!r && (range->address == INADDR_ANY || range->address == INADDR_LOOPBACK) &&
            relay_listen(relay, &v6, range->is_tcp, guest_port) == -EADDRINUSE)
            r = -EADDRINUSE;
        if (r)
            return error_set_errno(err, -r, "cannot listen on %s port %u",
                                   range->is_tcp ? "TCP" : "UDP", port);
    }
    return 0;
}

static bool relay_has_tap(const struct relay *relay)
{
    struct ifreq request = {.ifr_ifindex = (int)relay->nic.tap};
    netlink_discard_events(relay->link_events.fd);
    return ioctl(relay->link_events.fd, SIOCGIFNAME, &request) == 0;
}

static void relay_serve(struct relay *relay)
{
    for (bool has_tap = relay_has_tap(relay); has_tap;) {
        struct epoll_event event;
        if (epoll_wait(relay->epoll, &event, 1, -1) != 1)
            continue;
        const struct relay_socket *ready = event.data.ptr;
        switch (ready->kind) {
        case RELAY_LINK_EVENTS:
            has_tap = relay_has_tap(relay);
            break;
        case RELAY_TCP_LISTENER:
            relay_accept(relay, ready);
            break;
        case RELAY_UDP_LISTENER:
            relay_pass_request(relay, ready);
            break;
        case RELAY_UDP_CLIENT:
            relay_pass_answer(relay, event.data.ptr);
            break;
        }
    }
}

static int relay_open(struct relay *relay, struct error *err)
{
    struct published_ports range;
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) { // a range has sockets for each of its ports
        files.rlim_cur = files.rlim_max;
        setrlimit(RLIMIT_NOFILE, &files);
    }
    relay->epoll = epoll_create1(EPOLL_CLOEXEC);
    if (relay->epoll < 0)
        return error_set_errno(err, errno, "epoll_create1()");
    relay->link_events.fd = netlink_subscribe(NETLINK_ROUTE, RTNLGRP_LINK);
    int r =
        relay->link_events.fd < 0 ? relay->link_events.fd : relay_watch(relay, &relay->link_events);
    if (r)
        return error_set_errno(err, -r, "cannot monitor host interfaces");
    for (const char *rest = relay->nic.forwards; !r && network_publish_next(&rest, &range);)
        r = relay_listen_at_range(relay, &range, err);
    return r;
}

static struct relay the_relay; // its threads may outlast relay_run()

// Low ports need a capability, and so does the filter of a TCP socket in newer kernels.
static int relay_prepare(void *arguments, struct error *err)
{
    the_relay.nic = *(const struct relay_arguments *)arguments;
    helper_leave_directory(NULL);
    return relay_open(&the_relay, err);
}

static int relay_run(void *arguments, struct error *err)
{
    struct relay *relay = &the_relay;
    helper_send(HELPER_SOCKET, "", 1, -1);
    relay_serve(relay);
    for (const struct relay_socket *listener = relay->listeners; listener;
         listener = listener->next)
        close(listener->fd);
    close(LOCK_FD);
    // Clients may still be reading what the guest has sent last.
    struct retry retry = retry_begin(DRAIN_MS, POLL_MS);
    while (relay->connections && retry_pause(&retry))
        continue;
    return 0;
}

// It keeps root's user ID, because the network's rules refuse the IDs of sandboxes.
HELPER_KIND(relay_helper, .name = "ferry-ports", .calls = CALLS_INTERNET, .prepare = relay_prepare,
            .run = relay_run);

// ---- for those who start it ----

static int port_relay_open_locks(int flags)
{
    char path[PATH_MAX];
    return data_dir_path(PORT_RELAY_LOCKS, path, NULL) ? -1 : open(path, flags | O_CLOEXEC, 0600);
}

// Returns the index of a tap from `first` to `last` that has a helper, or 0.
static unsigned port_relay_find(int locks, unsigned first, unsigned last)
{
    struct flock range = {.l_type = F_WRLCK, .l_start = first, .l_len = (off_t)last - first + 1};
    if (first > last || fcntl(locks, F_OFD_GETLK, &range) != 0 || range.l_type == F_UNLCK)
        return 0;
    return (unsigned)range.l_start;
}

bool port_relay_is_missing(const json_t *port)
{
    if (!*json_field_text(port, "forward") || !*json_field_text(port, "ip"))
        return false;
    const unsigned tap = if_nametoindex(json_field_text(port, "interface"));
    auto_close int locks = port_relay_open_locks(O_RDONLY);
    return tap && !port_relay_find(locks, tap, tap);
}

// The helper sends an empty text when it listens, or else a message.
static int port_relay_await_start(int socket, struct error *err)
{
    char answer[sizeof(err->message)] = "";
    wait_ready(socket, POLLIN, clock_monotonic_ns() + START_SECONDS * NSEC_PER_SEC);
    if (recv(socket, answer, sizeof(answer) - 1, 0) <= 0)
        return error_set(err, EIO, "the relay for published ports (%s) failed to start",
                         relay_helper.name);
    return *answer ? error_set(err, EIO, "%s", answer) : 0;
}

int port_relay_start(const struct network *network, const json_t *port, struct error *err)
{
    struct relay_arguments nic = {.tap = if_nametoindex(json_field_text(port, "interface")),
                                  .address = subnet_parse_address(json_field_text(port, "ip"))};
    struct published_ports range;
    snprintf(nic.forwards, sizeof(nic.forwards), "%s", json_field_text(port, "forward"));
    snprintf(nic.bridge, sizeof(nic.bridge), "%s", network->bridge);
    for (const char *rest = nic.forwards; network_publish_next(&rest, &range);)
        if (port_forward_check_free(&range.ports, range.is_tcp, err))
            return -EADDRINUSE;
    if (!nic.tap)
        return 0; // the machine has stopped
    struct flock byte = {.l_type = F_WRLCK, .l_start = nic.tap, .l_len = 1};
    auto_close int lock = port_relay_open_locks(O_RDWR | O_CREAT), socket = -1;
    if (lock < 0 || fcntl(lock, F_OFD_SETLK, &byte) != 0)
        return error_set_errno(err, errno,
                               "cannot lock '" PORT_RELAY_LOCKS "' in the data directory");
    const struct helper_request request = {.kind = &relay_helper,
                                           .arguments = &nic,
                                           .size = sizeof(nic),
                                           .fds = {lock},
                                           .fd_count = 1};
    const int r = helper_start(&request, &socket, err);
    return r ? r : port_relay_await_start(socket, err);
}

// The kernel names any one lock of a range, so the parts at both sides of that lock remain.
static void port_relay_await_range(int locks, unsigned first, unsigned last, struct retry *retry)
{
    char name[IFNAMSIZ];
    for (unsigned tap; (tap = port_relay_find(locks, first, last)); first = tap + 1) {
        while (!if_indextoname(tap, name) && port_relay_find(locks, tap, tap) && retry_pause(retry))
            continue;
        port_relay_await_range(locks, first, tap - 1, retry);
    }
}

void port_relay_await_exited(void)
{
    auto_close int locks = port_relay_open_locks(O_RDONLY);
    struct retry retry = retry_begin(RELEASE_MS, POLL_MS);
    port_relay_await_range(locks, 1, INT_MAX, &retry);
}
