// The events for clients of /v1/events. The log stays in ferryd. The front process keeps a cursor
// for each client, and reads with the client's token, which decides what it sees.
#include <inttypes.h>

#include "base/clock.h"
#include "base/wait_ready.h"
#include "cluster/api/front/front_internal.h"
#include "cluster/api/tenant_view.h"

enum {
    PIECE_BYTES = 16 * 1024,
    BEGIN_MS = 5000, // how long to wait for the feed's first read of the store
};

static void front_events_added(void *context)
{
    struct front *front = context;
    front->has_events = true;
    pthread_mutex_lock(&front->lock);
    if (front->is_started)
        sleeper_wake(&front->supervisor.sleeper);
    pthread_cond_broadcast(&front->changed);
    pthread_mutex_unlock(&front->lock);
}

int front_events_start(struct front *front, struct error *err)
{
    front->feed.records = front->options.api->records;
    front->feed.added = front_events_added;
    front->feed.context = front;
    return event_feed_start(&front->feed, err);
}

// Waits until the log is ready, which takes a moment after ferryd has started.
static int front_events_await_log(struct front *front, uint64_t *oldest, uint64_t *newest,
                                  struct error *err)
{
    uint64_t end = clock_monotonic_ns() + BEGIN_MS * NSEC_PER_MSEC;
    pthread_mutex_lock(&front->lock);
    bool ready;
    while (!(ready = event_log_range(front->feed.log, oldest, newest)) &&
           wait_condition(&front->changed, &front->lock, end))
        continue;
    pthread_mutex_unlock(&front->lock);
    return ready ? 0
                 : error_set(err, EAGAIN, "events aren't available while the store has no leader");
}

// Checks a revision beyond the log's end against the store. It may be valid, because this host can
// lag behind the host where the client saw it.
static int front_events_check_future(struct front_request *request, uint64_t after,
                                     struct error *err)
{
    struct record_client records = request->front->feed.records;
    uint64_t revision;
    int r = record_client_revision(&records, &revision, err);
    record_client_close(&records);
    tenant_view_error(request->caller.tenant, "event.list", err);
    if (!r && after > revision)
        r = error_set(err, EINVAL,
                      "revision %" PRIu64 " is in the future: the store is at revision %" PRIu64,
                      after, revision);
    return r;
}

int front_events_begin(struct front_request *request)
{
    struct error *err = &request->err;
    uint64_t after = byte_reader_u64(&request->fields), oldest, newest;
    if (front_request_check_fields(request) ||
        front_events_await_log(request->front, &oldest, &newest, err))
        return -err->code;
    if (after == FRONT_FROM_NOW)
        after = newest;
    if (after < oldest)
        return error_refuse(err, "compacted", ENODATA,
                            "events after revision %" PRIu64
                            " are no longer available. Fetch the current state and resume from its "
                            "revision. The oldest available revision is %" PRIu64,
                            after, oldest);
    byte_writer_u64(&request->answer, after);
    return after > newest ? front_events_check_future(request, after, err) : 0;
}

int front_events_read(struct front_request *request)
{
    struct event_log *log = request->front->feed.log;
    struct event_filter filter = {0};
    struct event_cursor cursor;
    char piece[PIECE_BYTES];
    uint64_t oldest, newest;
    byte_reader_string(&request->fields, filter.uuid, sizeof(filter.uuid)); // or a name
    cursor.after = byte_reader_u64(&request->fields);
    cursor.sent = byte_reader_u64(&request->fields);
    if (front_request_check_fields(request))
        return -request->err.code;
    strcpy(filter.tenant, request->caller.tenant);
    if (filter.uuid[0])
        record_name_of(strchr(filter.uuid, '/') ? "" : filter.tenant, filter.uuid, filter.name);
    ssize_t n = event_log_read(log, &filter, &cursor, piece, sizeof(piece));
    if (n < 0)
        return error_refuse(&request->err, "compacted", ENODATA,
                            "the requested events were dropped");
    byte_writer_u64(&request->answer, cursor.after);
    byte_writer_u64(&request->answer, cursor.sent);
    byte_writer_u8(&request->answer,
                   n > 0 && event_log_range(log, &oldest, &newest) && cursor.after < newest);
    byte_writer_blob(&request->answer, piece, (size_t)n);
    return 0;
}
