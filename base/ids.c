#include "base/ids.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "base/text/hex.h"

enum { ID_DIGITS = 16 }; // of a host, token or certificate

int random_bytes(void *out, size_t length)
{
    uint8_t *p = out;
    while (length > 0) {
        ssize_t n = TEMP_FAILURE_RETRY(getrandom(p, length, 0));
        if (n < 0)
            return -errno;
        p += n;
        length -= (size_t)n;
    }
    return 0;
}

int uuid_generate_random(struct uuid *id)
{
    int r = random_bytes(id->bytes, sizeof(id->bytes));
    if (r < 0)
        return r;
    id->bytes[6] = (uint8_t)((id->bytes[6] & 0x0f) | 0x40); // version 4
    id->bytes[8] = (uint8_t)((id->bytes[8] & 0x3f) | 0x80); // variant 10
    return 0;
}

static bool dash_before(size_t byte)
{
    return byte == 4 || byte == 6 || byte == 8 || byte == 10;
}

char *uuid_format(const struct uuid *id, char *out)
{
    char *p = out;
    for (size_t i = 0; i < sizeof(id->bytes); i++) {
        if (dash_before(i))
            *p++ = '-';
        hex_format(&id->bytes[i], 1, p);
        p += 2;
    }
    return out;
}

int uuid_parse(const char *text, struct uuid *id)
{
    for (size_t i = 0; i < sizeof(id->bytes); i++) {
        if (dash_before(i) && *text++ != '-')
            return -EINVAL;
        if (!hex_parse(text, &id->bytes[i], 1))
            return -EINVAL;
        text += 2;
    }
    return *text ? -EINVAL : 0;
}

bool uuid_equal(const struct uuid *a, const struct uuid *b)
{
    return memcmp(a->bytes, b->bytes, sizeof(a->bytes)) == 0;
}

bool name_is_valid(const char *name)
{
    static const char first[] = "abcdefghijklmnopqrstuvwxyz0123456789";
    static const char rest[] = "abcdefghijklmnopqrstuvwxyz0123456789._-";
    size_t length = strlen(name);
    return length >= 1 && length <= NAME_LIMIT && strchr(first, name[0]) &&
           strspn(name, rest) == length;
}

bool name_is_free(const char *name)
{
    struct uuid uuid;
    bool is_id = strlen(name) == ID_DIGITS && strspn(name, "0123456789abcdef") == ID_DIGITS;
    return name_is_valid(name) && !is_id && uuid_parse(name, &uuid) != 0;
}
