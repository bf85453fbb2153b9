// A 16550A serial port on eight I/O ports with one interrupt line.
//
// Output goes to a sink, which returns how many bytes it accepted. The rest stays in the
// transmitter, so the guest sees a busy port and waits: back-pressure without a growing buffer.
// Transmission takes no time: a byte counts as sent when the sink has it. Received bytes below the
// FIFO's trigger level raise the timeout interrupt immediately.
//
// Threads: register accesses on vCPU threads; serial_input() and serial_drain() on any
// thread. One mutex guards all state; irq_line is called under it. The sink's functions are called
// without the mutex (write: by one thread at a time), so they may take locks under which others
// call serial_input() or serial_drain(). Between quiesce and resume no sink function is
// called and no input is accepted.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/bus.h"
#include "devices/device.h"
#include "devices/machine_ops.h"

struct serial;

struct serial_config {
    const char *id; // "serial0"
    uint16_t port;
    uint32_t gsi;
    // Accepts output without blocking. Returns how many bytes it accepted. After a partial accept,
    // call serial_drain() when the sink has capacity again.
    size_t (*write)(void *opaque, const uint8_t *bytes, size_t length);
    // Input can be accepted again, after serial_input() did not accept everything. May be NULL.
    void (*input_ready)(void *opaque);
    void *opaque;
};

// 0, or -errno with a message. The device is destroyed through its device_ops.
int serial_create(struct serial **serial, struct machine_bus *machine, struct bus *ports,
                  const struct serial_config *config, struct error *err);
struct device *serial_device(struct serial *serial);

// The sink has capacity again: waiting output is passed to it.
void serial_drain(struct serial *serial);
// Input for the guest. Returns how many bytes the receiver accepted (0 to `length`).
size_t serial_input(struct serial *serial, const uint8_t *bytes, size_t length);
// Whether the guest waits for input by an interrupt, as a kernel does while the port is open.
bool serial_has_input_interrupt(struct serial *serial);
