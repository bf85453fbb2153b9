#include "base/control/control_client.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/control_server.h"
#include "base/control/descriptor_message.h"
#include "base/control/local_socket.h"
#include "base/json_fields.h"
#include "base/text/name_list.h"
#include "base/tls/tls_stream.h"
#include "base/wait_ready.h"

#define OLDEST_SERVER "ferry 0.4.0"

struct control_client {
    int fd;
    struct tls_stream *stream; // instead of fd
    const char *peer;          // name of the other end for messages
    char *input;
    size_t length, capacity;
    json_t *features; // from the server's hello
    bool is_outdated; // the server is older than the previous release
    json_t *events;   // array of events that arrived during a call
    size_t event_bytes;
    json_int_t last_id;
};

static uint64_t limit_after(int timeout_ms)
{
    return timeout_ms < 0 ? UINT64_MAX
                          : clock_monotonic_ns() + (uint64_t)timeout_ms * NSEC_PER_MSEC;
}

static int receive_more(struct control_client *client, uint64_t limit)
{
    if (client->length == client->capacity) {
        size_t capacity = client->capacity ? client->capacity * 2 : 4096;
        if (capacity > (size_t)4 * CONTROL_LINE_LIMIT)
            return -EMSGSIZE;
        char *grown = realloc(client->input, capacity);
        if (!grown)
            return -ENOMEM;
        client->input = grown;
        client->capacity = capacity;
    }
    if (client->stream) {
        ssize_t n = tls_stream_read(client->stream, client->input + client->length,
                                    client->capacity - client->length, limit);
        client->length += n > 0 ? (size_t)n : 0;
        if (n > 0)
            return 0;
        return n == 0 ? -ECONNRESET : (int)n;
    }
    int r = wait_ready(client->fd, POLLIN, limit);
    if (r)
        return r;
    ssize_t n = recv(client->fd, client->input + client->length, client->capacity - client->length,
                     MSG_DONTWAIT);
    if (n < 0)
        return errno == EAGAIN || errno == EINTR ? 0 : -errno;
    if (n == 0)
        return -ECONNRESET;
    client->length += (size_t)n;
    return 0;
}

// Replaces control characters in a line of JSON, except newlines and tabs. The text may be printed
// on a terminal, and a guest may have taken over the process that sent it. The length of the line
// does not change.
static void make_printable(char *line, size_t length)
{
    for (size_t i = 0; i < length; i++) {
        unsigned char c = (unsigned char)line[i];
        if (c < 0x7f && c != '\\')
            continue;
        unsigned char next = i + 1 < length ? (unsigned char)line[i + 1] : 0;
        unsigned code;
        if (c == 0x7f || (c == 0xc2 && next >= 0x80 && next < 0xa0)) { // DEL, and U+0080 to U+009F
            line[i] = '?';
            if (c == 0xc2)
                line[i + 1] = '?';
        }
        if (c != '\\')
            continue;
        if (next == 'b' || next == 'f' || next == 'r')
            line[i + 1] = 't';
        if (next == 'u' && i + 6 <= length && sscanf(line + i + 2, "%4x", &code) == 1 &&
            (code < ' ' || (code >= 0x7f && code < 0xa0)) && code != '\n' && code != '\t')
            memcpy(line + i + 2, "003f", 4);
        i++; // skips the escaped character
    }
}

// Receives the next line and parses it as an object. *size returns its length.
static int next_message(struct control_client *client, uint64_t limit, json_t **message,
                        size_t *size)
{
    size_t scanned = 0;
    for (;;) {
        char *newline = client->length > scanned
                            ? memchr(client->input + scanned, '\n', client->length - scanned)
                            : NULL;
        if (newline) {
            size_t line = (size_t)(newline - client->input);
            make_printable(client->input, line);
            *size = line;
            *message = json_loadb(client->input, line, 0, NULL);
            client->length -= line + 1;
            memmove(client->input, newline + 1, client->length);
            return json_is_object(*message) ? 0 : -EPROTO;
        }
        scanned = client->length;
        int r = receive_more(client, limit);
        if (r)
            return r;
    }
}

static int control_client_describe(const struct control_client *client, int code, struct error *err)
{
    switch (-code) {
    case ETIMEDOUT:
        return error_set(err, ETIMEDOUT, "%s isn't responding", client->peer);
    case ECONNRESET:
    case EPIPE:
        return client->stream ? error_set(err, ECONNRESET, "%s closed the connection", client->peer)
                              : error_set(err, ECONNRESET, "%s exited unexpectedly", client->peer);
    case EPROTO:
        if (client->stream && tls_stream_fault(client->stream)[0])
            return error_set(err, EPROTO, "%s", tls_stream_fault(client->stream));
        return error_set(err, EPROTO, "invalid control protocol response");
    default:
        return error_set_errno(err, -code, "cannot communicate with %s", client->peer);
    }
}

// `server` is "ferry VERSION", or NULL.
static bool control_server_is_outdated(const char *server)
{
    return server && strncmp(server, "ferry 0.", 8) == 0 && strverscmp(server, OLDEST_SERVER) < 0;
}

// An outdated process would ignore or misread parts of other requests. These methods are enough to
// watch its machine, to keep the machine running, to finish a migration, and to stop the machine.
static bool control_method_suits_outdated(const char *method)
{
    static const char *const methods[] = {
        "hello", // the control proxy passes it on to its caller
        "query",
        "stats",
        "events.subscribe",
        "touch",
        "console.connect",
        "pause",
        "resume",
        "power-button",
        "kill",
        "lease.renew",
        "lease.reinstate",
        "migrate.status",
        "migrate.cancel",
        "migration.decide",
        NULL,
    };
    return name_list_find(methods, method) >= 0;
}

// Only its features tell ferryd from a machine at a local socket.
static bool control_server_is_daemon(const struct control_client *client)
{
    return control_client_has_feature(client, "cluster") ||
           control_client_has_feature(client, "waiting");
}

static int control_client_refuse_outdated(const struct control_client *client, struct error *err)
{
    if (control_server_is_daemon(client))
        return error_set(err, EPROTONOSUPPORT,
                         "the daemon is older than " OLDEST_SERVER
                         ". Upgrade its host to that version first, then restart ferryd");
    return error_set(err, EPROTONOSUPPORT,
                     "the machine was started by an unsupported version (" OLDEST_SERVER
                     " or later is required). Restart it with `ferry restart` first");
}

// Receives the hello and checks its major protocol version.
static int control_client_take_hello(struct control_client *client, uint64_t limit,
                                     struct error *err)
{
    json_auto_t *message = NULL;
    size_t size;
    int r = next_message(client, limit, &message, &size);
    if (r)
        return control_client_describe(client, r, err);
    const json_t *refused = json_object_get(message, "refused");
    const char *why = json_string_value(json_object_get(refused, "message"));
    const char *protocol =
        json_string_value(json_object_get(json_object_get(message, "hello"), "protocol"));
    size_t major = strcspn(CONTROL_PROTOCOL, ".") + 1; // includes the dot
    if (refused)
        r = error_set(err, EACCES, "%s", why ? why : "the request was rejected");
    else if (!protocol)
        r = control_client_describe(client, -EPROTO, err);
    else if (strncmp(protocol, CONTROL_PROTOCOL, major) != 0)
        r = error_set(err, EPROTO,
                      "%s uses control protocol %.20s, but this client uses %s. Use the ferry "
                      "version that it was started with",
                      client->peer, protocol, CONTROL_PROTOCOL);
    const json_t *hello = json_object_get(message, "hello");
    client->features = json_incref(json_object_get(hello, "features"));
    if (!client->stream && control_server_is_daemon(client))
        client->peer = "the daemon";
    client->is_outdated =
        control_server_is_outdated(json_string_value(json_object_get(hello, "server")));
    return r;
}

bool control_client_has_feature(const struct control_client *client, const char *feature)
{
    return json_list_has(client->features, feature);
}

// Receives the hello and returns the client. Closes the client on failure.
static int begin(struct control_client **out, struct control_client *client, int timeout_ms,
                 struct error *err)
{
    client->events = json_array();
    int r = control_client_take_hello(client, limit_after(timeout_ms), err);
    if (r)
        control_client_close(client);
    else
        *out = client;
    return r;
}

int control_client_connect(struct control_client **out, const char *path, int timeout_ms,
                           struct error *err)
{
    int fd = local_socket_connect(path, timeout_ms, err);
    return fd < 0 ? fd : control_client_adopt(out, fd, timeout_ms, err);
}

int control_client_adopt(struct control_client **out, int fd, int timeout_ms, struct error *err)
{
    struct control_client *client = calloc(1, sizeof(*client));
    if (!client) {
        close(fd);
        return error_set(err, ENOMEM, "out of memory");
    }
    client->fd = fd;
    client->peer = "the machine";
    return begin(out, client, timeout_ms, err);
}

int control_client_begin(struct control_client **out, struct tls_stream *stream, int timeout_ms,
                         struct error *err)
{
    struct control_client *client = calloc(1, sizeof(*client));
    if (!client) {
        tls_stream_close(stream);
        return error_set(err, ENOMEM, "out of memory");
    }
    client->fd = -1;
    client->stream = stream;
    client->peer = "ferryd";
    return begin(out, client, timeout_ms, err);
}

void control_client_close(struct control_client *client)
{
    if (!client)
        return;
    cleanup_close(&client->fd);
    tls_stream_close(client->stream);
    free(client->input);
    json_decref(client->features);
    json_decref(client->events);
    free(client);
}

int control_client_descriptor(const struct control_client *client)
{
    return client->fd;
}

int control_client_read(struct control_client *client, void *bytes, size_t length, int timeout_ms)
{
    uint64_t limit = limit_after(timeout_ms);
    char *out = bytes;
    // First what has arrived together with the answer.
    size_t first = client->length < length ? client->length : length;
    memcpy(out, client->input, first);
    client->length -= first;
    memmove(client->input, client->input + first, client->length);
    for (size_t done = first; done < length;) {
        int r = wait_ready(client->fd, POLLIN, limit);
        ssize_t n = r ? 0 : recv(client->fd, out + done, length - done, MSG_DONTWAIT);
        if (r || n == 0)
            return r ? r : -ECONNRESET;
        if (n < 0 && errno != EAGAIN && errno != EINTR)
            return -errno;
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

int control_client_release(struct control_client *client)
{
    int fd = client->fd;
    client->fd = -1;
    control_client_close(client);
    return fd;
}

// Sends the whole text. The descriptors go with its first byte.
static int send_text(struct control_client *client, const char *text, size_t length, const int *fds,
                     unsigned fd_count, uint64_t limit)
{
    if (client->stream)
        return fd_count ? -ENOTSUP : tls_stream_write(client->stream, text, length, limit);
    while (length) {
        int r = wait_ready(client->fd, POLLOUT, limit);
        if (r)
            return r;
        ssize_t n = descriptor_message_send(client->fd, text, length, fds, fd_count, MSG_DONTWAIT);
        if (n < 0 && n != -EAGAIN)
            return (int)n;
        if (n <= 0)
            continue;
        text += n;
        length -= (size_t)n;
        fd_count = 0;
    }
    return 0;
}

// Sends a request. Takes ownership of `params`.
static int control_client_send_request(struct control_client *client, const char *method,
                                       json_t *params, const int *fds, unsigned fd_count,
                                       uint64_t limit)
{
    json_auto_t *message = json_pack("{s:I, s:s, s:o}", "id", ++client->last_id, "method", method,
                                     "params", params ? params : json_object());
    if (message && fd_count)
        json_object_set_new(message, "fds", json_integer(fd_count));
    auto_free char *text = message ? json_dumps(message, JSON_COMPACT) : NULL;
    if (!text)
        return -ENOMEM;
    size_t length = strlen(text);
    text[length] = '\n'; // replaces the terminating zero
    return send_text(client, text, length + 1, fds, fd_count, limit);
}

// Errors keep the code as a constant, because they outlive the client.
const char *control_client_find_code(const char *code)
{
    static const char *const codes[] = {
        "wrong-state", "not-found", "not-allowed",    "not-supported",  "in-use",     "no-memory",
        "changed",     "exists",    "invalid-params", "no-migration",   "compacted",  "busy",
        "quota",       "no-room",   "too-large",      "unknown-method", "no-storage", "unconfirmed",
    };
    for (size_t i = 0; code && i < sizeof(codes) / sizeof(codes[0]); i++)
        if (strcmp(codes[i], code) == 0)
            return codes[i];
    return "failed";
}

static int control_client_take_answer(json_t *message, json_t **result, struct error *err)
{
    const json_t *error = json_object_get(message, "error");
    int r = 0;
    if (error) {
        const char *text = json_string_value(json_object_get(error, "message"));
        r = error_set(err, EREMOTEIO, "%s", text ? text : "the machine rejected the request");
        if (err)
            err->answer =
                control_client_find_code(json_string_value(json_object_get(error, "code")));
    } else if (result) {
        *result = json_incref(json_object_get(message, "result"));
    }
    json_decref(message);
    return r;
}

static int control_client_send_until(struct control_client *client, const char *method,
                                     json_t *params, const int *fds, unsigned fd_count,
                                     uint64_t limit, struct error *err)
{
    if (fd_count > CONTROL_FDS_IN_MESSAGE) {
        json_decref(params);
        return error_set(err, EINVAL, "too many file descriptors in request (maximum: %d)",
                         CONTROL_FDS_IN_MESSAGE);
    }
    if (client->is_outdated && !control_method_suits_outdated(method)) {
        json_decref(params);
        return control_client_refuse_outdated(client, err);
    }
    int r = control_client_send_request(client, method, params, fds, fd_count, limit);
    return r ? control_client_describe(client, r, err) : 0;
}

static int control_client_await_until(struct control_client *client, uint64_t limit,
                                      json_t **result, struct error *err)
{
    int r = 0;
    while (!r) {
        json_t *message = NULL;
        size_t size = 0;
        r = next_message(client, limit, &message, &size);
        if (!r && json_object_get(message, "event")) {
            json_array_append_new(client->events, message);
            client->event_bytes += size;
            // It sends events, and no answer.
            r = client->event_bytes > CONTROL_LINE_LIMIT ? -EMSGSIZE : 0;
        } else if (!r && json_integer_value(json_object_get(message, "id")) == client->last_id) {
            return control_client_take_answer(message, result, err);
        } else {
            json_decref(message); // a late answer to an earlier request that timed out
        }
    }
    return control_client_describe(client, r, err);
}

int control_client_call(struct control_client *client, const char *method, json_t *params,
                        const int *fds, unsigned fd_count, int timeout_ms, json_t **result,
                        struct error *err)
{
    uint64_t limit = limit_after(timeout_ms);
    int r = control_client_send_until(client, method, params, fds, fd_count, limit, err);
    return r ? r : control_client_await_until(client, limit, result, err);
}

int control_client_send(struct control_client *client, const char *method, json_t *params,
                        const int *fds, unsigned fd_count, struct error *err)
{
    return control_client_send_until(client, method, params, fds, fd_count, UINT64_MAX, err);
}

int control_client_await(struct control_client *client, json_t **result, struct error *err)
{
    return control_client_await_until(client, UINT64_MAX, result, err);
}

int control_client_next_event(struct control_client *client, int timeout_ms, json_t **event,
                              struct error *err)
{
    if (json_array_size(client->events)) {
        *event = json_incref(json_array_get(client->events, 0));
        json_array_remove(client->events, 0);
        if (!json_array_size(client->events))
            client->event_bytes = 0;
        return 0;
    }
    uint64_t limit = limit_after(timeout_ms);
    for (;;) {
        json_t *message = NULL;
        size_t size;
        int r = next_message(client, limit, &message, &size);
        if (!r && json_object_get(message, "event")) {
            *event = message;
            return 0;
        }
        json_decref(message);
        if (r)
            return control_client_describe(client, r, err);
    }
}

pid_t control_client_peer_pid(const struct control_client *client)
{
    return client->stream ? 0 : local_socket_peer_pid(client->fd);
}
