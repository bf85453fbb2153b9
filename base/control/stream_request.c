#include "base/control/stream_request.h"

#include <errno.h>
#include <string.h>

#include "base/json_fields.h"

enum { LINE_LIMIT = 4096 };

static int stream_request_check_answer(const char *line, size_t length, struct error *err)
{
    json_auto_t *answer = json_loadb(line, length, 0, NULL);
    if (json_is_true(json_object_get(answer, "ok")))
        return 0;
    const json_t *refusal =
        json_object_get(answer, json_object_get(answer, "error") ? "error" : "refused");
    const bool is_busy = strcmp(json_field_text(refusal, "code"), "busy") == 0;
    return error_refuse(err, is_busy ? "busy" : NULL, ECONNREFUSED, "%s",
                        refusal ? json_field_text(refusal, "message") : "malformed response");
}

int stream_request(struct tls_stream *stream, const json_t *question, uint64_t deadline_ns,
                   struct error *err)
{
    char line[LINE_LIMIT];
    size_t length = json_dumpb(question, line, sizeof(line), JSON_COMPACT);
    if (!length || length >= sizeof(line))
        return error_set(err, EINVAL, "invalid stream request");
    line[length] = '\n';
    int r = tls_stream_write(stream, line, length + 1, deadline_ns);
    // Reads byte by byte, because the stream's data follows the line.
    for (length = 0; !r && length < sizeof(line) && (!length || line[length - 1] != '\n'); length++)
        r = tls_stream_read_all(stream, line + length, 1, deadline_ns);
    if (r && tls_stream_fault(stream)[0])
        return error_set(err, EPROTO, "%s", tls_stream_fault(stream));
    return r ? error_set_errno(err, -r, "no response")
             : stream_request_check_answer(line, length, err);
}
