// A limit that several parties share, such as clients, tenants or machines.
//
// A party may have at most half of what is free besides it. So something is left for the next one,
// even when several parties take all that they can get.
#pragma once

#include <stdbool.h>
#include <stddef.h>

// Whether a party that has `own` of the `used` units may take some more.
static inline bool share_allows(size_t limit, size_t used, size_t own, size_t more)
{
    return used < limit && more <= limit - used && own + more <= (limit - used - more + 1) / 2;
}
