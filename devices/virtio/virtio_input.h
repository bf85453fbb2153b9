// A keyboard or a tablet (virtio 1.2, 5.8). A tablet is a mouse that reports where it is, so the
// guest's pointer is always under the viewer's.
//
// The device keeps no events: they go into the driver's buffers immediately, or the caller keeps
// them.
#pragma once

#include "devices/screen/keys.h"
#include "devices/virtio/virtio.h"

enum virtio_input_kind { VIRTIO_INPUT_KEYBOARD, VIRTIO_INPUT_TABLET };

enum {
    TABLET_RANGE = 32767, // the right and the lower edge
    // The bits of the buttons, as in VNC. Pressing one of the last two turns the wheel by a step.
    TABLET_LEFT = 1 << 0,
    TABLET_MIDDLE = 1 << 1,
    TABLET_RIGHT = 1 << 2,
    TABLET_WHEEL_UP = 1 << 3,
    TABLET_WHEEL_DOWN = 1 << 4,
    VIRTIO_INPUT_KEYS_LIMIT = 8, // of one call
};

int virtio_input_create(struct device **device, const struct virtio_environment *env,
                        enum virtio_input_kind kind, struct error *err);
// These send all or nothing. They return 0, -ENODEV if the guest has no driver, or -EAGAIN if it
// has to read earlier events first. Main thread.
int virtio_input_send_keys(struct device *device, const struct key_event *events, unsigned count);
int virtio_input_send_pointer(struct device *device, uint16_t x, uint16_t y, unsigned buttons);
// Returns 0 if the driver has returned the buffers of the last events, which it does after reading
// them. Otherwise -ENODEV or -EAGAIN.
int virtio_input_check_taken(struct device *device);
// Releases the keys or buttons that are held down, also those from before a migration, except for
// the keys in `keep` (may be NULL). Returns 0, -ENODEV, or -EAGAIN if some are still held.
int virtio_input_release(struct device *device, const struct key_set *keep);
