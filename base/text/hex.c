#include "base/text/hex.h"

#include <endian.h>

char *hex_format(const void *bytes, size_t length, char *text)
{
    const uint8_t *b = bytes;
    for (size_t i = 0; i < length; i++) {
        text[2 * i] = HEX_DIGITS[b[i] >> 4];
        text[2 * i + 1] = HEX_DIGITS[b[i] & 15];
    }
    text[2 * length] = 0;
    return text;
}

static int digit_value(char c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    if (c >= 'a' && c <= 'f')
        return c - 'a' + 10;
    if (c >= 'A' && c <= 'F')
        return c - 'A' + 10;
    return -1;
}

bool hex_parse(const char *text, void *bytes, size_t length)
{
    uint8_t *b = bytes;
    for (size_t i = 0; i < length; i++) {
        int high = digit_value(text[2 * i]);
        // A text that ends early must not be read beyond its end.
        int low = high < 0 ? -1 : digit_value(text[2 * i + 1]);
        if (low < 0)
            return false;
        b[i] = (uint8_t)(high << 4 | low);
    }
    return true;
}

uint64_t hex_parse_id(const char *text)
{
    uint64_t big_endian;
    return hex_parse(text, &big_endian, sizeof(big_endian)) ? be64toh(big_endian) : 0;
}
