// The methods "screen.watch", "screenshot" and "type" of a machine's control socket
// (docs/reference/control.md).
#pragma once

#include "vmm/control/control.h"

enum { SCREEN_TEXT_LIMIT = 65536 }; // bytes that one request may type

struct control_screen;

int control_screen_create(struct control_screen **screen, uv_loop_t *loop, struct control *control,
                          struct machine *machine, struct error *err);
// The loop must run once more before the handles are closed. NULL is allowed.
void control_screen_destroy(struct control_screen *screen);
// Call it on MACHINE_EVENT_SCREEN, and when the machine runs again.
void control_screen_changed(struct control_screen *screen);
