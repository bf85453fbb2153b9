// From HTTP requests to the methods of the API and back. The routes are in the table of methods
// (cluster/api/methods.h) and in that of the streams (web_stream.h), except for those of this
// server itself.
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "cluster/api/methods.h"
#include "cluster/api/metrics/metrics.h"
#include "cluster/api/tokens.h"
#include "cluster/api/web/web_internal.h"

#define SESSION_PATH "/v1/session"

bool web_path_is_api(const char *path)
{
    return strncmp(path, "/v1/", 4) == 0 || strcmp(path, "/metrics") == 0 ||
           strcmp(path, "/openapi.json") == 0;
}

void web_path_join_name(char *path)
{
    static const char machines[] = "/v1/machines/";
    char allowed[API_ALLOWED_SIZE];
    const char *part;
    size_t length = strlen(machines);
    char *slash = strncmp(path, machines, length) == 0 ? strchr(path + length, '/') : NULL;
    if (!slash)
        return;
    for (const struct web_stream_route *one = web_stream_routes; one->path; one++)
        if (api_match_path(one->path, path, &part, &length))
            return;
    api_find_route("", path, NULL, allowed);
    if (!*allowed)
        *slash = WEB_INNER_SLASH;
}

// An answer to HEAD is one to GET without its body, which libmicrohttpd leaves out.
static bool is_reading(const struct web_request *request)
{
    return strcmp(request->verb, "GET") == 0 || strcmp(request->verb, "HEAD") == 0;
}

// ---- methods ----

struct query {
    const struct api_method_entry *method;
    json_t *params;
    struct error *err;
};

static enum MHD_Result add_parameter(void *opaque, enum MHD_ValueKind kind, const char *name,
                                     const char *value)
{
    struct query *query = opaque;
    bool good =
        api_add_text(query->method, name, value ? value : "", query->params, query->err) == 0;
    return good ? MHD_YES : MHD_NO;
}

static int add_header(const struct web_request *request, struct query *query, const char *header,
                      const char *name)
{
    const char *text = web_request_header(request, header);
    uint64_t revision;
    char digits[24];
    if (!text)
        return 0;
    if (strcmp(name, "revision") == 0) {
        if (!web_parse_revision(text, &revision))
            return error_set(query->err, EINVAL,
                             "If-Match must be an ETag from a previous response");
        snprintf(digits, sizeof(digits), "%" PRIu64, revision);
        text = digits;
    }
    return api_add_text(query->method, name, text, query->params, query->err);
}

// Programs on Windows start a file with a byte order mark, which parsers may ignore (RFC
// 8259, 8.1).
static json_t *routes_parse_body(const struct web_request *request, json_error_t *fault)
{
    static const char mark[] = "\xef\xbb\xbf";
    if (!request->length)
        return json_object();
    const size_t skip = strncmp(request->body, mark, strlen(mark)) == 0 ? strlen(mark) : 0;
    return json_loadb(request->body + skip, request->length - skip, JSON_REJECT_DUPLICATES, fault);
}

// Parameters are in the body, the path, the query and two headers. Path parameters take precedence.
static json_t *take_params(struct web_request *request, const struct api_method_entry *method,
                           json_t *in_path, struct error *err)
{
    json_error_t fault = {.text = "out of memory"};
    json_t *params = routes_parse_body(request, &fault);
    if (!params) {
        error_set(err, EINVAL, "invalid JSON in the request body: line %d: %s", fault.line,
                  fault.text);
        return NULL;
    }
    if (!json_is_object(params)) {
        error_set(err, EINVAL, "the request body must be a JSON object");
        return params;
    }
    struct query query = {.method = method, .params = params, .err = err};
    MHD_get_connection_values(request->connection, MHD_GET_ARGUMENT_KIND, add_parameter, &query);
    if (!err->code && !add_header(request, &query, "If-Match", "revision"))
        add_header(request, &query, "Idempotency-Key", "request");
    json_object_update(params, in_path);
    return params;
}

// Adds an ETag for this state of a machine, which a change can pass in "If-Match".
static void add_tag(struct web_request *request, uint64_t revision)
{
    char tag[40];
    if (!revision || !request->response)
        return;
    snprintf(tag, sizeof(tag), "\"%" PRIu64 "\"", revision);
    MHD_add_response_header(request->response, "ETag", tag);
}

static void answer_result(struct web_request *request, struct backend_call *call)
{
    char location[RECORD_NAME_SIZE + 20] = "";
    char operation[RECORD_NAME_SIZE];
    byte_reader_string(&call->answer, operation, sizeof(operation));
    const uint64_t revision = byte_reader_u64(&call->answer);
    if (*operation)
        snprintf(location, sizeof(location), "/v1/operations/%s", operation);
    web_answer_text(request, *location ? MHD_HTTP_ACCEPTED : MHD_HTTP_OK, "application/json",
                    backend_call_text(call));
    if (*location && request->response)
        MHD_add_response_header(request->response, "Location", location);
    if (is_reading(request))
        add_tag(request, revision);
}

static void run_method(struct web_request *request, const struct api_method_entry *method,
                       json_t *in_path)
{
    struct error err = {0};
    json_auto_t *params = take_params(request, method, in_path, &err);
    auto_free char *text = err.code ? NULL : json_dumps(params, JSON_COMPACT);
    auto_backend_call call = web_request_call(request, FRONT_CALL);
    byte_writer_string(&call.request, method->name);
    byte_writer_string(&call.request, text ? text : "");
    if (err.code || backend_call_run(&request->web->backend, &call, &err))
        web_answer_error(request, &err);
    else
        answer_result(request, &call);
}

// Names of machines may have a "/".
static void restore_slashes(json_t *in_path)
{
    const char *name;
    json_t *value;
    char text[RECORD_NAME_SIZE + 1];
    json_object_foreach (in_path, name, value) {
        snprintf(text, sizeof(text), "%s", json_string_value(value));
        web_restore_slashes(text);
        json_string_set(value, text);
    }
}

// If there is no such method, answers with an error and returns NULL.
static const struct api_method_entry *find_method(struct web_request *request, json_t *in_path)
{
    char allowed[API_ALLOWED_SIZE];
    const struct api_method_entry *method = api_find_route(
        is_reading(request) ? "GET" : request->verb, request->path, in_path, allowed);
    restore_slashes(in_path);
    if (method)
        return method;
    web_restore_slashes(request->path);
    if (!*allowed) {
        web_answer_problem(request, MHD_HTTP_NOT_FOUND, "not-found",
                           "'%s' not found. See /openapi.json for the available endpoints",
                           request->path);
    } else {
        web_answer_problem(request, MHD_HTTP_METHOD_NOT_ALLOWED, "unknown-method",
                           "'%s' doesn't support %s (allowed: %s)", request->path, request->verb,
                           allowed);
        if (request->response)
            MHD_add_response_header(request->response, "Allow", allowed);
    }
    return NULL;
}

static void serve_method(struct web_request *request)
{
    json_auto_t *in_path = json_object();
    const struct api_method_entry *method = find_method(request, in_path);
    if (method && web_take_turn(request, method->slow))
        run_method(request, method, in_path);
}

static bool is_at(const struct web_stream_route *route, struct web_request *request)
{
    const char *part;
    size_t length;
    if (strcmp(request->verb, "GET") != 0 ||
        !api_match_path(route->path, request->path, &part, &length) || length >= WEB_PART_SIZE)
        return false;
    snprintf(request->part, WEB_PART_SIZE, "%.*s", (int)length, part);
    web_restore_slashes(request->part);
    return true;
}

static bool find_stream(struct web_request *request)
{
    for (const struct web_stream_route *one = web_stream_routes; one->path; one++) {
        if (!is_at(one, request))
            continue;
        // Pages of other origins can open WebSockets, which CORS doesn't cover.
        if (one->is_socket && web_is_from_elsewhere(request))
            web_answer_problem(request, MHD_HTTP_FORBIDDEN, "not-allowed",
                               "cross-origin requests are not allowed for this stream");
        else if (web_take_turn(request, one->is_socket))
            web_stream_open(request, one);
        return true;
    }
    return false;
}

// ---- the server's own routes ----

// Adds a route to the description of the methods.
static void routes_describe(json_t *document, const char *path, const char *verb, const char *type,
                            const char *summary)
{
    json_t *paths = json_object_get(document, "paths"), *location = json_object_get(paths, path);
    json_t *route = json_pack("{s:s, s:{s:{s:s, s:{s:{}}}, s:{s:s}}}", "summary", summary,
                              "responses", "200", "description", "done", "content", type, "default",
                              "$ref", "#/components/responses/Problem");
    if (strstr(path, "{name}"))
        json_object_set_new(route, "parameters",
                            json_pack("[{s:s, s:s, s:b, s:{s:s}}]", "name", "name", "in", "path",
                                      "required", 1, "schema", "type", "string"));
    if (!location) {
        location = json_object();
        json_object_set_new(paths, path, location);
    }
    json_object_set_new(location, verb, route);
}

static json_t *describe_all(void)
{
    json_t *document = api_openapi();
    const struct web_stream_route *one = web_stream_routes;
    for (; document && one->path; one++)
        routes_describe(document, one->path, "get",
                        one->is_socket ? "application/octet-stream" : "text/event-stream",
                        one->summary);
    routes_describe(
        document, SESSION_PATH, "post", "application/json",
        "Logs in to the web UI with `{\"token\": \"...\"}`. The response sets a cookie.");
    routes_describe(document, SESSION_PATH, "get", "application/json",
                    "Returns the client's identity: `name`, `role` and `tenant`.");
    routes_describe(document, SESSION_PATH, "delete", "application/json", "Removes the cookie.");
    routes_describe(document, "/metrics", "get", "text/plain", "Returns Prometheus metrics.");
    return document;
}

static void answer_metrics(struct web_request *request)
{
    struct error err = {0};
    auto_backend_call call = web_request_call(request, FRONT_METRICS);
    byte_writer_u64(&call.request, request->begun_ns);
    if (backend_call_run(&request->web->backend, &call, &err))
        web_answer_error(request, &err);
    else
        web_answer_text(request, MHD_HTTP_OK, METRICS_TYPE, backend_call_text(&call));
}

static void answer_session(struct web_request *request, const struct api_caller *caller,
                           const char *cookie)
{
    web_answer_json(request, MHD_HTTP_OK,
                    json_pack("{s:s, s:s, s:s}", "name", caller->name, "role",
                              api_role_name(caller->role), "tenant", caller->tenant));
    if (cookie && request->response)
        MHD_add_response_header(request->response, "Set-Cookie", cookie);
}

bool web_is_login(const struct web_request *request)
{
    return strcmp(request->path, SESSION_PATH) == 0 && strcmp(request->verb, "POST") == 0;
}

// Checks the token in the body, and puts it into a cookie for the page.
static void routes_log_in(struct web_request *request)
{
    char cookie[WEB_TOKEN_SIZE + 100];
    struct error err = {0};
    json_auto_t *body = routes_parse_body(request, NULL);
    const char *token = json_string_value(json_object_get(body, "token"));
    request->identity = token ? web_identify_token(request, token, &err) : NULL;
    if (!token)
        web_answer_problem(request, MHD_HTTP_BAD_REQUEST, "invalid-params",
                           "the request body must be {\"token\": \"...\"}");
    else if (!request->identity)
        web_refuse(request, &err);
    else {
        snprintf(cookie, sizeof(cookie),
                 WEB_COOKIE "=%s; Path=/; Secure; HttpOnly; SameSite=Strict", token);
        answer_session(request, &request->identity->caller, cookie);
        explicit_bzero(cookie, sizeof(cookie));
    }
}

static bool serve_own(struct web_request *request)
{
    bool session = strcmp(request->path, SESSION_PATH) == 0;
    if (session && is_reading(request))
        answer_session(request, &request->caller, NULL);
    else if (session && strcmp(request->verb, "DELETE") == 0)
        answer_session(request, &request->caller,
                       WEB_COOKIE "=; Path=/; Secure; HttpOnly; SameSite=Strict; Max-Age=0");
    else if (strcmp(request->path, "/metrics") == 0 && is_reading(request)) {
        if (web_take_turn(request, false))
            answer_metrics(request);
    } else if (strcmp(request->path, "/openapi.json") == 0 && is_reading(request))
        web_answer_json(request, MHD_HTTP_OK, describe_all());
    else
        return false;
    return true;
}

static bool refuse_elsewhere(struct web_request *request)
{
    if (is_reading(request) || !web_is_from_elsewhere(request))
        return false;
    web_answer_problem(request, MHD_HTTP_FORBIDDEN, "not-allowed",
                       "cross-origin requests are not allowed to make changes");
    return true;
}

void web_serve_head(struct web_request *request)
{
    if (!web_authenticate(request) || refuse_elsewhere(request) ||
        strcmp(request->path, SESSION_PATH) == 0)
        return;
    json_auto_t *in_path = json_object();
    const struct api_method_entry *method = find_method(request, in_path);
    if (method && !api_may_call(&request->caller, method))
        run_method(request, method, in_path); // refuses the request, and audits the refusal
}

void web_serve(struct web_request *request)
{
    if (request->web->only_metrics) {
        answer_metrics(request);
        return;
    }
    if ((!web_is_login(request) && !web_authenticate(request)) || refuse_elsewhere(request))
        return;
    if (web_is_login(request))
        routes_log_in(request);
    else if (!serve_own(request) && !find_stream(request))
        serve_method(request);
}
