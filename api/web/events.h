// GET /v1/events: what happens in the cluster, as server-sent events. All clients share one log of
// events and its watch of the store (api/events/event_feed.h), and one thread writes to them.
#pragma once

#include "api/events/event_feed.h"
#include "api/web/web_stream.h"

struct events;

// `records` says how to reach the store.
int events_start(struct events **events, const struct record_client *records, struct error *err);
// Ends all streams and the threads. Later requests are refused. NULL is allowed.
void events_stop(struct events *events);
// NULL is allowed.
void events_free(struct events *events);

// For web_stream_routes.
int events_open(struct web_stream *stream, const struct web_request *request, struct error *err);
