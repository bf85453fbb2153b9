#include "host/images/verify/checksum_file.h"

#include <stdbool.h>
#include <string.h>

#include "base/text/hex.h"

enum { LINE_SIZE = 1024 };

// Reads exactly `length` characters as digits. The length determines the algorithm.
static bool checksum_read_digits(const char *text, size_t length, struct checksum *checksum)
{
    if (length != 64 && length != 128)
        return false;
    uint8_t bytes[64];
    if (!hex_parse(text, bytes, length / 2))
        return false;
    hex_format(bytes, length / 2, checksum->digits);
    checksum->kind = length == 64 ? CHECKSUM_SHA256 : CHECKSUM_SHA512;
    return true;
}

int checksum_parse(const char *text, struct checksum *checksum)
{
    static const struct {
        const char *prefix;
        enum checksum_kind kind;
    } kinds[] = {{"sha256:", CHECKSUM_SHA256}, {"sha512:", CHECKSUM_SHA512}};
    for (size_t i = 0; i < sizeof(kinds) / sizeof(kinds[0]); i++) {
        size_t length = strlen(kinds[i].prefix);
        if (strncmp(text, kinds[i].prefix, length) == 0 &&
            checksum_read_digits(text + length, strlen(text + length), checksum) &&
            checksum->kind == kinds[i].kind)
            return 0;
    }
    return -EINVAL;
}

// Compares the last part of a path, such as "./disk.img".
static bool checksums_is_file(const char *path, const char *file)
{
    return strcmp(basename(path), file) == 0;
}

// "SHA256 (NAME) = DIGITS"
static bool read_bsd(char *line, const char *file, struct checksum *checksum)
{
    if (strncmp(line, "SHA256 (", 8) != 0 && strncmp(line, "SHA512 (", 8) != 0)
        return false;
    char *end = strstr(line, ") = ");
    if (!end)
        return false;
    *end = 0;
    return checksums_is_file(line + 8, file) &&
           checksum_read_digits(end + 4, strlen(end + 4), checksum);
}

// "DIGITS  NAME" or "DIGITS *NAME"
static bool read_gnu(const char *line, const char *file, struct checksum *checksum)
{
    size_t digits = strcspn(line, " ");
    const char *name = line + digits;
    if (*name == ' ')
        name++;
    if (*name == ' ' || *name == '*')
        name++;
    return checksums_is_file(name, file) && checksum_read_digits(line, digits, checksum);
}

int checksum_file_find(const char *text, size_t length, const char *file, struct checksum *checksum)
{
    char line[LINE_SIZE];
    struct checksum found, alone;
    unsigned lines = 0;
    bool any = false, bare = false;
    while (length) {
        const char *newline = memchr(text, '\n', length);
        size_t size = newline ? (size_t)(newline - text) : length, rest = size + (newline != NULL);
        bool fits = size < sizeof(line) && !memchr(text, 0, size);
        if (fits) {
            memcpy(line, text, size);
            while (size && (line[size - 1] == '\r' || line[size - 1] == ' '))
                size--;
            line[size] = 0;
        }
        text += rest;
        length -= rest;
        if (!fits || !size)
            continue;
        lines++;
        bare = checksum_read_digits(line, size, &alone);
        if ((read_gnu(line, file, &found) || read_bsd(line, file, &found)) &&
            (!any || found.kind > checksum->kind)) {
            *checksum = found;
            any = true;
        }
    }
    if (!any && bare && lines == 1) {
        *checksum = alone;
        any = true;
    }
    return any ? 0 : -ENOENT;
}
