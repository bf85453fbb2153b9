#include "cluster/api/web/events.h"

#include <bsd/sys/queue.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/units.h"
#include "base/wait_ready.h"
#include "cluster/api/events/event_log.h"
#include "cluster/api/web/web_internal.h"

enum {
    HEARTBEAT_SECONDS = 15,   // proxies close connections that are silent for longer
    BEHIND_MS = 50,           // poll interval while a client is behind
    QUEUE_BYTES = 128 * 1024, // queued for one client at a time
};

struct follower {
    LIST_ENTRY(follower) link;
    struct web_stream *stream;
    char token[WEB_TOKEN_SIZE];
    char machine[RECORD_NAME_SIZE]; // the name or UUID to filter by, or ""
    struct event_cursor cursor;
    bool is_new; // the client hasn't been sent a revision to resume from
    bool hears;  // send heartbeats as events, because browsers hide comments from pages
    bool behind; // more events are waiting for this client
};

struct events {
    struct backend *backend;
    pthread_t thread;
    pthread_mutex_t lock; // guards all below
    pthread_cond_t changed;
    LIST_HEAD(, follower) followers;
    // When the next heartbeat is due. All clients get theirs together, because that costs
    // libmicrohttpd much less than one after another.
    uint64_t heartbeat_ns;
    bool fresh;   // the log has new events
    bool wake_up; // the thread has something to do
    bool stop;
};

// ---- one client ----

// Passes on the next piece of the client's events. Returns 0 or -errno.
static int events_write_piece(struct events *events, struct follower *follower)
{
    size_t length = 0;
    auto_backend_call call = backend_call_begin(FRONT_EVENTS_READ, follower->token, "");
    byte_writer_string(&call.request, follower->machine);
    byte_writer_u64(&call.request, follower->cursor.after);
    byte_writer_u64(&call.request, follower->cursor.sent);
    int r = backend_call_run(events->backend, &call, NULL);
    if (r)
        return r;
    follower->cursor.after = byte_reader_u64(&call.answer);
    follower->cursor.sent = byte_reader_u64(&call.answer);
    follower->behind = byte_reader_u8(&call.answer);
    const uint8_t *piece = byte_reader_blob(&call.answer, SIZE_MAX, &length);
    return length ? web_stream_write(follower->stream, piece, length) : 0;
}

// Writes what is new for the client. Returns false if the client has disconnected, or if events
// that it still needed were dropped. In the second case the client gets an error when it
// reconnects.
static bool write_events(struct events *events, struct follower *follower)
{
    ssize_t queued;
    follower->behind = true;
    while ((queued = web_stream_queued(follower->stream)) >= 0 && queued < QUEUE_BYTES &&
           follower->behind)
        if (events_write_piece(events, follower))
            return false;
    return queued >= 0;
}

// Clients that see few events also learn the current revision. Otherwise the revision from which
// they continue would eventually be compacted.
static bool write_heartbeat(struct follower *follower)
{
    char text[80], id[32] = ":\n";
    if (!follower->cursor.sent && follower->cursor.after)
        snprintf(id, sizeof(id), "id: %" PRIu64 "\n", follower->cursor.after);
    int length = snprintf(text, sizeof(text), "%s%s\n", id,
                          follower->hears ? "event: heartbeat\ndata: {}\n" : "");
    follower->is_new = false;
    return follower->behind || web_stream_write(follower->stream, text, (size_t)length) == 0;
}

static void end_follower(struct follower *follower)
{
    LIST_REMOVE(follower, link);
    web_stream_close(follower->stream);
    free(follower);
}

// ---- the thread ----

// Serves all clients that have something to do. Returns whether some of them are behind.
static bool web_events_serve(struct events *events)
{
    struct follower *follower, *next;
    uint64_t now = clock_monotonic_ns();
    bool fresh = events->fresh, heartbeat = now >= events->heartbeat_ns, behind = false;
    if (heartbeat)
        events->heartbeat_ns = now + HEARTBEAT_SECONDS * NSEC_PER_SEC;
    events->fresh = events->wake_up = false;
    LIST_FOREACH_SAFE (follower, &events->followers, link, next) {
        bool open = true;
        if (fresh || follower->behind)
            open = write_events(events, follower);
        if (open && (heartbeat || follower->is_new))
            open = write_events(events, follower) && write_heartbeat(follower);
        behind = behind || (open && follower->behind);
        if (!open)
            end_follower(follower);
    }
    return behind;
}

static void *events_run(void *opaque)
{
    struct events *events = opaque;
    struct follower *follower, *next;
    pthread_mutex_lock(&events->lock);
    while (!events->stop) {
        bool behind = web_events_serve(events);
        uint64_t at =
            behind ? clock_monotonic_ns() + BEHIND_MS * NSEC_PER_MSEC : events->heartbeat_ns;
        while (!events->stop && !events->wake_up &&
               wait_condition(&events->changed, &events->lock, at))
            ;
    }
    LIST_FOREACH_SAFE (follower, &events->followers, link, next) {
        end_follower(follower);
    }
    pthread_mutex_unlock(&events->lock);
    return NULL;
}

void events_notify(struct events *events)
{
    pthread_mutex_lock(&events->lock);
    events->fresh = events->wake_up = true;
    pthread_cond_broadcast(&events->changed);
    pthread_mutex_unlock(&events->lock);
}

int events_start(struct events **out, struct backend *backend, struct error *err)
{
    struct events *events = calloc(1, sizeof(*events));
    if (!events)
        return error_set(err, ENOMEM, "out of memory");
    events->backend = backend;
    pthread_mutex_init(&events->lock, NULL);
    pthread_cond_init(&events->changed, NULL);
    *out = events;
    int r = pthread_create(&events->thread, NULL, events_run, events);
    return r ? error_set_errno(err, r, "cannot start the event thread") : 0;
}

void events_stop(struct events *events)
{
    if (!events)
        return;
    pthread_mutex_lock(&events->lock);
    events->stop = true;
    pthread_cond_broadcast(&events->changed);
    pthread_mutex_unlock(&events->lock);
    pthread_join(events->thread, NULL);
}

// ---- new clients ----

// Finds where the client continues: after `Last-Event-ID`, which browsers send, or after `since`,
// or from now on.
static int find_begin(struct events *events, const struct web_request *request, uint64_t *after,
                      struct error *err)
{
    const char *text = web_request_header(request, "Last-Event-ID");
    *after = FRONT_FROM_NOW;
    if (!text || !*text)
        text = web_request_query(request, "since");
    if (text && units_parse_number(text, FRONT_FROM_NOW - 1, after))
        return error_set(err, EINVAL, "invalid store revision '%.40s'", text);
    auto_backend_call call = web_request_call(request, FRONT_EVENTS_BEGIN);
    byte_writer_u64(&call.request, *after);
    int r = backend_call_run(events->backend, &call, err);
    *after = byte_reader_u64(&call.answer);
    return r;
}

int events_open(struct web_stream *stream, const struct web_request *request, struct error *err)
{
    struct events *events = request->web->events;
    const char *name = web_request_query(request, "name");
    struct follower *follower = calloc(1, sizeof(*follower));
    if (!follower)
        return error_set(err, ENOMEM, "out of memory");
    strcpy(follower->token, request->identity->token);
    snprintf(follower->machine, sizeof(follower->machine), "%s", name ? name : "");
    follower->stream = stream;
    follower->is_new = follower->behind = true;
    follower->hears = web_request_query(request, "heartbeat") != NULL;
    int r = find_begin(events, request, &follower->cursor.after, err);
    pthread_mutex_lock(&events->lock);
    if (!r && events->stop)
        r = error_set(err, EAGAIN, "ferryd is shutting down. Try another host");
    if (!r) {
        LIST_INSERT_HEAD(&events->followers, follower, link);
        events->wake_up = true;
        pthread_cond_broadcast(&events->changed);
    }
    pthread_mutex_unlock(&events->lock);
    if (r)
        free(follower);
    return r;
}
