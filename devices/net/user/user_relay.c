#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_relay_internal.h"

enum {
    SOCKET_BUFFER = 1 << 20, // large enough that a burst is not dropped
    ANSWERS_QUEUE = 1 << 18, // the relay's own answers are dropped if the machine's queue is longer
    DHCP_CLIENT = 68,
    DHCPV6_CLIENT = 546,
};

void user_relay_tell_helper(struct user_relay *r, enum user_request_kind kind, const char *text)
{
    struct user_request request = {.kind = kind};
    snprintf(request.text, sizeof(request.text), "%s", text);
    send(r->options->helper, &request, sizeof(request), MSG_DONTWAIT | MSG_NOSIGNAL);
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
    return guest_port == DHCP_CLIENT || guest_port == DHCPV6_CLIENT;
}

// Only the present host configures the guest and resolves its names.
static bool user_relay_is_forwardable(const struct user_frame *f)
{
    return f->protocol == IPPROTO_TCP ||
           (f->protocol == IPPROTO_UDP && !user_relay_is_dhcp(f->guest_port) && !user_dns_takes(f));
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

// Without links, passt waits until the machine has taken everything. With links, it must neither
// lose frames while the guest is paused, nor wait behind the frames of other hosts.
static size_t user_relay_queue_limit(const struct user_relay *r)
{
    return r->links.count ? USER_RELAY_QUEUE + ANSWERS_QUEUE : 0;
}

static void user_relay_answer(struct user_relay *r, const uint8_t *frame, size_t length)
{
    if (user_stream_queued(&r->machine) < user_relay_queue_limit(r) + ANSWERS_QUEUE)
        user_stream_put(&r->machine, frame, length);
}

static void user_relay_refuse(struct user_relay *r, const struct user_frame *f,
                              const uint8_t *frame, size_t length)
{
    char address[INET6_ADDRSTRLEN], text[sizeof(address) + 120];
    uint8_t answer[USER_FRAME_REFUSAL];
    size_t size = user_frame_refuse(frame, length, answer);
    user_relay_answer(r, answer, size);
    if (!size || r->has_refused)
        return;
    r->has_refused = true;
    bool old = net_address_is_ipv4(f->remote);
    inet_ntop(old ? AF_INET : AF_INET6, f->remote + (old ? 12 : 0), address, sizeof(address));
    snprintf(text, sizeof(text),
             "the guest may not reach %s (--net user,allow=... changes it); later attempts are "
             "refused without a message",
             address);
    user_relay_tell_helper(r, USER_REQUEST_REPORT, text);
}

bool user_relay_may_reach(struct user_relay *r, const uint8_t address[NET_ADDRESS_SIZE])
{
    const struct net_reach *reach = &r->options->reach;
    uint8_t translated[NET_ADDRESS_SIZE];
    if (!net_reach_allows(reach, address))
        return false;
    return reach->host || (!host_addresses_have(&r->host, address) &&
                           (!net_address_translate(address, translated) ||
                            !host_addresses_have(&r->host, translated)));
}

// A new connection leaves from this host, whatever a former host has claimed.
static void user_relay_open_here(struct user_relay *r, const struct user_frame *f)
{
    if (!user_relay_may_reach(r, f->remote))
        return;
    struct user_flow *flow = user_flows_find(&r->flows, f);
    user_relay_update(r, flow ? flow : user_flows_add(&r->flows, f, r->now), r->id, 0);
}

// Sends a frame to the former host that carries its flow. Returns false if it is for this host.
static bool user_relay_to_former_host(struct user_relay *r, const struct user_frame *f,
                                      const uint8_t *frame, size_t length)
{
    uint8_t reset[USER_FRAME_REFUSAL];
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

static void user_relay_from_machine(struct user_relay *r, const uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (f.kind == USER_FRAME_OTHER)
        return;
    user_guest_learn(&r->guest, frame);
    user_relay_note_closing(r, &f);
    if (r->has_former_hosts && f.kind == USER_FRAME_PACKET &&
        user_relay_to_former_host(r, &f, frame, length))
        return;
    // A guest that may reach nothing could still send data in names.
    const struct net_reach *reach = &r->options->reach;
    bool any = reach->internet || reach->private || reach->host || reach->range_count;
    if (f.kind == USER_FRAME_PACKET && any && user_dns_takes(&f))
        user_dns_ask(&r->dns, &f, frame, length);
    else if (f.kind == USER_FRAME_PASST || user_relay_may_reach(r, f.remote) ||
             user_relay_origin_of(r, &f) == r->id)
        user_stream_put(&r->passt, frame, length);
    else
        user_relay_refuse(r, &f, frame, length);
}

// A later host can only continue what this host's passt has sent to the guest.
void user_relay_from_later_host(struct user_relay *r, const uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (r->passt.fd < 0) {
        uint8_t reset[USER_FRAME_REFUSAL];
        const size_t size = user_frame_reset(frame, length, reset);
        if (size)
            user_link_send(user_links_find(&r->links, USER_LINK_UP), USER_LINK_FRAME, r->id, reset,
                           size);
        return;
    }
    if (user_relay_origin_of(r, &f) != r->id || user_stream_queued(&r->passt) > USER_RELAY_QUEUE)
        return;
    user_relay_note_closing(r, &f);
    user_stream_put(&r->passt, frame, length);
}

// ---- frames for the guest ----

static void user_relay_from_passt(struct user_relay *r, const uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, false);
    struct user_link *up = user_links_find(&r->links, USER_LINK_UP);
    if (f.protocol &&
        !user_relay_claim(r, &f, r->id, user_relay_closed_by(&f, USER_FLOW_REMOTE_CLOSED)))
        return;
    if (up)
        user_link_send(up, USER_LINK_FRAME, r->id, frame, length);
    else
        user_stream_put(&r->machine, frame, length);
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
    // That passt doesn't know a guest that migrated before it had sent anything.
    memcpy(frame, r->guest.mac, sizeof(r->guest.mac));
    user_stream_put(&r->machine, frame, length);
}

static void user_relay_take_dns_answer(struct user_relay *r, unsigned query)
{
    uint8_t frame[NET_FRAME_LIMIT];
    user_relay_answer(r, frame, user_dns_answer(&r->dns, query, frame, sizeof(frame)));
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
                            void (*pass)(struct user_relay *r, const uint8_t *frame, size_t length))
{
    size_t length;
    bool any = false;
    user_stream_fill(stream);
    for (const uint8_t *frame; (frame = user_stream_next(stream, &length)); any = true)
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
    cleanup_close(&r->unread);
    r->unread = -1;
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
static void user_relay_replace_passt(struct user_relay *r, int fd)
{
    user_stream_close(&r->passt);
    if (fd >= 0)
        user_stream_open(&r->passt, fd, NET_FRAME_LIMIT);
    r->passt.is_passt = true;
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
        if (flow->origin != r->id ||
            (flow->protocol == IPPROTO_UDP && user_relay_is_dhcp(flow->guest_port)))
            continue;
        last = MAX(last, user_flow_end(flow));
        counts->connections += user_flow_end(flow) == UINT32_MAX;
        counts->udp_flows += flow->protocol == IPPROTO_UDP && user_flow_end(flow) > r->now;
    }
    return last;
}

// Returns false if the helper has ended.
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
    case USER_REQUEST_PASST:
        user_relay_replace_passt(r, fd);
        break;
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
        r->check_at = (r->options->publishes_ports && r->passt.fd >= 0) || r->links.route_count
                          ? UINT32_MAX
                          : user_relay_survey(r, &counts);
    return r->now < r->check_at;
}

static bool user_relay_wants_passt(struct user_relay *r)
{
    const struct user_link *up = user_links_find(&r->links, USER_LINK_UP);
    return up ? user_link_queued(up) < USER_RELAY_QUEUE - ANSWERS_QUEUE
              : user_stream_queued(&r->machine) <= user_relay_queue_limit(r);
}

bool user_relay_serve(struct user_relay *r, bool may_wait)
{
    enum { MACHINE, PASST, HELPER, QUERIES, LINKS = QUERIES + USER_DNS_QUERIES };
    struct pollfd fds[LINKS + USER_LINKS_POLLED] = {
        {.fd = r->machine.fd,
         .events = user_stream_events(&r->machine, !user_stream_queued(&r->passt))},
        {.fd = r->passt.fd, .events = user_stream_events(&r->passt, user_relay_wants_passt(r))},
        {.fd = r->options->helper, .events = POLLIN}};
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++)
        fds[QUERIES + i] = (struct pollfd){.fd = r->dns.queries[i].fd, .events = POLLIN};
    uint32_t deadline = r->machine.fd < 0 && r->is_away ? r->check_at : UINT32_MAX;
    const unsigned links = user_links_prepare_poll(r, fds + LINKS, &deadline);
    const int limit_ms =
        deadline == UINT32_MAX ? -1 : (int)(deadline - MIN(deadline, r->now)) * 1000;
    if (poll(fds, LINKS + links, may_wait ? limit_ms : 0) < 0)
        return errno == EINTR;
    r->now = (uint32_t)(clock_monotonic_ns() / NSEC_PER_SEC);
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++)
        if (fds[QUERIES + i].revents)
            user_relay_take_dns_answer(r, i);
    user_links_receive(r, fds + LINKS, links);
    if (fds[MACHINE].revents & ~POLLOUT && user_relay_read(r, &r->machine, user_relay_from_machine))
        user_links_machine_runs(r);
    if (fds[PASST].revents & ~POLLOUT)
        user_relay_read(r, &r->passt, user_relay_from_passt);
    if (fds[HELPER].revents && !user_relay_take_request(r))
        return false;
    user_stream_flush(&r->passt);
    user_stream_flush(&r->machine);
    user_links_flush(r);
    if (r->machine.is_broken)
        user_stream_close(&r->machine);
    return !r->passt.is_broken && user_relay_is_needed(r);
}

struct user_relay *user_relay_create(const struct user_relay_options *options)
{
    struct user_relay *r = calloc(1, sizeof(*r));
    if (!r)
        return NULL;
    r->options = options;
    r->machine.fd = r->unread = r->links.waiter = r->links.listener = -1;
    user_relay_open_machine(r, options->machine);
    user_stream_open(&r->passt, options->passt, NET_FRAME_LIMIT);
    r->passt.is_passt = true;
    user_dns_init(&r->dns, options->resolver_configuration);
    if (host_addresses_open(&r->host) == 0 && random_bytes(&r->id, sizeof(r->id)) == 0 &&
        user_flows_init(&r->flows, r->id))
        return r;
    user_relay_free(r);
    return NULL;
}

void user_relay_free(struct user_relay *r)
{
    user_links_close(&r->links);
    user_stream_close(&r->machine);
    user_stream_close(&r->passt);
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++)
        cleanup_close(&r->dns.queries[i].fd);
    cleanup_close(&r->host.socket);
    cleanup_close(&r->unread);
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
