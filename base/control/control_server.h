// The transport of the control protocol: one JSON object on each line, over a local socket.
//
//   server: {"hello": {"protocol": "2.0", ...}}                  once, first
//   client: {"id": 7, "method": "pause", "params": {...}, "fds": 1}
//   server: {"id": 7, "result": {...}}   or   {"id": 7, "error": {"code": "...", "message": "..."}}
//   server: {"event": "paused", "time": "...", "data": {...}}    to subscribers
//
// "fds" is the number of descriptors (SCM_RIGHTS) that belong to the request. {"fd": N} in its
// parameters refers to the one with index N. Each connection has one queue of descriptors in the
// order in which they were sent, and each request takes its number of them from the front. The
// position in the byte stream cannot assign them, because the kernel may deliver the bytes of two
// requests together.
//
// A client cannot harm other clients. The sizes of lines and queued output, and the numbers of
// descriptors, unanswered requests and connections are limited. A client that exceeds a limit, or
// does not read, is disconnected.
//
// Threads: all functions and callbacks run on the main thread.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <uv.h>

#include "base/control/descriptor_message.h"
#include "base/error.h"

#define CONTROL_PROTOCOL "2.0"

enum {
    CONTROL_LINE_LIMIT = 1024 * 1024,       // bytes in each direction, without the newline
    CONTROL_OUTPUT_LIMIT = 4 * 1024 * 1024, // bytes queued for a client that does not read
    CONTROL_FDS_IN_MESSAGE = DESCRIPTORS_IN_MESSAGE,
    CONTROL_FDS_LIMIT = 64,      // descriptors queued for one connection
    CONTROL_REQUESTS_LIMIT = 64, // unanswered requests of one connection
    CONTROL_CLIENTS_LIMIT = 64,
};

struct control_server;
struct control_request;

struct control_method {
    const char *name;
    // Handles a request. The method must answer it exactly once, now or later, by one of the calls
    // below. `params` is an object that exists until the answer.
    void (*call)(void *opaque, struct control_request *request, json_t *params);
};

struct control_service {
    const struct control_method *methods; // the last entry has no name; NULL for none
    const char *const *features;          // listed in the hello; ended by NULL
    void *opaque;
    const struct control_service *more; // list of further methods and features; NULL for none
    // Of the first service: learns of each call before its method does. May be NULL.
    void (*observe)(void *opaque, const char *method, const json_t *params);
    // Handles the methods that aren't in `methods`, like control_method.call. Returns false if it
    // doesn't know the method. May be NULL.
    bool (*dispatch)(void *opaque, const char *method, struct control_request *request,
                     json_t *params);
};

// Starts the server. On success it owns `listen_fd`. `service` must outlive it. The server itself
// has the methods "hello" and "events.subscribe". Returns 0 or -errno with a message.
int control_server_create(struct control_server **server, uv_loop_t *loop, int listen_fd,
                          const struct control_service *service, struct error *err);
// Closes all connections. Unanswered requests are dropped; answering them later is allowed and has
// no effect. The loop must run once more before the server's handles are closed. NULL is allowed.
void control_server_destroy(struct control_server *server);
// Serves a client that connected in another way. `fd` is a connected non-blocking stream socket,
// which belongs to the server on success. The client can call the methods of `service`, within the
// same limits. `gone` is called with the service's `opaque` when the connection no longer uses the
// service. Returns 0, -EBUSY if there are too many clients, or -ENOMEM.
int control_server_adopt(struct control_server *server, int fd,
                         const struct control_service *service, void (*gone)(void *opaque));
// Holds back requests for methods that start with one of `prefixes`, a NULL-terminated list that
// must remain valid. Passing NULL runs those requests in order, unless their clients have left.
void control_server_defer(struct control_server *server, const char *const *prefixes);
// Sends an event to the subscribers. Takes ownership of `data`; NULL means an empty object.
void control_server_event(struct control_server *server, const char *event, json_t *data);
// Calls `done` once: after all queued output was sent, or after a second. That can be before this
// call returns.
void control_server_drain(struct control_server *server, void (*done)(void *opaque), void *opaque);

// Answers a request and frees it. Takes ownership of `result`. NULL, which a failed json_pack()
// returns, is answered with an out-of-memory error.
void control_request_reply(struct control_request *request, json_t *result);
// Frees a request whose client wants no answer. Only for the method's own call, and not for later.
void control_request_drop(struct control_request *request);
// Answers with an error. docs/reference/control.md lists the codes.
void control_request_fail(struct control_request *request, const char *code, const char *format,
                          ...) __attribute__((format(printf, 3, 4)));
// Returns the error's code for clients: "invalid-params", "wrong-state", ..., or "failed".
const char *control_error_code(const struct error *err);
void control_request_fail_error(struct control_request *request, const struct error *err);
// Returns the descriptor that {"fd": N} refers to. The caller then owns it. Returns -EINVAL with a
// message on failure.
int control_request_take_fd(struct control_request *request, const json_t *value,
                            struct error *err);
