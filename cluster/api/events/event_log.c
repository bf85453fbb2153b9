#include "cluster/api/events/event_log.h"

#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"

struct revision {
    uint64_t number;
    size_t bytes; // memory used, including the texts
    size_t count;
    struct logged_event events[];
};

struct event_log {
    pthread_mutex_t lock; // guards all below
    bool ready;
    uint64_t oldest, newest;
    struct revision **revisions; // `count` of them, from `first` on
    size_t first, count, capacity;
    size_t bytes;
};

static bool event_filter_sees(const struct event_filter *filter, const struct logged_event *event)
{
    return (!filter->tenant[0] ||
            (event->tenant_text && strcmp(filter->tenant, event->tenant) == 0)) &&
           (!filter->name[0] || strcmp(filter->name, event->name) == 0 ||
            strcmp(filter->uuid, event->uuid) == 0);
}

// ---- adding ----

struct event_log *event_log_create(void)
{
    struct event_log *log = calloc(1, sizeof(*log));
    if (log)
        pthread_mutex_init(&log->lock, NULL);
    return log;
}

void event_log_free_texts(const struct logged_event *events, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        free(events[i].text);
        free(events[i].tenant_text);
    }
}

static void drop_oldest(struct event_log *log)
{
    struct revision *revision = log->revisions[log->first];
    log->first++;
    log->count--;
    log->bytes -= revision->bytes;
    log->oldest = revision->number;
    event_log_free_texts(revision->events, revision->count);
    free(revision);
}

void event_log_reset(struct event_log *log, uint64_t revision)
{
    pthread_mutex_lock(&log->lock);
    while (log->count)
        drop_oldest(log);
    log->oldest = log->newest = revision;
    log->ready = true;
    pthread_mutex_unlock(&log->lock);
}

void event_log_free(struct event_log *log)
{
    if (!log)
        return;
    event_log_reset(log, 0);
    free(log->revisions);
    pthread_mutex_destroy(&log->lock);
    free(log);
}

// Makes space for one more revision at the end of the array.
static int event_log_reserve(struct event_log *log)
{
    if (log->first + log->count < log->capacity)
        return 0;
    if (log->first > log->capacity / 2) {
        memmove(log->revisions, log->revisions + log->first,
                log->count * sizeof(struct revision *));
        log->first = 0;
        return 0;
    }
    return array_reserve(log->revisions, log->first + log->count, log->capacity);
}

static struct revision *make_revision(uint64_t number, const struct logged_event *events,
                                      size_t count)
{
    struct revision *revision = malloc(sizeof(*revision) + count * sizeof(*events));
    if (!revision)
        return NULL;
    *revision = (struct revision){.number = number, .count = count};
    memcpy(revision->events, events, count * sizeof(*events));
    revision->bytes = sizeof(*revision) + count * sizeof(*events);
    for (size_t i = 0; i < count; i++)
        revision->bytes += strlen(events[i].text) + 1 + strlen(events[i].tenant_text ?: "");
    return revision;
}

int event_log_add(struct event_log *log, uint64_t number, const struct logged_event *events,
                  size_t count)
{
    struct revision *revision = make_revision(number, events, count);
    pthread_mutex_lock(&log->lock);
    int r = revision ? event_log_reserve(log) : -ENOMEM;
    if (!r) {
        log->revisions[log->first + log->count++] = revision;
        log->bytes += revision->bytes;
        log->newest = number;
        while (log->bytes > EVENT_LOG_BYTES && log->count > 1)
            drop_oldest(log);
    }
    pthread_mutex_unlock(&log->lock);
    if (r) {
        event_log_free_texts(events, count);
        free(revision);
    }
    return r;
}

void event_log_advance(struct event_log *log, uint64_t revision)
{
    pthread_mutex_lock(&log->lock);
    if (revision > log->newest)
        log->newest = revision;
    pthread_mutex_unlock(&log->lock);
}

// ---- reading ----

bool event_log_range(struct event_log *log, uint64_t *oldest, uint64_t *newest)
{
    pthread_mutex_lock(&log->lock);
    *oldest = log->oldest;
    *newest = log->newest;
    bool ready = log->ready;
    pthread_mutex_unlock(&log->lock);
    return ready;
}

// A text that is written in pieces. It is regenerated for each piece, so that clients need no
// buffers.
struct text {
    char *out;
    size_t size, length; // size of `out`, and bytes written to it
    size_t skip;         // bytes already sent by earlier calls
    bool full;
};

static void event_log_put(struct text *text, const char *bytes, size_t length)
{
    size_t skipped = length < text->skip ? length : text->skip;
    size_t left = text->size - text->length;
    text->skip -= skipped;
    length -= skipped;
    text->full = text->full || length > left;
    length = length < left ? length : left;
    memcpy(text->out + text->length, bytes + skipped, length);
    text->length += length;
}

// The revision number comes with the last event that the client sees, because the client then has
// all events of the revision.
static void put_revision(struct text *text, const struct revision *revision,
                         const struct event_filter *filter)
{
    char id[40];
    bool any = false;
    for (size_t i = 0; i < revision->count; i++) {
        const struct logged_event *event = &revision->events[i];
        if (!event_filter_sees(filter, event))
            continue;
        event_log_put(text, any ? "\ndata: " : "data: ", any ? 7 : 6);
        const char *json = filter->tenant[0] ? event->tenant_text : event->text;
        event_log_put(text, json, strlen(json));
        event_log_put(text, "\n", 1);
        any = true;
    }
    if (any)
        event_log_put(text, id,
                      (size_t)snprintf(id, sizeof(id), "id: %" PRIu64 "\n\n", revision->number));
}

// Returns the index of the first revision after `after`.
static size_t event_log_find(const struct event_log *log, uint64_t after)
{
    size_t low = log->first, high = log->first + log->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (log->revisions[middle]->number > after)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

static size_t read_events(struct event_log *log, const struct event_filter *filter,
                          struct event_cursor *cursor, char *out, size_t size)
{
    struct text text = {.out = out, .size = size};
    for (size_t i = event_log_find(log, cursor->after); i < log->first + log->count; i++) {
        size_t before = text.length;
        text.skip = cursor->sent;
        put_revision(&text, log->revisions[i], filter);
        if (text.full && before)
            return before; // the next call starts with this revision
        if (text.full) {
            cursor->sent += text.length;
            return text.length;
        }
        *cursor = (struct event_cursor){.after = log->revisions[i]->number};
    }
    if (log->newest > cursor->after)
        cursor->after = log->newest;
    return text.length;
}

ssize_t event_log_read(struct event_log *log, const struct event_filter *filter,
                       struct event_cursor *cursor, char *out, size_t size)
{
    ssize_t length = 0;
    pthread_mutex_lock(&log->lock);
    if (log->ready)
        length = cursor->after < log->oldest ? -ENODATA
                                             : (ssize_t)read_events(log, filter, cursor, out, size);
    pthread_mutex_unlock(&log->lock);
    return length;
}
