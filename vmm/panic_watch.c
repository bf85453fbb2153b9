#include "vmm/panic_watch.h"

#include <string.h>

static const char panic_marker[] = "Kernel panic - not syncing: ";

bool panic_watch_feed(struct panic_watch *watch, const char *bytes, size_t length)
{
    if (atomic_load(&watch->is_complete))
        return false;
    for (size_t i = 0; i < length; i++) {
        const char c = bytes[i], expected = panic_marker[watch->matched];
        if (expected) {
            watch->matched = c == expected ? watch->matched + 1 : c == panic_marker[0];
        } else if (c != '\r' && c != '\n' && watch->length < PANIC_REASON_SIZE - 1) {
            watch->reason[watch->length++] = c;
        } else {
            watch->reason[watch->length] = 0;
            watch->matched = watch->length = 0;
            atomic_store(&watch->is_complete, true);
            return true;
        }
    }
    return false;
}

bool panic_watch_take(struct panic_watch *watch, char reason[PANIC_REASON_SIZE])
{
    if (!atomic_load(&watch->is_complete))
        return false;
    memcpy(reason, watch->reason, PANIC_REASON_SIZE);
    atomic_store(&watch->is_complete, false);
    char *decoration = strstr(reason, " ]---"); // Linux repeats the message as "---[ end ... ]---"
    if (decoration)
        *decoration = 0;
    return true;
}
