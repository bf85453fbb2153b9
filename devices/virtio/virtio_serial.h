// A virtio console device (virtio 1.2, 5.3) with VIRTIO_CONSOLE_F_MULTIPORT and one named port, for
// an agent in the guest. In Linux the port is /dev/virtio-ports/NAME.
//
// The other end of the port is a socket of one client at a time. The device does not interpret the
// bytes. What the guest sends without a client is dropped. A slow client slows the guest, and
// nothing is buffered without limit.
//
// Port 0 is always that of a console (5.3.6.2), and this device has none: the machine's console is
// a device of its own, which works with drivers that know only one port.
#pragma once

#include "devices/virtio/virtio.h"

struct virtio_serial_options {
    const char *port; // the name of the port; must outlive the device
    // The guest has opened or closed the port, the client has gone, or
    // virtio_serial_send() can accept bytes again. On any thread. Must not call the device.
    void (*changed)(void *opaque);
    // The port has no clients. What the guest sends waits for virtio_serial_receive(), and
    // `changed` is also called for that.
    bool keeps_output;
    void *opaque;
};

int virtio_serial_create(struct device **device, const struct virtio_environment *env,
                         const struct virtio_serial_options *options, struct error *err);
// Whether a program in the guest has the port open. Any thread.
bool virtio_serial_is_open(const struct device *device);

// The other functions are for the main thread.

// Connects a client's stream socket to the port, and takes ownership of it. Returns -ENOTCONN if
// no program in the guest has the port open, or -EBUSY while there is another client. The socket is
// closed when the program in the guest closes the port.
int virtio_serial_connect(struct device *device, int fd);
// Sends bytes of the machine itself: all of them, or none while there is a client or no capacity.
// Then `changed` is called later.
bool virtio_serial_send(struct device *device, const void *bytes, size_t length);
// With `keeps_output`: takes up to `size` bytes that the guest has sent, and returns how many.
size_t virtio_serial_receive(struct device *device, void *bytes, size_t size);
// A number that is saved with the device's state, for the machine's own use.
void virtio_serial_set_note(struct device *device, uint32_t note);
uint32_t virtio_serial_note(struct device *device);
