// Finds warnings, oopses and out-of-memory kills in the log of a guest's kernel. The console isn't
// the source, because `quiet` hides warnings there, and its log stays behind in a migration.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

// Starts as all zero.
struct kernel_events {
    // [{"kind": "warning" | "oops" | "out-of-memory", "lines": [TEXT...]}...], or NULL if there is
    // no event. The caller releases it. Only the first events have more than one line.
    json_t *list;
    uint64_t dropped; // events for which the list had no space
    bool is_open;     // further lines belong to the last event
    uint64_t last_us; // the kernel's time of that event's last line
};

// Reads whole records of /dev/kmsg, which may be hostile.
void kernel_events_read(struct kernel_events *events, const void *records, size_t length);
// Prints a warning for each event on standard error.
void kernel_events_print(const struct kernel_events *events);
