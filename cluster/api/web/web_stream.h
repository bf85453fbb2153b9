// Answers that last as long as the client stays: server-sent events and WebSockets.
//
// To add one, write a row of web_stream_routes[] in stream_routes.c:
//
//   {.path = "/v1/events", .summary = "Everything that happens...", .open = events_open}
//   {.path = "/v1/machines/{name}/console", ..., .open = console_open, .is_socket = true}
//
// The server authenticates the client, and checks which page opens a WebSocket. Then a worker calls
// open(), which may wait for ferryd. It refuses the request with an error, or returns 0 and owns
// the stream from then on, until it calls web_stream_close().
//
// Server-sent events: any thread calls web_stream_write(), which never waits. The server queues the
// bytes. It disconnects clients that read too slowly or have lost their access. After that, and
// after the client has left, web_stream_write() returns an error, and the stream must be closed. So
// write at least a comment (":\n\n") every 20 seconds, which also keeps proxies from closing it.
//
// WebSockets: web_stream_socket() is a socket that carries the frames (RFC 6455, 5), without
// encryption. open() may already use it. It reads as closed when the client has disconnected or has
// lost its access. web_stream_close() closes it and disconnects the client.
//
// When ferryd stops, streams end in the same ways.
#pragma once

#include <stdbool.h>
#include <stddef.h>

#include "base/error.h"
#include "cluster/api/api.h"

struct web_request;
struct web_stream;

struct web_stream_route {
    const char *path;    // "{...}" matches one part
    const char *summary; // a sentence for /openapi.json
    // Returns 0, or -errno with a message.
    int (*open)(struct web_stream *stream, const struct web_request *request, struct error *err);
    bool is_socket; // a WebSocket instead of server-sent events
};

// The table, which ends with a row without a path.
extern const struct web_stream_route web_stream_routes[];

// ---- the request, during open() ----

// The part of the path that matched "{...}", or "".
const char *web_request_part(const struct web_request *request);
// A parameter behind the "?", decoded. NULL if it is missing.
const char *web_request_query(const struct web_request *request, const char *name);
const char *web_request_header(const struct web_request *request, const char *name);

// ---- the stream ----

// Queues bytes for the client. Returns 0, or -EPIPE if the client is disconnected.
int web_stream_write(struct web_stream *stream, const void *bytes, size_t length);
// Returns how many bytes the client hasn't read yet, or -EPIPE if it is disconnected. A route that
// has much to write should wait until the queue is short.
ssize_t web_stream_queued(struct web_stream *stream);
// The socket of a WebSocket, which doesn't block.
int web_stream_socket(const struct web_stream *stream);
// Ends the answer when the queued bytes are sent, and frees the stream. Must be called once, from
// any thread.
void web_stream_close(struct web_stream *stream);
