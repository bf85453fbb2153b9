#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/param.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/net/tcp.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_relay_internal.h"

enum {
    SILENCE_MS = 120000,   // after which the other host counts as lost
    STEP_SECONDS = 10,     // for a direct link to start, and for a retired link to end
    DEPARTED_SECONDS = 60, // a source may ask for the outcome of its migration for so long
    FLOW_SIZE = NET_ADDRESS_SIZE + 6,
    INVITE_SIZE = NET_ADDRESS_SIZE + 2 + USER_STREAM_KEY_SIZE,
    SPARE_LINKS = 4, // that unauthenticated peers can't take
};

struct user_message {
    uint8_t type;
    uint64_t origin;
    uint8_t *contents;
    size_t length;
};

struct user_link *user_links_find(struct user_links *links, enum user_link_role role)
{
    for (unsigned i = 0; i < links->count; i++)
        if (links->all[i].role == role)
            return &links->all[i];
    return NULL;
}

size_t user_link_queued(const struct user_link *link)
{
    return user_stream_queued(&link->stream) + user_backlog_bytes(link->backlog);
}

static void user_link_put(struct user_link *link, enum user_link_type type, uint64_t origin,
                          const void *contents, size_t length)
{
    uint8_t *to = user_stream_reserve(&link->stream, USER_LINK_HEADER + length);
    if (!to)
        return;
    to[0] = (uint8_t)type;
    bytes_put_u64(to + 1, origin);
    if (length)
        memcpy(to + USER_LINK_HEADER, contents, length);
}

static void user_link_send_frame(struct user_link *link, uint64_t origin, const void *frame,
                                 size_t length)
{
    uint8_t header[USER_LINK_HEADER] = {USER_LINK_FRAME};
    if (user_stream_queued(&link->stream) > USER_RELAY_QUEUE)
        return;
    if (!user_backlog_bytes(link->backlog) && user_window_is_open(&link->window)) {
        user_link_put(link, USER_LINK_FRAME, origin, frame, length);
        link->window.sent += USER_LINK_HEADER + length;
        return;
    }
    if (!link->backlog)
        link->backlog = user_backlog_create();
    bytes_put_u64(header + 1, origin);
    if (link->backlog)
        user_backlog_push(link->backlog, header, sizeof(header), frame, length,
                          link->role >= USER_LINK_FROM_SOURCE,
                          user_link_queued(link) > USER_RELAY_QUEUE);
}

// Moves frames from the backlog to the stream, as far as the window allows, or `all` of them.
static void user_link_release(struct user_link *link, bool all)
{
    uint8_t mark[USER_WINDOW_MARK_SIZE];
    while (user_backlog_bytes(link->backlog) && (all || user_window_is_open(&link->window)))
        link->window.sent += user_backlog_pop(link->backlog, &link->stream);
    if (user_window_make_mark(&link->window, mark))
        user_link_put(link, USER_LINK_MARK, 0, mark, sizeof(mark));
}

void user_link_send(struct user_link *link, enum user_link_type type, uint64_t origin,
                    const void *contents, size_t length)
{
    if (!link)
        return;
    if (type == USER_LINK_FRAME) {
        user_link_send_frame(link, origin, contents, length);
        return;
    }
    // These say that no more frames follow. Other messages may overtake frames.
    if (type == USER_LINK_DEPARTED || type == USER_LINK_SWITCH)
        user_link_release(link, true);
    user_link_put(link, type, origin, contents, length);
}

static void user_link_take_mark(struct user_link *link, const struct user_message *m)
{
    if (m->length != USER_WINDOW_MARK_SIZE)
        return;
    if (m->type == USER_LINK_MARK_SEEN)
        user_window_take_mark(&link->window, m->contents, user_backlog_bytes(link->backlog) > 0);
    else if (!link->is_shut_down)
        user_link_put(link, USER_LINK_MARK_SEEN, 0, m->contents, m->length);
}

static void user_link_close(struct user_link *link)
{
    user_stream_close(&link->stream);
    user_backlog_free(link->backlog);
    link->backlog = NULL;
}

static void user_link_set_role(struct user_relay *r, struct user_link *link,
                               enum user_link_role role)
{
    bool is_brief =
        role == USER_LINK_DIRECT || role == USER_LINK_RETIRED || role == USER_LINK_ACCEPTED;
    link->role = role;
    link->deadline = is_brief ? r->now + STEP_SECONDS : 0;
}

// ---- routes ----

// The shortest route. The source of a returning machine offers routes that lead in a circle, so
// they only count `with_source`.
static struct user_route *user_links_best(struct user_links *links, uint64_t origin,
                                          bool with_source)
{
    struct user_route *best = NULL;
    for (struct user_route *at = links->routes; at < links->routes + links->route_count; at++)
        if (at->origin == origin && (with_source || at->link->role != USER_LINK_FROM_SOURCE) &&
            (!best || at->distance < best->distance))
            best = at;
    return best;
}

struct user_link *user_links_route(struct user_links *links, uint64_t origin)
{
    const struct user_route *route = user_links_best(links, origin, true);
    return route ? route->link : NULL;
}

unsigned user_links_count_former_hosts(struct user_links *links)
{
    unsigned count = 0;
    for (struct user_route *at = links->routes; at < links->routes + links->route_count; at++)
        count += user_links_best(links, at->origin, false) == at;
    return count;
}

static struct user_route *user_links_route_by(struct user_links *links, uint64_t origin,
                                              const struct user_link *link)
{
    for (struct user_route *at = links->routes; at < links->routes + links->route_count; at++)
        if (at->origin == origin && at->link == link)
            return at;
    return NULL;
}

// What this relay says about an origin in ROUTE.
static uint8_t user_links_distance(struct user_relay *r, uint64_t origin)
{
    const struct user_route *route =
        user_links_best(&r->links, origin, !user_links_find(&r->links, USER_LINK_UP));
    if (origin == r->id)
        return 0;
    return route ? route->distance + 1 : USER_ROUTE_NONE;
}

static void user_links_announce(struct user_relay *r, struct user_link *link, uint64_t origin)
{
    const uint8_t distance = user_links_distance(r, origin);
    user_link_send(link, USER_LINK_ROUTE, origin, &distance, 1);
}

static void user_links_announce_all(struct user_relay *r, struct user_link *link)
{
    user_links_announce(r, link, r->id);
    for (unsigned i = 0; i < r->links.route_count; i++)
        user_links_announce(r, link, r->links.routes[i].origin);
}

// Nothing closes the connections of a lost origin, so their entries would never become free.
static void user_links_end_flows(struct user_relay *r, uint64_t origin)
{
    for (size_t i = 0; i < r->flows.count; i++)
        if (r->flows.entries[i].origin == origin)
            r->flows.entries[i].closed = USER_FLOW_CLOSED;
    // Frames of that origin may still be queued here.
    r->check_at = MIN(r->check_at, r->now + 1);
}

static void user_links_set_route(struct user_relay *r, struct user_route wanted)
{
    struct user_links *links = &r->links;
    struct user_route *route = user_links_route_by(links, wanted.origin, wanted.link);
    const uint8_t before = user_links_distance(r, wanted.origin);
    if (route)
        *route = links->routes[--links->route_count];
    if (wanted.distance < USER_ROUTE_NONE && links->route_count < USER_ROUTES_LIMIT)
        links->routes[links->route_count++] = wanted;
    if (route && !user_links_route(links, wanted.origin))
        user_links_end_flows(r, wanted.origin);
    if (user_links_distance(r, wanted.origin) == before)
        return;
    for (enum user_link_role role = USER_LINK_TO_TARGET; role <= USER_LINK_DIRECT; role++)
        user_links_announce(r, user_links_find(links, role), wanted.origin);
}

// ---- links come and go ----

struct user_link *user_links_add(struct user_relay *r, enum user_link_role role, int fd)
{
    const int on = 1;
    struct user_link *link = user_links_find(&r->links, USER_LINK_FREE);
    if (fd < 0 || (!link && r->links.count == USER_LINKS_LIMIT)) {
        cleanup_close(&fd);
        return NULL;
    }
    link = link ? link : &r->links.all[r->links.count++];
    *link = (struct user_link){0};
    user_link_set_role(r, link, role);
    user_stream_open(&link->stream, fd, USER_LINK_HEADER + NET_FRAME_LIMIT);
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
    tcp_limit_silence(fd, SILENCE_MS, false);
    r->has_former_hosts |= role >= USER_LINK_FROM_SOURCE;
    return link;
}

static struct user_link *user_links_add_secure(struct user_relay *r, enum user_link_role role,
                                               int fd, const uint8_t *key)
{
    struct user_link *link = user_links_add(r, role, fd);
    if (link)
        user_stream_secure(&link->stream, key, role >= USER_LINK_FROM_SOURCE);
    return link;
}

// Ignores NULL.
static void user_links_remove(struct user_relay *r, struct user_link *link)
{
    struct user_links *links = &r->links;
    if (!link)
        return;
    for (unsigned i = links->route_count; i-- > 0;)
        if (links->routes[i].link == link)
            user_links_set_route(
                r, (struct user_route){links->routes[i].origin, link, USER_ROUTE_NONE});
    user_link_close(link);
    link->role = USER_LINK_FREE;
    while (links->count && links->all[links->count - 1].role == USER_LINK_FREE)
        links->count--;
}

// From now on, frames for the guest go to the machine that has returned.
static void user_links_come_home(struct user_relay *r)
{
    struct user_link *up = user_links_find(&r->links, USER_LINK_UP);
    if (!r->is_away || r->machine.fd < 0)
        return;
    r->is_away = false;
    if (up)
        user_link_set_role(r, up, USER_LINK_RETIRED);
    user_links_remove(r, user_links_find(&r->links, USER_LINK_DIRECT));
    user_relay_tell_helper(r, USER_REQUEST_HOME, "");
}

void user_links_machine_runs(struct user_relay *r)
{
    struct user_link *source = user_links_find(&r->links, USER_LINK_FROM_SOURCE);
    if (!source)
        user_links_come_home(r);
    else if (!source->deadline)
        source->deadline = r->now + DEPARTED_SECONDS;
}

// ---- a migration's source ----

void user_links_share_flow(struct user_relay *r, const struct user_flow *flow)
{
    struct user_link *target = user_links_find(&r->links, USER_LINK_TO_TARGET);
    uint8_t contents[FLOW_SIZE], *rest = contents + NET_ADDRESS_SIZE;
    if (!target)
        return;
    memcpy(contents, flow->remote, NET_ADDRESS_SIZE);
    bytes_put_u16(rest, flow->remote_port);
    bytes_put_u16(rest + 2, flow->guest_port);
    rest[4] = flow->protocol;
    rest[5] = flow->closed;
    user_link_send(target, USER_LINK_FLOW, flow->origin, contents, sizeof(contents));
}

static void user_links_begin_migration(struct user_relay *r, int fd, const uint8_t *key)
{
    user_links_come_home(r);
    user_links_remove(r, user_links_find(&r->links, USER_LINK_TO_TARGET));
    struct user_link *target = user_links_add_secure(r, USER_LINK_TO_TARGET, fd, key);
    user_links_announce_all(r, target);
    for (size_t i = 0; i < r->flows.count; i++)
        if (user_flow_end(&r->flows.entries[i]) > r->now)
            user_links_share_flow(r, &r->flows.entries[i]);
    user_link_send(target, USER_LINK_GUEST, r->id, &r->guest, sizeof(r->guest));
}

struct user_link *user_links_depart(struct user_relay *r)
{
    struct user_link *target = user_links_find(&r->links, USER_LINK_TO_TARGET);
    // During a long migration, the target's copies of UDP flows have expired.
    for (const struct user_flow *at = r->flows.entries; at < r->flows.entries + r->flows.count;
         at++)
        if (at->protocol == IPPROTO_UDP && user_flow_end(at) > r->now)
            user_links_share_flow(r, at);
    user_link_send(target, USER_LINK_GUEST, r->id, &r->guest, sizeof(r->guest));
    if (target)
        user_link_set_role(r, target, USER_LINK_UP);
    r->is_away = true;
    return target;
}

static void user_links_answer_waiter(struct user_links *links)
{
    const struct user_link *target = user_links_find(links, USER_LINK_TO_TARGET);
    if (links->waiter < 0 || (target && !target->is_ready))
        return;
    if (target)
        (void)!write(links->waiter, "", 1);
    descriptor_close(&links->waiter);
}

// ---- direct links ----

// Whether the best way to this route's origin passes through another former host.
static bool user_links_is_detour(struct user_links *links, const struct user_route *route)
{
    return route->distance && user_links_best(links, route->origin, true) == route;
}

static void user_links_invite(struct user_relay *r, int listener)
{
    struct user_links *links = &r->links;
    union socket_address own = {0};
    socklen_t size = sizeof(own);
    uint8_t contents[INVITE_SIZE];
    if (getsockname(listener, &own.any, &size) != 0 ||
        random_bytes(links->listener_key, sizeof(links->listener_key)) != 0) {
        cleanup_close(&listener);
        return;
    }
    cleanup_close(&links->listener);
    links->listener = listener;
    links->listener_deadline = r->now + STEP_SECONDS;
    bytes_put_u16(contents + NET_ADDRESS_SIZE, user_address_read(&own, contents));
    memcpy(contents + NET_ADDRESS_SIZE + 2, links->listener_key, USER_STREAM_KEY_SIZE);
    for (const struct user_route *at = links->routes; at < links->routes + links->route_count; at++)
        if (user_links_is_detour(links, at))
            user_link_send(at->link, USER_LINK_INVITE, at->origin, contents, sizeof(contents));
}

// Another host chooses the address. So the relay only connects where the guest could have.
static void user_links_follow_invitation(struct user_relay *r, const uint8_t *contents)
{
    const union socket_address to =
        user_address_make(contents, bytes_get_u16(contents + NET_ADDRESS_SIZE));
    if (user_links_find(&r->links, USER_LINK_DIRECT) || !user_relay_may_reach(r, contents))
        return;
    const int fd = user_socket_connect(&to, IPPROTO_TCP, 0);
    if (fd < 0)
        return;
    user_links_announce_all(
        r, user_links_add_secure(r, USER_LINK_DIRECT, fd, contents + NET_ADDRESS_SIZE + 2));
}

static void user_links_accept(struct user_relay *r)
{
    int fd = accept4(r->links.listener, NULL, NULL, SOCK_CLOEXEC);
    if (r->links.count < USER_LINKS_LIMIT - SPARE_LINKS)
        user_links_add_secure(r, USER_LINK_ACCEPTED, fd, r->links.listener_key);
    else
        cleanup_close(&fd);
}

static void user_links_switch(struct user_relay *r, struct user_link *up)
{
    struct user_link *direct = user_links_find(&r->links, USER_LINK_DIRECT);
    if (!direct)
        return;
    user_link_set_role(r, up, USER_LINK_RETIRED);
    user_link_set_role(r, direct, USER_LINK_UP);
}

// ---- messages from former hosts ----

static void user_links_take_route(struct user_relay *r, struct user_link *link,
                                  const struct user_message *m)
{
    if (m->length < 1 || !m->origin || m->origin == r->id)
        return;
    if (link->role == USER_LINK_ACCEPTED) {
        struct user_link *detour = user_links_route(&r->links, m->origin);
        if (!detour)
            return;
        user_link_send(detour, USER_LINK_SWITCH, m->origin, NULL, 0);
        user_link_set_role(r, link, USER_LINK_DOWN);
    }
    if (!link->peer)
        link->peer = m->origin;
    user_links_set_route(r, (struct user_route){m->origin, link, m->contents[0]});
}

static void user_links_take_flow(struct user_relay *r, const struct user_message *m)
{
    const uint8_t *rest = m->contents + NET_ADDRESS_SIZE;
    struct user_frame f = {.ends.remote_port = bytes_get_u16(rest),
                           .ends.guest_port = bytes_get_u16(rest + 2),
                           .protocol = rest[4],
                           .synchronizes = true};
    memcpy(f.ends.remote, m->contents, NET_ADDRESS_SIZE);
    user_relay_claim(r, &f, m->origin, rest[5] & USER_FLOW_CLOSED);
}

// With the guest's addresses, published ports work before the guest has sent anything here.
static void user_links_take_guest(struct user_relay *r, struct user_link *link,
                                  const struct user_message *m)
{
    memcpy(&r->guest, m->contents, sizeof(r->guest));
    user_link_send(link, USER_LINK_READY, m->origin, NULL, 0);
}

static void user_links_take_departed(struct user_relay *r, struct user_link *link)
{
    bool has_detours = false;
    user_links_come_home(r);
    user_link_set_role(r, link, USER_LINK_DOWN);
    for (unsigned i = 0; i < r->links.route_count; i++)
        has_detours |= user_links_is_detour(&r->links, &r->links.routes[i]);
    if (has_detours)
        user_relay_tell_helper(r, USER_REQUEST_LISTEN, "");
}

static void user_links_from_below(struct user_relay *r, struct user_link *link,
                                  const struct user_message *m)
{
    const bool is_source = link->role == USER_LINK_FROM_SOURCE;
    const bool is_routed = user_links_route_by(&r->links, m->origin, link);
    struct user_link *up = user_links_find(&r->links, USER_LINK_UP);
    if (m->type == USER_LINK_ROUTE)
        user_links_take_route(r, link, m);
    else if (m->type == USER_LINK_FRAME && is_routed && up && !(is_source && r->machine.fd >= 0))
        user_link_send(up, USER_LINK_FRAME, m->origin, m->contents, m->length);
    else if (m->type == USER_LINK_FRAME && (is_routed || m->origin == r->id))
        user_relay_from_former_host(r, m->origin, m->contents, m->length);
    else if (m->type == USER_LINK_FLOW && is_source && is_routed && m->length >= FLOW_SIZE)
        user_links_take_flow(r, m);
    else if (m->type == USER_LINK_GUEST && is_source && m->length >= sizeof(r->guest))
        user_links_take_guest(r, link, m);
    else if (m->type == USER_LINK_DEPARTED && is_source)
        user_links_take_departed(r, link);
}

// ---- messages from later hosts ----

static void user_links_from_above(struct user_relay *r, struct user_link *link,
                                  const struct user_message *m)
{
    const bool is_up = link->role == USER_LINK_UP;
    if (m->origin != r->id) {
        // Not to the source of a returning machine: the message would go round in a circle.
        const struct user_route *route =
            user_links_best(&r->links, m->origin, !r->is_away || r->machine.fd < 0);
        if (route && user_stream_queued(&route->link->stream) < USER_RELAY_QUEUE)
            user_link_send(route->link, m->type, m->origin, m->contents, m->length);
    } else if (m->type == USER_LINK_FRAME) {
        user_relay_from_later_host(r, m->contents, m->length);
    } else if (m->type == USER_LINK_READY) {
        link->is_ready = true;
    } else if (m->type == USER_LINK_INVITE && is_up && m->length >= INVITE_SIZE) {
        user_links_follow_invitation(r, m->contents);
    } else if (m->type == USER_LINK_SWITCH && is_up) {
        user_links_switch(r, link);
    }
}

// ---- the loop ----

void user_links_take_request(struct user_relay *r, const struct user_request *request, int fd)
{
    switch (request->kind) {
    case USER_REQUEST_TO_TARGET:
        user_links_begin_migration(r, fd, request->key);
        return;
    case USER_REQUEST_FROM_SOURCE:
        user_links_remove(r, user_links_find(&r->links, USER_LINK_FROM_SOURCE));
        user_links_add_secure(r, USER_LINK_FROM_SOURCE, fd, request->key);
        return;
    case USER_REQUEST_AWAIT:
        cleanup_close(&r->links.waiter);
        r->links.waiter = fd;
        return;
    case USER_REQUEST_LISTENER:
        user_links_invite(r, fd);
        return;
    case USER_REQUEST_CANCEL:
        user_links_remove(r, user_links_find(&r->links, USER_LINK_TO_TARGET));
        break;
    }
    cleanup_close(&fd);
}

unsigned user_links_prepare_poll(struct user_relay *r, struct pollfd *fds, uint32_t *deadline)
{
    const struct user_links *links = &r->links;
    fds[0] = (struct pollfd){.fd = links->listener, .events = POLLIN};
    if (links->listener >= 0)
        *deadline = MIN(*deadline, links->listener_deadline);
    for (unsigned i = 0; i < links->count; i++) {
        const struct user_link *link = &links->all[i];
        // Frames on a direct link must not overtake the last ones on the old path: TCP would take
        // that for a loss.
        fds[1 + i] = (struct pollfd){
            .fd = link->stream.fd,
            .events = user_stream_events(&link->stream, link->role != USER_LINK_DIRECT)};
        if (link->role && (link->deadline || link->stream.is_broken))
            *deadline = MIN(*deadline, link->stream.is_broken ? 0 : link->deadline);
    }
    return 1 + links->count;
}

static void user_links_read(struct user_relay *r, struct user_link *link)
{
    size_t length;
    user_stream_fill(&link->stream);
    for (uint8_t *bytes; (bytes = user_stream_next(&link->stream, &length));) {
        if (length < USER_LINK_HEADER)
            continue;
        const struct user_message m = {bytes[0], bytes_get_u64(bytes + 1), bytes + USER_LINK_HEADER,
                                       length - USER_LINK_HEADER};
        if (m.type == USER_LINK_MARK || m.type == USER_LINK_MARK_SEEN)
            user_link_take_mark(link, &m);
        else if (link->role >= USER_LINK_FROM_SOURCE)
            user_links_from_below(r, link, &m);
        else
            user_links_from_above(r, link, &m);
    }
}

void user_links_receive(struct user_relay *r, const struct pollfd *fds, unsigned count)
{
    for (unsigned i = 1; i < count; i++)
        if (fds[i].revents & ~POLLOUT)
            user_links_read(r, &r->links.all[i - 1]);
    if (fds[0].revents)
        user_links_accept(r);
}

void user_links_flush(struct user_relay *r)
{
    struct user_links *links = &r->links;
    for (struct user_link *link = links->all; link < links->all + links->count; link++) {
        if (link->role == USER_LINK_FREE)
            continue;
        user_link_release(link, link->role == USER_LINK_RETIRED);
        user_stream_flush(&link->stream);
        if (link->stream.is_broken || (link->deadline && r->now >= link->deadline)) {
            user_links_remove(r, link);
        } else if (link->role == USER_LINK_RETIRED && !link->is_shut_down &&
                   !user_stream_queued(&link->stream)) {
            shutdown(link->stream.fd, SHUT_WR);
            link->is_shut_down = true;
        }
    }
    if (links->listener >= 0 && r->now >= links->listener_deadline)
        descriptor_close(&links->listener);
    user_links_answer_waiter(links);
}

void user_links_close(struct user_links *links)
{
    for (unsigned i = 0; i < links->count; i++)
        user_link_close(&links->all[i]);
    cleanup_close(&links->waiter);
    cleanup_close(&links->listener);
}
