// Finds the reason for a Linux kernel panic in a console's output. The panic device doesn't carry a
// reason, and some kernels don't have its driver. Any program can print such a line, so it's only a
// hint (see docs/internals/guest-program.md).
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>

enum { PANIC_REASON_SIZE = 100 };

// Must be zero-initialized. One thread at a time may feed it while another one takes reasons.
struct panic_watch {
    size_t matched, length;  // how many bytes of the marker and of the reason have been seen
    atomic_bool is_complete; // while this is set, `reason` belongs to the taking thread
    char reason[PANIC_REASON_SIZE];
};

// Scans the next bytes of output, and returns whether they completed a panic message.
bool panic_watch_feed(struct panic_watch *watch, const char *bytes, size_t length);
// Copies a newly found reason, which is untrusted text, or returns false if there isn't one.
bool panic_watch_take(struct panic_watch *watch, char reason[PANIC_REASON_SIZE]);
