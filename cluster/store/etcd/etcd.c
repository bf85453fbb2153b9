#include "cluster/store/etcd/etcd.h"

#include <bsd/sys/queue.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/net/curl_library.h"
#include "base/text/message.h"

enum {
    CONNECT_MS = 2000,
    ANSWER_MAX = 64 << 20, // bytes of an answer, or of one object in a stream
    KEEPALIVE_SECONDS = 5,
    MESSAGE_SIZE = 300,
    ANY_ENDPOINT = ETCD_ENDPOINTS_MAX,
};

// A socket that libcurl waits for.
struct watched {
    uv_poll_t poll;
    struct etcd *etcd;
    curl_socket_t socket;
};

struct etcd_call {
    LIST_ENTRY(etcd_call) link;
    struct etcd *etcd;
    CURL *curl;
    bool sent; // false: it waits for the authentication
    struct curl_slist *headers;
    char *method, *body;
    size_t given;      // how much of the body libcurl has taken
    unsigned endpoint; // the only one that it may use, or ANY_ENDPOINT
    unsigned used;     // the one that it uses now
    unsigned tries;
    uint64_t deadline; // CLOCK_MONOTONIC; 0: none
    bool stream;
    bool authenticated;          // it was refused once, and sent again with a new token
    bool fresh, busy, cancelled; // has new data; done() runs; ends after that
    bool too_long;               // the answer exceeds ANSWER_MAX
    struct byte_writer in;
    char error[CURL_ERROR_SIZE];
    etcd_done *done;
    void *context;
};

struct etcd {
    struct etcd_options options;
    char *texts[5]; // what the options point to
    uv_loop_t *loop;
    uv_timer_t timer;
    CURLM *multi;
    unsigned endpoint;
    char *token; // of the user; NULL: not authenticated
    bool authenticating, closing;
    LIST_HEAD(call_list, etcd_call) calls;
};

uint64_t etcd_number(const json_t *object, const char *name)
{
    const json_t *value = json_object_get(object, name);
    const char *text = json_string_value(value);
    return text ? strtoull(text, NULL, 10) : (uint64_t)json_integer_value(value);
}

// ---- calls ----

// Takes the request back from libcurl, so that it can be sent again.
static void take_back(struct etcd_call *call)
{
    if (call->sent)
        curl_library.curl_multi_remove_handle(call->etcd->multi, call->curl);
    curl_library.curl_slist_free_all(call->headers);
    call->headers = NULL;
    call->sent = false;
    call->given = 0;
    byte_writer_reset(&call->in);
}

static void call_free(struct etcd_call *call)
{
    take_back(call);
    curl_library.curl_easy_cleanup(call->curl);
    LIST_REMOVE(call, link);
    byte_writer_free(&call->in);
    explicit_bzero(call->body, strlen(call->body)); // it may have a password
    free(call->body);
    free(call->method);
    free(call);
}

void etcd_cancel(struct etcd_call *call)
{
    call->cancelled = true; // its own done() may call this
    if (!call->busy)
        call_free(call);
}

static void etcd_finish(struct etcd_call *call, const struct etcd_result *result)
{
    etcd_done *done = call->done;
    void *context = call->context;
    call_free(call);
    done(context, result);
}

static void etcd_report(struct etcd_call *call, const json_t *answer)
{
    const struct etcd_result result = {.outcome = ETCD_DONE, .answer = answer};
    call->done(call->context, &result);
}

// Each object of a stream is one line. Returns false if one can't be understood: the stream must
// end then, because later ones would leave a gap.
static bool take_lines(struct etcd_call *call)
{
    size_t used = 0;
    bool understood = true;
    const uint8_t *end;
    while (!call->cancelled && (end = memchr(call->in.data + used, '\n', call->in.length - used))) {
        size_t length = (size_t)(end - (call->in.data + used));
        json_auto_t *object = json_loadb((const char *)call->in.data + used, length, 0, NULL);
        const json_t *result = json_object_get(object, "result");
        bool last = !object || json_object_get(object, "error"); // etcd_take_end() reports an error
        understood = object != NULL;
        if (result)
            etcd_report(call, result);
        if (last)
            break;
        used += length + 1;
    }
    memmove(call->in.data, call->in.data + used, call->in.length - used);
    call->in.length -= used;
    return understood;
}

// libcurl takes the body from here. It sends a request again automatically if its connection was an
// old one and ends without an answer. etcd may have carried out the first one. A body that libcurl
// can't have twice prevents that.
static size_t give(char *bytes, size_t one, size_t count, void *opaque)
{
    struct etcd_call *call = opaque;
    size_t left = strlen(call->body) - call->given;
    if (count > left)
        count = left;
    memcpy(bytes, call->body + call->given, count);
    call->given += count;
    return count;
}

static size_t etcd_receive(char *bytes, size_t one, size_t count, void *opaque)
{
    struct etcd_call *call = opaque;
    call->too_long = call->in.length + count > ANSWER_MAX;
    if (call->too_long)
        return 0;
    byte_writer_bytes(&call->in, bytes, count);
    if (call->in.failed)
        return 0;
    call->fresh = true;
    return count;
}

// Reports what has arrived in streams. This doesn't happen in etcd_receive(), because libcurl
// allows no new calls from there.
static void take_streams(struct etcd *etcd)
{
    struct etcd_call *call;
    do {
        LIST_FOREACH (call, &etcd->calls, link)
            if (call->stream && call->fresh)
                break;
        if (!call)
            return;
        call->fresh = false;
        call->busy = true;
        bool understood = take_lines(call);
        call->busy = false;
        const struct etcd_result broken = {.outcome = ETCD_UNKNOWN,
                                           .message = "malformed response from etcd"};
        if (call->cancelled)
            call_free(call);
        else if (!understood)
            etcd_finish(call, &broken);
    } while (!etcd->closing); // the list may have changed
}

static void send_call(struct etcd_call *call)
{
    struct etcd *etcd = call->etcd;
    const struct etcd_options *o = &etcd->options;
    char url[ETCD_URL_SIZE + 64], *header;
    call->used = call->endpoint == ANY_ENDPOINT ? etcd->endpoint : call->endpoint;
    const bool is_metrics = strcmp(call->method, ETCD_METRICS) == 0;
    snprintf(url, sizeof(url), "%s/%s%s", o->endpoints[call->used], is_metrics ? "" : "v3/",
             call->method);
    call->headers = curl_library.curl_slist_append(NULL, "Content-Type: application/json");
    call->headers = curl_library.curl_slist_append(call->headers, "Expect:"); // don't wait for it
    if (etcd->token && asprintf(&header, "Authorization: %s", etcd->token) >= 0) {
        call->headers = curl_library.curl_slist_append(call->headers, header);
        free(header);
    }
    uint64_t now = clock_monotonic_ns();
    uint64_t left = call->deadline > now ? (call->deadline - now) / NSEC_PER_MSEC + 1 : 1;
#define SET(option, value) curl_library.curl_easy_setopt(call->curl, CURLOPT_##option, value)
    SET(URL, url);
    SET(PROTOCOLS_STR, "https,http");
    SET(PROXY, "");
    SET(NOSIGNAL, 1L);
    SET(HTTPHEADER, call->headers);
    // With HTTP/2, later requests would wait in a connection that is cut off.
    SET(HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    SET(SSL_ENABLE_ALPN, 0L); // etcd offers only HTTP/2 there, but speaks both
    SET(QUICK_EXIT, 1L);      // never wait for the thread that looks up a name
    SET(POST, (long)!is_metrics);
    SET(POSTFIELDSIZE, (long)strlen(call->body));
    SET(READFUNCTION, give);
    SET(READDATA, call);
    SET(WRITEFUNCTION, etcd_receive);
    SET(WRITEDATA, call);
    SET(ERRORBUFFER, call->error);
    SET(PRIVATE, call);
    SET(CONNECTTIMEOUT_MS, (long)CONNECT_MS);
    if (call->deadline)
        SET(TIMEOUT_MS, (long)left);
    SET(TCP_KEEPALIVE, 1L);
    SET(TCP_KEEPIDLE, (long)KEEPALIVE_SECONDS);
    SET(TCP_KEEPINTVL, (long)KEEPALIVE_SECONDS);
    if (o->ca)
        SET(CAINFO, o->ca);
    if (o->certificate)
        SET(SSLCERT, o->certificate);
    if (o->key)
        SET(SSLKEY, o->key);
#undef SET
    call->tries++;
    call->sent = true;
    curl_library.curl_multi_add_handle(etcd->multi, call->curl);
}

// ---- authentication ----

static void authenticated(void *context, const struct etcd_result *result)
{
    struct etcd *etcd = context;
    struct etcd_call *call, *next;
    struct call_list waiting = LIST_HEAD_INITIALIZER(waiting);
    const char *token = json_string_value(json_object_get(result->answer, "token"));
    etcd->authenticating = false;
    free(etcd->token);
    etcd->token = token ? strdup(token) : NULL;
    const struct etcd_result failure = {
        .outcome = ETCD_REFUSED,
        .code = result->code == ETCD_UNAVAILABLE ? ETCD_UNAVAILABLE : ETCD_UNAUTHENTICATED,
        .message = result->message ? result->message : "etcd returned no authentication token"};
    // The calls are moved to a list of their own, because done() may start or cancel others.
    LIST_FOREACH_SAFE (call, &etcd->calls, link, next) {
        if (call->sent)
            continue;
        LIST_REMOVE(call, link);
        LIST_INSERT_HEAD(&waiting, call, link);
    }
    while ((call = LIST_FIRST(&waiting))) {
        if (etcd->closing) { // by done()
            call_free(call);
            continue;
        }
        if (!etcd->token) {
            etcd_finish(call, &failure);
            continue;
        }
        LIST_REMOVE(call, link);
        LIST_INSERT_HEAD(&etcd->calls, call, link);
        send_call(call);
    }
}

static struct etcd_call *make_call(struct etcd *etcd, unsigned endpoint, const char *method,
                                   json_t *request, uint64_t timeout_ns, etcd_done *done,
                                   void *context)
{
    struct etcd_call *call = calloc(1, sizeof(*call));
    char *body = request ? json_dumps(request, JSON_COMPACT) : NULL;
    char *name = strdup(method);
    CURL *curl = curl_library.curl_easy_init();
    json_decref(request);
    if (!call || !body || !name || !curl || etcd->closing) {
        curl_library.curl_easy_cleanup(curl);
        free(call);
        free(body);
        free(name);
        return NULL;
    }
    call->etcd = etcd;
    call->curl = curl;
    call->endpoint = endpoint;
    call->method = name;
    call->body = body;
    call->deadline = timeout_ns ? clock_monotonic_ns() + timeout_ns : 0;
    call->done = done;
    call->context = context;
    byte_writer_init(&call->in);
    LIST_INSERT_HEAD(&etcd->calls, call, link);
    return call;
}

static void authenticate(struct etcd *etcd)
{
    if (etcd->authenticating)
        return;
    json_t *request = json_pack("{s:s, s:s}", "name", etcd->options.user, "password",
                                etcd->options.password ? etcd->options.password : "");
    struct etcd_call *call = make_call(etcd, ANY_ENDPOINT, "auth/authenticate", request,
                                       CONNECT_MS * NSEC_PER_MSEC, authenticated, etcd);
    etcd->authenticating = call != NULL;
    if (call)
        send_call(call);
}

static void etcd_begin(struct etcd_call *call)
{
    if (call->etcd->options.user && !call->etcd->token)
        authenticate(call->etcd);
    else
        send_call(call);
}

int etcd_call(struct etcd *etcd, const char *method, json_t *request, uint64_t timeout_ns,
              etcd_done *done, void *context)
{
    return etcd_call_at(etcd, ANY_ENDPOINT, method, request, timeout_ns, done, context);
}

int etcd_call_at(struct etcd *etcd, unsigned endpoint, const char *method, json_t *request,
                 uint64_t timeout_ns, etcd_done *done, void *context)
{
    struct etcd_call *call = make_call(etcd, endpoint, method, request, timeout_ns, done, context);
    if (!call)
        return -ENOMEM;
    etcd_begin(call);
    return 0;
}

struct etcd_call *etcd_stream(struct etcd *etcd, const char *method, json_t *request,
                              etcd_done *done, void *context)
{
    struct etcd_call *call = make_call(etcd, ANY_ENDPOINT, method, request, 0, done, context);
    if (!call)
        return NULL;
    call->stream = true;
    etcd_begin(call);
    return call;
}

// ---- results ----

void etcd_leave_endpoint(struct etcd *etcd)
{
    etcd->endpoint = (etcd->endpoint + 1) % etcd->options.endpoint_count;
}

static void take_failure(struct etcd_call *call, CURLcode code)
{
    struct etcd *etcd = call->etcd;
    char message[MESSAGE_SIZE];
    bool unsent = !call->given;
    if (call->used == etcd->endpoint && !call->too_long)
        etcd_leave_endpoint(etcd);
    bool late = call->deadline && clock_monotonic_ns() >= call->deadline;
    if (unsent && !late && call->endpoint == ANY_ENDPOINT &&
        call->tries < etcd->options.endpoint_count) {
        take_back(call);
        send_call(call);
        return;
    }
    if (call->too_long)
        snprintf(call->error, sizeof(call->error), "the response to %s exceeds %d MiB",
                 call->method, ANSWER_MAX >> 20);
    message_format(message, sizeof(message), "the request to %s failed (%s)",
                   etcd->options.endpoints[call->used],
                   call->error[0] ? call->error : curl_library.curl_easy_strerror(code));
    const struct etcd_result result = {.outcome = unsent ? ETCD_REFUSED : ETCD_UNKNOWN,
                                       .code = call->too_long ? ETCD_TOO_LONG : ETCD_UNAVAILABLE,
                                       .message = message};
    etcd_finish(call, &result);
}

// The only place that reads etcd's sentences. gRPC has one code for errors that need different
// treatment, and the errors in the status of a member have no code at all.
int etcd_code_of(int code, const char *text)
{
    enum { ANY = -1 };
    static const struct {
        int code;
        const char *text;
        enum etcd_code meaning;
    } sentences[] = {
        {ANY, "auth store is old", ETCD_UNAUTHENTICATED},
        {ETCD_INVALID, "too ", ETCD_TOO_LARGE},
        {ETCD_EXHAUSTED, "too many requests", ETCD_THROTTLED},
        {0, "NOSPACE", ETCD_NO_SPACE_ALARM},
        {0, "CORRUPT", ETCD_CORRUPT_ALARM},
        {0, "no leader", ETCD_NO_LEADER},
    };
    for (size_t i = 0; text && i < sizeof(sentences) / sizeof(sentences[0]); i++)
        if ((sentences[i].code == ANY || sentences[i].code == code) &&
            strstr(text, sentences[i].text))
            return (int)sentences[i].meaning;
    return code;
}

// Whether etcd reports an error only for requests that had no effect. The change that uses up its
// space is carried out, although etcd reports that there is no space.
static bool is_refusal(int code)
{
    return code == ETCD_INVALID || code == ETCD_TOO_LARGE || code == ETCD_NOT_FOUND ||
           code == ETCD_DENIED || code == ETCD_OUT_OF_RANGE || code == ETCD_UNAUTHENTICATED ||
           code == ETCD_THROTTLED;
}

static void take_error(struct etcd_call *call, long status, const json_t *answer)
{
    struct etcd *etcd = call->etcd;
    const json_t *error = json_object_get(answer, "error"); // an object in streams
    const json_t *from = json_is_object(error) ? error : answer;
    const char *text = json_string_value(json_object_get(from, "message"));
    int code = (int)json_integer_value(json_object_get(from, "code"));
    char message[MESSAGE_SIZE];
    if (!code)
        code = (int)json_integer_value(json_object_get(from, "grpc_code"));
    if (!text)
        text = json_string_value(error);
    code = etcd_code_of(code, text);
    // A token expires, and is outdated when the permissions of any user change.
    bool outdated = code == ETCD_UNAUTHENTICATED;
    if (outdated) {
        free(etcd->token);
        etcd->token = NULL;
    }
    if (outdated && etcd->options.user && !call->authenticated && !call->stream &&
        strcmp(call->method, "auth/authenticate") != 0) {
        call->authenticated = true;
        take_back(call);
        authenticate(etcd);
        return;
    }
    message_format(message, sizeof(message), "%s returned \"%s\" (HTTP %ld)",
                   etcd->options.endpoints[call->used], text ? text : "no reason given", status);
    bool refused = is_refusal(code);
    const struct etcd_result result = {
        .outcome = refused ? ETCD_REFUSED : ETCD_UNKNOWN, .code = code, .message = message};
    // The member may have lost the others.
    if (!refused && code != ETCD_EXHAUSTED && call->used == etcd->endpoint)
        etcd_leave_endpoint(etcd);
    etcd_finish(call, &result);
}

static void etcd_take_end(struct etcd_call *call, CURLcode code)
{
    long status = 0;
    curl_library.curl_easy_getinfo(call->curl, CURLINFO_RESPONSE_CODE, &status);
    if (strcmp(call->method, ETCD_METRICS) == 0) { // a failure is no reason to leave the endpoint
        json_auto_t *text = code == CURLE_OK && status == 200
                                ? json_stringn((const char *)call->in.data, call->in.length)
                                : NULL;
        const struct etcd_result result = {.outcome = text ? ETCD_DONE : ETCD_REFUSED,
                                           .message = "etcd metrics are unavailable",
                                           .answer = text};
        etcd_finish(call, &result);
        return;
    }
    if (code != CURLE_OK) {
        take_failure(call, code);
        return;
    }
    json_auto_t *answer = json_loadb((const char *)call->in.data, call->in.length, 0, NULL);
    if (status == 200 && answer && !call->stream) {
        const struct etcd_result result = {.outcome = ETCD_DONE, .answer = answer};
        etcd_finish(call, &result);
    } else {
        take_error(call, status, answer);
    }
}

static void take_results(struct etcd *etcd)
{
    CURLMsg *message;
    int left;
    take_streams(etcd);
    while (!etcd->closing && (message = curl_library.curl_multi_info_read(etcd->multi, &left))) {
        struct etcd_call *call = NULL;
        if (message->msg != CURLMSG_DONE)
            continue;
        CURLcode code = message->data.result; // the message ends with the handle
        curl_library.curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, &call);
        etcd_take_end(call, code);
    }
}

// ---- libcurl on the loop ----

static void socket_ready(uv_poll_t *poll, int status, int events)
{
    struct watched *watched = poll->data;
    struct etcd *etcd = watched->etcd;
    int running, flags = status < 0 ? CURL_CSELECT_ERR : 0;
    if (events & UV_READABLE)
        flags |= CURL_CSELECT_IN;
    if (events & UV_WRITABLE)
        flags |= CURL_CSELECT_OUT;
    curl_library.curl_multi_socket_action(etcd->multi, watched->socket, flags, &running);
    take_results(etcd);
}

static void watched_closed(uv_handle_t *handle)
{
    free(handle->data);
}

static int socket_changed(CURL *curl, curl_socket_t socket, int what, void *opaque, void *known)
{
    struct etcd *etcd = opaque;
    struct watched *watched = known;
    if (what == CURL_POLL_REMOVE) {
        if (watched)
            uv_close((uv_handle_t *)&watched->poll, watched_closed);
        curl_library.curl_multi_assign(etcd->multi, socket, NULL);
        return 0;
    }
    if (!watched) {
        watched = calloc(1, sizeof(*watched));
        if (!watched)
            return -1;
        watched->etcd = etcd;
        watched->socket = socket;
        if (uv_poll_init_socket(etcd->loop, &watched->poll, socket)) {
            free(watched);
            return -1;
        }
        watched->poll.data = watched;
        curl_library.curl_multi_assign(etcd->multi, socket, watched);
    }
    int events = (what & CURL_POLL_IN ? UV_READABLE : 0) | (what & CURL_POLL_OUT ? UV_WRITABLE : 0);
    return uv_poll_start(&watched->poll, events, socket_ready) ? -1 : 0;
}

static void etcd_timer_fired(uv_timer_t *timer)
{
    struct etcd *etcd = timer->data;
    int running;
    curl_library.curl_multi_socket_action(etcd->multi, CURL_SOCKET_TIMEOUT, 0, &running);
    take_results(etcd);
}

static int timer_changed(CURLM *multi, long ms, void *opaque)
{
    struct etcd *etcd = opaque;
    if (ms < 0)
        uv_timer_stop(&etcd->timer);
    else // never from within this call, which libcurl doesn't allow
        uv_timer_start(&etcd->timer, etcd_timer_fired, (uint64_t)ms, 0);
    return 0;
}

// ---- life ----

static int copy_options(struct etcd *etcd, const struct etcd_options *options)
{
    const char **fields[] = {&etcd->options.user, &etcd->options.password, &etcd->options.ca,
                             &etcd->options.certificate, &etcd->options.key};
    etcd->options = *options;
    for (size_t i = 0; i < sizeof(fields) / sizeof(fields[0]); i++) {
        if (!*fields[i])
            continue;
        etcd->texts[i] = strdup(*fields[i]);
        *fields[i] = etcd->texts[i];
        if (!etcd->texts[i])
            return -ENOMEM;
    }
    return 0;
}

int etcd_open(struct etcd **out, uv_loop_t *loop, const struct etcd_options *options,
              struct error *err)
{
    int r = curl_library_load(err);
    struct etcd *etcd = r ? NULL : calloc(1, sizeof(*etcd));
    if (!etcd)
        return r ? r : error_set(err, ENOMEM, "out of memory");
    LIST_INIT(&etcd->calls);
    etcd->loop = loop;
    if (!random_bytes(&etcd->endpoint, sizeof(etcd->endpoint)))
        etcd->endpoint %= options->endpoint_count;
    else
        etcd->endpoint = 0;
    etcd->multi = curl_library.curl_multi_init();
    r = copy_options(etcd, options);
    if (r || !etcd->multi || uv_timer_init(loop, &etcd->timer)) {
        etcd_free(etcd);
        return error_set(err, ENOMEM, "out of memory");
    }
    etcd->timer.data = etcd;
    curl_library.curl_multi_setopt(etcd->multi, CURLMOPT_SOCKETFUNCTION, socket_changed);
    curl_library.curl_multi_setopt(etcd->multi, CURLMOPT_SOCKETDATA, etcd);
    curl_library.curl_multi_setopt(etcd->multi, CURLMOPT_TIMERFUNCTION, timer_changed);
    curl_library.curl_multi_setopt(etcd->multi, CURLMOPT_TIMERDATA, etcd);
    *out = etcd;
    return 0;
}

void etcd_close(struct etcd *etcd)
{
    struct etcd_call *call, *next;
    if (!etcd || etcd->closing)
        return;
    etcd->closing = true;
    LIST_FOREACH_SAFE (call, &etcd->calls, link, next)
        call_free(call);
    curl_library.curl_multi_cleanup(etcd->multi); // closes the sockets, and their handles
    etcd->multi = NULL;
    uv_close((uv_handle_t *)&etcd->timer, NULL);
}

void etcd_free(struct etcd *etcd)
{
    if (!etcd)
        return;
    if (etcd->multi)
        curl_library.curl_multi_cleanup(etcd->multi);
    for (size_t i = 0; i < sizeof(etcd->texts) / sizeof(etcd->texts[0]); i++)
        free(etcd->texts[i]);
    free(etcd->token);
    free(etcd);
}
