// GET /v1/machines/{name}/console: a machine's console as a WebSocket.
#pragma once

#include "cluster/api/web/web_stream.h"

// For web_stream_routes.
int console_open(struct web_stream *stream, const struct web_request *request, struct error *err);
// The same for the machine's screen. The WebSocket carries the VNC protocol.
int console_open_screen(struct web_stream *stream, const struct web_request *request,
                        struct error *err);
