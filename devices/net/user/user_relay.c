#include <arpa/inet.h>
#include <errno.h>
#include <linux/if_ether.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/files/json_file.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_relay_internal.h"

enum {
    SOCKET_BUFFER = 1 << 20, // large enough that a burst is not dropped
    ANSWERS_QUEUE = 1 << 18, // the relay's own answers are dropped if the machine's queue is longer
    DATAGRAM_HEADER = 8,     // of UDP and ICMP
    DHCPV6_CLIENT = 546,
    REPORT_INTERVAL_SECONDS = 600,
};

void user_relay_tell_helper(struct user_relay *r, enum user_request_kind kind, const char *text)
{
    struct user_request request = {.kind = kind};
    snprintf(request.text, sizeof(request.text), "%s", text);
    send(r->options->helper, &request, sizeof(request), MSG_DONTWAIT | MSG_NOSIGNAL);
}

void user_relay_report_limit(struct user_relay *r, uint32_t *report_at, const char *text)
{
    if (r->now < *report_at)
        return;
    *report_at = r->now + REPORT_INTERVAL_SECONDS;
    user_relay_tell_helper(r, USER_REQUEST_REPORT, text);
}

// ---- flows ----

static uint8_t user_relay_closed_by(const struct user_frame *f, uint8_t sender)
{
    if (f->resets)
        return USER_FLOW_CLOSED;
    return f->finishes ? sender : 0;
}

static void user_relay_update(struct user_relay *r, struct user_flow *flow, uint64_t origin,
                              uint8_t closed)
{
    bool has_changed =
        flow->origin != origin || flow->closed != closed || user_flow_end(flow) <= r->now;
    flow->origin = origin;
    flow->closed = closed;
    flow->seconds = r->now;
    if (!has_changed)
        return;
    r->check_at = MIN(r->check_at, user_flow_end(flow));
    user_links_share_flow(r, flow);
}

static bool user_relay_is_dhcp(uint16_t guest_port)
{
    return guest_port == USER_DHCP_CLIENT || guest_port == DHCPV6_CLIENT;
}

// Only the current host configures the guest and resolves its names.
static bool user_relay_is_forwardable(const struct user_frame *f)
{
    return f->protocol == IPPROTO_TCP ||
           (f->protocol == IPPROTO_UDP && !user_relay_is_dhcp(f->ends.guest_port) &&
            !user_dns_is_server(&f->ends));
}

bool user_relay_claim(struct user_relay *r, const struct user_frame *f, uint64_t origin,
                      uint8_t closed)
{
    if (origin != r->id && !user_relay_is_forwardable(f))
        return false;
    struct user_flow *flow = user_flows_find(&r->flows, f);
    if (!flow)
        flow = user_flows_add(&r->flows, f, r->now);
    // Local clients of two hosts can have the same address and port. The first connection stays.
    if (flow->origin != origin && user_flow_end(flow) == UINT32_MAX &&
        (flow->origin == r->id || user_links_route(&r->links, flow->origin)))
        return false;
    bool is_new = f->synchronizes || flow->origin != origin;
    user_relay_update(r, flow, origin, closed | (is_new ? 0 : flow->closed));
    return true;
}

static void user_relay_note_closing(struct user_relay *r, const struct user_frame *f)
{
    const uint8_t closed = user_relay_closed_by(f, USER_FLOW_GUEST_CLOSED);
    struct user_flow *flow = closed ? user_flows_find(&r->flows, f) : NULL;
    if (flow)
        user_relay_update(r, flow, flow->origin, flow->closed | closed);
}

// The origin of the flow that a frame of the guest continues, or 0.
static uint64_t user_relay_origin_of(const struct user_relay *r, const struct user_frame *f)
{
    const struct user_flow *flow = f->opens ? NULL : user_flows_find(&r->flows, f);
    return flow && (f->protocol == IPPROTO_TCP || user_flow_end(flow) > r->now) ? flow->origin : 0;
}

// ---- frames of the guest ----

// Without links, the engine waits until the machine has taken everything. With links, it must
// neither lose frames while the guest is paused, nor wait behind the frames of other hosts.
static size_t user_relay_queue_limit(const struct user_relay *r)
{
    return r->links.count ? USER_RELAY_QUEUE + ANSWERS_QUEUE : 0;
}

bool user_relay_is_congested(struct user_relay *r, size_t allowance)
{
    const struct user_link *up = user_links_find(&r->links, USER_LINK_UP);
    return up ? user_link_queued(up) >= USER_RELAY_QUEUE - ANSWERS_QUEUE
              : user_stream_queued(&r->machine) > user_relay_queue_limit(r) + allowance;
}

// Only the relay beside the machine knows the guest's MAC address.
static void user_relay_to_machine(struct user_relay *r, uint8_t *frame, size_t length)
{
    if (length < ETH_HLEN)
        return;
    if (!(frame[0] & 1)) // it isn't for a group
        memcpy(frame, r->guest.mac, sizeof(r->guest.mac));
    user_stream_put(&r->machine, frame, length);
}

static void user_relay_answer(struct user_relay *r, uint8_t *frame, size_t length)
{
    if (user_stream_queued(&r->machine) < user_relay_queue_limit(r) + ANSWERS_QUEUE)
        user_relay_to_machine(r, frame, length);
}

// The code of libslirp for urgent data has had faults, so the engine gets none.
static void user_relay_to_engine(struct user_relay *r, const struct user_frame *f,
                                 const uint8_t *frame, size_t length)
{
    uint8_t *copy = user_stream_reserve(&r->engine, length);
    if (!copy)
        return;
    memcpy(copy, frame, length);
    user_frame_clear_urgent(f, copy);
    user_ports_observe(r, f);
}

static void user_relay_refuse(struct user_relay *r, const struct user_frame *f,
                              const uint8_t *frame, size_t length)
{
    char address[INET6_ADDRSTRLEN], text[sizeof(address) + 120];
    uint8_t answer[USER_FRAME_SMALL];
    size_t size = user_frame_refuse(frame, length, answer);
    user_relay_answer(r, answer, size);
    if (!size || r->has_refused)
        return;
    r->has_refused = true;
    snprintf(text, sizeof(text),
             "blocked guest access to %s (to permit it, use --net user,allow=...); further "
             "attempts won't be logged",
             net_address_format(f->ends.remote, address));
    user_relay_tell_helper(r, USER_REQUEST_REPORT, text);
}

bool user_relay_may_reach(struct user_relay *r, const uint8_t address[NET_ADDRESS_SIZE])
{
    const struct net_reach *reach = &r->options->reach;
    uint8_t translated[NET_ADDRESS_SIZE];
    if (!net_reach_allows(reach, address) || user_address_is_inner(address))
        return false;
    return reach->host || (!host_addresses_have(&r->host, address) &&
                           (!net_address_translate(address, translated) ||
                            !host_addresses_have(&r->host, translated)));
}

// A guest that may reach nothing could still send data in names.
static bool user_relay_resolves(const struct user_relay *r, const struct user_ends *ends)
{
    const struct net_reach *reach = &r->options->reach;
    return (reach->internet || reach->private || reach->host || reach->range_count) &&
           user_dns_is_server(ends);
}

static bool user_relay_may_connect(struct user_relay *r, const struct user_ends *ends)
{
    const struct net_reach *reach = &r->options->reach;
    return user_relay_resolves(r, ends) ||
           (user_relay_may_reach(r, ends->remote) &&
            net_reach_allows_port(reach, r->closed, ends->remote, "tcp", ends->remote_port));
}

// A new connection leaves from this host, whatever a former host has claimed.
static void user_relay_open_here(struct user_relay *r, const struct user_frame *f)
{
    if (!user_relay_may_connect(r, &f->ends))
        return;
    struct user_flow *flow = user_flows_find(&r->flows, f);
    user_relay_update(r, flow ? flow : user_flows_add(&r->flows, f, r->now), r->id, 0);
}

// Sends a frame to the former host that carries its flow. Returns false if it is for this host.
static bool user_relay_to_former_host(struct user_relay *r, const struct user_frame *f,
                                      const uint8_t *frame, size_t length)
{
    uint8_t reset[USER_FRAME_SMALL];
    if (f->opens) {
        user_relay_open_here(r, f);
        return false;
    }
    uint64_t origin = user_relay_origin_of(r, f);
    if (!origin && f->protocol == IPPROTO_TCP) { // the source's last flows may be on their way
        const struct user_link *source = user_links_find(&r->links, USER_LINK_FROM_SOURCE);
        origin = source ? source->peer : 0;
    }
    if (!origin || origin == r->id)
        return false;
    struct user_link *link = user_links_route(&r->links, origin);
    if (link)
        user_link_send(link, USER_LINK_FRAME, origin, frame, length);
    else if (f->protocol == IPPROTO_TCP) // or the guest would wait for a quarter of an hour
        user_relay_answer(r, reset, user_frame_reset(frame, length, reset));
    return link || f->protocol == IPPROTO_TCP;
}

static void user_relay_answer_ping(struct user_relay *r, const struct user_frame *f,
                                   const uint8_t *frame)
{
    uint8_t reply[USER_FRAME_HEADERS + UINT16_MAX];
    user_relay_answer(r, reply,
                      user_frame_write_echo(&f->ends, frame + f->header,
                                            DATAGRAM_HEADER + f->data_length, reply));
}

// Returns false if the guest may not send this packet.
static bool user_relay_send_packet(struct user_relay *r, const struct user_frame *f,
                                   const uint8_t *frame, size_t length)
{
    if (f->protocol == IPPROTO_TCP) {
        if (user_relay_origin_of(r, f) != r->id && !user_relay_may_connect(r, &f->ends))
            return false;
        user_relay_to_engine(r, f, frame, length);
    } else if (f->protocol == IPPROTO_UDP && user_relay_resolves(r, &f->ends)) {
        user_dns_ask(r, &f->ends, frame + f->header + DATAGRAM_HEADER, f->data_length);
    } else if (f->is_ping && (user_address_equals(f->ends.remote, USER_GATEWAY_IPV4) ||
                              user_address_equals(f->ends.remote, USER_GATEWAY_IPV6))) {
        user_relay_answer_ping(r, f, frame);
    } else if (f->protocol == IPPROTO_UDP || f->is_ping) {
        return user_datagrams_send(r, f, frame, true);
    }
    return true;
}

static void user_relay_from_machine(struct user_relay *r, uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (f.kind == USER_FRAME_OTHER)
        return;
    user_guest_learn(&r->guest, frame, length);
    if (f.kind == USER_FRAME_LINK) {
        user_relay_to_engine(r, &f, frame, length);
        return;
    }
    user_relay_note_closing(r, &f);
    if (r->has_former_hosts && user_relay_to_former_host(r, &f, frame, length))
        return;
    if (!user_relay_send_packet(r, &f, frame, length))
        user_relay_refuse(r, &f, frame, length);
}

// A later host can only continue what this host has sent to the guest.
void user_relay_from_later_host(struct user_relay *r, const uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (r->engine.fd < 0) {
        uint8_t reset[USER_FRAME_SMALL];
        const size_t size = user_frame_reset(frame, length, reset);
        if (size)
            user_link_send(user_links_find(&r->links, USER_LINK_UP), USER_LINK_FRAME, r->id, reset,
                           size);
        return;
    }
    if (user_relay_origin_of(r, &f) != r->id || user_stream_queued(&r->engine) > USER_RELAY_QUEUE)
        return;
    user_relay_note_closing(r, &f);
    if (f.protocol == IPPROTO_TCP)
        user_relay_to_engine(r, &f, frame, length);
    else
        user_datagrams_send(r, &f, frame, false);
}

// ---- frames for the guest ----

void user_relay_from_host(struct user_relay *r, uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, false);
    struct user_link *up = user_links_find(&r->links, USER_LINK_UP);
    if (f.kind == USER_FRAME_OTHER)
        return;
    if (user_relay_is_forwardable(&f) &&
        !user_relay_claim(r, &f, r->id, user_relay_closed_by(&f, USER_FLOW_REMOTE_CLOSED)))
        return;
    if (up)
        user_link_send(up, USER_LINK_FRAME, r->id, frame, length);
    else if (user_stream_queued(&r->machine) < user_relay_queue_limit(r) + 2 * ANSWERS_QUEUE)
        user_relay_to_machine(r, frame, length);
}

void user_relay_send_datagram(struct user_relay *r, const struct user_ends *ends,
                              const uint8_t *payload, size_t length)
{
    uint8_t frame[USER_FRAME_HEADERS + USER_MTU];
    user_relay_from_host(r, frame, user_frame_write_datagram(ends, payload, length, frame));
}

void user_relay_from_former_host(struct user_relay *r, uint64_t origin, uint8_t *frame,
                                 size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, false);
    if (!user_relay_is_forwardable(&f) || user_stream_queued(&r->machine) > USER_RELAY_QUEUE)
        return;
    // After a return, this relay's last frames come back. They must not create flows of this host,
    // because the guest may answer those whatever its rule says.
    if (origin != r->id &&
        !user_relay_claim(r, &f, origin, user_relay_closed_by(&f, USER_FLOW_REMOTE_CLOSED)))
        return;
    user_relay_to_machine(r, frame, length);
}

// ---- calls of the engine, which may be hostile ----

// Returns the socket, or -errno.
static int user_relay_connect(struct user_relay *r, const struct user_ends *ends)
{
    const union socket_address to = user_address_make(ends->remote, ends->remote_port);
    // A machine that has left can't open connections here, so its engine can't either.
    if (r->machine.fd < 0 || !user_relay_may_connect(r, ends))
        return -ECONNREFUSED;
    return user_dns_is_server(ends) ? user_dns_connect(r)
                                    : user_port_share_connect(r, &to, IPPROTO_TCP);
}

static void user_relay_report_engine_limits(struct user_relay *r, unsigned limits)
{
    if (limits & USER_LIMIT_CONNECTIONS)
        user_relay_report_limit(
            r, &r->report_connections_at,
            "the guest reached the TCP connection limit for --net user, so new connections are "
            "refused or delayed; use a named network to avoid this");
    if (limits & USER_LIMIT_BUFFERS)
        user_relay_report_limit(r, &r->report_buffers_at,
                                "the guest reached the socket buffer limit for --net user, so its "
                                "connections may slow down; use a named network to avoid this");
}

static void user_relay_take_call(struct user_relay *r)
{
    struct user_call call;
    const ssize_t n = recv(r->calls, &call, sizeof(call), MSG_DONTWAIT);
    if (n != sizeof(call)) {
        r->engine.is_broken |= n >= 0 || errno != EAGAIN;
        return;
    }
    user_relay_report_engine_limits(r, call.limits);
    if (call.kind == USER_CALL_AT_LIMIT)
        return;
    auto_close int fd = call.kind == USER_CALL_ACCEPT ? user_ports_accept(r, &call.ends)
                                                      : user_relay_connect(r, &call.ends);
    call.error = fd < 0 ? -fd : 0;
    if (descriptor_message_send(r->calls, &call, sizeof(call), &fd, fd >= 0, MSG_DONTWAIT) > 0)
        return;
    call.error = ECONNREFUSED; // the user may have too many descriptors in flight
    r->engine.is_broken |= send(r->calls, &call, sizeof(call), MSG_DONTWAIT | MSG_NOSIGNAL) < 0;
}

// ---- the machine leaves and returns ----

static void user_relay_collect(struct byte_writer *bytes, int fd, bool is_socket)
{
    uint8_t piece[16384];
    for (size_t at = 0; at < USER_RELAY_QUEUE;) {
        ssize_t n = is_socket ? recv(fd, piece, sizeof(piece), MSG_DONTWAIT)
                              : pread(fd, piece, sizeof(piece), (off_t)at);
        if (n <= 0)
            return;
        byte_writer_bytes(bytes, piece, (size_t)n);
        at += (size_t)n;
    }
}

// Sends on what the guest hasn't received: from the machine's buffer, its socket and its queue.
static void user_relay_resend(struct user_relay *r, struct user_link *up, int buffered)
{
    struct byte_writer bytes;
    size_t length;
    byte_writer_init(&bytes);
    user_relay_collect(&bytes, buffered, false);
    user_relay_collect(&bytes, r->unread, true);
    if (user_stream_queued(&r->machine))
        byte_writer_bytes(&bytes, r->machine.out + r->machine.out_start,
                          user_stream_queued(&r->machine));
    struct user_stream frames = {
        .in = bytes.data, .in_end = bytes.length, .message_limit = NET_FRAME_LIMIT};
    for (const uint8_t *frame; (frame = user_stream_next(&frames, &length));) {
        const struct user_frame f = user_frame_read(frame, length, false);
        const struct user_flow *flow = user_flows_find(&r->flows, &f);
        if (flow)
            user_link_send(up, USER_LINK_FRAME, flow->origin, frame, length);
    }
    byte_writer_free(&bytes);
}

// Returns whether there was a frame.
static bool user_relay_read(struct user_relay *r, struct user_stream *stream,
                            void (*pass)(struct user_relay *r, uint8_t *frame, size_t length))
{
    size_t length;
    bool any = false;
    user_stream_fill(stream);
    for (uint8_t *frame; (frame = user_stream_next(stream, &length)); any = true)
        pass(r, frame, length);
    return any;
}

static void user_relay_depart(struct user_relay *r, int buffered)
{
    shutdown(r->machine.fd, SHUT_RD);
    while (user_relay_read(r, &r->machine, user_relay_from_machine))
        continue;
    struct user_link *up = user_links_depart(r);
    user_relay_resend(r, up, buffered);
    user_link_send(up, USER_LINK_DEPARTED, r->id, NULL, 0);
    user_stream_close(&r->machine);
    descriptor_close(&r->unread);
    // Only the relay beside the machine follows the flows of other hosts.
    for (size_t i = 0; i < r->flows.count; i++)
        if (r->flows.entries[i].origin != r->id)
            r->flows.entries[i] = (struct user_flow){0};
    r->check_at = 0;
}

static void user_relay_open_machine(struct user_relay *r, int fd)
{
    const int size = SOCKET_BUFFER;
    user_stream_close(&r->machine);
    user_stream_open(&r->machine, fd, NET_FRAME_LIMIT);
    setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &size, sizeof(size));
}

// Takes ownership of `fd`. With -1, the relay only carries the frames of other hosts.
static void user_relay_replace_engine(struct user_relay *r, int fd)
{
    user_stream_close(&r->engine);
    descriptor_close(&r->calls);
    user_ports_clear(&r->ports);
    user_datagrams_clear(r);
    user_dns_clear(&r->dns);
    if (fd >= 0)
        user_stream_open(&r->engine, fd, NET_FRAME_LIMIT);
    for (size_t i = 0; i < r->flows.count; i++)
        if (r->flows.entries[i].origin == r->id)
            r->flows.entries[i] = (struct user_flow){0};
    r->check_at = 0;
}

// Returns when the last flow of this host ends, and counts what the relay carries.
static uint32_t user_relay_survey(struct user_relay *r, struct user_counts *counts)
{
    uint32_t last = 0;
    *counts = (struct user_counts){.former_hosts = user_links_count_former_hosts(&r->links)};
    for (size_t i = 0; i < r->flows.count; i++) {
        const struct user_flow *flow = &r->flows.entries[i];
        if (flow->origin != r->id)
            continue;
        last = MAX(last, user_flow_end(flow));
        counts->connections += user_flow_end(flow) == UINT32_MAX;
        counts->udp_flows += flow->protocol == IPPROTO_UDP && user_flow_end(flow) > r->now;
    }
    return last;
}

// Returns false if the helper has exited.
static bool user_relay_take_request(struct user_relay *r)
{
    struct user_request request = {0};
    struct user_counts counts;
    int fd;
    if (descriptor_message_receive(r->options->helper, &request, sizeof(request), &fd, 0) <= 0)
        return false;
    switch (request.kind) {
    case USER_REQUEST_MACHINE:
        user_relay_open_machine(r, fd);
        break;
    case USER_REQUEST_UNREAD:
        cleanup_close(&r->unread);
        r->unread = fd;
        break;
    case USER_REQUEST_DEPART:
        user_relay_depart(r, fd);
        cleanup_close(&fd);
        break;
    case USER_REQUEST_COUNT:
        user_relay_survey(r, &counts);
        (void)!write(fd, &counts, sizeof(counts));
        cleanup_close(&fd);
        break;
    case USER_REQUEST_ENGINE:
        user_relay_replace_engine(r, fd);
        break;
    case USER_REQUEST_ENGINE_CALLS:
        cleanup_close(&r->calls);
        r->calls = fd;
        break;
    case USER_REQUEST_TCP_PORT:
        user_ports_publish(&r->ports, fd, (uint16_t)request.guest_port);
        break;
    case USER_REQUEST_UDP_PORT:
        user_datagrams_publish(r, fd, (uint16_t)request.guest_port);
        break;
    case USER_REQUEST_CLOSED_PORTS: {
        json_t *closed = json_file_read(fd, 0, NULL);
        if (closed || fd < 0) { // a damaged file must not open any ports
            json_decref(r->closed);
            r->closed = closed;
        }
        cleanup_close(&fd);
        break;
    }
    default:
        user_links_take_request(r, &request, fd);
    }
    return true;
}

// ---- the loop ----

static bool user_relay_is_needed(struct user_relay *r)
{
    struct user_counts counts;
    if (r->machine.fd >= 0)
        return true;
    if (!r->is_away) // the machine may start again; the helper limits the wait
        return user_links_count_former_hosts(&r->links) > 0;
    if (!user_links_find(&r->links, USER_LINK_UP))
        return false;
    if (r->now >= r->check_at)
        r->check_at = (r->options->publishes_ports && r->engine.fd >= 0) || r->links.route_count
                          ? UINT32_MAX
                          : user_relay_survey(r, &counts);
    return r->now < r->check_at;
}

// `deadline` is that of the links. Returns the timeout for poll().
static int user_relay_timeout_ms(const struct user_relay *r, uint32_t deadline)
{
    if (r->machine.fd < 0 && r->is_away)
        deadline = MIN(deadline, r->check_at);
    deadline = MIN(deadline, MIN(r->datagrams.expires_at, r->ports.expires_at));
    if (deadline <= r->now)
        return 0;
    if (r->dns.count)
        return USER_DNS_TICK_MS;
    return deadline == UINT32_MAX ? -1 : (int)(deadline - r->now) * 1000;
}

static void user_relay_serve_timers(struct user_relay *r, bool has_dns_events)
{
    const uint64_t now_ns = clock_monotonic_ns();
    r->now = (uint32_t)(now_ns / NSEC_PER_SEC);
    if (r->now >= r->datagrams.expires_at)
        user_datagrams_expire(r);
    if (r->now >= r->ports.expires_at)
        user_ports_expire(r);
    if (has_dns_events || (r->dns.count && now_ns >= r->dns.next_tick_ns))
        user_dns_serve(r);
}

bool user_relay_serve(struct user_relay *r, bool may_wait)
{
    enum { MACHINE, ENGINE, CALLS, HELPER, DNS, DATAGRAMS, PORTS, LINKS };
    const bool is_congested = user_relay_is_congested(r, 0);
    struct pollfd fds[LINKS + USER_LINKS_POLLED] = {
        [MACHINE] = {.fd = r->machine.fd,
                     .events = user_stream_events(&r->machine, !user_stream_queued(&r->engine))},
        [ENGINE] = {.fd = r->engine.fd, .events = user_stream_events(&r->engine, !is_congested)},
        [CALLS] = {.fd = r->calls, .events = POLLIN},
        [HELPER] = {.fd = r->options->helper, .events = POLLIN},
        [DNS] = {.fd = r->dns.count ? r->dns.epoll : -1, .events = POLLIN},
        [DATAGRAMS] = {.fd = is_congested ? -1 : r->datagrams.epoll, .events = POLLIN},
        [PORTS] = {.fd = r->ports.has_notified ? -1 : r->ports.epoll, .events = POLLIN}};
    uint32_t deadline = UINT32_MAX;
    const unsigned links = user_links_prepare_poll(r, fds + LINKS, &deadline);
    if (poll(fds, LINKS + links, may_wait ? user_relay_timeout_ms(r, deadline) : 0) < 0)
        return errno == EINTR;
    user_relay_serve_timers(r, fds[DNS].revents);
    user_links_receive(r, fds + LINKS, links);
    if (fds[MACHINE].revents & ~POLLOUT && user_relay_read(r, &r->machine, user_relay_from_machine))
        user_links_machine_runs(r);
    if (fds[DATAGRAMS].revents)
        user_datagrams_serve(r);
    if (fds[ENGINE].revents & ~POLLOUT)
        user_relay_read(r, &r->engine, user_relay_from_host);
    if (fds[CALLS].revents)
        user_relay_take_call(r);
    if (fds[PORTS].revents)
        user_ports_notify(r);
    if (fds[HELPER].revents && !user_relay_take_request(r))
        return false;
    user_stream_flush(&r->engine);
    user_stream_flush(&r->machine);
    user_links_flush(r);
    if (r->machine.is_broken)
        user_stream_close(&r->machine);
    return !r->engine.is_broken && user_relay_is_needed(r);
}

struct user_relay *user_relay_create(const struct user_relay_options *options)
{
    struct user_relay *r = calloc(1, sizeof(*r));
    if (!r)
        return NULL;
    r->options = options;
    r->machine.fd = r->engine.fd = r->calls = r->unread = r->links.waiter = r->links.listener = -1;
    r->dns.epoll = epoll_create1(EPOLL_CLOEXEC);
    r->datagrams.epoll = epoll_create1(EPOLL_CLOEXEC);
    r->ports.epoll = epoll_create1(EPOLL_CLOEXEC);
    user_relay_open_machine(r, options->machine);
    user_relay_replace_engine(r, options->engine);
    const bool can_poll = r->dns.epoll >= 0 && r->datagrams.epoll >= 0 && r->ports.epoll >= 0;
    if (host_addresses_open(&r->host) == 0 && can_poll &&
        random_bytes(&r->id, sizeof(r->id)) == 0 && user_flows_init(&r->flows, r->id))
        return r;
    user_relay_free(r);
    return NULL;
}

void user_relay_free(struct user_relay *r)
{
    user_links_close(&r->links);
    user_stream_close(&r->machine);
    user_relay_replace_engine(r, -1);
    cleanup_close(&r->dns.epoll);
    cleanup_close(&r->datagrams.epoll);
    cleanup_close(&r->ports.epoll);
    cleanup_close(&r->host.socket);
    cleanup_close(&r->unread);
    json_decref(r->closed);
    free(r->flows.entries);
    free(r);
}

void user_relay_run(const struct user_relay_options *options)
{
    struct user_relay *r = user_relay_create(options);
    if (!r)
        return;
    while (user_relay_serve(r, true))
        continue;
    user_relay_free(r);
}
