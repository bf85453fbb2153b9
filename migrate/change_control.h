// The control methods for the maps of changes: snapshot.mark and changes.*
// (docs/reference/control.md).
#pragma once

#include "base/control/control_server.h"
#include "vmm/control/control.h"

struct change_control {
    struct machine *machine;
    uv_loop_t *loop;
    struct control_service service;
    uv_timer_t *limit_timer; // ends a limit that isn't renewed; NULL before the first limit
};

// Adds the methods to `control`. The struct must not move.
void change_control_init(struct change_control *changes, uv_loop_t *loop, struct machine *machine,
                         struct control *control);
void change_control_destroy(struct change_control *changes);
// Checks that a snapshot or backup can copy the machine's disks now. Returns 0, or -EBUSY with a
// message. Its code for clients is "busy" if waiting helps.
int change_control_check(struct machine *machine, struct error *err);
