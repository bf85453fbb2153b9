// Runs a machine in the foreground: standard input and output are the guest's console.
//
// They can be a terminal, a pipe or a file, and other processes share them. So they are neither
// made non-blocking nor polled: one thread reads and one writes. On a terminal, Ctrl-] opens a
// menu.
#pragma once

#include <stdbool.h>
#include <uv.h>

#include "base/error.h"
#include "vmm/control/console_hub.h"

struct foreground;

// The actions of the menu. They are called on the loop's thread.
struct foreground_actions {
    void (*power_button)(void *opaque);
    void (*pause_or_resume)(void *opaque);
    void (*reset)(void *opaque);
    void (*kill)(void *opaque);
    void *opaque;
};

// Puts the terminal, if there is one, into raw mode and connects to the hub. Returns 0, or -errno
// with a message.
int foreground_start(struct foreground **foreground, uv_loop_t *loop, struct console_hub *hub,
                     const struct foreground_actions *actions, struct error *err);
// Whether the terminal is in raw mode. Messages to it then need carriage returns.
bool foreground_is_raw(const struct foreground *foreground);
// Calls `done` when all output is written.
void foreground_flush(struct foreground *foreground, void (*done)(void *opaque), void *opaque);
// Stops waiting for the reader of standard output. The log still gets all output.
void foreground_drop_output(struct foreground *foreground);
// Restores the terminal and disconnects from the hub. `foreground` may be NULL. A writer that is
// blocked by a full pipe keeps running, because the process is about to exit.
void foreground_stop(struct foreground *foreground);
