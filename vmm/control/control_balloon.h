// The method and the event "balloon" of a machine's control socket (docs/reference/control.md).
#pragma once

#include <uv.h>

#include "base/error.h"
#include "vmm/control/control.h"
#include "vmm/machine.h"

struct control_balloon;

int control_balloon_create(struct control_balloon **balloon, uv_loop_t *loop,
                           struct control *control, struct machine *machine, struct error *err);
// Call it after the control's server was destroyed. The loop must run once more before the
// balloon's handles are closed. NULL is allowed.
void control_balloon_destroy(struct control_balloon *balloon);
// Call it on MACHINE_EVENT_BALLOON.
void control_balloon_changed(struct control_balloon *balloon);
