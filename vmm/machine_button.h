// Tracks why a machine's power button was pressed, so that the restart policy can tell an
// unexpected shutdown from one that the guest or a user chose. Main thread only.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

struct machine;

// A guest that keeps running for this long after a press is considered to have ignored it.
enum { BUTTON_EXPIRY_SECONDS = 300 };

// In ascending order of precedence. The values are part of the state format.
enum button_reason {
    BUTTON_NONE,
    BUTTON_REBOOT,          // the guest's power-off resets the machine
    BUTTON_CLIENT,          // a client that specified no reason
    BUTTON_SOURCE_SHUTDOWN, // the machine migrated away from a host that was shutting down
    BUTTON_SIGNAL,
    BUTTON_STOP,
    BUTTON_HOST_SHUTDOWN,
    BUTTON_REASONS,
};

struct machine_button {
    enum button_reason reason;
    uint64_t left_ns;       // running time until the press expires
    uint64_t running_since; // CLOCK_MONOTONIC of the last update; 0 if the guest wasn't running
};

// Records the reason for a press, unless an unexpired press takes precedence. A reboot always
// replaces the earlier reason.
void machine_button_note(struct machine *machine, enum button_reason reason);
// Updates the expiry, and returns the reason for the current press. Also call it whenever the
// machine's state changes, because only the guest's running time counts.
enum button_reason machine_button_update(struct machine *machine);

// Returns the static name that the control protocol and exit.json use.
static inline const char *button_reason_name(enum button_reason reason)
{
    static const char *const names[] = {"none",   "reboot", "client",       "source-shutdown",
                                        "signal", "stop",   "host-shutdown"};
    return names[reason];
}

// Returns BUTTON_NONE for an unknown name.
static inline enum button_reason button_reason_parse(const char *name)
{
    enum button_reason reason = BUTTON_REASONS - 1;
    while (reason && strcmp(name, button_reason_name(reason)) != 0)
        reason--;
    return reason;
}

// Whether the restart policy treats the shutdown as a crash. BUTTON_HOST_SHUTDOWN isn't included,
// because a host that is shutting down must not restart the machine itself.
static inline bool button_reason_is_crash(enum button_reason reason)
{
    return reason == BUTTON_SIGNAL || reason == BUTTON_SOURCE_SHUTDOWN;
}
