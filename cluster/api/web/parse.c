#include "cluster/api/web/parse.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/text/hex.h"
#include "base/units.h"

bool web_decode_path(const char *url, char *path)
{
    for (; *url && *url != '?' && *url != '#'; url++) {
        uint8_t byte = (uint8_t)*url;
        if (*url == '%') {
            if (!hex_parse(url + 1, &byte, 1))
                return false;
            url += 2;
            if (byte == '/') {
                *path++ = WEB_INNER_SLASH;
                continue;
            }
        }
        if (byte < ' ' || byte == 0x7f)
            return false;
        *path++ = (char)byte;
    }
    *path = 0;
    return true;
}

void web_restore_slashes(char *text)
{
    for (; *text; text++)
        if (*text == WEB_INNER_SLASH)
            *text = '/';
}

bool web_parse_bearer(const char *header, char token[WEB_TOKEN_SIZE])
{
    static const char scheme[] = "Bearer ";
    if (!header || strncasecmp(header, scheme, sizeof(scheme) - 1) != 0)
        return false;
    header += sizeof(scheme) - 1;
    header += strspn(header, " ");
    size_t length = strcspn(header, " \t");
    if (!length || length >= WEB_TOKEN_SIZE || header[length])
        return false;
    memcpy(token, header, length + 1);
    return true;
}

bool web_origin_is(const char *origin, const char *host)
{
    static const char scheme[] = "https://";
    return origin && host && *host && strncmp(origin, scheme, sizeof(scheme) - 1) == 0 &&
           strcasecmp(origin + sizeof(scheme) - 1, host) == 0;
}

bool web_tag_is_listed(const char *header, const char *tag)
{
    size_t length = strlen(tag);
    while (header && *header) {
        header += strspn(header, " \t,");
        if (*header == '*')
            return true;
        if (strncmp(header, "W/", 2) == 0)
            header += 2;
        if (strncmp(header, tag, length) == 0)
            return true;
        // Skip to the next tag. A quoted tag may contain commas.
        if (*header == '"')
            header += 1 + strcspn(header + 1, "\"");
        header += strcspn(header, ",");
    }
    return false;
}

bool web_parse_revision(const char *header, uint64_t *revision)
{
    char digits[24];
    if (header && strncmp(header, "W/", 2) == 0)
        header += 2; // proxies make an ETag weak when they compress the answer
    size_t length = header ? strlen(header) : 0;
    if (length < 3 || length - 2 >= sizeof(digits) || header[0] != '"' || header[length - 1] != '"')
        return false;
    memcpy(digits, header + 1, length - 2);
    digits[length - 2] = 0;
    return units_parse_number(digits, INT64_MAX, revision) == 0;
}

bool web_accepts_gzip(const char *header)
{
    while (header && *header) {
        header += strspn(header, " \t,");
        size_t length = strcspn(header, " \t,;");
        size_t end = strcspn(header, ",");
        if (length == 4 && strncasecmp(header, "gzip", 4) == 0) {
            const char *quality = memmem(header, end, "q=", 2);
            return !quality || strtod(quality + 2, NULL) > 0;
        }
        header += end;
    }
    return false;
}

bool web_path_is_file(const char *path)
{
    bool begins = true; // at the start of a path segment
    if (*path++ != '/')
        return false;
    for (; *path; path++) {
        if (*path == '/' ? begins : !isalnum((unsigned char)*path) && !strchr("._-", *path))
            return false;
        if (begins && *path == '.')
            return false;
        begins = *path == '/';
    }
    return !begins;
}
