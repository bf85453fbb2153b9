// Answers to requests. The headers keep pages of other origins from using them.
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/message.h"
#include "cluster/api/web/web_internal.h"

// The page may only load resources from this server. Its scripts set styles through the DOM, which
// doesn't need 'unsafe-inline'.
#define CONTENT_POLICY                                                                             \
    "default-src 'none'; script-src 'self'; style-src 'self'; "                                    \
    "img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none'; "                 \
    "form-action 'none'; frame-ancestors 'none'"

void web_answer(struct web_request *request, unsigned status, struct MHD_Response *response)
{
    static const char *const headers[][2] = {
        {"Content-Security-Policy", CONTENT_POLICY},
        {"X-Content-Type-Options", "nosniff"},
        {"Referrer-Policy", "no-referrer"},
        {"Cross-Origin-Resource-Policy", "same-origin"},
    };
    request->response = response;
    request->status = status;
    if (!response)
        return; // without a response, the server closes the connection
    for (size_t i = 0; i < sizeof(headers) / sizeof(headers[0]); i++)
        MHD_add_response_header(response, headers[i][0], headers[i][1]);
    if (!MHD_get_response_header(response, "Cache-Control"))
        MHD_add_response_header(response, "Cache-Control", "no-store");
}

void web_answer_text(struct web_request *request, unsigned status, const char *type, char *text)
{
    size_t length = text ? strlen(text) : 0;
    struct MHD_Response *response = NULL;
    if (text && web_reserve(request->web, request->share, length)) {
        request->charged += length;
        response = MHD_create_response_from_buffer(length, text, MHD_RESPMEM_MUST_FREE);
    }
    if (response)
        MHD_add_response_header(response, "Content-Type", type);
    else
        free(text);
    web_answer(request, status, response);
}

void web_answer_json(struct web_request *request, unsigned status, json_t *body)
{
    char *text = body ? json_dumps(body, JSON_COMPACT | JSON_SHORT_NUMBERS) : NULL;
    json_decref(body);
    web_answer_text(request, status, "application/json", text);
}

void web_answer_problem(struct web_request *request, unsigned status, const char *code,
                        const char *format, ...)
{
    char detail[sizeof(((struct error *)0)->message) + 64];
    va_list arguments;
    va_start(arguments, format);
    message_vformat(detail, sizeof(detail), format, arguments);
    va_end(arguments);
    // A client's text that was cut in the middle of a character isn't UTF-8.
    json_t *sentence = json_string(detail);
    if (!sentence)
        sentence = json_string("(the message is not valid UTF-8)");
    json_auto_t *body =
        json_pack("{s:s, s:i, s:o, s:s}", "title", MHD_get_reason_phrase_for(status), "status",
                  (int)status, "detail", sentence, "code", code ? code : "failed");
    char *text = body ? json_dumps(body, JSON_COMPACT) : NULL;
    web_answer_text(request, status, "application/problem+json", text);
    if (!request->response)
        return;
    if (status == MHD_HTTP_UNAUTHORIZED)
        MHD_add_response_header(request->response, "WWW-Authenticate", "Bearer realm=\"ferry\"");
    if (status == MHD_HTTP_TOO_MANY_REQUESTS || status == MHD_HTTP_SERVICE_UNAVAILABLE)
        MHD_add_response_header(request->response, "Retry-After", "5");
}

static unsigned answer_status_of(const char *code)
{
    static const struct {
        const char *code;
        unsigned status;
    } statuses[] = {
        {"invalid-params", 400}, {"not-allowed", 403},   {"not-found", 404},
        {"unknown-method", 404}, {"exists", 409},        {"no-storage", 409},
        {"wrong-state", 409},    {"changed", 412},       {"compacted", 410},
        {"no-migration", 404},   {"quota", 409},         {"no-room", 409},
        {"too-large", 413},      {"not-supported", 501}, {"busy", 503},
        {"in-use", 503},         {"no-memory", 503},     {"unconfirmed", 409},
    };
    for (size_t i = 0; i < sizeof(statuses) / sizeof(statuses[0]); i++)
        if (strcmp(statuses[i].code, code) == 0)
            return statuses[i].status;
    return MHD_HTTP_INTERNAL_SERVER_ERROR;
}

void web_answer_error(struct web_request *request, const struct error *err)
{
    const char *code = control_error_code(err);
    const bool is_too_fast = err->code == EDQUOT && error_is(err, "busy");
    if (err->code == EKEYREJECTED)
        web_answer_problem(request, MHD_HTTP_UNAUTHORIZED, "not-authenticated", "%s", err->message);
    else
        web_answer_problem(request,
                           is_too_fast ? MHD_HTTP_TOO_MANY_REQUESTS : answer_status_of(code), code,
                           "%s", err->message);
}
