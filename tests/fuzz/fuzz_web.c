// What clients send to the web server, as far as ferry itself reads it: headers, paths and tags.
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/api/methods.h"
#include "cluster/api/web/parse.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char token[WEB_TOKEN_SIZE];
    const char *part;
    size_t length;
    uint64_t revision;
    // Exact copies, so that each byte behind a text counts as an error. The second begins behind
    // the first line end.
    char *text = strndup((const char *)data, size);
    const char *line = memchr(data, '\n', size);
    char *other = line ? strndup(line + 1, size - (size_t)(line + 1 - (const char *)data)) : NULL;
    text[strcspn(text, "\n")] = 0;
    if (web_parse_bearer(text, token) && (!*token || strlen(token) > strlen(text)))
        abort();
    web_accepts_gzip(text);
    char *path = malloc(strlen(text) + 1);
    if (web_decode_path(text, path) && web_path_is_file(path) && strchr(path, WEB_INNER_SLASH))
        abort();
    free(path);
    web_origin_is(text, other);
    if (other)
        web_tag_is_listed(text, other);
    if (web_parse_revision(text, &revision) && revision > INT64_MAX)
        abort();
    if (web_path_is_file(text) && (strstr(text, "..") == text + 1 || strstr(text, "/.")))
        abort();
    if (api_match_path("/v1/machines/{name}/console", text, &part, &length) && !length)
        abort();
    free(text);
    free(other);
    return 0;
}
