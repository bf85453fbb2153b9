// A keyboard controller (Intel 8042) with a PS/2 keyboard and without a mouse. Firmware and boot
// loaders know no other keyboard. The controller can also reset the machine.
//
// Threads: ports on vCPU threads, keys on any thread. One mutex guards all state.
#pragma once

#include "devices/bus.h"
#include "devices/device.h"
#include "devices/machine_ops.h"
#include "devices/screen/keys.h"

struct ps2_keyboard_config {
    const char *id;
    uint16_t data_port, command_port; // 0x60 and 0x64
    uint32_t gsi;
};

int ps2_keyboard_create(struct device **device, struct machine_bus *machine, struct bus *ports,
                        const struct ps2_keyboard_config *config, struct error *err);
// Sends all of the events or none. Returns 0, -ENODEV if the guest doesn't use the keyboard, or
// -EAGAIN if it has to read earlier keys first.
int ps2_keyboard_send(struct device *device, const struct key_event *events, unsigned count);
// Whether the guest has read all keys.
bool ps2_keyboard_is_idle(struct device *device);
// Releases the keys that are held down, also those from before a migration, except for those in
// `keep`. Returns 0, -ENODEV, or -EAGAIN if some are still held.
int ps2_keyboard_release(struct device *device, const struct key_set *keep);
