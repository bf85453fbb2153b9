#include "cluster/api/streams/stream.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/share.h"
#include "cluster/api/methods.h"
#include "cluster/api/streams/stream_process.h"
#include "cluster/images/image_server.h"
#include "cluster/member/subject.h"
#include "cluster/store/net/bridge.h"

enum { LINE_LIMIT = 4096, BEGIN_SECONDS = 10 };

// The stream owns the connection until the bridge takes it over.
struct stream {
    LIST_ENTRY(stream) link;
    struct streams *streams;
    struct connection *connection; // NULL once the bridge has it, or it is closed
    struct bridge *bridge;
    struct tls_subject subject; // from the peer's certificate
    uint64_t begun_ns;
    char line[LINE_LIMIT + 1]; // what has arrived of the first line
    size_t length;
    char machine[UUID_TEXT_SIZE]; // the machine's UUID, once the request is accepted
    // For a stream that was requested on this host: the request, and the descriptor to connect.
    struct control_request *request;
    int fd; // on the serving host: the source's socket, until the bridge owns it
    char *question;
    char host[TLS_NAME_SIZE];
    struct stream_process *process; // or NULL
    bool dialled;
    bool preparing;       // admission or the process's start is in progress
    bool is_allowed;      // api_run_stream() has admitted the stream
    const char *protocol; // the protocol of an outgoing connection
    unsigned users;       // references: the connection or bridge, the process, the admission
};

// ---- create and end ----

static struct stream *stream_create(struct streams *streams)
{
    struct stream *stream = calloc(1, sizeof(*stream));
    if (!stream)
        return NULL;
    stream->streams = streams;
    stream->fd = -1;
    stream->begun_ns = clock_monotonic_ns();
    stream->users = 1;
    LIST_INSERT_HEAD(&streams->all, stream, link);
    streams->count++;
    if (!uv_is_active((uv_handle_t *)streams->timer))
        uv_timer_again(streams->timer);
    return stream;
}

static void stream_release(struct stream *stream)
{
    if (--stream->users)
        return;
    if (stream->fd >= 0)
        close(stream->fd);
    LIST_REMOVE(stream, link);
    stream->streams->count--;
    free(stream->question);
    free(stream);
}

// Answers the request on this host, if that hasn't happened yet.
static void fail_request(struct stream *stream, const char *code, const char *reason)
{
    struct control_request *request = stream->request;
    stream->request = NULL;
    if (request)
        control_request_fail(request, code, "%s", reason);
}

static void stream_end(struct stream *stream, const char *code, const char *reason)
{
    if (stream->bridge) {
        bridge_end(stream->bridge, reason);
        return;
    }
    fail_request(stream, code, reason);
    if (stream->connection)
        connection_close(stream->connection);
    stream->connection = NULL;
    stream_release(stream);
}

static void stream_bridge_closed(void *context, const char *reason)
{
    struct stream *stream = context;
    stream->bridge = NULL;
    stream_process_stop(stream->process);
    stream_release(stream);
}

static void stream_closed(void *owner, struct connection *connection, const char *reason)
{
    struct stream *stream = owner;
    stream->connection = NULL;
    stream_end(stream, "failed", reason);
}

// ---- the host's side ----

void stream_refuse(struct connection *connection, const char *what, const char *code,
                   const char *message)
{
    json_auto_t *line = json_pack("{s:{s:s, s:s}}", what, "code", code, "message", message);
    auto_free char *text = line ? json_dumps(line, JSON_COMPACT) : NULL;
    if (text) {
        connection_send_bytes(connection, text, strlen(text));
        connection_send_bytes(connection, "\n", 1);
    }
    connection_finish(connection);
}

static void api_stream_refuse(struct stream *stream, const char *code, const char *message)
{
    stream_refuse(stream->connection, "error", code, message);
    stream->connection = NULL;
    stream_release(stream);
}

// Returns the entry in the table of methods that decides who may open the stream, and whether it is
// audited; or NULL if the request isn't valid.
static const struct api_method_entry *stream_find_method(const json_t *question)
{
    static const char *const methods[][2] = {
        {"console", "vm.console.connect"},
        {"log", "vm.log"},
        {"previous-log", "vm.log"},
        {"vmm-log", "vm.why"}, // all three reveal details of the host
        {"previous-vmm-log", "vm.why"},
        {"why", "vm.why"},
        {"migration", "arrival.show"},
        {"control", "vm.show"}, // for "control" and "disk", the control proxy checks each request
        {"disk", "vm.show"},
    };
    struct uuid uuid;
    if (uuid_parse(json_field_text(question, "machine"), &uuid))
        return NULL;
    for (size_t i = 0; i < sizeof(methods) / sizeof(methods[0]); i++)
        if (strcmp(json_field_text(question, "what"), methods[i][0]) == 0)
            return api_find_method(methods[i][1]);
    return NULL;
}

// A disk can be exported even if its machine has no runtime directory on this host.
static bool stream_is_for_disk(const json_t *question)
{
    return strcmp(json_field_text(question, "what"), "disk") == 0;
}

static const char gone[] = "machine not found. It may have moved to another host, so try again";
static const char too_many[] = "too many open console and log streams";

// ---- admission ----

struct stream_admission {
    uv_work_t work;
    struct stream *stream;
    struct api_caller caller;
    const char *method;
    char uuid[UUID_TEXT_SIZE];
    char ticket[UUID_TEXT_SIZE]; // the ticket of an inbound migration, or ""
    int receiver;                // a connection to that migration's receiver, or -1
    int result;
    struct error err;
};

// Fails if the machine was found by name instead of by UUID. In older versions, a tenant could use
// another machine's UUID as the name of its own.
static int stream_check_uuid(struct api_call *call)
{
    return strcmp(call->operation.uuid, api_text(call, "name")) == 0
               ? 0
               : error_set(&call->err, ENOENT, "%s", gone);
}

static void stream_admission_work(uv_work_t *work)
{
    struct stream_admission *check = work->data;
    const struct api *api = check->caller.api;
    check->result =
        api_run_stream(&check->caller, check->method, check->uuid, stream_check_uuid, &check->err);
    if (check->result || !check->ticket[0])
        return;
    struct record_client records = api->records;
    records.timeout_ns = BEGIN_SECONDS * NSEC_PER_SEC / 2;
    check->receiver = api_inbound_connect(api, &records, check->uuid, check->ticket);
    check->result = check->receiver < 0 ? -ENOENT : 0;
    record_client_close(&records);
}

static void stream_serve(struct stream *stream);

static void stream_admission_done(uv_work_t *work, int status)
{
    struct stream_admission *check = work->data;
    struct stream *stream = check->stream;
    stream->preparing = false;
    stream->is_allowed = check->result == 0;
    stream->fd = check->receiver;
    if (stream->connection && stream->is_allowed)
        stream_serve(stream);
    else if (stream->connection && check->result == -ENOENT)
        api_stream_refuse(stream, "not-found", gone);
    else if (stream->connection)
        api_stream_refuse(stream, control_error_code(&check->err), check->err.message);
    // The admission has a reference of its own.
    // NOLINTNEXTLINE(clang-analyzer-unix.Malloc)
    stream_release(stream);
    free(check);
}

// Admission needs the store. Callers without a tenant skip it for read-only streams, which
// therefore work while the store has no majority.
static bool stream_needs_admission(const struct stream *stream,
                                   const struct api_method_entry *method)
{
    const struct api_caller caller = api_caller_of(stream->streams->api, &stream->subject);
    return !stream->is_allowed &&
           (caller.tenant[0] || api_method_changes(method) || !api_may_call(&caller, method));
}

// Calls api_run_stream() on another thread, and then stream_serve() again.
static void stream_admit(struct stream *stream, const char *method, const char *uuid,
                         const char *ticket)
{
    struct stream_admission *check = calloc(1, sizeof(*check));
    if (!check) {
        api_stream_refuse(stream, "no-memory", "out of memory");
        return;
    }
    check->work.data = check;
    check->stream = stream;
    check->method = method;
    check->receiver = -1;
    check->caller = api_caller_of(stream->streams->api, &stream->subject);
    snprintf(check->caller.peer_address, sizeof(check->caller.peer_address), "%s",
             connection_peer_address(stream->connection));
    snprintf(check->ticket, sizeof(check->ticket), "%s", ticket ? ticket : "");
    snprintf(check->uuid, sizeof(check->uuid), "%s", uuid);
    if (uv_queue_work(stream->streams->loop, &check->work, stream_admission_work,
                      stream_admission_done)) {
        free(check);
        api_stream_refuse(stream, "failed", "cannot start a thread to handle the request");
        return;
    }
    stream->preparing = true;
    stream->users++;
}

// ---- commands ----

// Connects the caller with the other end of the process or console, which is stream->fd.
static void connect_source(struct stream *stream)
{
    struct connection *connection = stream->connection;
    int fd = stream->fd;
    connection_send_bytes(connection, "{\"ok\":true}\n", 12);
    stream->connection = NULL;
    stream->fd = -1;
    if (bridge_create(&stream->bridge, stream->streams->loop, connection, fd, NULL, 0,
                      stream_bridge_closed, stream)) {
        close(fd);
        connection_close(connection);
        stream_process_stop(stream->process);
        stream_release(stream);
    }
}

static const char not_started[] = "cannot start a process for the stream on this host";

static void stream_process_started(void *context, bool runs)
{
    struct stream *stream = context;
    struct control_request *request = stream->request;
    stream->preparing = false;
    stream->request = NULL;
    if (request && runs)
        control_request_reply(request, json_object());
    else if (request)
        control_request_fail(request, "failed", "%s", not_started);
    else if (!stream->connection) // the caller left meanwhile
        stream_process_stop(stream->process);
    else if (runs)
        connect_source(stream);
    else
        api_stream_refuse(stream, "failed", not_started);
}

static void stream_process_exited(void *context)
{
    struct stream *stream = context;
    stream->process = NULL;
    stream_release(stream);
}

// Starts the process that serves the request. Closes `fd`, which becomes its standard input and
// output.
static int stream_start_process(struct stream *stream, const char *machine, const json_t *question,
                                int fd)
{
    static const struct stream_process_callbacks events = {stream_process_started,
                                                           stream_process_exited};
    const struct tls_subject *subject = &stream->subject;
    struct stream_caller caller = {
        .read_only = subject_is_read_only(subject),
        .is_tenant = subject_tenant(subject)[0],
        .audited = !subject->client && json_is_true(json_object_get(question, "audited")),
        .name = "local user",
    };
    if (stream->connection) {
        snprintf(caller.name, sizeof(caller.name), "%s '%s'", subject->client ? "client" : "host",
                 subject->name);
        snprintf(caller.peer_address, sizeof(caller.peer_address), "%s",
                 connection_peer_address(stream->connection));
    }
    stream->process =
        stream_process_start(stream->streams, machine, question, &caller, fd, &events, stream);
    if (!stream->process)
        return -EAGAIN;
    stream->preparing = true;
    stream->users++;
    return 0;
}

// Opens what the request asks for: the machine's console, or a process, which takes a moment.
static int stream_open_source(struct stream *stream, const char *machine, const json_t *question)
{
    char path[PATH_MAX];
    int pair[2], alive = runtime_dir_is_alive(stream->streams->dir, machine);
    if (alive < 0 && !stream_is_for_disk(question))
        return -ENOENT;
    if (strcmp(json_string_value(json_object_get(question, "what")), "console") == 0) {
        if (alive != 1 ||
            runtime_dir_path(stream->streams->dir, machine, "console.sock", path) != 0)
            return -ESRCH;
        stream->fd = local_socket_connect_now(path); // non-blocking, as the machine may hang
        return stream->fd < 0 ? stream->fd : 0;
    }
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0)
        return -errno;
    stream->fd = pair[0];
    return stream_start_process(stream, machine, question, pair[1]);
}

// Connects another host with the server of this host's images.
static void stream_serve_image(struct stream *stream, const json_t *question)
{
    struct error err = {0};
    stream->fd = image_server_accept(stream->streams->images, &stream->subject, question, &err);
    if (stream->fd < 0)
        api_stream_refuse(stream, control_error_code(&err), err.message);
    else
        connect_source(stream);
}

// Whether the machine may have another stream. Otherwise one machine's consoles could keep others'
// from opening.
static bool has_free_slot(const struct stream *stream, const char *machine)
{
    const struct streams *streams = stream->streams;
    const struct stream *other;
    unsigned own = 0;
    LIST_FOREACH (other, &streams->all, link)
        own += other != stream && strcmp(other->machine, machine) == 0;
    return share_allows(STREAMS_MAX, streams->count - 1, own, 1);
}

// NOLINTBEGIN(clang-analyzer-core.NonNullParamChecker): a valid question has "machine" and "what"
static void stream_begin(struct stream *stream, const char *machine, const char *what,
                         json_t *question)
{
    int r = strcmp(what, "migration") == 0 ? 0 : stream_open_source(stream, machine, question);
    if (r) {
        char text[160];
        snprintf(text, sizeof(text), "%s", r == -ENOENT || r == -ESRCH ? gone : strerror(-r));
        api_stream_refuse(stream, r == -ENOENT ? "not-found" : "failed", text);
        return;
    }
    snprintf(stream->machine, sizeof(stream->machine), "%s", machine);
    log_info("%s '%s' at %s: %s of %s", stream->subject.client ? "client" : "host",
             stream->subject.name, connection_peer_address(stream->connection), what, machine);
    if (!stream->process)
        connect_source(stream);
}

// Handles a complete request line. It is called again after the admission.
static void stream_serve(struct stream *stream)
{
    json_auto_t *question = json_loads(stream->line, 0, NULL);
    const char *machine = json_string_value(json_object_get(question, "machine"));
    const char *what = json_string_value(json_object_get(question, "what"));
    const char *ticket = json_string_value(json_object_get(question, "ticket"));
    const struct api_method_entry *method = stream_find_method(question);
    bool migrates = what && strcmp(what, "migration") == 0;
    if (what && strcmp(what, "image") == 0)
        stream_serve_image(stream, question);
    else if (!method)
        api_stream_refuse(stream, "invalid-request",
                          "invalid request: expected {\"machine\": UUID, \"what\": "
                          "\"console\"|\"log\"|\"vmm-log\"|\"why\"|\"control\"}");
    else if (!has_free_slot(stream, machine))
        api_stream_refuse(stream, "busy", too_many);
    else if (migrates && (!subject_tenant(&stream->subject)[0] || !ticket || !ticket[0]))
        api_stream_refuse(stream, "not-allowed", "migration requires a tenant and a ticket");
    else if (stream_needs_admission(stream, method))
        stream_admit(stream, method->name, machine, migrates ? ticket : NULL);
    else
        stream_begin(stream, machine, what, question);
}
// NOLINTEND(clang-analyzer-core.NonNullParamChecker)

// ---- the caller's side ----

// The other host has agreed: connects the caller with it.
static void connect_caller(struct stream *stream, const char *rest, size_t length)
{
    struct connection *connection = stream->connection;
    struct control_request *request = stream->request;
    int fd = stream->fd;
    stream->request = NULL;
    stream->connection = NULL;
    stream->fd = -1;
    if (bridge_create(&stream->bridge, stream->streams->loop, connection, fd, rest, length,
                      stream_bridge_closed, stream)) {
        close(fd);
        connection_close(connection);
        control_request_fail(request, "no-memory", "out of memory");
        stream_release(stream);
    } else {
        control_request_reply(request, json_object());
    }
}

static void stream_answered(struct stream *stream, const char *rest, size_t length)
{
    json_auto_t *answer = json_loads(stream->line, 0, NULL);
    const json_t *error = json_object_get(answer, "error");
    if (!error)
        error = json_object_get(answer, "refused");
    const char *code = json_string_value(json_object_get(error, "code"));
    const char *message = json_string_value(json_object_get(error, "message"));
    if (json_is_true(json_object_get(answer, "ok")))
        connect_caller(stream, rest, length);
    else
        stream_end(stream, code ? code : "failed",
                   message ? message : "malformed response from the host");
}

static void stream_ready(void *owner, struct connection *connection)
{
    struct stream *stream = owner;
    char text[2 * TLS_NAME_SIZE + 40];
    if (!stream->dialled)
        return;
    connection_subject(connection, &stream->subject);
    if (!connection_speaks(connection, stream->protocol))
        stream_end(stream, "not-supported", "ferryd on that host is too old to support streams");
    else if (stream->subject.client || strcmp(stream->subject.name, stream->host) != 0) {
        snprintf(text, sizeof(text), "address of host '%s' is in use by '%s'", stream->host,
                 stream->subject.name);
        stream_end(stream, "failed", text);
    } else if (strcmp(stream->protocol, PROTOCOL_CONTROL) == 0) {
        connect_caller(stream, NULL, 0);
    } else {
        connection_send_bytes(connection, stream->question, strlen(stream->question));
        connection_send_bytes(connection, "\n", 1);
    }
}

// ---- the first line ----

static const char early[] = "wait for the response before sending more data";

static void stream_came(void *owner, struct connection *connection, const uint8_t *bytes,
                        size_t length)
{
    struct stream *stream = owner;
    const uint8_t *newline = memchr(bytes, '\n', length);
    if (stream->preparing) {
        api_stream_refuse(stream, "invalid-request", early);
        return;
    }
    size_t piece = newline ? (size_t)(newline - bytes) : length;
    if (stream->length + piece > LINE_LIMIT) {
        if (stream->dialled)
            stream_end(stream, "failed", "malformed response from the host");
        else
            api_stream_refuse(stream, "too-large", "request line too long");
        return;
    }
    memcpy(stream->line + stream->length, bytes, piece);
    stream->length += piece;
    stream->line[stream->length] = 0;
    if (!newline)
        return;
    size_t rest = length - piece - 1;
    if (stream->dialled)
        stream_answered(stream, (const char *)newline + 1, rest);
    else if (rest)
        api_stream_refuse(stream, "invalid-request", early);
    else
        stream_serve(stream);
}

static const struct connection_callbacks callbacks = {
    .ready = stream_ready, .closed = stream_closed, .bytes = stream_came};

// ---- interface ----

static unsigned stream_count_of(const struct streams *streams, const struct tls_subject *subject)
{
    const struct stream *stream;
    unsigned count = 0;
    LIST_FOREACH (stream, &streams->all, link)
        count += !stream->dialled && subject_is_same_party(&stream->subject, subject);
    return count;
}

void streams_accept(struct streams *streams, struct connection *connection,
                    const struct tls_subject *subject)
{
    // A host's streams serve all of its users, so only clients are limited.
    if (subject->client && stream_count_of(streams, subject) >= STREAMS_EACH_MAX) {
        stream_refuse(connection, "refused", "busy",
                      "too many open console and log streams for this certificate");
        return;
    }
    unsigned most = subject->client ? STREAMS_MAX : STREAMS_MAX + STREAMS_HOSTS_MAX;
    struct stream *stream = streams->count < most ? stream_create(streams) : NULL;
    if (!stream) {
        log_warning("rejected '%s' at %s: too many open console and log streams", subject->name,
                    connection_peer_address(connection));
        connection_close(connection);
        return;
    }
    stream->connection = connection;
    stream->subject = *subject;
    connection_set_owner(connection, stream, &callbacks);
}

static json_t *make_question(const json_t *params)
{
    static const char *const numbers[] = {"tail", "interval_ns"};
    json_t *question = json_pack(
        "{s:s, s:s, s:b, s:b}", "machine", json_field_text(params, "machine"), "what",
        json_field_text(params, "what"), "follow", json_is_true(json_object_get(params, "follow")),
        "audited", json_is_true(json_object_get(params, "audited")));
    for (int i = 0; i < 2; i++)
        if (json_object_get(params, numbers[i]))
            json_object_set(question, numbers[i], json_object_get(params, numbers[i]));
    return question;
}

// The machine is on this host. The caller's socket becomes the input and output of a process.
static void serve_here(struct stream *stream, const json_t *question)
{
    const char *machine = json_field_text(question, "machine");
    int fd = stream->fd;
    if (!stream_find_method(question) ||
        strcmp(json_field_text(question, "what"), "console") == 0 ||
        strcmp(json_field_text(question, "what"), "migration") == 0) {
        stream_end(stream, "invalid-params",
                   "for a machine on this host, use its console.sock or \"control\"");
        return;
    }
    if (runtime_dir_is_alive(stream->streams->dir, machine) < 0 && !stream_is_for_disk(question)) {
        stream_end(stream, "not-found", gone);
        return;
    }
    stream->fd = -1;
    if (stream_start_process(stream, machine, question, fd))
        stream_end(stream, "failed", not_started);
    else
        stream_release(stream); // the process holds another reference
}

void streams_call(void *opaque, struct control_request *request, json_t *params)
{
    struct streams *streams = opaque;
    struct error err = {0};
    struct stream *stream = streams->count < STREAMS_MAX ? stream_create(streams) : NULL;
    if (!stream) {
        control_request_fail(request, "busy", "%s", too_many);
        return;
    }
    stream->dialled = true;
    stream->request = request;
    snprintf(stream->host, sizeof(stream->host), "%s", json_field_text(params, "host"));
    stream->fd = control_request_take_fd(request, json_object_get(params, "stream"), &err);
    if (stream->fd < 0) {
        stream_end(stream, "invalid-params", err.message);
        return;
    }
    json_auto_t *question = make_question(params);
    if (strcmp(stream->host, streams->host) == 0) {
        serve_here(stream, question);
        return;
    }
    stream->question = question ? json_dumps(question, JSON_COMPACT) : NULL;
    stream->protocol =
        strcmp(json_field_text(params, "what"), "ferryd") == 0 ? PROTOCOL_CONTROL : PROTOCOL_STREAM;
    stream->connection = stream->question
                             ? streams->dial(streams->context, json_field_text(params, "address"),
                                             stream->protocol, &callbacks, stream)
                             : NULL;
    if (!stream->connection)
        stream_end(stream, "not-supported",
                   "cannot connect because the address is unknown or the cluster has no host "
                   "certificates. Run the command on that host");
}

void streams_check(struct streams *streams)
{
    struct stream *stream, *next;
    uint64_t now = clock_monotonic_ns();
    LIST_FOREACH_SAFE (stream, &streams->all, link, next) {
        const char *fault = NULL;
        if (!stream->dialled && (stream->connection || stream->bridge))
            fault = streams->fault(streams->context, &stream->subject);
        if (!fault && stream->connection && now - stream->begun_ns > BEGIN_SECONDS * NSEC_PER_SEC)
            fault =
                stream->dialled ? "the host isn't responding" : "timed out waiting for a request";
        if (fault)
            stream_end(stream, "failed", fault);
    }
}

void streams_stop(struct streams *streams)
{
    struct stream *stream, *next;
    LIST_FOREACH_SAFE (stream, &streams->all, link, next) {
        if (stream->connection || stream->bridge)
            stream_end(stream, "failed", "ferryd is shutting down");
        else
            stream_process_stop(stream->process);
    }
}
