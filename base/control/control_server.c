#include "base/control/control_server.h"

#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/control/control_subscribers.h"
#include "base/control/local_socket.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/message.h"
#include "base/text/utc.h"

enum { RECEIVE_SIZE = 64 * 1024, DRAIN_MS = 1000 };
#define MESSAGE_FORMAT (JSON_COMPACT | JSON_SHORT_NUMBERS)

struct connection {
    struct control_server *server;
    const struct control_service *service; // whose methods the client may call
    void (*gone)(void *opaque);            // called at the end; may be NULL
    struct connection *next;
    uv_poll_t poll;
    int events; // that `poll` waits for
    int fd;
    char *input; // received bytes that are not handled yet
    size_t input_length, input_capacity, input_scanned;
    struct byte_writer output;
    size_t output_sent;
    int fds[CONTROL_FDS_LIMIT];
    unsigned fd_count;
    struct control_request *requests; // requests without an answer
    unsigned request_count;
    bool subscribed;
    bool is_handling;  // its poll callback runs, and sends the answers at its end
    bool input_closed; // the peer closed its writing half
    bool broken;       // close it after the queued output was sent
    bool dead;         // close it now
};

struct control_request {
    struct connection *connection; // NULL after the connection was closed
    struct control_request *next, *next_deferred;
    json_t *message; // owns the parameters
    json_t *id;
    int fds[CONTROL_FDS_LIMIT];
    unsigned fd_count;
};

struct control_server {
    const struct control_service *service;
    uv_loop_t *loop;
    uv_poll_t listener;
    uv_timer_t drain_timer;
    int listen_fd;
    unsigned open_handles;
    struct connection *connections;
    unsigned connection_count;
    void (*drained)(void *opaque);
    void *drained_opaque;
    const char *const *deferred_prefixes; // see control_server_defer()
    struct control_request *deferred;     // oldest first
};

// ---- output ----

// Marks the connection for closing. shutdown() wakes its poll callback, which closes it. So
// connections are closed in one place only, and no caller up the stack holds a freed connection.
static void connection_fail(struct connection *connection)
{
    connection->dead = true;
    shutdown(connection->fd, SHUT_RDWR);
}

static void connection_append(struct connection *connection, const char *bytes, size_t length)
{
    if (connection->dead)
        return;
    if (connection->output_sent) {
        connection->output.length -= connection->output_sent;
        memmove(connection->output.data, connection->output.data + connection->output_sent,
                connection->output.length);
        connection->output_sent = 0;
    }
    if (connection->output.length + length > CONTROL_OUTPUT_LIMIT) {
        log_warning("disconnected a control client that stopped reading");
        connection_fail(connection);
        return;
    }
    byte_writer_bytes(&connection->output, bytes, length);
    if (connection->output.failed)
        connection_fail(connection);
}

static void on_connection(uv_poll_t *poll, int status, int events);

// Waits for the events that the connection can handle now. UV_PRIORITIZED never occurs on such a
// socket, but polling for it reports a hang-up.
static void connection_watch(struct connection *connection)
{
    int events = UV_PRIORITIZED;
    if (connection->output.length > connection->output_sent)
        events |= UV_WRITABLE;
    if (!connection->input_closed && !connection->broken &&
        connection->request_count < CONTROL_REQUESTS_LIMIT)
        events |= UV_READABLE;
    // libuv would take the socket out of its epoll set, and put it in again.
    if (events != connection->events)
        uv_poll_start(&connection->poll, events, on_connection);
    connection->events = events;
}

static void control_connection_send(struct connection *connection)
{
    while (!connection->dead && connection->output_sent < connection->output.length) {
        ssize_t n = TEMP_FAILURE_RETRY(
            send(connection->fd, connection->output.data + connection->output_sent,
                 connection->output.length - connection->output_sent, MSG_NOSIGNAL | MSG_DONTWAIT));
        if (n < 0) {
            connection->dead = errno != EAGAIN;
            return;
        }
        connection->output_sent += (size_t)n;
    }
    connection->output_sent = connection->output.length = 0;
    if (connection->broken ||
        (connection->input_closed && !connection->requests && !connection->subscribed))
        connection->dead = true;
}

static void control_server_connection_free(uv_handle_t *handle)
{
    struct connection *connection = handle->data;
    free(connection->input);
    byte_writer_free(&connection->output);
    free(connection);
}

static void control_connection_close(struct connection *connection)
{
    struct control_server *server = connection->server;
    struct connection **link = &server->connections;
    while (*link != connection)
        link = &(*link)->next;
    *link = connection->next;
    server->connection_count--;
    for (struct control_request *r = connection->requests; r; r = r->next)
        r->connection = NULL;
    for (unsigned i = 0; i < connection->fd_count; i++)
        close(connection->fds[i]);
    if (connection->gone)
        connection->gone(connection->service->opaque);
    uv_poll_stop(&connection->poll);
    close(connection->fd);
    uv_close((uv_handle_t *)&connection->poll, control_server_connection_free);
}

// Sends as much as possible. Then closes the connection if it is marked for closing.
static void connection_settle(struct connection *connection)
{
    control_connection_send(connection);
    if (connection->dead)
        control_connection_close(connection);
    else
        connection_watch(connection);
}

// Returns false if the message is too long for a line.
static bool append_line(struct connection *connection, const json_t *message)
{
    auto_free char *text = message ? json_dumps(message, MESSAGE_FORMAT) : NULL;
    size_t length = text ? strlen(text) : 0;
    if (!text) {
        connection_fail(connection);
    } else if (length <= CONTROL_LINE_LIMIT) {
        text[length] = '\n'; // replaces the terminating zero
        connection_append(connection, text, length + 1);
    }
    return length <= CONTROL_LINE_LIMIT;
}

// ---- answers ----

void control_request_drop(struct control_request *request)
{
    struct connection *connection = request->connection;
    if (connection) {
        struct control_request **link = &connection->requests;
        while (*link != request)
            link = &(*link)->next;
        *link = request->next;
        connection->request_count--;
    }
    for (unsigned i = 0; i < request->fd_count; i++) {
        cleanup_close(&request->fds[i]);
    }
    json_decref(request->message);
    json_decref(request->id);
    free(request);
}

// Sends the answer and frees the request. Takes ownership of `answer`.
static void request_send_response(struct control_request *request, const char *key, json_t *answer)
{
    struct connection *connection = request->connection;
    if (connection) {
        json_t *message = json_pack("{s:O, s:o}", "id", request->id, key, answer);
        if (!append_line(connection, message)) {
            json_decref(message);
            message =
                json_pack("{s:O, s:{s:s, s:s}}", "id", request->id, "error", "code", "too-large",
                          "message", "the response exceeds the maximum line length");
            append_line(connection, message);
        }
        json_decref(message);
    } else {
        json_decref(answer);
    }
    control_request_drop(request);
    if (connection && !connection->is_handling)
        connection_watch(connection); // continues with waiting requests
}

void control_request_reply(struct control_request *request, json_t *result)
{
    if (result)
        request_send_response(request, "result", result);
    else
        control_request_fail(request, "no-memory", "out of memory");
}

void control_request_fail(struct control_request *request, const char *code, const char *format,
                          ...)
{
    char message[sizeof(((struct error *)0)->message)];
    va_list args;
    va_start(args, format);
    message_vformat(message, sizeof(message), format, args);
    va_end(args);
    // A message can contain a client's string that was cut in the middle of a character. Then it is
    // not valid UTF-8.
    json_t *text = json_string(message);
    if (!text)
        text = json_string("(the message is not valid UTF-8)");
    request_send_response(request, "error", json_pack("{s:s, s:o}", "code", code, "message", text));
}

const char *control_error_code(const struct error *err)
{
    static const struct {
        int number;
        const char *code;
    } codes[] = {
        {EINVAL, "invalid-params"}, {ERANGE, "invalid-params"}, {EFAULT, "invalid-params"},
        {EBUSY, "wrong-state"},     {ENOTSUP, "not-supported"}, {ENOMEM, "no-memory"},
        {EPERM, "not-allowed"},     {EAGAIN, "in-use"},         {EDQUOT, "quota"},
        {EMLINK, "not-allowed"},
    };
    for (size_t i = 0; i < sizeof(codes) / sizeof(codes[0]) && !err->answer; i++)
        if (codes[i].number == err->code)
            return codes[i].code;
    return err->answer ? err->answer : "failed";
}

void control_request_fail_error(struct control_request *request, const struct error *err)
{
    control_request_fail(request, control_error_code(err), "%s", err->message);
}

int control_request_take_fd(struct control_request *request, const json_t *value, struct error *err)
{
    const json_t *index = json_object_get(value, "fd");
    json_int_t i = json_integer_value(index);
    if (!json_is_integer(index) || json_object_size(value) != 1)
        return error_set(err, EINVAL, "invalid file descriptor: expected {\"fd\": NUMBER}");
    if (i < 0 || i >= request->fd_count || request->fds[i] < 0)
        return error_set(
            err, EINVAL,
            "file descriptor %lld wasn't sent with the request (\"fds\" is %u) or is used twice",
            (long long)i, request->fd_count);
    int fd = request->fds[i];
    request->fds[i] = -1;
    return fd;
}

// ---- requests ----

static json_t *hello_message(const struct control_service *service)
{
    json_t *features = json_array();
    for (const struct control_service *s = service; s; s = s->more)
        for (const char *const *f = s->features; *f; f++)
            json_array_append_new(features, json_string(*f));
    return json_pack("{s:s, s:s, s:o}", "protocol", CONTROL_PROTOCOL, "server",
                     "ferry " FERRY_VERSION, "features", features);
}

// Returns whether the request has to wait, in which case it's now in the queue.
static bool request_defer(struct control_request *request, const char *method)
{
    struct control_server *server = request->connection->server;
    const char *const *prefix = server->deferred_prefixes;
    while (prefix && *prefix && strncmp(method, *prefix, strlen(*prefix)) != 0)
        prefix++;
    if (!prefix || !*prefix)
        return false;
    struct control_request **end = &server->deferred;
    while (*end)
        end = &(*end)->next_deferred;
    *end = request;
    return true;
}

static void request_dispatch(struct control_request *request, const char *method, json_t *params)
{
    struct connection *connection = request->connection;
    if (request_defer(request, method))
        return;
    if (strcmp(method, "hello") == 0) {
        control_request_reply(request, hello_message(connection->service));
        return;
    }
    if (strcmp(method, "events.subscribe") == 0) {
        connection->subscribed = true;
        control_request_reply(request, json_object());
        return;
    }
    if (connection->service->observe)
        connection->service->observe(connection->service->opaque, method, params);
    for (const struct control_service *s = connection->service; s; s = s->more) {
        for (const struct control_method *m = s->methods; m && m->name; m++) {
            if (strcmp(m->name, method) == 0) {
                m->call(s->opaque, request, params);
                return;
            }
        }
        if (s->dispatch && s->dispatch(s->opaque, method, request, params))
            return;
    }
    control_request_fail(request, "unknown-method", "unknown method '%.100s'", method);
}

void control_server_defer(struct control_server *server, const char *const *prefixes)
{
    server->deferred_prefixes = prefixes;
    while (server->deferred && !server->deferred_prefixes) { // a method may defer the others again
        struct control_request *request = server->deferred;
        server->deferred = request->next_deferred;
        if (request->connection)
            request_dispatch(request,
                             json_string_value(json_object_get(request->message, "method")),
                             json_object_get(request->message, "params"));
        else
            control_request_drop(request);
    }
}

// Passes the descriptors that the message announces to the request. Returns 0 or -errno with a
// message.
static int request_claim_fds(struct control_request *request, const json_t *message,
                             struct error *err)
{
    struct connection *connection = request->connection;
    const json_t *announced = json_object_get(message, "fds");
    json_int_t count = json_integer_value(announced);
    if (announced && (!json_is_integer(announced) || count < 0))
        return error_set(err, EINVAL, "\"fds\" must be the number of file descriptors");
    if (count > connection->fd_count)
        return error_set(err, EINVAL, "expected %lld file descriptors with the request, got %u",
                         (long long)count, connection->fd_count);
    memcpy(request->fds, connection->fds, (size_t)count * sizeof(int));
    request->fd_count = (unsigned)count;
    connection->fd_count -= (unsigned)count;
    memmove(connection->fds, connection->fds + count, connection->fd_count * sizeof(int));
    return 0;
}

// Handles one request. Takes ownership of `message`.
static void message_handle(struct connection *connection, json_t *message)
{
    struct control_request *request = calloc(1, sizeof(*request));
    json_t *id = json_object_get(message, "id");
    if (!request) {
        json_decref(message);
        connection_fail(connection);
        return;
    }
    bool id_valid = !id || json_is_integer(id) || json_is_string(id) || json_is_null(id);
    request->id = id && id_valid ? json_incref(id) : json_null();
    request->message = message;
    request->connection = connection;
    request->next = connection->requests;
    connection->requests = request;
    connection->request_count++;

    struct error err = {0};
    const char *method = json_string_value(json_object_get(message, "method"));
    json_t *params = json_object_get(message, "params");
    if (!params && json_is_object(message)) {
        params = json_object();
        json_object_set_new(message, "params", params);
    }
    if (!json_is_object(message) || !id_valid || !method || !json_is_object(params))
        control_request_fail(request, "invalid-request",
                             "invalid request: expected an object with \"method\" (string), \"id\" "
                             "(number or string), \"params\" (object), \"fds\" (number)");
    else if (request_claim_fds(request, message, &err) != 0) {
        // It is no longer known to which request the queued descriptors belong.
        connection->broken = true;
        control_request_fail(request, "invalid-request", "%s", err.message);
    } else
        request_dispatch(request, method, params);
}

static void fail_line(struct connection *connection, const char *code, const char *text)
{
    json_auto_t *message =
        json_pack("{s:n, s:{s:s, s:s}}", "id", "error", "code", code, "message", text);
    append_line(connection, message);
}

static void line_handle(struct connection *connection, const char *line, size_t length)
{
    if (length && line[length - 1] == '\r')
        length--;
    if (!length)
        return;
    json_error_t why;
    json_t *message = json_loadb(line, length, JSON_REJECT_DUPLICATES | JSON_DECODE_ANY, &why);
    if (message) {
        message_handle(connection, message);
        return;
    }
    char text[sizeof(why.text) + 40];
    snprintf(text, sizeof(text), "invalid JSON: %s", why.text);
    json_auto_t *valid = json_string(text);
    fail_line(connection, "parse-error", valid ? text : "invalid JSON");
    // An unreadable line may have had descriptors. The next request would get them.
    if (connection->fd_count)
        connection->broken = true;
}

static void fail_long_line(struct connection *connection)
{
    fail_line(connection, "too-large", "line too long (maximum: 1 MiB)");
    connection->broken = true;
}

// Handles the complete lines in the buffer, until the client has too many open requests.
static void connection_lines(struct connection *connection)
{
    size_t start = 0;
    while (!connection->dead && !connection->broken &&
           connection->request_count < CONTROL_REQUESTS_LIMIT) {
        size_t from = connection->input_scanned;
        char *newline = memchr(connection->input + from, '\n', connection->input_length - from);
        if (!newline) {
            connection->input_scanned = connection->input_length;
            break;
        }
        size_t end = (size_t)(newline - connection->input);
        connection->input_scanned = end + 1;
        if (end - start <= CONTROL_LINE_LIMIT)
            line_handle(connection, connection->input + start, end - start);
        else
            fail_long_line(connection);
        start = end + 1;
    }
    connection->input_length -= start;
    connection->input_scanned -= start;
    if (start)
        memmove(connection->input, connection->input + start, connection->input_length);
    if (connection->input_scanned > CONTROL_LINE_LIMIT && !connection->broken)
        fail_long_line(connection);
}

// ---- input ----

static void take_fds(struct connection *connection, struct msghdr *message)
{
    for (struct cmsghdr *c = CMSG_FIRSTHDR(message); c; c = CMSG_NXTHDR(message, c)) {
        if (c->cmsg_level != SOL_SOCKET || c->cmsg_type != SCM_RIGHTS)
            continue;
        size_t count = (c->cmsg_len - CMSG_LEN(0)) / sizeof(int);
        for (size_t i = 0; i < count; i++) {
            int fd;
            memcpy(&fd, CMSG_DATA(c) + i * sizeof(int), sizeof(int));
            if (connection->fd_count < CONTROL_FDS_LIMIT) {
                connection->fds[connection->fd_count++] = fd;
            } else {
                close(fd);
                connection->dead = true;
            }
        }
    }
    if (message->msg_flags & MSG_CTRUNC) // some descriptors were lost
        connection->dead = true;
}

static void connection_receive(struct connection *connection)
{
    if (connection->input_capacity - connection->input_length < RECEIVE_SIZE) {
        size_t capacity = connection->input_length + (size_t)2 * RECEIVE_SIZE;
        char *grown = realloc(connection->input, capacity);
        if (!grown) {
            connection->dead = true;
            return;
        }
        connection->input = grown;
        connection->input_capacity = capacity;
    }
    union {
        struct cmsghdr header; // for alignment
        char space[CMSG_SPACE(CONTROL_FDS_IN_MESSAGE * sizeof(int))];
    } control;
    struct iovec part = {connection->input + connection->input_length, RECEIVE_SIZE};
    struct msghdr message = {
        .msg_iov = &part,
        .msg_iovlen = 1,
        .msg_control = &control,
        .msg_controllen = sizeof(control),
    };
    ssize_t n = recvmsg(connection->fd, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    if (n < 0) {
        connection->dead = errno != EAGAIN && errno != EINTR;
        return;
    }
    take_fds(connection, &message);
    connection->input_length += (size_t)n;
    connection->input_closed = n == 0;
}

static void control_server_drain_check(struct control_server *server);

static void on_connection(uv_poll_t *poll, int status, int events)
{
    struct connection *connection = poll->data;
    struct control_server *server = connection->server;
    if (status < 0 || events & UV_PRIORITIZED)
        connection->dead = true;
    if (!connection->dead && events & UV_READABLE)
        connection_receive(connection);
    connection->is_handling = true;
    if (!connection->dead && connection->input_length)
        connection_lines(connection);
    connection->is_handling = false;
    connection_settle(connection);
    control_server_drain_check(server);
}

// Adds a connection. On success the server owns the descriptor.
int control_server_adopt(struct control_server *server, int fd,
                         const struct control_service *service, void (*gone)(void *opaque))
{
    struct connection *connection = NULL;
    if (server->connection_count < CONTROL_CLIENTS_LIMIT)
        connection = calloc(1, sizeof(*connection));
    if (!connection || uv_poll_init(server->loop, &connection->poll, fd) != 0) {
        log_warning("rejected a control client: %s",
                    connection ? "out of memory" : "too many connections");
        bool full = !connection;
        free(connection);
        return full ? -EBUSY : -ENOMEM;
    }
    connection->server = server;
    connection->service = service;
    connection->gone = gone;
    connection->fd = fd;
    connection->poll.data = connection;
    connection->next = server->connections;
    server->connections = connection;
    server->connection_count++;
    json_auto_t *message = json_pack("{s:o}", "hello", hello_message(service));
    append_line(connection, message);
    connection_settle(connection);
    return 0;
}

static void control_server_on_listener(uv_poll_t *poll, int status, int events)
{
    struct control_server *server = poll->data;
    int fd;
    while ((fd = local_socket_accept(server->listen_fd)) >= 0)
        if (control_server_adopt(server, fd, server->service, NULL) != 0)
            close(fd);
}

// ---- events ----

static json_t *time_now(void)
{
    char text[40];
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    size_t used = utc_format((uint64_t)now.tv_sec, "%Y-%m-%dT%H:%M:%S", text, sizeof(text));
    snprintf(text + used, sizeof(text) - used, ".%06ldZ", now.tv_nsec / 1000);
    return json_string(text);
}

bool control_server_has_subscribers(const struct control_server *server)
{
    for (const struct connection *c = server->connections; c; c = c->next) {
        struct pollfd peer = {.fd = c->fd}; // `dead` is only set when a write fails
        if (c->subscribed && !c->dead && !(poll(&peer, 1, 0) == 1 && (peer.revents & POLLHUP)))
            return true;
    }
    return false;
}

void control_server_event(struct control_server *server, const char *event, json_t *data)
{
    json_auto_t *message = json_pack("{s:s, s:o, s:o}", "event", event, "time", time_now(), "data",
                                     data ? data : json_object());
    for (struct connection *c = server->connections; message && c; c = c->next) {
        if (!c->subscribed || c->dead)
            continue;
        append_line(c, message);
        connection_watch(c);
    }
}

// ---- creation and end ----

static void control_server_drain_check(struct control_server *server)
{
    if (!server->drained)
        return;
    for (struct connection *c = server->connections; c; c = c->next) {
        if (!c->dead && c->output.length > c->output_sent &&
            uv_is_active((uv_handle_t *)&server->drain_timer))
            return;
    }
    void (*done)(void *) = server->drained;
    server->drained = NULL;
    uv_timer_stop(&server->drain_timer);
    done(server->drained_opaque);
}

static void control_server_on_drain_timer(uv_timer_t *timer)
{
    control_server_drain_check(
        timer->data); // the timer has expired, so this no longer waits for clients
}

void control_server_drain(struct control_server *server, void (*done)(void *opaque), void *opaque)
{
    server->drained = done;
    server->drained_opaque = opaque;
    uv_timer_start(&server->drain_timer, control_server_on_drain_timer, DRAIN_MS, 0);
    control_server_drain_check(server);
}

static void control_server_on_closed(uv_handle_t *handle)
{
    struct control_server *server = handle->data;
    if (--server->open_handles == 0)
        free(server);
}

int control_server_create(struct control_server **out, uv_loop_t *loop, int listen_fd,
                          const struct control_service *service, struct error *err)
{
    struct control_server *server = calloc(1, sizeof(*server));
    if (!server)
        return error_set(err, ENOMEM, "control socket: out of memory");
    server->loop = loop;
    server->service = service;
    server->listen_fd = listen_fd;
    int r = uv_poll_init(loop, &server->listener, listen_fd);
    if (r) {
        free(server);
        return error_set_errno(err, -r, "cannot set up the control socket");
    }
    uv_timer_init(loop, &server->drain_timer);
    server->open_handles = 2;
    server->listener.data = server->drain_timer.data = server;
    uv_poll_start(&server->listener, UV_READABLE, control_server_on_listener);
    *out = server;
    return 0;
}

void control_server_destroy(struct control_server *server)
{
    if (!server)
        return;
    while (server->connections)
        control_connection_close(server->connections);
    control_server_defer(server, NULL); // frees the waiting requests
    uv_poll_stop(&server->listener);
    close(server->listen_fd);
    uv_close((uv_handle_t *)&server->listener, control_server_on_closed);
    uv_close((uv_handle_t *)&server->drain_timer, control_server_on_closed);
}
