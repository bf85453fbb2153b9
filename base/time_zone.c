#include "base/time_zone.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/files/bounded_read.h"

#define ZONES "/usr/share/zoneinfo/"
enum { FILE_LIMIT = 16 << 10, HEADER_SIZE = 44, TYPE_SIZE = 6 };

int time_zone_check(const char *zone, struct error *err)
{
    const size_t length =
        strspn(zone, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789/_+-");
    if (!zone[length] && length < TIME_ZONE_SIZE)
        return 0;
    return error_set(err, EINVAL, "invalid time zone '%.70s' (example: Europe/Berlin)", zone);
}

int time_zone_find(const char *zone, struct error *err)
{
    char magic[sizeof("TZif")] = "";
    const int r = time_zone_check(zone, err);
    if (r || !*zone || *zone == '+' || *zone == '-' || strcmp(basename(zone), "UTC") == 0)
        return r;
    bounded_read_file(magic, sizeof(magic), ZONES "%s", zone);
    if (strcmp(magic, "TZif") == 0)
        return 0;
    return error_set(err, ENOENT,
                     "time zone '%s' not found on this host. Check the name or install tzdata",
                     zone);
}

// Reads a signed big-endian number of 4 or 8 bytes.
static int64_t time_zone_read_number(const uint8_t *bytes, unsigned size)
{
    uint64_t value = 0;
    for (unsigned i = 0; i < size; i++)
        value = value << 8 | bytes[i];
    return size == 4 ? (int32_t)value : (int64_t)value;
}

// The counts in a header of the format TZif (RFC 8536, section 3.1), in their order.
enum { UT_FLAGS, STANDARD_FLAGS, LEAP_SECONDS, CHANGES, TYPES, CHARACTERS, COUNTS };

static bool time_zone_read_header(const uint8_t *file, size_t length, size_t at,
                                  size_t counts[COUNTS])
{
    if (at + HEADER_SIZE > length || memcmp(file + at, "TZif", 4) != 0)
        return false;
    for (size_t i = 0; i < COUNTS; i++)
        counts[i] = (uint32_t)time_zone_read_number(file + at + 20 + 4 * i, 4);
    return true;
}

// The file has its data twice. Only the second part has times of 64 bits.
static int64_t time_zone_search(const uint8_t *file, size_t length, int64_t time)
{
    size_t counts[COUNTS];
    if (!time_zone_read_header(file, length, 0, counts))
        return 0;
    const size_t second = HEADER_SIZE + counts[CHANGES] * 5 + counts[TYPES] * TYPE_SIZE +
                          counts[CHARACTERS] + counts[LEAP_SECONDS] * 8 + counts[STANDARD_FLAGS] +
                          counts[UT_FLAGS];
    if (!time_zone_read_header(file, length, second, counts))
        return 0;
    const size_t times = second + HEADER_SIZE, indexes = times + counts[CHANGES] * 8;
    const size_t types = indexes + counts[CHANGES];
    size_t type = 0;
    if (types + counts[TYPES] * TYPE_SIZE > length)
        return 0;
    for (size_t i = 0; i < counts[CHANGES]; i++)
        if (time_zone_read_number(file + times + 8 * i, 8) <= time)
            type = file[indexes + i];
    return type < counts[TYPES] ? time_zone_read_number(file + types + type * TYPE_SIZE, 4) : 0;
}

int64_t time_zone_offset(const char *zone, int64_t time)
{
    char file[FILE_LIMIT];
    if (*zone == '+' || *zone == '-') {
        const long number = strtol(zone, NULL, 10) % 2400;
        return number / 100 * 3600 + number % 100 * 60;
    }
    if (!*zone || time_zone_check(zone, &(struct error){0}) != 0)
        return 0;
    const ssize_t length = bounded_read_file(file, sizeof(file), ZONES "%s", zone);
    return length > 0 ? time_zone_search((const uint8_t *)file, (size_t)length, time) : 0;
}

const char *time_zone_local(char out[TIME_ZONE_SIZE])
{
    char link[PATH_MAX] = "";
    const char *name = getenv("TZ");
    if (name && *name == ':')
        name++;
    if (!name || strcmp(name, "/etc/localtime") == 0)
        name = readlink("/etc/localtime", link, sizeof(link) - 1) > 0 ? link : "";
    const char *below = strstr(name, "zoneinfo/");
    if (below)
        name = below + strlen("zoneinfo/");
    snprintf(out, TIME_ZONE_SIZE, "%.*s", TIME_ZONE_SIZE - 1, name);
    if (*name && time_zone_find(name, &(struct error){0}) == 0)
        return out;
    struct tm local = {0};
    localtime_r(&(time_t){time(NULL)}, &local);
    strftime(out, TIME_ZONE_SIZE, "%z", &local);
    return out;
}
