// The vCPU hotplug registers against a hostile guest and corrupted states. Each three bytes are one
// step. Neither may gain a vCPU, and the guest may only eject those that the host has asked for.
#include <stdlib.h>

#include "devices/cpu_hotplug.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { PORT = 0x660, STEP = 3, STEPS = 200 };

static void irq_line(void *machine, uint32_t gsi, bool level)
{
}

static void ejected(void *expected)
{
    ((struct cpu_hotplug_counts *)expected)->present--;
}

// Returns whether the device accepted its own state after `flips` was applied to one byte.
static bool reload(struct device *device, uint8_t where, uint8_t flips)
{
    struct byte_writer w;
    struct byte_reader r;
    byte_writer_init(&w);
    device->ops->save(device, &w);
    w.data[where % w.length] ^= flips;
    byte_reader_init(&r, w.data, w.length);
    const bool loaded = device->ops->load(device, &r, &(struct error){0}) == 0;
    byte_writer_free(&w);
    if (!loaded && !flips)
        abort();
    return loaded;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct machine_ops ops = {.irq_line = irq_line};
    const struct acpi_pm_config pm = {.id = "acpi-pm", .pm_port = 0x600, .gpe0_port = 0x620};
    const unsigned cpus = size ? 1 + data[0] % 64 : 1;
    struct machine_bus machine = {.ops = &ops};
    struct cpu_hotplug_counts expected = {cpus, cpus};
    struct cpu_hotplug_config config = {
        .port = PORT, .cpus = cpus, .ejected = ejected, .opaque = &expected};
    struct bus ports;
    struct device *device;
    if (bus_init(&ports) || acpi_pm_create(&config.pm, &machine, &ports, &pm, NULL) ||
        cpu_hotplug_create(&device, &ports, &config, NULL))
        abort();
    for (size_t at = 1; at + STEP <= size && at < STEP * STEPS; at += STEP) {
        const uint8_t kind = data[at] % 5, where = data[at + 1], value = data[at + 2];
        uint8_t bytes[4] = {value, where};
        if (kind == 0) {
            bus_write(&ports, PORT + where % 4, bytes, 1 + where / 64);
        } else if (kind == 1) {
            bus_read(&ports, PORT + where % 4, bytes, 1 + where / 64);
        } else if (kind == 2) {
            expected.present = 1 + where % cpus;
            expected.requested = 1 + value % expected.present;
            cpu_hotplug_set(device, expected);
        } else if (kind == 3) {
            device->ops->reset(device);
        } else if (reload(device, where, value)) {
            expected = cpu_hotplug_get(device);
        }
        const struct cpu_hotplug_counts now = cpu_hotplug_get(device);
        if (now.present != expected.present || now.requested != expected.requested ||
            !now.requested || now.present < now.requested || now.present > cpus)
            abort();
    }
    device->ops->destroy(device);
    acpi_pm_device(config.pm)->ops->destroy(acpi_pm_device(config.pm));
    bus_destroy(&ports);
    return 0;
}
