#include "host/images/verify/armour.h"

#include <errno.h>
#include <string.h>

static int value_of(char c)
{
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    const char *found = c ? strchr(digits, c) : NULL;
    return found ? (int)(found - digits) : -1;
}

// Returns the beginning of the next line, or `end`.
static const char *next_line(const char *text, const char *end)
{
    const char *newline = memchr(text, '\n', (size_t)(end - text));
    return newline ? newline + 1 : end;
}

static const char *find_line(const char *text, const char *end, const char *beginning)
{
    size_t length = strlen(beginning);
    while (text < end && ((size_t)(end - text) < length || memcmp(text, beginning, length) != 0))
        text = next_line(text, end);
    return text;
}

// The headers of a block end with an empty line.
static const char *skip_headers(const char *text, const char *end)
{
    while (text < end && *text != '\n' && *text != '\r')
        text = next_line(text, end);
    return next_line(text, end);
}

// Decodes the lines up to the block's checksum or end, and advances *at to there.
static long decode_block(const char **at, const char *end, uint8_t *out)
{
    const char *text = *at;
    uint32_t bits = 0;
    unsigned count = 0;
    long used = 0;
    while (text < end && *text != '=' && *text != '-') {
        for (const char *next = next_line(text, end); text < next; text++) {
            int value = value_of(*text);
            if (value < 0 && !strchr("=\r\n \t", *text))
                return -EINVAL;
            if (value < 0)
                continue;
            bits = bits << 6 | (uint32_t)value;
            count += 6;
            if (count >= 8) {
                count -= 8;
                out[used++] = (uint8_t)(bits >> count);
            }
        }
    }
    *at = text;
    return text < end ? used : -EINVAL;
}

long armour_decode(const char *text, size_t length, uint8_t *out)
{
    const char *end = text + length, *block = find_line(text, end, "-----BEGIN PGP ");
    long used = 0;
    if (block == end) {
        memcpy(out, text, length);
        return (long)length;
    }
    while (block < end) {
        const char *at = skip_headers(next_line(block, end), end);
        long n = decode_block(&at, end, out + used);
        if (n < 0)
            return n;
        used += n;
        // Continue after the decoded block. No text is decoded twice, so the result fits the
        // buffer.
        block = find_line(at, end, "-----BEGIN PGP ");
    }
    return used;
}
