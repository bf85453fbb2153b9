// Time zones by name, for times that must mean the same on each host, and in each thread. The C
// library knows only the zone of the whole process.
//
// A zone is a name from /usr/share/zoneinfo, such as "Europe/Berlin", or a fixed offset, such as
// "+0530". "", and each zone that this host doesn't know, is UTC.
#pragma once

#include <stdint.h>

#include "base/error.h"

enum { TIME_ZONE_SIZE = 64 };

// Writes this process's zone, or its current offset if the zone has no name. Returns `out`.
const char *time_zone_local(char out[TIME_ZONE_SIZE]);
// Checks only the form of a name. Returns 0, or -EINVAL with a message.
int time_zone_check(const char *zone, struct error *err);
// The same, but also fails with -ENOENT if this host doesn't know the zone.
int time_zone_find(const char *zone, struct error *err);
// Returns how many seconds the zone is ahead of UTC at a time, in seconds since 1970. After the
// last change that the zone's file lists, which is usually in 2037, the offset stays the same.
int64_t time_zone_offset(const char *zone, int64_t time);
