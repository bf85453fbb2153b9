// Times for people and for programs, in UTC.
#pragma once

#include <stddef.h>
#include <stdint.h>
#include <time.h>

// Writes a time since 1970 in UTC, as strftime() does, and returns the length; "?" and 1 if it has
// no date.
static inline size_t utc_format(uint64_t seconds, const char *format, char *out, size_t size)
{
    time_t when = (time_t)seconds;
    struct tm utc;
    size_t length = gmtime_r(&when, &utc) ? strftime(out, size, format, &utc) : 0;
    if (length)
        return length;
    out[0] = '?';
    out[1] = 0;
    return 1;
}
