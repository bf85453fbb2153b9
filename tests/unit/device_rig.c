#include "tests/unit/device_rig.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "devices/firmware/chipset.h"
#include "devices/firmware/flash.h"
#include "devices/firmware/reset_ports.h"
#include "devices/pvpanic.h"
#include "devices/rtc.h"
#include "devices/screen/ps2_keyboard.h"
#include "devices/screen/ramfb.h"
#include "devices/screen/vga_text.h"
#include "devices/test_devices.h"
#include "devices/virtio/virtio_balloon.h"
#include "devices/virtio/virtio_blk.h"
#include "devices/virtio/virtio_console.h"
#include "devices/virtio/virtio_gpu.h"
#include "devices/virtio/virtio_input.h"
#include "devices/virtio/virtio_net.h"
#include "devices/virtio/virtio_rng.h"
#include "devices/virtio/virtio_serial.h"
#include "devices/virtio/virtio_vsock.h"

static const char id[] = "device0";

static void rig_require(const struct device_rig *rig, bool holds, const char *what)
{
    if (holds)
        return;
    fprintf(stderr, "%s: %s\n", rig_kinds[rig->kind].name, what);
    abort();
}

// ---- the host side ----

static size_t rig_take_output(void *opaque, const void *bytes, size_t length)
{
    struct device_rig *rig = opaque;
    const size_t taken = MIN(length, rig->output_capacity);
    rig->output_capacity -= taken;
    byte_writer_bytes(&rig->output, bytes, taken);
    return taken;
}

static size_t rig_take_serial_output(void *opaque, const uint8_t *bytes, size_t length)
{
    return rig_take_output(opaque, bytes, length);
}

static void rig_ignore(void *opaque)
{
}

static struct device_rig *rig_from_machine(void *machine)
{
    return (struct device_rig *)((char *)machine - offsetof(struct device_rig, machine));
}

static void rig_set_line(void *machine, uint32_t gsi, bool level)
{
    if (level)
        rig_from_machine(machine)->lines |= 1u << gsi;
    else
        rig_from_machine(machine)->lines &= ~(1u << gsi);
}

static void rig_take_request(void *machine, enum machine_request request, int value)
{
    byte_writer_u32(&rig_from_machine(machine)->output, request | (uint32_t)value << 8);
}

static int rig_map(void *machine, uint64_t gpa, void *hva, uint64_t size, bool read_only)
{
    return 0;
}

static void rig_unmap(void *machine, uint64_t gpa, uint64_t size)
{
}

// ---- the devices ----

// Appends rig->device to the list, and passes on the result of its creation.
static int rig_add(struct device_rig *rig, int result)
{
    struct device **end = &rig->devices;
    while (*end)
        end = &(*end)->next;
    *end = rig->device;
    return result;
}

#define ENVIRONMENT(rig)                                                                           \
    (&(const struct virtio_environment){.machine = &(rig)->machine.bus,                            \
                                        .pci = &(rig)->machine.pci,                                \
                                        .io_thread = (rig)->machine.thread,                        \
                                        .id = id,                                                  \
                                        .slot = RIG_SLOT})

static int rig_create_blk(struct device_rig *rig)
{
    const struct virtio_blk_options options = {.backend = &rig->disk.backend, .queues = 2};
    return rig_add(rig, virtio_blk_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_net(struct device_rig *rig)
{
    const struct virtio_net_options options = {
        .backend = &rig->net.backend, .mac = {2, 1, 2, 3, 4, 5}, .addressing = rig->addressing};
    rig->net.receive_offloads = 0;
    memset(rig->net.enabled, 0, sizeof(rig->net.enabled));
    return rig_add(rig, virtio_net_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_console(struct device_rig *rig)
{
    const struct virtio_console_options options = {.output = rig_take_output, .opaque = rig};
    return rig_add(rig, virtio_console_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_port(struct device_rig *rig)
{
    const struct virtio_serial_options options = {
        .port = "port", .changed = rig_ignore, .keeps_output = rig->kind == RIG_GUEST_PORT};
    return rig_add(rig, virtio_serial_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_rng(struct device_rig *rig)
{
    return rig_add(rig, virtio_rng_create(&rig->device, ENVIRONMENT(rig), NULL));
}

static int rig_create_balloon(struct device_rig *rig)
{
    const struct virtio_balloon_options options = {0};
    return rig_add(rig, virtio_balloon_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_mem(struct device_rig *rig)
{
    const struct virtio_mem_options options = fake_machine_add_blocks(&rig->machine, FAKE_BLOCKS);
    return rig_add(rig, virtio_mem_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_vsock(struct device_rig *rig)
{
    const struct sockaddr any_name = {.sa_family = AF_UNIX};
    const int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    rig_require(rig, bind(fd, &any_name, sizeof(sa_family_t)) == 0 && listen(fd, 1) == 0, "listen");
    const struct virtio_vsock_options options = {.cid = 5, .listen_fd = fd, .connector_fd = -1};
    return rig_add(rig, virtio_vsock_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_gpu(struct device_rig *rig)
{
    const struct virtio_gpu_options options = {.changed = rig_ignore};
    return rig_add(rig, virtio_gpu_create(&rig->device, ENVIRONMENT(rig), &options, NULL));
}

static int rig_create_input(struct device_rig *rig)
{
    const enum virtio_input_kind kind =
        rig->kind == RIG_TABLET ? VIRTIO_INPUT_TABLET : VIRTIO_INPUT_KEYBOARD;
    return rig_add(rig, virtio_input_create(&rig->device, ENVIRONMENT(rig), kind, NULL));
}

static int rig_create_serial(struct device_rig *rig)
{
    const struct serial_config config = {
        .id = id, .port = 0x3f8, .gsi = 4, .write = rig_take_serial_output, .opaque = rig};
    int r = serial_create(&rig->serial, &rig->machine.bus, &rig->machine.ports, &config, NULL);
    rig->device = serial_device(rig->serial);
    return rig_add(rig, r);
}

static int rig_create_rtc(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    const struct rtc_config config = {
        .id = id, .port = 0x70, .gsi = 8, .low_ram = m->ram_size, .thread = m->thread};
    struct rtc *rtc = NULL;
    int r = rtc_create(&rtc, &m->bus, &m->ports, &config, NULL);
    rig->device = rtc_device(rtc);
    return rig_add(rig, r);
}

static int rig_create_acpi(struct device_rig *rig)
{
    const struct acpi_pm_config config = {
        .id = id, .pm_port = RIG_PM_PORT, .gpe0_port = RIG_GPE_PORT, .sci_gsi = 9};
    int r = acpi_pm_create(&rig->pm, &rig->machine.bus, &rig->machine.ports, &config, NULL);
    rig->device = acpi_pm_device(rig->pm);
    return rig_add(rig, r);
}

static int rig_create_hotplug(struct device_rig *rig)
{
    rig_require(rig, rig_create_rng(rig) == 0, "no device to eject");
    rig_require(rig, rig_create_acpi(rig) == 0, "no ACPI");
    const struct pci_hotplug_config config = {.id = id,
                                              .port = RIG_HOTPLUG_PORT,
                                              .pci = &rig->machine.pci,
                                              .pm = rig->pm,
                                              .ejected = rig_ignore};
    int r = pci_hotplug_create(&rig->hotplug, &rig->machine.ports, &config, NULL);
    rig->device = pci_hotplug_device(rig->hotplug);
    return rig_add(rig, r);
}

static int rig_create_cpu_hotplug(struct device_rig *rig)
{
    rig_require(rig, rig_create_acpi(rig) == 0, "no ACPI");
    const struct cpu_hotplug_config config = {
        .port = RIG_HOTPLUG_PORT, .cpus = RIG_CPUS, .pm = rig->pm, .ejected = rig_ignore};
    return rig_add(rig, cpu_hotplug_create(&rig->device, &rig->machine.ports, &config, NULL));
}

static int rig_create_panic(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    const struct pvpanic_config config = {.id = id, .port = 0x505};
    return rig_add(rig, pvpanic_create(&rig->device, &m->bus, &m->ports, &config, NULL));
}

static int rig_create_reset_ports(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    const struct reset_ports_config config = {
        .id = id, .keyboard_port = 0x64, .control_port = 0x92};
    return rig_add(rig, reset_ports_create(&rig->device, &m->bus, &m->ports, &config, NULL));
}

static int rig_create_chipset(struct device_rig *rig)
{
    const struct chipset_config config = {.id = id, .pm_port = RIG_PM_PORT};
    return rig_add(rig, chipset_create(&rig->device, &rig->machine.pci, &config, NULL));
}

static int rig_create_flash(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    const struct flash_config config = {
        .id = id, .address = RIG_MMIO, .size = RIG_FLASH_BLOCKS * FLASH_BLOCK_SIZE, .fd = -1};
    return rig_add(rig, flash_create(&rig->device, &m->bus, &m->mmio, &config, NULL));
}

static int rig_create_fw_cfg(struct device_rig *rig)
{
    rig_require(rig, fw_cfg_create(&rig->fw_cfg, &rig->machine.ports, id, 0x510, NULL) == 0, id);
    rig->device = fw_cfg_device(rig->fw_cfg);
    return rig_add(rig, fw_cfg_enable_dma(rig->fw_cfg, &rig->machine.memory, RAMFB_FILE, NULL));
}

static int rig_create_ps2(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    const struct ps2_keyboard_config config = {
        .id = id, .data_port = 0x60, .command_port = 0x64, .gsi = 1};
    return rig_add(rig, ps2_keyboard_create(&rig->device, &m->bus, &m->ports, &config, NULL));
}

static int rig_create_vga_text(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    return rig_add(rig, vga_text_create(&rig->device, &m->ports, id, 0x3d4, &m->memory, NULL));
}

static int rig_create_test_devices(struct device_rig *rig)
{
    struct fake_machine *m = &rig->machine;
    const struct test_devices_config config = {.id = id, .exit_port = 0xf4, .mmio_base = RIG_MMIO};
    struct test_devices *devices = NULL;
    int r = test_devices_create(&devices, &m->bus, &m->ports, &m->mmio, &config, NULL);
    rig->device = test_devices_device(devices);
    return rig_add(rig, r);
}

static int rig_keep_host_bridge(struct device_rig *rig)
{
    return 0;
}

const struct rig_kind_entry rig_kinds[RIG_KINDS] = {
    [RIG_BLK] = {"virtio-blk", rig_create_blk},
    [RIG_NET] = {"virtio-net", rig_create_net},
    [RIG_CONSOLE] = {"virtio-console", rig_create_console},
    [RIG_AGENT_PORT] = {"virtio-serial for clients", rig_create_port},
    [RIG_GUEST_PORT] = {"virtio-serial that keeps output", rig_create_port},
    [RIG_RNG] = {"virtio-rng", rig_create_rng},
    [RIG_BALLOON] = {"virtio-balloon", rig_create_balloon},
    [RIG_MEM] = {"virtio-mem", rig_create_mem},
    [RIG_VSOCK] = {"virtio-vsock", rig_create_vsock},
    [RIG_GPU] = {"virtio-gpu", rig_create_gpu},
    [RIG_KEYBOARD] = {"virtio keyboard", rig_create_input},
    [RIG_TABLET] = {"virtio tablet", rig_create_input},
    [RIG_SERIAL] = {"serial port", rig_create_serial},
    [RIG_RTC] = {"clock", rig_create_rtc},
    [RIG_ACPI] = {"ACPI", rig_create_acpi},
    [RIG_HOTPLUG] = {"PCI hotplug", rig_create_hotplug},
    [RIG_CPU_HOTPLUG] = {"vCPU hotplug", rig_create_cpu_hotplug},
    [RIG_PANIC] = {"panic device", rig_create_panic},
    [RIG_RESET_PORTS] = {"reset ports", rig_create_reset_ports},
    [RIG_CHIPSET] = {"chipset", rig_create_chipset},
    [RIG_FLASH] = {"flash", rig_create_flash},
    [RIG_FW_CFG] = {"firmware configuration", rig_create_fw_cfg},
    [RIG_PS2] = {"PS/2 keyboard", rig_create_ps2},
    [RIG_VGA_TEXT] = {"VGA text", rig_create_vga_text},
    [RIG_TEST_DEVICES] = {"test devices", rig_create_test_devices},
    [RIG_HOST_BRIDGE] = {"host bridge", rig_keep_host_bridge},
};

// ---- the machine ----

static void rig_create_machine(struct device_rig *rig, uint64_t ram_size)
{
    fake_machine_init(&rig->machine, ram_size);
    rig->ops = *rig->machine.bus.ops;
    rig->ops.irq_line = rig_set_line;
    rig->ops.request = rig_take_request;
    rig->ops.memory_map = rig_map;
    rig->ops.memory_unmap = rig_unmap;
    rig->machine.bus.ops = &rig->ops;
    rig->lines = 0;
    rig->devices = rig->device = &rig->machine.pci.device;
    rig_require(rig, rig_kinds[rig->kind].create(rig) == 0, "the device can't be created");
}

static void rig_destroy_machine(struct device_rig *rig)
{
    while (rig->devices->next) { // the last one first; the host bridge is the fake machine's
        struct device **last = &rig->devices->next;
        while ((*last)->next)
            last = &(*last)->next;
        (*last)->ops->destroy(*last);
        *last = NULL;
    }
    fake_machine_destroy(&rig->machine);
}

void device_rig_init(struct device_rig *rig, enum rig_kind kind, uint64_t ram_size)
{
    memset(rig, 0, sizeof(*rig));
    rig->kind = kind;
    fake_block_init(&rig->disk, RIG_DISK_SIZE);
    fake_net_init(&rig->net, RIG_NET_PAIRS);
    byte_writer_init(&rig->output);
    rig_create_machine(rig, ram_size);
    rig_require(rig, pci_bus_assign(&rig->machine.pci, NULL) == 0, "no addresses");
}

void device_rig_destroy(struct device_rig *rig)
{
    rig_destroy_machine(rig);
    fake_block_free(&rig->disk);
    fake_net_free(&rig->net);
    byte_writer_free(&rig->output);
}

void device_rig_migrate(struct device_rig *rig)
{
    const uint64_t ram_size = rig->machine.ram_size;
    struct byte_writer state;
    byte_writer_init(&state);
    for (struct device *d = rig->devices; d; d = d->next)
        if (d->ops->quiesce)
            d->ops->quiesce(d);
    byte_writer_bytes(&state, rig->machine.ram, ram_size);
    for (struct device *d = rig->devices; d; d = d->next)
        if (d->ops->save)
            d->ops->save(d, &state);
    const uint32_t lines = rig->lines;
    struct memory_blocks blocks;
    guest_memory_get_plugged(&rig->machine.memory, &blocks);
    rig_destroy_machine(rig);

    struct byte_reader reader;
    struct error err = {0};
    byte_reader_init(&reader, state.data, state.length);
    rig_create_machine(rig, ram_size);
    for (unsigned i = 0; i < FAKE_BLOCKS; i++)
        if (blocks.is_plugged[i])
            guest_memory_set_plugged(&rig->machine.memory, i, true);
    byte_reader_bytes(&reader, rig->machine.ram, ram_size);
    for (struct device *d = rig->devices; d; d = d->next)
        if (d->ops->load)
            rig_require(rig, d->ops->load(d, &reader, &err) == 0, err.message);
    rig_require(rig, byte_reader_left(&reader) == 0, "a part of the state wasn't loaded");
    rig_require(rig, rig->lines == lines, "loading has not restored the interrupt lines");
    for (struct device *d = rig->devices; d; d = d->next)
        if (d->ops->resume)
            d->ops->resume(d);
    byte_writer_free(&state);
}
