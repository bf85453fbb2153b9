#include "devices/net/user/user_ports.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_relay_internal.h"

enum { ATTEMPT_SECONDS = 75 }; // as long as libslirp waits for the guest's answer

struct user_ends user_ports_show_client(const struct user_relay *r,
                                        const union socket_address *client, uint16_t guest_port,
                                        bool is_second)
{
    struct user_ends ends = {.guest_port = guest_port};
    ends.remote_port = user_address_read(client, ends.remote);
    const bool came_by_ipv4 = net_address_is_ipv4(ends.remote);
    const bool is_local =
        came_by_ipv4 ? ends.remote[12] == 127 : IN6_IS_ADDR_LOOPBACK(&client->ipv6.sin6_addr);
    bool is_ipv4 = (came_by_ipv4 || is_local) != is_second;
    if (!user_guest_address(&r->guest, is_ipv4, ends.guest)) {
        is_ipv4 = true;
        user_guest_address(&r->guest, is_ipv4, ends.guest);
    }
    if (is_local)
        memcpy(ends.remote, is_ipv4 ? USER_GATEWAY_IPV4 : USER_GATEWAY_IPV6, NET_ADDRESS_SIZE);
    else if (is_ipv4 != came_by_ipv4 || user_address_is_inner(ends.remote))
        memcpy(ends.remote, is_ipv4 ? USER_STAND_IN_IPV4 : USER_STAND_IN_IPV6, NET_ADDRESS_SIZE);
    return ends;
}

void user_ports_publish(struct user_ports *p, int fd, uint16_t guest_port)
{
    struct epoll_event event = {.events = EPOLLIN,
                                .data.u64 = (uint64_t)guest_port << 32 | (uint32_t)fd};
    // Clients inherit a small buffer for their time in the backlog. A lock would cap their window.
    setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &(int){USER_BUFFER_MINIMUM / 2}, sizeof(int));
    setsockopt(fd, SOL_SOCKET, SO_BUF_LOCK, &(int){0}, sizeof(int));
    int *listeners = reallocarray(p->listeners, p->listener_count + 1, sizeof(int));
    if (listeners)
        p->listeners = listeners;
    if (listeners && epoll_ctl(p->epoll, EPOLL_CTL_ADD, fd, &event) == 0)
        p->listeners[p->listener_count++] = fd;
    else
        cleanup_close(&fd);
}

void user_ports_notify(struct user_relay *r)
{
    if (!r->ports.has_notified)
        user_stream_put(&r->engine, "", USER_ENGINE_NOTICE_SIZE);
    r->ports.has_notified = true;
}

// Changes the client's port until no other connection of the guest has these ends. Clients of
// different published ports, hosts or IP versions can look the same.
static void user_ports_reserve(struct user_relay *r, struct user_ends *ends)
{
    struct user_frame f = {.ends = *ends, .protocol = IPPROTO_TCP, .synchronizes = true};
    for (unsigned i = 0; i < UINT16_MAX; i++) {
        const struct user_flow *flow = user_flows_find(&r->flows, &f);
        if (!flow || user_flow_end(flow) <= r->now)
            break;
        f.ends.remote_port = user_ports_next(f.ends.remote_port);
    }
    user_relay_claim(r, &f, r->id, 0);
    *ends = f.ends;
}

// Returns the attempt's socket.
static int user_ports_remove_attempt(struct user_ports *p, struct user_attempt *attempt)
{
    const int fd = attempt->fd;
    *attempt = p->attempts[--p->attempt_count];
    if (!p->attempt_count)
        p->expires_at = UINT32_MAX;
    return fd;
}

static void user_ports_add_attempt(struct user_relay *r, int fd, const union socket_address *client,
                                   const struct user_ends *ends)
{
    struct user_ports *p = &r->ports;
    if (!p->attempts)
        p->attempts = malloc(USER_PORTS_ATTEMPTS * sizeof(*p->attempts));
    if (!p->attempts || p->attempt_count == USER_PORTS_ATTEMPTS)
        return;
    const int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0)
        return;
    p->attempts[p->attempt_count++] = (struct user_attempt){
        .fd = copy, .ends = *ends, .client = *client, .deadline = r->now + ATTEMPT_SECONDS};
    p->expires_at = MIN(p->expires_at, r->now + ATTEMPT_SECONDS);
}

// Returns as user_ports_accept() does.
static int user_ports_take_refused(struct user_relay *r, struct user_ends *ends)
{
    struct user_ports *p = &r->ports;
    for (struct user_attempt *at = p->attempts; at && at < p->attempts + p->attempt_count; at++) {
        if (!at->is_refused)
            continue;
        *ends = user_ports_show_client(r, &at->client, at->ends.guest_port, true);
        user_ports_reserve(r, ends);
        return user_ports_remove_attempt(p, at);
    }
    return -EAGAIN;
}

int user_ports_accept(struct user_relay *r, struct user_ends *ends)
{
    union socket_address client = {0};
    socklen_t size = sizeof(client);
    struct epoll_event event;
    int fd = user_ports_take_refused(r, ends);
    if (fd >= 0)
        return fd;
    if (epoll_wait(r->ports.epoll, &event, 1, 0) == 1)
        fd = accept4((int)(uint32_t)event.data.u64, &client.any, &size,
                     SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0) {
        r->ports.has_notified = false;
        return -EAGAIN;
    }
    user_socket_prepare_tcp(fd);
    *ends = user_ports_show_client(r, &client, (uint16_t)(event.data.u64 >> 32), false);
    user_ports_reserve(r, ends);
    if (client.any.sa_family == AF_INET6)
        user_ports_add_attempt(r, fd, &client, ends);
    return fd;
}

void user_ports_observe(struct user_relay *r, const struct user_frame *f)
{
    struct user_ports *p = &r->ports;
    if (!p->attempt_count || !(f->resets || f->synchronizes))
        return;
    for (struct user_attempt *at = p->attempts; at < p->attempts + p->attempt_count; at++) {
        if (memcmp(&at->ends, &f->ends, sizeof(f->ends)) != 0)
            continue;
        if (f->resets) {
            at->is_refused = true;
            user_ports_notify(r);
        } else {
            close(user_ports_remove_attempt(p, at));
        }
        return;
    }
}

void user_ports_expire(struct user_relay *r)
{
    struct user_ports *p = &r->ports;
    p->expires_at = UINT32_MAX;
    for (unsigned i = p->attempt_count; i-- > 0;) {
        if (p->attempts[i].deadline <= r->now)
            close(user_ports_remove_attempt(p, &p->attempts[i]));
        else
            p->expires_at = MIN(p->expires_at, p->attempts[i].deadline);
    }
}

void user_ports_clear(struct user_ports *p)
{
    for (unsigned i = 0; i < p->listener_count; i++) {
        epoll_ctl(p->epoll, EPOLL_CTL_DEL, p->listeners[i], NULL);
        close(p->listeners[i]);
    }
    for (unsigned i = 0; i < p->attempt_count; i++)
        close(p->attempts[i].fd);
    free(p->listeners);
    free(p->attempts);
    *p = (struct user_ports){.epoll = p->epoll, .expires_at = UINT32_MAX};
}
