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

// A table, because branches on random digits are mispredicted, and backups parse millions of them.
static int digit_value(char c)
{
    // clang-format off
    static const uint8_t values_plus_one[256] = {['0'] = 1, 2, 3, 4, 5, 6, 7, 8, 9, 10,
                                                 ['A'] = 11, 12, 13, 14, 15, 16,
                                                 ['a'] = 11, 12, 13, 14, 15, 16};
    // clang-format on
    return values_plus_one[(uint8_t)c] - 1;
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

char *hex_unescape(const char *text, size_t length, char *out, size_t size)
{
    size_t used = 0;
    for (size_t i = 0; i < length && used + 1 < size; i++, used++) {
        if (text[i] == '%' && i + 2 < length && hex_parse(text + i + 1, &out[used], 1) && out[used])
            i += 2;
        else
            out[used] = text[i];
    }
    out[used] = 0;
    return out;
}
