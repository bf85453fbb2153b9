#include "programs/ferryd/client_host.h"

#include <bsd/sys/queue.h>
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/log.h"
#include "cluster/member/client_host_file.h"
#include "cluster/member/host_files.h"
#include "cluster/member/subject.h"
#include "cluster/store/net/bridge.h"
#include "cluster/store/state/state_machine.h"
#include "programs/ferryd/client_host_poll.h"

enum {
    TICK_MS = 200,
    DENIALS = 3, // consecutive denials that mean removal; one may come from a lagging member
    HINT_BYTES = 512,
    PATIENCE_MAX = 5,
};

#define POLL_INTERVAL_NS NSEC_PER_SEC // minimum time between polls
#define POLL_IDLE_NS     (CLIENT_HOST_IDLE_SECONDS * NSEC_PER_SEC)
#define DIAL_NS          NSEC_PER_SEC       // connect timeout; then another member is tried
#define AVOID_NS         (2 * NSEC_PER_SEC) // time for which an unreachable member is tried last
#define PROXY_NS         (5 * NSEC_PER_SEC) // timeout for reaching any member
#define CALLER_NS        (10 * NSEC_PER_SEC)

// A local connection that is proxied to the store.
struct proxied {
    LIST_ENTRY(proxied) link;
    struct client_host *host;
    int fd;                        // -1 once the bridge owns it
    struct connection *connection; // to a member, until the bridge owns it
    struct bridge *bridge;
    unsigned member; // index of the member that is dialed
    uint64_t begun, dialled;
};

// A connection at the port for clients.
struct caller {
    LIST_ENTRY(caller) link;
    struct client_host *host;
    struct connection *connection;
    uint64_t since;
};

struct client_host {
    const struct member_options *options;
    const char *store;
    uv_loop_t *loop;
    struct client_host_file file;
    uint64_t avoided[CLIENT_HOST_MEMBERS]; // until when each member of `file` is avoided
    unsigned next; // the next member to try while the first member is avoided
    // How many times DIAL_NS and PROXY_NS are doubled for a member that accepts connections, but is
    // slow with their handshakes. A new connection would only wait at the end of its queue.
    unsigned patience;
    struct tls_credentials *tls;
    struct retired_list retired;
    struct connection_set connections;
    bool set_open;
    uv_stream_t *listeners[4];
    uv_poll_t proxy_poll;
    int proxy_fd;
    bool proxy_open;
    uv_timer_t timer;
    bool timer_open, stopping, stopped;
    LIST_HEAD(, proxied) proxied;
    LIST_HEAD(, caller) callers;
    struct client_host_poll poll;
    uv_work_t work;
    bool polling, heard, in_contact;
    uint64_t polled_at;
    uv_poll_t *news; // waits until the leader reports something new; NULL: the next poll is due
    unsigned denials;
    struct client_host_lists lists;
};

// ---- certificates ----

static bool client_host_is_listed(const struct id_list *list, uint64_t id)
{
    for (size_t i = 0; i < list->count; i++)
        if (list->ids[i] == id)
            return true;
    return false;
}

static const char *foreign_fault(const struct client_host *host, const struct tls_subject *subject)
{
    for (size_t i = 0; i < host->lists.refused_count; i++)
        if (strcmp(host->lists.refused[i], subject->digest) == 0)
            return "its host was removed from the cluster";
    return NULL; // an external CA decides how long the certificate is valid
}

const char *client_host_certificate_fault_later(struct client_host *host,
                                                const struct tls_subject *subject)
{
    uint64_t id, now = clock_realtime_ns() / NSEC_PER_SEC;
    // Only clients' certificates are checked for expiry here: a host renews its own and uses the
    // new one for its next connection.
    if (subject->client && subject->ends >= 0 && now > (uint64_t)subject->ends)
        return "it has expired";
    if (!host->options->own_tls)
        return foreign_fault(host, subject);
    if (!subject_id(subject, &id))
        return "it wasn't issued by this version of ferry, or is for another purpose";
    if (subject->client)
        return client_host_is_listed(&host->lists.revoked, id) ? "it was revoked" : NULL;
    return client_host_is_listed(&host->lists.gone, id) ? "its host was removed from the cluster"
                                                        : NULL;
}

const char *client_host_certificate_fault(struct client_host *host,
                                          const struct tls_subject *subject)
{
    uint64_t now = clock_realtime_ns() / NSEC_PER_SEC;
    if (subject->ends >= 0 && now > (uint64_t)subject->ends)
        return "it has expired";
    if (!host->heard)
        return "this host hasn't received the list of valid certificates yet. Try again";
    return client_host_certificate_fault_later(host, subject);
}

// ---- ticks ----

static void client_host_tick(uv_timer_t *timer);

// The timer is stopped while there is nothing to do.
static void client_host_resume_ticks(struct client_host *host)
{
    if (!host->stopping && uv_timer_get_due_in(&host->timer) > TICK_MS)
        uv_timer_start(&host->timer, client_host_tick, TICK_MS, TICK_MS);
}

static void client_host_free_news(uv_handle_t *handle)
{
    free(handle);
}

static void client_host_poll_soon(struct client_host *host)
{
    if (host->news)
        uv_close((uv_handle_t *)host->news, client_host_free_news);
    host->news = NULL;
    client_host_resume_ticks(host);
}

static void client_host_news_came(uv_poll_t *news, int status, int events)
{
    client_host_poll_soon(news->data);
}

static void client_host_await_news(struct client_host *host)
{
    int fd = store_client_descriptor(host->poll.client);
    uv_poll_t *news = fd < 0 ? NULL : malloc(sizeof(*news));
    if (!news || uv_poll_init(host->loop, news, fd)) {
        free(news);
        return;
    }
    news->data = host;
    host->news = news;
    if (uv_poll_start(news, UV_READABLE, client_host_news_came))
        client_host_poll_soon(host);
}

// Stops the timer until the next poll, unless connections are being made.
static void client_host_rest(struct client_host *host, uint64_t now)
{
    const struct proxied *one;
    if (!host->news || !LIST_EMPTY(&host->callers) || now >= host->polled_at + POLL_IDLE_NS)
        return;
    LIST_FOREACH (one, &host->proxied, link)
        if (!one->bridge)
            return;
    uv_timer_start(&host->timer, client_host_tick,
                   (host->polled_at + POLL_IDLE_NS - now) / NSEC_PER_MSEC + 1, TICK_MS);
}

// ---- the proxy ----

static void proxied_free(struct proxied *one)
{
    if (one->connection)
        connection_close(one->connection);
    cleanup_close(&one->fd);
    LIST_REMOVE(one, link);
    free(one);
}

static void client_host_bridge_closed(void *context, const char *reason)
{
    struct proxied *one = context;
    one->bridge = NULL;
    proxied_free(one);
}

// Returns the last known leader, unless it is avoided. Then the members are tried in turn.
static unsigned choose_member(struct client_host *host, uint64_t now)
{
    if (now >= host->avoided[0])
        return 0;
    for (unsigned i = 0; i < host->file.count; i++) {
        unsigned one = host->next++ % host->file.count;
        if (now >= host->avoided[one])
            return one;
    }
    // NOLINTNEXTLINE(clang-analyzer-core.DivideZero): a list without members is never accepted
    return host->next++ % host->file.count;
}

static const struct connection_callbacks proxy_callbacks;

static void avoid(const struct proxied *one)
{
    one->host->avoided[one->member] = clock_monotonic_ns() + AVOID_NS;
}

static void dial(struct proxied *one)
{
    struct client_host *host = one->host;
    one->dialled = clock_monotonic_ns();
    one->member = choose_member(host, one->dialled);
    one->connection = connection_dial(&host->connections, host->file.members[one->member],
                                      host->tls, &proxy_callbacks, one);
    if (!one->connection)
        avoid(one);
}

static void member_reached(void *owner, struct connection *connection)
{
    struct proxied *one = owner;
    struct tls_subject subject;
    one->connection = NULL;
    // Reject a client host that answers at a member's address. The store's client can't check this
    // itself, because the proxy hides the certificate. The next tick dials again.
    if (connection_subject(connection, &subject) && subject_is_client_host(&subject)) {
        connection_close(connection);
        avoid(one);
        return;
    }
    if (clock_monotonic_ns() - one->dialled < DIAL_NS)
        one->host->patience = 0;
    // If the local side has closed the connection, its request is no longer needed.
    struct pollfd state = {.fd = one->fd, .events = 0};
    if (poll(&state, 1, 0) > 0) {
        connection_close(connection);
        proxied_free(one);
        return;
    }
    if (bridge_create(&one->bridge, one->host->loop, connection, one->fd, NULL, 0,
                      client_host_bridge_closed, one) == 0) {
        one->fd = -1;
        return;
    }
    connection_close(connection);
    proxied_free(one);
}

// The next tick dials again. Dialing here could end in a loop of failures.
static void member_lost(void *owner, struct connection *connection, const char *reason)
{
    struct proxied *one = owner;
    log_debug("no connection to %s: %s", one->host->file.members[one->member], reason);
    one->connection = NULL;
    avoid(one);
}

// A member sends nothing before the bridge owns the connection, so this is an error.
static void too_early(void *owner, struct connection *connection, const uint8_t *bytes,
                      size_t length)
{
    struct proxied *one = owner;
    proxied_free(one);
}

static const struct connection_callbacks proxy_callbacks = {
    .ready = member_reached, .closed = member_lost, .bytes = too_early};

static void proxy_accept(uv_poll_t *poll, int status, int events)
{
    struct client_host *host = poll->data;
    int fd = status < 0 || host->stopping ? -1 : local_socket_accept(host->proxy_fd);
    if (fd < 0)
        return;
    struct proxied *one = calloc(1, sizeof(*one));
    if (!one) {
        close(fd);
        return;
    }
    one->host = host;
    one->fd = fd;
    one->begun = clock_monotonic_ns();
    LIST_INSERT_HEAD(&host->proxied, one, link);
    dial(one);
    client_host_poll_soon(host); // a reconnect may mean that the leader has changed
}

static void proxy_tick(struct client_host *host, uint64_t now)
{
    struct proxied *one, *next;
    LIST_FOREACH_SAFE (one, &host->proxied, link, next) {
        if (one->bridge)
            continue;
        bool queued = one->connection && connection_is_connected(one->connection);
        unsigned patience = queued ? host->patience : 0;
        if (now - one->begun > PROXY_NS << patience) {
            proxied_free(one);
            continue;
        }
        if (one->connection && now - one->dialled > DIAL_NS << patience) {
            host->patience += queued && host->patience < PATIENCE_MAX;
            connection_close(one->connection);
            one->connection = NULL;
            avoid(one);
        }
        if (!one->connection)
            dial(one);
    }
}

// ---- the port for clients ----

static void caller_free(struct caller *caller)
{
    LIST_REMOVE(caller, link);
    free(caller);
}

static void caller_end(struct caller *caller)
{
    connection_close(caller->connection);
    caller_free(caller);
}

static void caller_closed(void *owner, struct connection *connection, const char *reason)
{
    caller_free(owner);
}

static void caller_ready(void *owner, struct connection *connection)
{
    struct caller *caller = owner;
    struct client_host *host = caller->host;
    struct tls_subject subject = {.client = false};
    const char *fault = "no certificate for this cluster was presented";
    if (connection_subject(connection, &subject))
        fault = client_host_certificate_fault(host, &subject);
    if (!fault)
        connection_identified(connection);
    if (!connection_speaks(connection, PROTOCOL_CONTROL) &&
        !connection_speaks(connection, PROTOCOL_STREAM)) {
        // This connection is for the store. It gets the address of a member.
        if (!fault)
            connection_limit_frames(connection, CONNECTION_FRAME_MAX);
        return;
    }
    if (!fault && subject_is_client_host(&subject) &&
        connection_speaks(connection, PROTOCOL_CONTROL))
        fault = "client hosts can only access the store";
    if (fault)
        log_info("rejected a client certificate from %s: %s", connection_peer_address(connection),
                 fault);
    caller_free(caller);
    host->options->remote(host->options->remote_context, connection, &subject, fault);
}

// The store isn't here, so the answer is the address of a member. A host that has no certificate
// yet may ask too, because it needs the address to join.
static bool caller_frame(void *owner, struct connection *connection, uint16_t type,
                         const uint8_t *payload, size_t length)
{
    struct caller *caller = owner;
    uint8_t buffer[HINT_BYTES];
    struct byte_writer w;
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    uint64_t request = byte_reader_u64(&r);
    if (type != PROTOCOL_REQUEST || r.failed)
        return false;
    byte_writer_init_fixed(&w, buffer, sizeof(buffer));
    byte_writer_u64(&w, request);
    store_answer_status(&w, STORE_NOT_LEADER, 0, 0);
    byte_writer_string(&w, caller->host->file.members[0]);
    if (!w.failed && connection_queued(connection) < MEMBER_CLIENT_QUEUE)
        connection_send(connection, PROTOCOL_ANSWER, w.data, w.length);
    return !w.failed;
}

static const struct connection_callbacks caller_callbacks = {
    .ready = caller_ready, .frame = caller_frame, .closed = caller_closed};

static void caller_accept(uv_stream_t *listener, int status)
{
    static const char *const protocols[] = {PROTOCOL_CONTROL, PROTOCOL_STREAM};
    struct client_host *host = listener->data;
    struct caller *caller = status < 0 ? NULL : calloc(1, sizeof(*caller));
    if (!caller)
        return;
    caller->host = host;
    caller->since = clock_monotonic_ns();
    caller->connection =
        connection_accept(&host->connections, listener, host->tls, &caller_callbacks, caller);
    if (!caller->connection) {
        free(caller);
        return;
    }
    if (host->options->own_tls)
        connection_admit_unauthenticated(caller->connection);
    else
        connection_admit_clients(caller->connection);
    connection_offer(caller->connection, protocols, 2);
    connection_limit_silence(caller->connection, MEMBER_CLIENT_SILENCE_SECONDS * NSEC_PER_SEC,
                             true);
    LIST_INSERT_HEAD(&host->callers, caller, link);
    client_host_resume_ticks(host);
}

static void callers_tick(struct client_host *host, uint64_t now)
{
    struct caller *caller, *next;
    LIST_FOREACH_SAFE (caller, &host->callers, link, next) {
        if (now - caller->since > CALLER_NS)
            caller_end(caller);
    }
}

struct connection *client_host_dial_host(struct client_host *host, const char *address,
                                         const struct connection_callbacks *callbacks, void *owner)
{
    if (!host->tls || host->stopping)
        return NULL;
    return connection_dial(&host->connections, address, host->tls, callbacks, owner);
}

// ---- polling the leader ----

static void client_host_end(struct client_host *host, int error)
{
    if (host->stopped || host->stopping)
        return;
    host->stopped = true;
    host->options->stopped(host->options->context, error);
}

static void take_lists(struct client_host *host)
{
    struct client_host_poll *poll = &host->poll;
    if (poll->has_lists) {
        client_host_lists_free(&host->lists);
        host->lists = poll->lists;
        poll->lists = (struct client_host_lists){.sum = 0};
        host->file = poll->file;
        memset(host->avoided, 0, sizeof(host->avoided));
    }
    host->heard = true;
}

static void report_contact(struct client_host *host, bool in_contact)
{
    if (in_contact && !host->in_contact)
        log_info("connected to the cluster (leader: %s)", host->file.members[0]);
    else if (!in_contact && host->in_contact)
        log_warning("lost contact with the cluster: %s", host->poll.err.message);
    host->in_contact = in_contact;
}

static void poll_work(uv_work_t *work)
{
    client_host_poll(&((struct client_host *)work->data)->poll);
}

static void poll_done(uv_work_t *work, int status)
{
    struct client_host *host = work->data;
    struct client_host_poll *poll = &host->poll;
    struct error err = {0};
    host->polling = false;
    if (status || host->stopping || host->stopped)
        return;
    bool gone = poll->status == STORE_MEMBER_NOT_FOUND || poll->status == STORE_DENIED;
    host->denials = gone ? host->denials + 1 : 0;
    if (poll->status == STORE_OK)
        take_lists(host);
    else
        host->avoided[0] = clock_monotonic_ns() + AVOID_NS;
    report_contact(host, poll->status == STORE_OK);
    if (poll->renewed && member_tls_load(host->options, &host->tls, &host->retired, &err))
        log_warning("cannot renew this host's certificate: %s", err.message);
    else if (poll->renewed)
        log_info("this host's certificate was renewed");
    if (poll->other_cluster) {
        log_error("stopping because the member addresses now belong to another cluster");
        client_host_end(host, EPROTO);
    } else if (host->denials >= DENIALS) {
        log_info("this host was removed from the cluster");
        client_host_end(host, 0);
    } else if (poll->awaits) {
        client_host_await_news(host);
        client_host_rest(host, clock_monotonic_ns());
    }
}

static void client_host_tick(uv_timer_t *timer)
{
    struct client_host *host = timer->data;
    uint64_t now = clock_monotonic_ns();
    if (host->stopped || host->stopping)
        return;
    proxy_tick(host, now);
    callers_tick(host, now);
    uint64_t interval = host->news ? POLL_IDLE_NS : POLL_INTERVAL_NS;
    if (host->polling || (host->polled_at && now - host->polled_at < interval)) {
        client_host_rest(host, now);
        return;
    }
    client_host_poll_soon(host); // the poll needs the connection exclusively
    host->polled_at = now;
    host->poll.file = host->file;
    host->poll.known = host->heard ? host->lists.sum : 0;
    host->work.data = host;
    host->polling = uv_queue_work(host->loop, &host->work, poll_work, poll_done) == 0;
}

// ---- life ----

static int client_host_start_proxy(struct client_host *host, struct error *err)
{
    const char *path = host->store + strlen("unix:");
    host->proxy_fd = local_socket_listen(path, err);
    if (host->proxy_fd < 0)
        return host->proxy_fd;
    int code = uv_poll_init(host->loop, &host->proxy_poll, host->proxy_fd);
    host->proxy_open = code == 0;
    host->proxy_poll.data = host;
    if (!code)
        code = uv_poll_start(&host->proxy_poll, UV_READABLE, proxy_accept);
    return code ? error_set(err, -code, "cannot set up the event loop: %s", uv_strerror(code)) : 0;
}

static int ferryd_client_host_start(struct client_host *host, struct error *err)
{
    const struct member_options *o = host->options;
    int r = client_host_file_load(&host->file, o->directory, err);
    if (!r && o->tls_ca)
        r = member_tls_load(host->options, &host->tls, &host->retired, err);
    if (r)
        return r;
    int code = connection_set_init(&host->connections, host->loop);
    host->set_open = code == 0;
    if (!code)
        code = uv_timer_init(host->loop, &host->timer);
    host->timer_open = code == 0 && host->set_open;
    if (code)
        return error_set(err, -code, "cannot set up the event loop: %s", uv_strerror(code));
    host->timer.data = host;
    host->connections.peer_name = o->tls_name;
    for (unsigned i = 0; i < o->listen_client_count && !r; i++)
        r = connection_listen(host->loop, o->listen_client[i], caller_accept, host,
                              &host->listeners[i], err);
    if (!r)
        r = client_host_start_proxy(host, err);
    if (!r)
        uv_timer_start(&host->timer, client_host_tick, 0, TICK_MS);
    return r;
}

int client_host_start(struct client_host **out, uv_loop_t *loop,
                      const struct member_options *options, const char *store,
                      struct store_route *route, struct error *err)
{
    struct client_host *host = calloc(1, sizeof(*host));
    if (!host)
        return error_set(err, ENOMEM, "out of memory");
    host->options = options;
    host->store = store;
    host->loop = loop;
    host->proxy_fd = -1;
    host->in_contact = true; // so that the log reports it if the first poll fails
    host->poll.options = options;
    host->poll.route = route;
    LIST_INIT(&host->proxied);
    LIST_INIT(&host->callers);
    LIST_INIT(&host->retired);
    int r = ferryd_client_host_start(host, err);
    if (r) {
        client_host_stop(host);
        uv_run(loop, UV_RUN_DEFAULT);
        client_host_free(host);
        return r;
    }
    log_info("client host %016" PRIx64 " '%s': listening for clients on %s, %u known member%s",
             host->file.id, options->name, options->listen_client[0], host->file.count,
             host->file.count == 1 ? "" : "s");
    *out = host;
    return 0;
}

void client_host_stop(struct client_host *host)
{
    struct proxied *one, *next;
    if (host->stopping)
        return;
    host->stopping = true;
    client_host_poll_soon(host);
    for (unsigned i = 0; i < host->options->listen_client_count; i++)
        connection_unlisten(host->listeners[i]);
    while (!LIST_EMPTY(&host->callers))
        caller_end(LIST_FIRST(&host->callers));
    LIST_FOREACH_SAFE (one, &host->proxied, link, next) {
        if (one->bridge)
            bridge_end(one->bridge, "ferryd is shutting down");
        else
            proxied_free(one);
    }
    if (host->set_open)
        connection_set_close(&host->connections, NULL);
    if (host->proxy_open)
        uv_close((uv_handle_t *)&host->proxy_poll, NULL);
    if (host->timer_open)
        uv_close((uv_handle_t *)&host->timer, NULL);
}

int client_host_reload_tls(struct client_host *host, struct error *err)
{
    return member_tls_load(host->options, &host->tls, &host->retired, err);
}

void client_host_free(struct client_host *host)
{
    if (!host)
        return;
    member_tls_free_retired(&host->retired);
    cleanup_close(&host->proxy_fd);
    client_host_poll_free(&host->poll);
    client_host_lists_free(&host->lists);
    tls_credentials_free(host->tls);
    free(host);
}
