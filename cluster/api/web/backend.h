// The front process's requests to ferryd (protocol.h). Any thread may make them.
#pragma once

#include <pthread.h>

#include "base/error.h"
#include "cluster/api/web/protocol.h"

struct backend {
    pthread_mutex_t lock; // guards the rest
    unsigned free_count;
    int free_channels[FRONT_CHANNELS];
};

struct backend_call {
    struct byte_writer request;
    struct byte_reader answer; // valid until the call's scope ends
    int fd;                    // passed with the answer, or -1; the caller owns it
};

// Receives `count` channels from ferryd. Returns 0, or -errno with a message.
int backend_open(struct backend *backend, int socket, unsigned count, struct error *err);

// Starts a request, to which the caller adds its fields. `token` and `peer_address` may be "".
struct backend_call backend_call_begin(enum front_request_kind kind, const char *token,
                                       const char *peer_address);
// Waits for the answer. Returns 0, or ferryd's error.
int backend_call_run(struct backend *backend, struct backend_call *call, struct error *err);
// Returns the answer's next field as a text that the caller frees, or NULL if out of memory.
char *backend_call_text(struct backend_call *call);
void backend_call_free(struct backend_call *call);
#define auto_backend_call __attribute__((cleanup(backend_call_free))) struct backend_call
