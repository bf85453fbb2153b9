#include "base/text/base64.h"

#include <errno.h>
#include <string.h>

#include "base/cleanup.h"

static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

void base64_encode(const uint8_t *bytes, size_t length, char *out)
{
    for (size_t i = 0; i < length; i += 3) {
        size_t left = length - i;
        uint32_t group = (uint32_t)bytes[i] << 16 | (left > 1 ? (uint32_t)bytes[i + 1] << 8 : 0) |
                         (left > 2 ? bytes[i + 2] : 0);
        *out++ = digits[group >> 18];
        *out++ = digits[group >> 12 & 63];
        *out++ = left > 1 ? digits[group >> 6 & 63] : '=';
        *out++ = left > 2 ? digits[group & 63] : '=';
    }
    *out = 0;
}

json_t *base64_to_json(const void *bytes, size_t length)
{
    auto_free char *text = malloc(BASE64_SIZE(length) + 1);
    if (!text)
        return NULL;
    base64_encode(bytes, length, text);
    return json_string(text);
}

int base64_decode(uint8_t *text, size_t *length)
{
    size_t count = *length, used = 0, padding = 0;
    if (count % 4 != 0)
        return -EINVAL;
    while (padding < 2 && count > 0 && text[count - 1] == '=') {
        count--;
        padding++;
    }
    uint32_t group = 0;
    for (size_t i = 0; i < count; i++) {
        const char *digit = text[i] ? strchr(digits, text[i]) : NULL;
        if (!digit)
            return -EINVAL;
        group = group << 6 | (uint32_t)(digit - digits);
        // Each character after the first of four completes a byte.
        if (i % 4 > 0)
            text[used++] = (uint8_t)(group >> (6 - 2 * (i % 4)));
    }
    *length = used;
    return 0;
}
