#include "vmm/machine_console.h"

#include <string.h>

#include "base/clock.h"
#include "devices/virtio/virtio_console.h"
#include "vmm/layout.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_internal.h"

// A terminal echoes the end of a line immediately, or its program does. After this time without an
// answer, no program is still reading that port.
#define ANSWER_NS (2 * NSEC_PER_SEC)

// ---- output ----

static size_t console_port_output(struct machine *m, enum console_port port, const void *bytes,
                                  size_t length)
{
    atomic_store_explicit(&m->console.last_writer, port, memory_order_relaxed);
    atomic_store_explicit(&m->console.unanswered_ns[port], 0, memory_order_relaxed);
    const size_t accepted = console_hub_write(m->hub, bytes, length);
    if (panic_watch_feed(&m->console.panics[port], bytes, accepted))
        machine_guest_on_changed(m);
    return accepted;
}

static size_t serial_output(void *opaque, const uint8_t *bytes, size_t length)
{
    return console_port_output(opaque, CONSOLE_SERIAL, bytes, length);
}

static size_t virtio_output(void *opaque, const void *bytes, size_t length)
{
    return console_port_output(opaque, CONSOLE_VIRTIO, bytes, length);
}

static void hub_output_ready(void *opaque)
{
    struct machine *m = opaque;
    serial_drain(m->serial);
    if (m->virtio_console)
        virtio_console_output_ready(m->virtio_console);
}

// ---- input ----

static enum console_port console_choose_port(struct console_route *route, uint64_t now_ns)
{
    const uint64_t asked_ns = atomic_load(&route->unanswered_ns[route->typing_port]);
    if (asked_ns && now_ns - asked_ns > ANSWER_NS)
        route->is_typing = false;
    return route->is_typing ? route->typing_port
                            : (enum console_port)atomic_load(&route->last_writer);
}

static size_t hub_input(void *opaque, const uint8_t *bytes, size_t length)
{
    struct machine *m = opaque;
    struct console_route *route = &m->console;
    const uint64_t now_ns = clock_monotonic_ns();
    const enum console_port port = console_choose_port(route, now_ns);
    // A boot loader polls the serial port, and the system that follows may use the other console.
    if (port == CONSOLE_VIRTIO || serial_has_input_interrupt(m->serial)) {
        route->is_typing = true;
        route->typing_port = port;
    }
    // Before the guest gets the line, so that its answer can't come too early.
    if (!atomic_load(&route->unanswered_ns[port]) &&
        (memchr(bytes, '\r', length) || memchr(bytes, '\n', length)))
        atomic_store(&route->unanswered_ns[port], now_ns);
    return port == CONSOLE_VIRTIO ? virtio_console_input(m->virtio_console, bytes, length)
                                  : serial_input(m->serial, bytes, length);
}

static void console_input_ready(void *opaque)
{
    struct machine *m = opaque;
    console_hub_input_ready(m->hub);
}

// ---- creation and state ----

int machine_console_create_serial(struct machine *m, struct error *err)
{
    const struct serial_config config = {
        .id = "serial0",
        .port = LAYOUT_PORT_SERIAL,
        .gsi = LAYOUT_GSI_SERIAL,
        .write = serial_output,
        .input_ready = console_input_ready,
        .opaque = m,
    };
    return serial_create(&m->serial, &m->bus, &m->ports, &config, err);
}

int machine_console_create(struct device **device, const struct virtio_environment *env,
                           struct error *err)
{
    struct machine *m = env->machine->machine;
    struct virtio_console_options config = {
        .output = virtio_output, .input_ready = console_input_ready, .opaque = m};
    int r = virtio_console_create(&m->virtio_console, env, &config, err);
    *device = m->virtio_console;
    return r;
}

void machine_console_connect(struct machine *m)
{
    static const struct console_guest guest = {.input = hub_input,
                                               .output_ready = hub_output_ready};
    console_hub_set_guest(m->hub, &guest, m);
}

void machine_console_reset(struct machine *m)
{
    m->console.is_typing = false;
    atomic_store(&m->console.last_writer, CONSOLE_SERIAL);
    console_hub_mark_boot(m->hub);
}

void machine_console_save(struct machine *m, struct byte_writer *writer)
{
    byte_writer_u8(writer, (uint8_t)atomic_load(&m->console.last_writer));
    byte_writer_u8(writer, m->console.is_typing);
    byte_writer_u8(writer, (uint8_t)m->console.typing_port);
}

static enum console_port console_read_port(const struct machine *m, struct byte_reader *reader)
{
    return byte_reader_u8(reader) == CONSOLE_VIRTIO && m->virtio_console ? CONSOLE_VIRTIO
                                                                         : CONSOLE_SERIAL;
}

void machine_console_load(struct machine *m, struct byte_reader *reader)
{
    atomic_store(&m->console.last_writer, console_read_port(m, reader));
    m->console.is_typing = byte_reader_u8(reader);
    m->console.typing_port = console_read_port(m, reader);
}
