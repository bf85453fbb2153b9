// Fills the event log from a single watch of the store, however many clients follow the events.
//
// The event log starts with the oldest revision that the store has. So a client can continue on any
// host, even if ferryd there has just started.
#pragma once

#include "base/sleeper.h"
#include "cluster/api/events/event_log.h"
#include "cluster/records/record_client.h"

struct known_machine;

struct event_feed {
    // Set before the start, and constant afterwards.
    struct record_client records; // addresses and certificates
    // Called on the feed's thread after the log was reset or has received new events.
    void (*added)(void *context);
    void *context;

    struct event_log *log;
    struct sleeping_thread thread;
    // For the thread only.
    struct known_machine *machines; // sorted by UUID
    size_t machine_count, machine_capacity;
    uint64_t through;    // the log has all events up to this revision
    uint64_t written_ms; // when the last change was made
};

// Stop `thread` with sleeping_thread_stop(). The log remains until event_feed_free().
int event_feed_start(struct event_feed *feed, struct error *err);
void event_feed_free(struct event_feed *feed);
