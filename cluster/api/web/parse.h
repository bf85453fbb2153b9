// The parts of a request that libmicrohttpd leaves as text. Pure functions; tests/fuzz/fuzz_web.c
// tests them with arbitrary bytes.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { WEB_TOKEN_SIZE = 256, WEB_PART_SIZE = 128 };

// A "/" within a part of a path. Names of machines can have one: "/v1/machines/acme%2Fweb".
#define WEB_INNER_SLASH '\1'

// Decodes the path of a URL, which ends at "?" or "#". "%2F" becomes WEB_INNER_SLASH. `path` has
// space for the whole URL. Returns false if it is malformed or has other control characters.
bool web_decode_path(const char *url, char *path);
// Replaces each WEB_INNER_SLASH by "/".
void web_restore_slashes(char *text);
// Reads the token of "Authorization: Bearer TOKEN" (RFC 6750, 2.1).
bool web_parse_bearer(const char *header, char token[WEB_TOKEN_SIZE]);
// Whether a request with this "Origin" comes from a page of the server that the request's "Host"
// names. Both may be NULL.
bool web_origin_is(const char *origin, const char *host);
// Whether one of the tags in "If-None-Match" is `tag`, which has its quotation marks. The
// comparison is weak (RFC 9110, 8.8.3.2).
bool web_tag_is_listed(const char *header, const char *tag);
// Reads the revision from "If-Match", which has a machine's ETag: "123". Returns false for
// everything else, such as "*" or several tags.
bool web_parse_revision(const char *header, uint64_t *revision);
// Whether "Accept-Encoding" allows gzip.
bool web_accepts_gzip(const char *header);
// Whether the path of a URL may name a file of the page: parts of letters, digits, ".", "_" and
// "-", none of which starts with a dot. So it can't leave the directory.
bool web_path_is_file(const char *path);
