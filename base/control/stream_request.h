// Starts a stream with another host's ferryd (cluster/api/streams/stream.h has the protocol).
#pragma once

#include <jansson.h>

#include "base/tls/tls_stream.h"

// Sends the question, and reads the answer. Returns 0, -ECONNREFUSED with the host's reason, or an
// error of the stream. If the host is only busy, the error has the code "busy".
int stream_request(struct tls_stream *stream, const json_t *question, uint64_t deadline_ns,
                   struct error *err);
