// Consoles, logs and control sockets over the network: of machines on this host for callers
// elsewhere, and of machines elsewhere for callers on this host. The hosts connect directly, with
// TLS (PROTOCOL_STREAM):
//
//   caller: {"machine": UUID, "what": "console" | "log" | "vmm-log" | "control", "follow": true}
//   host:   {"ok": true}   or   {"error": {"code": "...", "message": "..."}}, and it closes
//
// Another host may also send {"what": "image", ...} (cluster/images/image_wire.h). Another cluster
// sends {"machine": UUID, "what": "migration", "ticket": ...} for each connection of a machine that
// it has offered, and is connected to the process that receives the machine.
//
// Each of these is one line, and the caller waits for the answer. The bytes follow, in both
// directions for a console and for control.
//
// For machines on this host, streams_call() connects the caller directly with the processes below.
// With "what": "ferryd" it connects the caller with another host's ferryd, which serves the methods
// of methods.h (remote.h).
//
// All functions run on the loop's thread. Separate processes read a log, measure for `ferry why`,
// and pass requests on to the machine: stream_program.h.
#pragma once

#include <bsd/sys/queue.h>

#include "base/control/control_server.h"
#include "base/tls/tls.h"
#include "cluster/store/net/connection.h"
#include "vmm/runtime_dir.h"

enum {
    // Concurrent streams, including the web server's consoles; each machine gets a share.
    STREAMS_MAX = 320,
    // Extra streams reserved for hosts, so that clients can't block image transfers.
    STREAMS_HOSTS_MAX = 64,
    STREAMS_EACH_MAX = 16, // per client certificate, or per tenant
};

struct api;
struct image_server;
struct stream;

struct streams {
    // Set before the start, and constant afterwards.
    uv_loop_t *loop;
    const char *host; // this host's name
    const struct runtime_dir *dir;
    const struct api *api;
    // Connects to another host's address for clients, with this host's certificate, to speak
    // `protocol` there. Returns NULL if the cluster has no certificates.
    struct connection *(*dial)(void *context, const char *address, const char *protocol,
                               const struct connection_callbacks *callbacks, void *owner);
    // Returns why a certificate is no longer valid, or NULL if it is.
    const char *(*fault)(void *context, const struct tls_subject *subject);
    struct image_server *images; // NULL: this host serves no images
    void *context;
    uv_timer_t *timer; // calls streams_check() while there are streams
    LIST_HEAD(, stream) all;
    unsigned count;
};

// Sends {"`what`": {"code": ..., "message": ...}} as one line, and closes the connection.
void stream_refuse(struct connection *connection, const char *what, const char *code,
                   const char *message);
// Serves a connection whose certificate is valid.
void streams_accept(struct streams *streams, struct connection *connection,
                    const struct tls_subject *subject);
// The method "vm.stream" of the local socket (docs/reference/cluster.md); `opaque` is the streams.
void streams_call(void *opaque, struct control_request *request, json_t *params);
// Ends streams that take too long to start, or whose certificates are no longer valid.
void streams_check(struct streams *streams);
// Ends all streams. The loop must keep running until their handles are closed.
void streams_stop(struct streams *streams);
