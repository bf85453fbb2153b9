#include "devices/net/user/user_datagrams.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "devices/net/user/user_relay_internal.h"

enum { EVENTS = 32, BURST = 16, BATCH_BYTES = 64 << 10, ICMP_HEADER = 8, UDP_HEADER = 8 };
enum { UNANSWERED_SECONDS = 2 }; // after which a flow's source address is checked

struct user_datagram_flow {
    enum user_datagram_kind { FLOW_UDP, FLOW_PING, FLOW_INCOMING, FLOW_PUBLISHED_PORT } kind;
    int fd;                   // -1 for FLOW_INCOMING
    struct user_ends ends;    // a published port has only the guest's port
    struct udp_client client; // only for FLOW_INCOMING
    uint32_t used_at;
    uint32_t check_at; // of the source address; 0 while the last datagram was an answer
    struct user_datagram_flow *next, *next_by_client;
};

// ---- the table ----

static struct user_datagram_flow **user_datagrams_bucket(struct user_datagram_flow **table,
                                                         const void *key, size_t size)
{
    return &table[crc32c(0, key, size) % USER_DATAGRAM_BUCKETS];
}

static struct user_datagram_flow *user_datagrams_find(struct user_datagrams *d,
                                                      const struct user_ends *ends,
                                                      enum user_datagram_kind kind)
{
    struct user_datagram_flow *flow = *user_datagrams_bucket(d->by_ends, ends, sizeof(*ends));
    while (flow && (flow->kind != kind || memcmp(&flow->ends, ends, sizeof(*ends)) != 0))
        flow = flow->next;
    return flow;
}

static void user_datagrams_remove(struct user_datagrams *d, struct user_datagram_flow *flow)
{
    struct user_datagram_flow **at =
        user_datagrams_bucket(d->by_ends, &flow->ends, sizeof(flow->ends));
    while (*at != flow)
        at = &(*at)->next;
    *at = flow->next;
    if (flow->kind == FLOW_INCOMING) {
        at = user_datagrams_bucket(d->by_client, &flow->client, sizeof(flow->client));
        while (*at != flow)
            at = &(*at)->next_by_client;
        *at = flow->next_by_client;
    }
    d->counts[flow->kind == FLOW_INCOMING]--;
    cleanup_close(&flow->fd);
    free(flow);
}

// Each direction has its own limit, so that strangers can't end the flows that the guest has begun.
static void user_datagrams_make_space(struct user_relay *r, bool is_incoming)
{
    struct user_datagrams *d = &r->datagrams;
    struct user_datagram_flow *oldest = NULL;
    // Idle flows must not fill a small port share, or DNS and new flows would fail for minutes.
    const unsigned outgoing_limit = MIN(USER_DATAGRAM_FLOWS, r->port_share.count / 2);
    if (d->counts[is_incoming] < (is_incoming ? USER_DATAGRAM_FLOWS : outgoing_limit))
        return;
    for (unsigned i = 0; i < USER_DATAGRAM_BUCKETS; i++)
        for (struct user_datagram_flow *flow = d->by_ends[i]; flow; flow = flow->next)
            if ((flow->kind == FLOW_INCOMING) == is_incoming &&
                (!oldest || flow->used_at <= oldest->used_at))
                oldest = flow;
    if (oldest)
        user_datagrams_remove(d, oldest);
}

// Takes ownership of `fd`, which may be -1. Returns NULL without memory.
static struct user_datagram_flow *user_datagrams_create(struct user_datagrams *d,
                                                        enum user_datagram_kind kind, int fd)
{
    struct user_datagram_flow *flow = calloc(1, sizeof(*flow));
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = flow};
    if (!flow || (fd >= 0 && epoll_ctl(d->epoll, EPOLL_CTL_ADD, fd, &event) != 0)) {
        cleanup_close(&fd);
        free(flow);
        return NULL;
    }
    flow->kind = kind;
    flow->fd = fd;
    return flow;
}

// Like user_datagrams_create(), and enters the flow into the table.
static struct user_datagram_flow *user_datagrams_add(struct user_relay *r,
                                                     enum user_datagram_kind kind, int fd,
                                                     const struct user_ends *ends)
{
    struct user_datagrams *d = &r->datagrams;
    user_datagrams_make_space(r, kind == FLOW_INCOMING);
    struct user_datagram_flow *flow = user_datagrams_create(d, kind, fd);
    if (!flow)
        return NULL;
    struct user_datagram_flow **bucket = user_datagrams_bucket(d->by_ends, ends, sizeof(*ends));
    flow->ends = *ends;
    flow->used_at = r->now;
    flow->next = *bucket;
    *bucket = flow;
    d->counts[kind == FLOW_INCOMING]++;
    d->expires_at = MIN(d->expires_at, r->now + USER_FLOW_UDP_SECONDS);
    return flow;
}

// Ends the flows that expire until `time`.
static void user_datagrams_sweep(struct user_datagrams *d, uint32_t time)
{
    d->expires_at = UINT32_MAX;
    for (unsigned i = 0; i < USER_DATAGRAM_BUCKETS; i++) {
        for (struct user_datagram_flow *flow = d->by_ends[i], *next; flow; flow = next) {
            const uint32_t end = flow->used_at + USER_FLOW_UDP_SECONDS;
            next = flow->next;
            if (end <= time)
                user_datagrams_remove(d, flow);
            else
                d->expires_at = MIN(d->expires_at, end);
        }
    }
}

void user_datagrams_expire(struct user_relay *r)
{
    user_datagrams_sweep(&r->datagrams, r->now);
}

void user_datagrams_clear(struct user_relay *r)
{
    struct user_datagrams *d = &r->datagrams;
    user_datagrams_sweep(d, UINT32_MAX);
    while (d->published) {
        struct user_datagram_flow *port = d->published;
        d->published = port->next;
        // The helper may still have a copy of the socket, which would keep it in the epoll set.
        epoll_ctl(d->epoll, EPOLL_CTL_DEL, port->fd, NULL);
        close(port->fd);
        free(port);
    }
}

void user_datagrams_publish(struct user_relay *r, int fd, uint16_t guest_port)
{
    struct user_datagram_flow *port = user_datagrams_create(&r->datagrams, FLOW_PUBLISHED_PORT, fd);
    if (!port)
        return;
    port->ends.guest_port = guest_port;
    port->next = r->datagrams.published;
    r->datagrams.published = port;
}

// ---- from the guest ----

static void user_datagrams_report(struct user_relay *r, const struct user_ends *ends, int code)
{
    uint8_t frame[USER_FRAME_SMALL];
    if (code == ECONNREFUSED || code == ENETUNREACH || code == EHOSTUNREACH)
        user_relay_from_host(r, frame, user_frame_write_unreachable(ends, code, frame));
}

// A connected socket keeps its source address when the host changes networks, or a VPN comes up. A
// guest that keeps sending would keep such a dead flow forever.
static bool user_datagrams_is_stale(struct user_relay *r, struct user_datagram_flow *flow)
{
    union socket_address own[2] = {0};
    uint8_t addresses[2][NET_ADDRESS_SIZE];
    if (!flow->check_at)
        flow->check_at = r->now + UNANSWERED_SECONDS;
    if (r->now < flow->check_at)
        return false;
    flow->check_at = r->now + UNANSWERED_SECONDS;
    const union socket_address to = user_address_make(flow->ends.remote, flow->ends.remote_port);
    auto_close int fresh = user_socket_connect(&to, IPPROTO_UDP, 0);
    for (int i = 0; i < 2; i++) {
        if (getsockname(i ? fresh : flow->fd, &own[i].any, &(socklen_t){sizeof(own[i])}) != 0)
            return false;
        user_address_read(&own[i], addresses[i]);
    }
    return !user_address_equals(addresses[0], addresses[1]);
}

bool user_datagrams_send(struct user_relay *r, const struct user_frame *f, const uint8_t *frame,
                         bool may_open)
{
    const enum user_datagram_kind kind = f->is_ping ? FLOW_PING : FLOW_UDP;
    const uint8_t *payload = frame + f->header + (f->is_ping ? 0 : UDP_HEADER);
    const size_t length = f->data_length + (f->is_ping ? ICMP_HEADER : 0);
    struct user_datagram_flow *flow =
        f->is_ping ? NULL : user_datagrams_find(&r->datagrams, &f->ends, FLOW_INCOMING);
    if (flow) {
        flow->used_at = r->now;
        udp_client_reply(&flow->client, payload, length);
        return true;
    }
    if (!user_relay_may_reach(r, f->ends.remote) ||
        !net_reach_allows_port(&r->options->reach, r->closed, f->ends.remote, "udp",
                               f->ends.remote_port))
        return false;
    flow = user_datagrams_find(&r->datagrams, &f->ends, kind);
    if (flow && may_open && user_datagrams_is_stale(r, flow)) {
        user_datagrams_remove(&r->datagrams, flow);
        flow = NULL;
    }
    int code = 0;
    if (!flow && may_open) {
        const union socket_address to = user_address_make(f->ends.remote, f->ends.remote_port);
        const int fd = user_port_share_connect(r, &to, f->is_ping ? IPPROTO_ICMP : IPPROTO_UDP);
        code = fd < 0 ? -fd : 0;
        flow = fd < 0 ? NULL : user_datagrams_add(r, kind, fd, &f->ends);
    }
    if (flow) {
        flow->used_at = r->now;
        code = send(flow->fd, payload, length, 0) < 0 ? errno : 0;
    }
    if (!f->is_ping)
        user_datagrams_report(r, &f->ends, code);
    return true;
}

// ---- for the guest ----

// Both return false if the socket has no more datagrams.
static bool user_datagrams_receive_answer(struct user_relay *r, struct user_datagram_flow *flow)
{
    uint8_t payload[UINT16_MAX], frame[USER_FRAME_HEADERS + UINT16_MAX];
    const ssize_t n = recv(flow->fd, payload, sizeof(payload), 0);
    if (n < 0) {
        if (flow->kind == FLOW_UDP)
            user_datagrams_report(r, &flow->ends, errno);
        return false;
    }
    flow->used_at = r->now;
    flow->check_at = 0;
    if (flow->kind == FLOW_PING)
        user_relay_from_host(r, frame,
                             user_frame_write_echo(&flow->ends, payload, (size_t)n, frame));
    else
        user_relay_send_datagram(r, &flow->ends, payload, (size_t)n);
    return true;
}

// Returns the client's flow, which may be new, or NULL without memory.
static struct user_datagram_flow *
user_datagrams_admit(struct user_relay *r, const struct udp_client *client, uint16_t guest_port)
{
    struct user_datagrams *d = &r->datagrams;
    struct user_datagram_flow **bucket =
        user_datagrams_bucket(d->by_client, client, sizeof(*client));
    struct user_datagram_flow *flow = *bucket;
    // NOLINTNEXTLINE(bugprone-suspicious-memory-comparison): each client starts as zeroes
    while (flow && memcmp(&flow->client, client, sizeof(*client)) != 0)
        flow = flow->next_by_client;
    struct user_ends ends = user_ports_show_client(r, &client->address, guest_port, false);
    if (flow && user_address_equals(flow->ends.guest, ends.guest))
        return flow;
    if (flow) // the guest has got another address
        user_datagrams_remove(d, flow);
    while (user_datagrams_find(d, &ends, FLOW_INCOMING))
        ends.remote_port = user_ports_next(ends.remote_port);
    flow = user_datagrams_add(r, FLOW_INCOMING, -1, &ends);
    if (!flow)
        return NULL;
    memcpy(&flow->client, client, sizeof(*client));
    flow->next_by_client = *bucket;
    *bucket = flow;
    return flow;
}

static bool user_datagrams_receive_request(struct user_relay *r, struct user_datagram_flow *port)
{
    uint8_t payload[UINT16_MAX];
    struct udp_client client;
    const ssize_t n = udp_client_receive(&client, port->fd, payload, sizeof(payload));
    if (n < 0)
        return false;
    // The kernel lets these forged sources pass. With ::ffff:127.0.0.1, a stranger would look
    // local.
    const struct in6_addr *source = &client.address.ipv6.sin6_addr;
    if (client.address.any.sa_family == AF_INET6 &&
        (IN6_IS_ADDR_V4MAPPED(source) || IN6_IS_ADDR_UNSPECIFIED(source)))
        return true;
    struct user_datagram_flow *flow = user_datagrams_admit(r, &client, port->ends.guest_port);
    if (flow) {
        flow->used_at = r->now;
        user_relay_send_datagram(r, &flow->ends, payload, (size_t)n);
    }
    return true;
}

// This removes only incoming flows, which have no socket. So the events' pointers stay valid.
void user_datagrams_serve(struct user_relay *r)
{
    struct epoll_event events[EVENTS];
    const int count = epoll_wait(r->datagrams.epoll, events, EVENTS, 0);
    for (int i = 0; i < count; i++) {
        struct user_datagram_flow *flow = events[i].data.ptr;
        bool has_more = true;
        for (unsigned k = 0; k < BURST && has_more && !user_relay_is_congested(r, BATCH_BYTES); k++)
            has_more = flow->kind == FLOW_PUBLISHED_PORT ? user_datagrams_receive_request(r, flow)
                                                         : user_datagrams_receive_answer(r, flow);
    }
}
