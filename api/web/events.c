#include "api/web/events.h"

#include <bsd/sys/queue.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/background.h"
#include "base/clock.h"
#include "base/units.h"
#include "base/wait_ready.h"

enum {
    HEARTBEAT_SECONDS = 15,   // proxies close connections that are silent for longer
    BEHIND_MS = 50,           // while a client still has to read older events
    QUEUE_BYTES = 128 * 1024, // for a client. More follows when it has read that.
    PIECE_BYTES = 16 * 1024,
    BEGIN_MS = 5000, // for the first read of the store
};

struct follower {
    LIST_ENTRY(follower) link;
    struct web_stream *stream;
    struct event_filter filter;
    struct event_cursor cursor;
    bool is_new; // it doesn't know yet from where it can continue
    bool hears;  // it wants heartbeats as events, because browsers hide comments from pages
    bool behind; // there are further events for it
};

struct events {
    struct event_feed feed;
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

// Writes what is new for the client. Returns false if it is gone, or if events that it still needed
// were dropped. In the second case it learns that when it continues.
static bool write_events(struct events *events, struct follower *follower)
{
    char piece[PIECE_BYTES];
    ssize_t queued, n = 1;
    while ((queued = web_stream_queued(follower->stream)) >= 0 && queued < QUEUE_BYTES && n > 0) {
        n = event_log_read(events->feed.log, &follower->filter, &follower->cursor, piece,
                           sizeof(piece));
        if (n > 0 && web_stream_write(follower->stream, piece, (size_t)n))
            return false;
    }
    follower->behind = n > 0;
    return queued >= 0 && n >= 0;
}

// Clients that see few events also learn how far they are. Otherwise the revision from which they
// continue would be compacted at some time.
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
    background_begin();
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

static void added(void *context)
{
    struct events *events = context;
    pthread_mutex_lock(&events->lock);
    events->fresh = events->wake_up = true;
    pthread_cond_broadcast(&events->changed);
    pthread_mutex_unlock(&events->lock);
}

int events_start(struct events **out, const struct record_client *records, struct error *err)
{
    struct events *events = calloc(1, sizeof(*events));
    if (!events)
        return error_set(err, ENOMEM, "out of memory");
    events->feed.records = *records;
    events->feed.added = added;
    events->feed.context = events;
    pthread_mutex_init(&events->lock, NULL);
    pthread_cond_init(&events->changed, NULL);
    int r = event_feed_start(&events->feed, err);
    if (!r) {
        r = pthread_create(&events->thread, NULL, events_run, events);
        if (r) {
            r = error_set_errno(err, r, "a thread for events");
            event_feed_stop(&events->feed);
        }
    }
    if (r)
        events_free(events);
    else
        *out = events;
    return r;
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
    event_feed_stop(&events->feed);
}

void events_free(struct events *events)
{
    if (!events)
        return;
    event_feed_free(&events->feed);
    pthread_cond_destroy(&events->changed);
    pthread_mutex_destroy(&events->lock);
    free(events);
}

// ---- new clients ----

// Waits until the log is ready, which takes a moment after ferryd has started.
static int await_log(struct events *events, uint64_t *oldest, uint64_t *newest, struct error *err)
{
    uint64_t end = clock_monotonic_ns() + BEGIN_MS * NSEC_PER_MSEC;
    pthread_mutex_lock(&events->lock);
    bool ready;
    while (!(ready = event_log_range(events->feed.log, oldest, newest)) &&
           wait_condition(&events->changed, &events->lock, end))
        continue;
    pthread_mutex_unlock(&events->lock);
    return ready
               ? 0
               : error_set(err, EAGAIN, "the store has no leader now, and so there are no events");
}

// This host may be a little behind the revision that the client has seen on another one.
static int check_future(struct events *events, uint64_t after, struct error *err)
{
    struct record_client records = events->feed.records;
    uint64_t revision;
    int r = record_client_revision(&records, &revision, err);
    record_client_close(&records);
    if (!r && after > revision)
        r = error_set(err, EINVAL, "the store has no revision %" PRIu64 " yet: it is at %" PRIu64,
                      after, revision);
    return r;
}

// Finds where the client continues: after `Last-Event-ID`, which browsers send, or after `since`,
// or from now on.
static int find_begin(struct events *events, const struct web_request *request, uint64_t *after,
                      struct error *err)
{
    const char *text = web_request_header(request, "Last-Event-ID");
    uint64_t oldest, newest;
    int r = await_log(events, &oldest, &newest, err);
    if (r)
        return r;
    *after = newest;
    if (!text || !*text)
        text = web_request_query(request, "since");
    if (!text)
        return 0;
    if (units_parse_number(text, UINT64_MAX - 1, after))
        return error_set(err, EINVAL, "'%.40s' is no revision of the store", text);
    if (*after < oldest)
        return error_refuse(
            err, "compacted", ENODATA,
            "events after revision %" PRIu64 " aren't available any more: read the "
            "present state, and continue with its revision. The oldest possible one "
            "is %" PRIu64,
            *after, oldest);
    return *after > newest ? check_future(events, *after, err) : 0;
}

int events_open(struct web_stream *stream, const struct web_request *request, struct error *err)
{
    const struct api_caller *caller = web_stream_caller(stream);
    struct events *events = caller->api->events;
    const char *name = web_request_query(request, "name");
    struct follower *follower = calloc(1, sizeof(*follower));
    if (!follower)
        return error_set(err, ENOMEM, "out of memory");
    snprintf(follower->filter.tenant, sizeof(follower->filter.tenant), "%s", caller->tenant);
    if (name && *name) {
        record_name_of(strchr(name, '/') ? "" : caller->tenant, name, follower->filter.name);
        snprintf(follower->filter.uuid, sizeof(follower->filter.uuid), "%s", name);
    }
    follower->stream = stream;
    follower->is_new = follower->behind = true;
    follower->hears = web_request_query(request, "heartbeat") != NULL;
    int r = find_begin(events, request, &follower->cursor.after, err);
    pthread_mutex_lock(&events->lock);
    if (!r && events->stop)
        r = error_set(err, EAGAIN, "this ferryd stops: ask another host");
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
