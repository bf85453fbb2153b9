// The cluster's latest events, in memory, for all clients that follow them.
//
// One thread adds events, in the order of the store's revisions. Each client only has a cursor, so
// its memory doesn't grow if it reads slowly: the oldest events are dropped, and a client that
// still needed them gets an error. All events of a revision are added together, and a client gets
// the revision's number with the last event. If the client continues after that number, it misses
// nothing.
//
// The functions are safe to call from several threads.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "cluster/records/records.h"

enum { EVENT_LOG_BYTES = 8 << 20 }; // memory limit; the newest revision is always kept

struct logged_event {
    char tenant[NAME_LIMIT + 1]; // "": it isn't about a tenant's machine
    char uuid[UUID_TEXT_SIZE];   // the UUID of the event's machine, or ""
    char name[RECORD_NAME_SIZE]; // the machine's full name, "acme/web"; or ""
    char *text;                  // JSON on one line; owned by the log
    char *tenant_text;           // the version that `tenant` sees, or NULL; owned by the log
};

struct event_filter {
    char tenant[NAME_LIMIT + 1]; // only events of this tenant's machines; "": all
    // Only events of the machine with this name, as above, or with this UUID. "": all.
    char name[RECORD_NAME_SIZE], uuid[RECORD_NAME_SIZE];
};

struct event_cursor {
    uint64_t after; // the client has all events up to this revision
    size_t sent;    // bytes already sent of the next revision
};

struct event_log;

// Frees the texts of events that weren't added to a log.
void event_log_free_texts(const struct logged_event *events, size_t count);
// Returns NULL if out of memory. A new log isn't ready: clients wait for event_log_reset().
struct event_log *event_log_create(void);
void event_log_free(struct event_log *log);

// Drops all events. The next ones will be those after `revision`.
void event_log_reset(struct event_log *log, uint64_t revision);
// Adds all events of a revision, and takes ownership of their texts. Returns 0, or -ENOMEM: then
// the log is missing events and must be reset.
int event_log_add(struct event_log *log, uint64_t revision, const struct logged_event *events,
                  size_t count);
// Records that the log is complete up to `revision`, even if that revision has no events.
void event_log_advance(struct event_log *log, uint64_t revision);

// The range of the log: all events after *oldest, up to *newest. Returns false if it isn't ready.
bool event_log_range(struct event_log *log, uint64_t *oldest, uint64_t *newest);

// Writes what follows the cursor, as server-sent events, and advances the cursor. Writes a revision
// as a whole, unless it is larger than `size`. Returns the number of bytes, 0 if there is nothing
// new, or -ENODATA if events after the cursor have been dropped.
ssize_t event_log_read(struct event_log *log, const struct event_filter *filter,
                       struct event_cursor *cursor, char *out, size_t size);
