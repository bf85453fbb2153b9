#include "vmm/user_net/user_relay.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "devices/net/net_backend.h"
#include "vmm/user_net/host_address.h"
#include "vmm/user_net/user_dns.h"
#include "vmm/user_net/user_frame.h"

enum {
    LENGTH_SIZE = 4,
    IN_SIZE = 2 * (LENGTH_SIZE + NET_FRAME_LIMIT),
    OUT_SIZE = IN_SIZE + LENGTH_SIZE + NET_FRAME_LIMIT, // with space for answers
    SOCKET_BUFFER = 1 << 20,
    FLOW_SETS = 512,
    FLOW_WAYS = 8,
    FLOW_SECONDS = 180, // how long a guest may answer a datagram
};

// Frames in one direction. `in` has what was read, and begins with a frame. `out` has complete
// frames, of which those up to `start` were sent. It is empty before more is read.
struct lane {
    int from, to;
    size_t in_end, start, end;
    uint8_t in[IN_SIZE], out[OUT_SIZE];
};

// A connection that came from outside, or has got an answer from there.
struct flow {
    uint8_t remote[NET_ADDRESS_SIZE];
    uint16_t remote_port, guest_port;
    uint32_t protocol;
    uint64_t seconds; // when the last frame came
};

struct relay {
    const struct user_relay_options *options;
    struct lane to_passt, to_machine;
    struct host_addresses host;
    struct user_dns dns;
    struct flow flows[FLOW_SETS][FLOW_WAYS]; // the latest first
    bool has_refused;
};

// ---- connections from outside ----

static bool user_relay_is_same(const struct flow *a, const struct flow *b)
{
    return memcmp(a, b, offsetof(struct flow, seconds)) == 0;
}

static struct flow flow_of(const struct user_frame *f)
{
    struct flow flow = {.remote_port = f->remote_port,
                        .guest_port = f->guest_port,
                        .protocol = f->protocol,
                        .seconds = clock_monotonic_ns() / NSEC_PER_SEC};
    memcpy(flow.remote, f->remote, sizeof(flow.remote));
    return flow;
}

static struct flow *flow_set(struct relay *r, const struct flow *flow)
{
    uint32_t hash = 2166136261u; // FNV-1a
    const uint8_t *bytes = (const uint8_t *)flow;
    for (size_t i = 0; i < offsetof(struct flow, seconds); i++)
        hash = (hash ^ bytes[i]) * 16777619u;
    return r->flows[hash % FLOW_SETS];
}

static void remember_flow(struct relay *r, const struct user_frame *f)
{
    const struct flow flow = flow_of(f);
    struct flow *set = flow_set(r, &flow);
    unsigned i = 0;
    while (i < FLOW_WAYS - 1 && !user_relay_is_same(&set[i], &flow))
        i++;
    memmove(set + 1, set, i * sizeof(*set));
    set[0] = flow;
}

static bool user_relay_is_answer(struct relay *r, const struct user_frame *f)
{
    const struct flow flow = flow_of(f);
    const struct flow *set = flow_set(r, &flow);
    if (!f->protocol || f->opens)
        return false;
    for (unsigned i = 0; i < FLOW_WAYS; i++)
        if (user_relay_is_same(&set[i], &flow))
            return f->protocol == IPPROTO_TCP || flow.seconds - set[i].seconds <= FLOW_SECONDS;
    return false;
}

// ---- frames ----

static void user_relay_append(struct lane *lane, const uint8_t *frame, size_t length)
{
    uint32_t size = htonl((uint32_t)length);
    if (!length || lane->end + LENGTH_SIZE + length > sizeof(lane->out))
        return;
    memcpy(lane->out + lane->end, &size, LENGTH_SIZE);
    if (frame != lane->out + lane->end + LENGTH_SIZE)
        memcpy(lane->out + lane->end + LENGTH_SIZE, frame, length);
    lane->end += LENGTH_SIZE + length;
}

static void user_relay_refuse(struct relay *r, const struct user_frame *f, const uint8_t *frame,
                              size_t length)
{
    const struct user_relay_options *o = r->options;
    char text[INET6_ADDRSTRLEN];
    uint8_t answer[USER_FRAME_REFUSAL];
    size_t size = user_frame_refuse(frame, length, answer);
    user_relay_append(&r->to_machine, answer, size);
    if (!size || r->has_refused)
        return;
    r->has_refused = true;
    bool old = net_address_is_ipv4(f->remote);
    inet_ntop(old ? AF_INET : AF_INET6, f->remote + (old ? 12 : 0), text, sizeof(text));
    o->refused(o->opaque, text);
}

static bool may_reach(struct relay *r, const struct user_frame *f)
{
    const struct net_reach *reach = &r->options->reach;
    uint8_t translated[NET_ADDRESS_SIZE];
    if (!net_reach_allows(reach, f->remote))
        return false;
    return reach->host || (!host_addresses_have(&r->host, f->remote) &&
                           (!net_address_translate(f->remote, translated) ||
                            !host_addresses_have(&r->host, translated)));
}

static void pass_to_passt(struct relay *r, const uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (f.kind == USER_FRAME_OTHER)
        return;
    // A guest that may reach nothing could still send data in names.
    const struct net_reach *reach = &r->options->reach;
    bool any = reach->internet || reach->private || reach->host || reach->range_count;
    if (f.kind == USER_FRAME_PACKET && any && user_dns_takes(&f))
        user_dns_ask(&r->dns, &f, frame, length);
    else if (f.kind == USER_FRAME_PASST || may_reach(r, &f) || user_relay_is_answer(r, &f))
        user_relay_append(&r->to_passt, frame, length);
    else
        user_relay_refuse(r, &f, frame, length);
}

static void pass_to_machine(struct relay *r, const uint8_t *frame, size_t length)
{
    const struct user_frame f = user_frame_read(frame, length, false);
    if (f.protocol)
        remember_flow(r, &f);
    user_relay_append(&r->to_machine, frame, length);
}

// Reads what has come, and passes each complete frame. Returns false at the end of the connection,
// or if a frame can't have its length.
static bool read_lane(struct relay *r, struct lane *lane,
                      void (*pass)(struct relay *r, const uint8_t *frame, size_t length))
{
    ssize_t n =
        recv(lane->from, lane->in + lane->in_end, sizeof(lane->in) - lane->in_end, MSG_DONTWAIT);
    if (n <= 0)
        return n < 0 && (errno == EAGAIN || errno == EINTR);
    lane->in_end += (size_t)n;
    size_t at = 0;
    while (lane->in_end - at >= LENGTH_SIZE) {
        uint32_t length;
        memcpy(&length, lane->in + at, LENGTH_SIZE);
        length = ntohl(length);
        if (length == 0 || length > NET_FRAME_LIMIT)
            return false;
        if (lane->in_end - at - LENGTH_SIZE < length)
            break;
        pass(r, lane->in + at + LENGTH_SIZE, length);
        at += LENGTH_SIZE + length;
    }
    memmove(lane->in, lane->in + at, lane->in_end - at);
    lane->in_end -= at;
    return true;
}

static bool write_lane(struct lane *lane)
{
    if (lane->start == lane->end)
        return true;
    ssize_t n = send(lane->to, lane->out + lane->start, lane->end - lane->start,
                     MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < 0)
        return errno == EAGAIN || errno == EINTR;
    lane->start += (size_t)n;
    if (lane->start == lane->end)
        lane->start = lane->end = 0;
    return true;
}

static void take_dns_answer(struct relay *r, unsigned query)
{
    struct lane *lane = &r->to_machine;
    size_t used = lane->end + LENGTH_SIZE;
    uint8_t *to = lane->out + used;
    user_relay_append(lane, to,
                      user_dns_answer(&r->dns, query, to,
                                      used < sizeof(lane->out) ? sizeof(lane->out) - used : 0));
}

// ---- the loop ----

// The events for a socket at which one lane begins and the other one ends.
static short events_for(const struct lane *from, const struct lane *to)
{
    return (short)((from->end ? 0 : POLLIN) | (to->end ? POLLOUT : 0));
}

static bool user_relay_serve(struct relay *r)
{
    struct pollfd fds[2 + USER_DNS_QUERIES] = {
        {.fd = r->options->machine, .events = events_for(&r->to_passt, &r->to_machine)},
        {.fd = r->options->passt, .events = events_for(&r->to_machine, &r->to_passt)}};
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++)
        fds[2 + i] = (struct pollfd){.fd = r->dns.queries[i].fd, .events = POLLIN};
    if (poll(fds, 2 + USER_DNS_QUERIES, -1) < 0)
        return errno == EINTR;
    if ((fds[0].revents | fds[1].revents) & (POLLERR | POLLHUP))
        return false;
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++)
        if (fds[2 + i].revents)
            take_dns_answer(r, i);
    return (!(fds[0].revents & POLLIN) || read_lane(r, &r->to_passt, pass_to_passt)) &&
           (!(fds[1].revents & POLLIN) || read_lane(r, &r->to_machine, pass_to_machine)) &&
           write_lane(&r->to_passt) && write_lane(&r->to_machine);
}

void user_relay_run(const struct user_relay_options *options)
{
    struct relay *r = calloc(1, sizeof(*r));
    const int size = SOCKET_BUFFER; // large enough that a burst is not dropped
    if (!r || host_addresses_open(&r->host) < 0)
        return;
    r->options = options;
    r->to_passt.from = r->to_machine.to = options->machine;
    r->to_passt.to = r->to_machine.from = options->passt;
    setsockopt(options->machine, SOL_SOCKET, SO_SNDBUF, &size, sizeof(size));
    user_dns_init(&r->dns, options->resolver_configuration);
    while (user_relay_serve(r))
        continue;
    free(r);
}
