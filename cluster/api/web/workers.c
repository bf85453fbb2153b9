// The threads of the web server: workers, which wait for ferryd, and the watchdog.
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "cluster/api/web/web_internal.h"

enum { WEB_WATCHDOG_MS = 500 }; // how often the watchdog checks while there are connections

// ---- workers ----

bool web_submit(struct web_request *request)
{
    struct web *web = request->web;
    pthread_mutex_lock(&web->queue_lock);
    bool accepted = !web->stopping;
    if (accepted) {
        MHD_suspend_connection(request->connection);
        TAILQ_INSERT_TAIL(&web->queue, request, link);
        pthread_cond_signal(&web->queue_changed);
    }
    pthread_mutex_unlock(&web->queue_lock);
    return accepted;
}

// Chooses the request whose caller has the fewest workers, or the oldest of these. A new request's
// caller isn't known yet. Returns NULL if all must wait. The caller holds queue_lock.
static struct web_request *choose_request(struct web *web)
{
    struct web_request *request, *chosen = NULL;
    unsigned fewest = TURNS;
    if (web->stopping)
        return TAILQ_FIRST(&web->queue);
    TAILQ_FOREACH (request, &web->queue, link) {
        bool deferred = request->has_turn == WEB_DEFERRED;
        unsigned count = deferred ? turns_of(&web->turns, request->turn.caller) : 0;
        if (count >= fewest || (deferred && !turns_allow(&web->turns, &request->turn)))
            continue;
        chosen = request;
        fewest = count;
        if (!count)
            break;
    }
    return chosen;
}

static void begin_turn(struct web_request *request)
{
    turns_begin(&request->web->turns, &request->turn);
    request->has_turn = WEB_RUNS;
}

// Returns NULL when the server stops and all requests are answered.
static struct web_request *next_request(struct web *web)
{
    struct web_request *request;
    pthread_mutex_lock(&web->queue_lock);
    while (!(request = choose_request(web)) && !(web->stopping && TAILQ_EMPTY(&web->queue)))
        pthread_cond_wait(&web->queue_changed, &web->queue_lock);
    if (request) {
        TAILQ_REMOVE(&web->queue, request, link);
        if (request->has_turn == WEB_DEFERRED && !web->stopping)
            begin_turn(request);
    }
    pthread_mutex_unlock(&web->queue_lock);
    return request;
}

bool web_take_turn(struct web_request *request, bool slow)
{
    struct web *web = request->web;
    if (request->has_turn == WEB_RUNS)
        return true;
    request->turn = (struct turn){request->share->name, slow};
    pthread_mutex_lock(&web->queue_lock);
    if (turns_allow(&web->turns, &request->turn))
        begin_turn(request);
    else
        request->has_turn = WEB_DEFERRED;
    pthread_mutex_unlock(&web->queue_lock);
    return request->has_turn == WEB_RUNS;
}

// Puts a request back into the queue. Returns false if its caller has too many there.
static bool defer(struct web_request *request)
{
    struct web *web = request->web;
    const struct web_request *other;
    unsigned count = 0;
    pthread_mutex_lock(&web->queue_lock);
    TAILQ_FOREACH (other, &web->queue, link)
        count += other->has_turn == WEB_DEFERRED &&
                 strcmp(other->turn.caller, request->turn.caller) == 0;
    bool accepted = count < WEB_QUEUE_EACH_MAX;
    if (accepted) {
        TAILQ_INSERT_TAIL(&web->queue, request, link);
    }
    pthread_mutex_unlock(&web->queue_lock);
    return accepted;
}

// libmicrohttpd doesn't notice a disconnect while the connection is suspended.
static bool client_has_left(const struct web_request *request)
{
    struct pollfd polled = {.fd = request->peer->fd, .events = POLLRDHUP};
    return poll(&polled, 1, 0) > 0;
}

// Serves a request. Returns false if it has to wait, and belongs to the queue again.
static bool workers_serve(struct web_request *request)
{
    struct web *web = request->web;
    bool has_waited = request->has_turn == WEB_RUNS;
    if (web->stopping) { // serving a long queue would delay the shutdown
        web_answer_problem(request, MHD_HTTP_SERVICE_UNAVAILABLE, "busy",
                           "ferryd is shutting down. Try another host");
        // If the client left while it waited, give no answer, which closes the connection.
    } else if (!has_waited || !client_has_left(request)) {
        web_serve(request);
        if (request->has_turn == WEB_DEFERRED && defer(request))
            return false;
        if (request->has_turn == WEB_DEFERRED)
            web_answer_problem(request, MHD_HTTP_TOO_MANY_REQUESTS, "busy",
                               "too many pending requests (maximum: %d). Wait for them to complete",
                               WEB_QUEUE_EACH_MAX);
    }
    pthread_mutex_lock(&web->queue_lock);
    // May unblock other requests, which this worker picks up next.
    turns_end(&web->turns, &request->turn);
    pthread_mutex_unlock(&web->queue_lock);
    return true;
}

static void *workers_work(void *opaque)
{
    struct web *web = opaque;
    struct web_request *request;
    while ((request = next_request(web))) {
        if (request->stage == WEB_AUTHENTICATING)
            web_serve_head(request);
        else if (!workers_serve(request))
            continue;
        // From here on, the request belongs to another thread.
        if (request->socket)
            web_socket_start(request->socket);
        else
            MHD_resume_connection(request->connection);
    }
    return NULL;
}

// ---- the watchdog ----

// What the watchdog checks without holding the lock.
struct watched {
    struct web_stream *stream;
    struct web_identity *identity;
};

// Disconnects clients that took too long. libmicrohttpd only limits idle time, and a client could
// send one byte at a time. Lists the open streams.
static unsigned check_peers(struct web *web, struct watched *watched, struct pollfd *polled,
                            unsigned max)
{
    struct web_peer *peer;
    unsigned count = 0;
    uint64_t now = clock_monotonic_ns();
    pthread_mutex_lock(&web->lock);
    LIST_FOREACH (peer, &web->peers, link) {
        if (peer->deadline_ns && now > peer->deadline_ns)
            shutdown(peer->fd, SHUT_RDWR);
        if (!peer->stream || count == max)
            continue;
        web_stream_use(peer->stream);
        watched[count] = (struct watched){peer->stream, web_identity_use(web, peer->identity)};
        polled[count++] = (struct pollfd){.fd = peer->fd, .events = POLLRDHUP};
    }
    // The descriptors are only valid while the lock is held.
    poll(polled, count, 0);
    pthread_mutex_unlock(&web->lock);
    return count;
}

static void *web_watchdog_run(void *opaque)
{
    struct web *web = opaque;
    auto_free struct watched *watched = calloc(LIMITS_KNOWN, sizeof(*watched));
    auto_free struct pollfd *polled = calloc(LIMITS_KNOWN, sizeof(*polled));
    while (watched && polled && !web->stopping) {
        unsigned count = check_peers(web, watched, polled, LIMITS_KNOWN);
        for (unsigned i = 0; i < count; i++) {
            // A silent stream is suspended. So libmicrohttpd doesn't notice that its client left.
            if (polled[i].revents || !web_identity_is_valid(web, watched[i].identity))
                web_stream_cut(watched[i].stream);
            web_stream_release(watched[i].stream);
            web_identity_release(web, watched[i].identity);
        }
        web_unread_discard(web, false);
        pthread_mutex_lock(&web->lock);
        bool idle = LIST_EMPTY(&web->peers) && !web->unread_count;
        pthread_mutex_unlock(&web->lock);
        web_identities_forget(web, idle);
        sleeper_sleep(&web->watchdog_sleeper,
                      idle ? UINT64_MAX : clock_boottime_ns() + WEB_WATCHDOG_MS * NSEC_PER_MSEC);
    }
    return NULL;
}

// ---- start and stop ----

int web_workers_start(struct web *web, struct error *err)
{
    const unsigned count = web->only_metrics ? 1 : WEB_WORKERS;
    int r = pthread_create(&web->watchdog, NULL, web_watchdog_run, web);
    web->guarded = r == 0;
    while (r == 0 && web->worker_count < count) {
        r = pthread_create(&web->workers[web->worker_count], NULL, workers_work, web);
        web->worker_count += r == 0;
    }
    return r ? error_set_errno(err, r, "cannot start the web server threads") : 0;
}

void web_workers_stop(struct web *web)
{
    pthread_mutex_lock(&web->queue_lock);
    web->stopping = true;
    pthread_cond_broadcast(&web->queue_changed);
    pthread_mutex_unlock(&web->queue_lock);
    while (web->worker_count)
        pthread_join(web->workers[--web->worker_count], NULL);
    if (web->guarded) {
        sleeper_wake(&web->watchdog_sleeper);
        pthread_join(web->watchdog, NULL);
    }
    web->guarded = false;
}
