#include "devices/firmware/reset_ports.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    // Commands 0xf0 to 0xff pulse the output lines whose bits are 0 (Intel 8042; IBM PC/AT
    // Technical Reference). Line 0 resets the processor, so 0xfe is the usual command.
    PULSE = 0xf0,
    PULSE_NOT_RESET = 1 << 0,

    // System control port A.
    FAST_RESET = 1 << 0,
    A20_OPEN = 1 << 1,
};

struct reset_ports {
    struct device device; // first
    struct machine_bus *machine;
    struct bus *ports;
    struct reset_ports_config config;
};

static void ports_reset(struct reset_ports *r)
{
    r->machine->ops->request(r->machine->machine, MACHINE_REQUEST_RESET, 0);
}

// Reports that both buffers are empty: the next command may follow, and no key was pressed. Guests
// wait for this before they send a command (with no_status, only for a moment).
static uint64_t keyboard_read(void *opaque, uint64_t offset, unsigned length)
{
    return ((struct reset_ports *)opaque)->config.no_status ? UINT64_MAX : 0;
}

static void keyboard_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    if ((value & PULSE) == PULSE && !(value & PULSE_NOT_RESET))
        ports_reset(opaque);
}

static const struct bus_handler keyboard_handler = {.read = keyboard_read, .write = keyboard_write};

static uint64_t control_read(void *opaque, uint64_t offset, unsigned length)
{
    return A20_OPEN; // always
}

static void control_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    if (value & FAST_RESET)
        ports_reset(opaque);
}

static const struct bus_handler control_handler = {.read = control_read, .write = control_write};

static void reset_ports_destroy(struct device *device)
{
    struct reset_ports *r = (struct reset_ports *)device; // its first member
    bus_remove(r->ports, r->config.control_port);
    if (r->config.keyboard_port)
        bus_remove(r->ports, r->config.keyboard_port);
    free(r);
}

static const struct device_ops ops = {.kind = "reset-ports", .destroy = reset_ports_destroy};

static int add_port(struct reset_ports *r, uint16_t port, const struct bus_handler *port_handler)
{
    const struct bus_range range = {
        .start = port, .size = 1, .handler = port_handler, .opaque = r, .name = r->device.id};
    return bus_add(r->ports, &range);
}

int reset_ports_create(struct device **device, struct machine_bus *machine, struct bus *ports,
                       const struct reset_ports_config *config, struct error *err)
{
    struct reset_ports *created = calloc(1, sizeof(*created));
    if (!created)
        return error_set(err, ENOMEM, "reset ports: out of memory");
    created->device.ops = &ops;
    snprintf(created->device.id, sizeof(created->device.id), "%s", config->id);
    created->machine = machine;
    created->ports = ports;
    created->config = *config;
    int r = config->keyboard_port ? add_port(created, config->keyboard_port, &keyboard_handler) : 0;
    if (r < 0)
        goto free_device;
    r = add_port(created, config->control_port, &control_handler);
    if (r < 0)
        goto remove_keyboard;
    *device = &created->device;
    return 0;

remove_keyboard:
    if (config->keyboard_port)
        bus_remove(ports, config->keyboard_port);
free_device:
    free(created);
    return error_set_errno(err, -r, "cannot register reset port 0x%x or 0x%x",
                           config->keyboard_port, config->control_port);
}
