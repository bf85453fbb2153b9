// GET /v1/events: what happens in the cluster, as server-sent events. One thread reads them
// from ferryd (cluster/api/front/front_events.c), and writes them to all clients.
#pragma once

#include "cluster/api/web/backend.h"
#include "cluster/api/web/web_stream.h"

struct events;

// *events stays until the process exits. Returns 0, or -errno with a message.
int events_start(struct events **events, struct backend *backend, struct error *err);
// Wakes the thread, because ferryd has new events.
void events_notify(struct events *events);
// Ends all streams and the thread. Later requests are refused. NULL is allowed.
void events_stop(struct events *events);

// For web_stream_routes.
int events_open(struct web_stream *stream, const struct web_request *request, struct error *err);
