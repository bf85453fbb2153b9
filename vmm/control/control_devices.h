// The methods "device.add", "device.remove", "device.list", "device.resize" and "device.set" of a
// machine's control socket (docs/reference/control.md).
//
// The server of an NBD disk may take seconds to answer, or never answer. A thread waits for it, and
// the machine continues. Other requests are answered in the meantime.
#pragma once

#include <uv.h>

#include "base/error.h"
#include "vmm/control/control.h"
#include "vmm/machine.h"

struct control_devices;

int control_devices_create(struct control_devices **devices, uv_loop_t *loop,
                           struct control *control, struct machine *machine, struct error *err);
// Call it after the control's server was destroyed and before the machine. Cancels disks that wait
// for their server. The loop must run once more before its memory is freed. NULL is allowed.
void control_devices_destroy(struct control_devices *devices);
