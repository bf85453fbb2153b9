// Answers the front process. The token of a request is checked before its other fields are read.
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/api/front/front_internal.h"
#include "cluster/api/methods.h"
#include "cluster/api/reach.h"

enum { METHOD_NAME_SIZE = 64, SCROLLBACK_BYTES = 64 * 1024, CALL_MS = 15000 };

static int front_request_refuse(struct front_request *request)
{
    return error_set(&request->err, EINVAL, "a request field is too long or malformed");
}

int front_request_check_fields(struct front_request *request)
{
    return request->fields.failed || byte_reader_left(&request->fields)
               ? front_request_refuse(request)
               : 0;
}

static int front_identify(struct front_request *request)
{
    byte_writer_u8(&request->answer, (uint8_t)request->caller.role);
    byte_writer_string(&request->answer, request->caller.name);
    byte_writer_string(&request->answer, request->caller.tenant);
    return 0;
}

// Adds a text to the answer, and frees it. NULL means out of memory.
static int front_answer_text(struct front_request *request, char *text)
{
    if (!text)
        return error_set(&request->err, ENOMEM, "out of memory");
    byte_writer_string(&request->answer, text);
    free(text);
    return 0;
}

static int front_call(struct front_request *request)
{
    char name[METHOD_NAME_SIZE];
    size_t length;
    byte_reader_string(&request->fields, name, sizeof(name));
    const char *text = (const char *)byte_reader_blob(&request->fields, SIZE_MAX, &length);
    if (front_request_check_fields(request))
        return -request->err.code;
    const struct api_method_entry *method = api_find_method(name);
    if (!method || !method->path)
        return error_refuse(&request->err, "unknown-method", ENOSYS,
                            "this method isn't available over HTTP");
    json_auto_t *params = json_loadb(text, length, JSON_REJECT_DUPLICATES, NULL), *result = NULL;
    if (!json_is_object(params))
        return front_request_refuse(request);
    int r = api_run(&request->caller, name, params, &result, &request->err);
    if (r)
        return r;
    // The front process needs these two fields for headers, and so doesn't have to parse the
    // result.
    byte_writer_string(&request->answer, json_field_text(result, "operation"));
    byte_writer_u64(&request->answer, json_field_number(result, "revision"));
    return front_answer_text(request, json_dumps(result, JSON_COMPACT | JSON_SHORT_NUMBERS));
}

static int front_metrics(struct front_request *request)
{
    const uint64_t since_ns = byte_reader_u64(&request->fields);
    if (request->caller.tenant[0])
        return error_set(
            &request->err, EPERM,
            "metrics require cluster-wide access, but this token is limited to tenant '%s'",
            request->caller.tenant);
    return front_answer_text(request, metrics_collect(request->front->options.metrics, since_ns));
}

// ---- consoles and screens ----

// Connects to the machine's console or screen. The returned socket carries the guest's raw bytes,
// no longer the control protocol.
static int front_connect_machine(struct api_call *call)
{
    const char *method = call->method->machine;
    struct control_client *client = NULL;
    int r = reach_control(call, &client);
    if (r)
        return r;
    json_t *params = strcmp(method, "console.connect") == 0
                         ? json_pack("{s:i}", "scrollback", SCROLLBACK_BYTES)
                         : NULL;
    r = control_client_call(client, method, params, NULL, 0, CALL_MS, NULL, &call->err);
    if (r) {
        control_client_close(client);
        return r;
    }
    int fd = control_client_release(client);
    // The output starts when the control proxy gets this byte.
    if (send(fd, "", 1, MSG_NOSIGNAL) == 1)
        return fd;
    r = error_set_errno(&call->err, errno, "cannot attach to the console");
    close(fd);
    return r;
}

static int front_sockets_add(struct front_request *request)
{
    struct front *front = request->front;
    pthread_mutex_lock(&front->lock);
    int fd = front->socket_count < FRONT_SOCKETS_MAX ? fcntl(request->fd, F_DUPFD_CLOEXEC, 0) : -1;
    if (fd >= 0) {
        struct front_socket *added = &front->sockets[front->socket_count++];
        added->fd = fd;
        memcpy(added->token, request->token, TOKEN_SIZE); // the size of all valid tokens
    }
    pthread_mutex_unlock(&front->lock);
    sleeper_wake(&front->supervisor.sleeper);
    return fd < 0 ? error_refuse(&request->err, "busy", EAGAIN, "too many open consoles") : 0;
}

static bool front_socket_stays(const struct front *front, const struct front_socket *one)
{
    struct api_caller caller;
    return poll(&(struct pollfd){.fd = one->fd}, 1, 0) <= 0 &&
           api_token_check(front->options.api, one->token, false, &caller, NULL) == 0;
}

bool front_sockets_check(struct front *front, bool ends_all)
{
    unsigned kept = 0;
    pthread_mutex_lock(&front->lock);
    while (kept < front->socket_count) {
        struct front_socket *one = &front->sockets[kept];
        pthread_mutex_unlock(&front->lock); // checking a token may wait for the store
        const bool stays = !ends_all && front_socket_stays(front, one);
        pthread_mutex_lock(&front->lock);
        if (stays) {
            kept++;
            continue;
        }
        shutdown(one->fd, SHUT_RDWR);
        close(one->fd);
        *one = front->sockets[--front->socket_count];
    }
    pthread_mutex_unlock(&front->lock);
    return kept > 0;
}

static int front_connect(struct front_request *request)
{
    char machine[WEB_PART_SIZE];
    const bool is_screen = byte_reader_u8(&request->fields);
    byte_reader_string(&request->fields, machine, sizeof(machine));
    if (front_request_check_fields(request))
        return -request->err.code;
    int fd =
        api_run_stream(&request->caller, is_screen ? "vm.screen.connect" : "vm.console.connect",
                       machine, front_connect_machine, &request->err);
    if (fd < 0)
        return fd;
    request->fd = fd;
    return front_sockets_add(request);
}

// ---- all requests ----

static front_handler *const handlers[FRONT_REQUEST_KINDS] = {
    [FRONT_CERTIFICATE] = front_key_show,
    [FRONT_SIGN] = front_key_sign,
    [FRONT_IDENTIFY] = front_identify,
    [FRONT_RECOGNIZE] = front_identify,
    [FRONT_CALL] = front_call,
    [FRONT_CONNECT] = front_connect,
    [FRONT_EVENTS_BEGIN] = front_events_begin,
    [FRONT_EVENTS_READ] = front_events_read,
    [FRONT_METRICS] = front_metrics,
};

static int front_request_serve(struct front_request *request, uint8_t kind)
{
    const struct front_options *options = &request->front->options;
    char peer_address[CONNECTION_ADDRESS_TEXT];
    if (!byte_reader_string(&request->fields, request->token, sizeof(request->token)) ||
        !byte_reader_string(&request->fields, peer_address, sizeof(peer_address)) ||
        peer_address[strspn(peer_address, "0123456789abcdef.:[]")] || kind >= FRONT_REQUEST_KINDS)
        return front_request_refuse(request);
    if (options->only_metrics)
        return kind == FRONT_METRICS
                   ? front_metrics(request)
                   : error_set(&request->err, EPERM, "this port only serves metrics");
    if (kind != FRONT_CERTIFICATE && kind != FRONT_SIGN &&
        api_token_check(options->api, request->token, kind != FRONT_RECOGNIZE, &request->caller,
                        &request->err)) {
        if (request->err.code == EPERM)
            request->err.code = EKEYREJECTED;
        return -request->err.code;
    }
    strcpy(request->caller.peer_address, peer_address);
    return handlers[kind](request);
}

// Returns 0, or -errno if the answer can't be sent.
static int front_request_answer(struct front_request *request, uint8_t kind, int channel)
{
    struct byte_writer *answer = &request->answer;
    front_message_begin(answer, kind);
    byte_writer_u32(answer, 0);
    int r = front_request_serve(request, kind);
    if (!r && answer->failed)
        r = error_set(&request->err, ENOMEM, "out of memory");
    if (r) {
        byte_writer_free(answer);
        front_message_begin(answer, kind);
        byte_writer_u32(answer, (uint32_t)(request->err.code ? request->err.code : EIO));
        byte_writer_string(answer, control_error_code(&request->err));
        byte_writer_string(answer, request->err.message);
    }
    r = front_message_send(channel, answer, r ? -1 : request->fd);
    byte_writer_free(answer);
    cleanup_close(&request->fd);
    return r;
}

void front_serve_channel(struct front *front, int channel)
{
    for (int r = 0; !r;) {
        struct front_request request = {.front = front, .fd = -1};
        struct byte_writer buffer;
        byte_writer_init(&buffer);
        const int kind =
            front_message_receive(channel, FRONT_REQUEST_MAX, &buffer, &request.fields, NULL);
        r = kind < 0 ? kind : front_request_answer(&request, (uint8_t)kind, channel);
        byte_writer_free(&buffer);
    }
}
