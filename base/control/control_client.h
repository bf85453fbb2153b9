// Client of a control socket, or of ferryd over TLS. The calls block, so only the command line and
// tests use it.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"

struct control_client;
struct tls_stream;

// Connects and receives the hello. Refuses a server with another major protocol version. Returns 0
// or -errno with a message.
int control_client_connect(struct control_client **client, const char *path, int timeout_ms,
                           struct error *err);
// The same over a TLS stream. Takes ownership of the stream, also on failure. Returns -EACCES with
// the server's reason if the server refuses the client.
int control_client_begin(struct control_client **client, struct tls_stream *stream, int timeout_ms,
                         struct error *err);
// The same over a connected stream socket. Takes ownership of the socket, also on failure.
int control_client_adopt(struct control_client **client, int fd, int timeout_ms, struct error *err);
void control_client_close(struct control_client *client);
// Whether the server's hello has this feature (docs/reference/control.md).
bool control_client_has_feature(const struct control_client *client, const char *feature);

// Sends a request and waits for its answer. Stores events that arrive meanwhile. Takes ownership of
// `params` (NULL for none). The descriptors still belong to the caller. *result returns a new
// object; `result` may be NULL. Returns -EREMOTEIO with the server's message and code if the answer
// is an error, -ETIMEDOUT, or -ECONNRESET if the server has closed the connection. A timeout of -1
// means no limit.
int control_client_call(struct control_client *client, const char *method, json_t *params,
                        const int *fds, unsigned fd_count, int timeout_ms, json_t **result,
                        struct error *err);
// The two halves of that call, without a time limit, for a caller that has work to do in between.
int control_client_send(struct control_client *client, const char *method, json_t *params,
                        const int *fds, unsigned fd_count, struct error *err);
int control_client_await(struct control_client *client, json_t **result, struct error *err);
// Returns the next event as a new object. Call events.subscribe first. Returns -ETIMEDOUT or
// -ECONNRESET on failure.
int control_client_next_event(struct control_client *client, int timeout_ms, json_t **event,
                              struct error *err);
// The socket. It is readable when something has arrived, such as an event. -1 over TLS.
int control_client_descriptor(const struct control_client *client);
// Reads `length` bytes that the server sends after an answer, for methods that continue in another
// format. Not over TLS. Returns 0, -ETIMEDOUT or -ECONNRESET.
int control_client_read(struct control_client *client, void *bytes, size_t length, int timeout_ms);
// Returns the socket, which then belongs to the caller, and frees the client.
int control_client_release(struct control_client *client);
// The server's process ID, or 0 if the server is on another host.
pid_t control_client_peer_pid(const struct control_client *client);

// Returns the constant for the code of an error in an answer, or "failed" for unknown ones and
// NULL.
const char *control_client_find_code(const char *code);
