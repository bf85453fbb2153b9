// ferryd's API over the network. Clients that speak PROTOCOL_CONTROL inside TLS at the port for
// clients use the same protocol as over the Unix socket, with the same limits.
//
// The certificate decides what a caller may do (cluster/member/member_access.c). A client's
// certificate gives API_OPERATOR or API_VIEWER, and a host's certificate API_OPERATOR. A caller
// that is refused gets one line with the reason instead of the hello: {"refused": {"code":
// "not-allowed", "message": "..."}}.
//
// All functions run on the loop's thread.
#pragma once

#include <bsd/sys/queue.h>

#include "base/tls/tls.h"
#include "cluster/api/api.h"
#include "cluster/api/streams/stream.h"
#include "cluster/store/net/connection.h"

// The limit of remote connections. Each tenant or certificate gets a share. The rest of
// CONTROL_CLIENTS_LIMIT is for this host's users.
enum { REMOTE_CLIENTS_MAX = 48 };

struct remote_client;

struct remote {
    // Set before the start, and constant afterwards.
    struct api *api;
    // Returns why a certificate is no longer valid, or NULL if it is.
    const char *(*fault)(void *context, const struct tls_subject *subject);
    void *context;
    struct streams streams; // for PROTOCOL_STREAM
    LIST_HEAD(, remote_client) clients;
    unsigned count;
    uv_timer_t timer; // runs while there are clients or streams
    bool started;
};

void remote_start(struct remote *remote, uv_loop_t *loop);
// Must be called before api_stop(). The loop must keep running until the handles are closed.
void remote_stop(struct remote *remote);
// The callback for member_options.remote. Refuses connections before the start and after the stop.
void remote_accept(struct remote *remote, struct connection *connection,
                   const struct tls_subject *subject, const char *refusal);
