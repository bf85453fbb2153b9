// How long operations on backups report to their caller.
#pragma once

#include <stdbool.h>
#include <stdint.h>

// Each function may be NULL.
struct backup_observer {
    // `what` is the name of a machine or a file. `done` and `total` are bytes.
    void (*progress)(void *opaque, const char *what, uint64_t done, uint64_t total);
    // A sentence for the user, such as why a whole disk is read.
    void (*note)(void *opaque, const char *text);
    // Is asked often. If it returns true, the operation cleans up, and fails with -EINTR.
    bool (*is_cancelled)(void *opaque);
    void *opaque;
};

// The text may be hostile: it is made printable.
void backup_observer_note(const struct backup_observer *observer, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
