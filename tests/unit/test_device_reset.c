// What a guest has set is gone after a reset: the saved state of each device is that of a new one.
//
// The test needs no knowledge of a device. It changes each field of the saved state, loads what the
// device accepts, resets it, and compares all fields with those of a new device. So it also covers
// fields that are added later. What survives a reset is listed in kept[], with the reason.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "devices/acpi_pm.h"
#include "devices/firmware/chipset.h"
#include "devices/firmware/flash.h"
#include "devices/firmware/fw_cfg.h"
#include "devices/firmware/reset_ports.h"
#include "devices/pci_hotplug.h"
#include "devices/pvpanic.h"
#include "devices/rtc.h"
#include "devices/serial.h"
#include "devices/test_devices.h"
#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_balloon.h"
#include "devices/virtio/virtio_blk.h"
#include "devices/virtio/virtio_console.h"
#include "devices/virtio/virtio_net.h"
#include "devices/virtio/virtio_rng.h"
#include "devices/virtio/virtio_serial.h"
#include "devices/virtio/virtio_vsock.h"
#include "tests/unit/fake_block.h"
#include "tests/unit/fake_net.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum {
    SLOT = 2,
    QUEUE_SIZE = 16,
    FIELDS = 400,
    ELEMENTS_TRIED = 64, // of a long array; its last one is tried, too
    PM = 0x600,
    GPE = 0x620,
};

enum reset { MACHINE_RESET = 1, DEVICE_RESET = 2, QUEUE_RESET = 4, ANY_RESET = 7 };

static const struct {
    const char *field; // "section.field"
    int after;
} kept[] = {
    // The host's settings, and what it has for the guest.
    {"virtio-net.status", ANY_RESET}, // the cable
    {"virtio-balloon.num_pages", ANY_RESET},
    {"virtio-vsock.guest_cid", ANY_RESET},
    {"virtio-console.input", ANY_RESET},
    {"virtio-console.input_start", ANY_RESET},
    {"virtio-console.input_length", ANY_RESET},
    // A battery keeps the clock's time and memory, and ACPI's timer never stops.
    {"rtc.cmos", MACHINE_RESET},
    {"rtc.saved_offset", MACHINE_RESET},
    {"acpi-pm.saved_timer", MACHINE_RESET},
    // The next kernel is asked for removals that the last one has not answered.
    {"pci-hotplug.removal", MACHINE_RESET},
    {"pci-hotplug.unanswered", MACHINE_RESET},
    // A queue's reset leaves the device as the driver has set it.
    {"virtio-net.mac", QUEUE_RESET},
    {"virtio-net.active_pairs", QUEUE_RESET},
    {"virtio-balloon.actual", QUEUE_RESET},
    {"virtio-serial.due", QUEUE_RESET},
    {"virtio-serial.note", QUEUE_RESET},
    {"virtio-serial.open", QUEUE_RESET},
    {"virtio-serial.input", QUEUE_RESET},
    {"virtio-serial.input_length", QUEUE_RESET},
    // It only counts changes.
    {"virtio-pci.config_generation", ANY_RESET},
};

static struct fake_machine machine;
static struct machine_ops ops;
static struct virtio_driver driver;
static struct fake_net net;
static struct fake_block disk;
static struct acpi_pm *pm;

// ---- the devices ----

static size_t take_output(void *opaque, const void *bytes, size_t length)
{
    return length;
}
static size_t take_serial_output(void *opaque, const uint8_t *bytes, size_t length)
{
    return length;
}
static void nothing(void *opaque)
{
}
static int map_memory(void *opaque, uint64_t gpa, void *hva, uint64_t size, bool read_only)
{
    return 0;
}
static void unmap_memory(void *opaque, uint64_t gpa, uint64_t size)
{
}

static const struct virtio_environment *environment(void)
{
    static struct virtio_environment env;
    env = (struct virtio_environment){.machine = &machine.bus,
                                      .pci = &machine.pci,
                                      .io_thread = machine.thread,
                                      .id = "device0",
                                      .slot = SLOT};
    return &env;
}

static int make_blk(struct device **device)
{
    fake_block_init(&disk, 1 << 20);
    const struct virtio_blk_options options = {.backend = &disk.backend};
    return virtio_blk_create(device, environment(), &options, NULL);
}
static int make_net(struct device **device)
{
    fake_net_init(&net, 2);
    const struct virtio_net_options options = {.backend = &net.backend, .mac = {2, 1, 2, 3, 4, 5}};
    return virtio_net_create(device, environment(), &options, NULL);
}
static int make_console(struct device **device)
{
    const struct virtio_console_options options = {.output = take_output};
    return virtio_console_create(device, environment(), &options, NULL);
}
static int make_virtio_serial(struct device **device)
{
    const struct virtio_serial_options options = {.port = "port", .changed = nothing};
    return virtio_serial_create(device, environment(), &options, NULL);
}
static int make_rng(struct device **device)
{
    return virtio_rng_create(device, environment(), NULL);
}
static int make_balloon(struct device **device)
{
    const struct virtio_balloon_options options = {.changed = nothing};
    return virtio_balloon_create(device, environment(), &options, NULL);
}
static int make_vsock(struct device **device)
{
    const struct virtio_vsock_options options = {
        .cid = 5, .listen_fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0), .connector_fd = -1};
    return virtio_vsock_create(device, environment(), &options, NULL);
}
static int make_serial(struct device **device)
{
    const struct serial_config config = {
        .id = "device0", .port = 0x3f8, .gsi = 4, .write = take_serial_output};
    struct serial *serial;
    int r = serial_create(&serial, &machine.bus, &machine.ports, &config, NULL);
    *device = serial_device(serial);
    return r;
}
static int make_rtc(struct device **device)
{
    const struct rtc_config config = {.id = "device0",
                                      .port = 0x70,
                                      .gsi = 8,
                                      .low_ram = machine.ram_size,
                                      .thread = machine.thread};
    struct rtc *rtc;
    int r = rtc_create(&rtc, &machine.bus, &machine.ports, &config, NULL);
    *device = rtc_device(rtc);
    return r;
}
static int make_pm(struct device **device)
{
    const struct acpi_pm_config config = {
        .id = "device0", .pm_port = PM, .gpe0_port = GPE, .sci_gsi = 9};
    int r = acpi_pm_create(&pm, &machine.bus, &machine.ports, &config, NULL);
    *device = acpi_pm_device(pm);
    return r;
}
static int make_hotplug(struct device **device)
{
    struct device *pm_device;
    struct pci_hotplug *hotplug;
    ck_assert_int_eq(make_pm(&pm_device), 0);
    const struct pci_hotplug_config config = {
        .id = "device0", .port = 0x640, .pci = &machine.pci, .pm = pm, .ejected = nothing};
    int r = pci_hotplug_create(&hotplug, &machine.ports, &config, NULL);
    *device = pci_hotplug_device(hotplug);
    return r;
}
static int make_panic(struct device **device)
{
    const struct pvpanic_config config = {.id = "device0", .port = 0x505};
    return pvpanic_create(device, &machine.bus, &machine.ports, &config, NULL);
}
static int make_reset_ports(struct device **device)
{
    const struct reset_ports_config config = {
        .id = "device0", .keyboard_port = 0x64, .control_port = 0x92};
    return reset_ports_create(device, &machine.bus, &machine.ports, &config, NULL);
}
static int make_chipset(struct device **device)
{
    const struct chipset_config config = {.id = "device0", .pm_port = PM};
    return chipset_create(device, &machine.pci, &config, NULL);
}
static int make_flash(struct device **device)
{
    const struct flash_config config = {
        .id = "device0", .address = 0xffc00000, .size = 4 * FLASH_BLOCK_SIZE, .fd = -1};
    return flash_create(device, &machine.bus, &machine.mmio, &config, NULL);
}
static int make_fw_cfg(struct device **device)
{
    struct fw_cfg *fw_cfg;
    int r = fw_cfg_create(&fw_cfg, &machine.ports, "device0", 0x510, NULL);
    *device = fw_cfg_device(fw_cfg);
    return r;
}
static int make_test_devices(struct device **device)
{
    const struct test_devices_config config = {
        .id = "device0", .exit_port = 0xf4, .mmio_base = 0xd0000000};
    struct test_devices *devices;
    int r =
        test_devices_create(&devices, &machine.bus, &machine.ports, &machine.mmio, &config, NULL);
    *device = test_devices_device(devices);
    return r;
}
static int make_host_bridge(struct device **device)
{
    *device = &machine.pci.device;
    return 0;
}

static const struct {
    const char *name;
    int (*make)(struct device **device);
} devices[] = {
    {"virtio-blk", make_blk},
    {"virtio-net", make_net},
    {"virtio-console", make_console},
    {"virtio-serial", make_virtio_serial},
    {"virtio-rng", make_rng},
    {"virtio-balloon", make_balloon},
    {"virtio-vsock", make_vsock},
    {"serial port", make_serial},
    {"clock", make_rtc},
    {"ACPI", make_pm},
    {"PCI hotplug", make_hotplug},
    {"panic device", make_panic},
    {"reset ports", make_reset_ports},
    {"chipset", make_chipset},
    {"flash", make_flash},
    {"firmware configuration", make_fw_cfg},
    {"test devices", make_test_devices},
    {"host bridge", make_host_bridge},
};
enum { DEVICES = sizeof(devices) / sizeof(devices[0]) };

// ---- fields of a saved state ----

struct field {
    char name[130]; // "section.field"
    size_t offset;  // of its first element
    unsigned width, count;
};

struct saved {
    struct byte_writer bytes;
    struct field fields[FIELDS];
    unsigned count;
};

// Adds the fields of the section at the reader. False if there is none.
static bool read_section(struct saved *s, struct byte_reader *r)
{
    static const unsigned widths[] = {0, 1, 2, 4, 8, 1};
    char section[64] = "", name[64];
    byte_reader_string(r, section, sizeof(section));
    byte_reader_u16(r); // its version
    unsigned count = byte_reader_u16(r);
    if (r->failed || !section[0])
        return false;
    for (unsigned i = 0; i < count; i++) {
        ck_assert_uint_lt(s->count, FIELDS);
        struct field *f = &s->fields[s->count++];
        byte_reader_string(r, name, sizeof(name));
        unsigned type = byte_reader_u8(r);
        byte_reader_u8(r); // flags
        f->count = byte_reader_u32(r);
        ck_assert(!r->failed && type < sizeof(widths) / sizeof(widths[0]));
        f->width = widths[type];
        snprintf(f->name, sizeof(f->name), "%s.%s", section, name);
        f->offset = (size_t)((const uint8_t *)byte_reader_view(r, (size_t)f->count * f->width) -
                             s->bytes.data);
    }
    return true;
}

// Bytes between sections, such as the interrupt vector of a queue, are fields of one byte.
static void save(struct device *device, struct saved *s)
{
    memset(s, 0, sizeof(*s));
    byte_writer_init(&s->bytes);
    if (device->ops->save)
        device->ops->save(device, &s->bytes);
    for (size_t at = 0; at < s->bytes.length;) {
        struct byte_reader r;
        byte_reader_init(&r, s->bytes.data + at, s->bytes.length - at);
        if (read_section(s, &r)) {
            at += r.offset;
            continue;
        }
        ck_assert_uint_lt(s->count, FIELDS);
        s->fields[s->count++] = (struct field){
            .name = "bytes between sections", .offset = at++, .width = 1, .count = 1};
    }
}

static int load(struct device *device, const struct saved *s)
{
    struct byte_reader r;
    struct error err = {0};
    byte_reader_init(&r, s->bytes.data, s->bytes.length);
    return device->ops->load(device, &r, &err);
}

// ---- changing all that can be changed ----

static bool is_of_transport(const struct field *f)
{
    return strncmp(f->name, "virtio-pci.", 11) == 0 || strncmp(f->name, "virtqueue.", 10) == 0 ||
           strncmp(f->name, "pci-", 4) == 0 || strncmp(f->name, "msix", 4) == 0 ||
           strncmp(f->name, "bytes", 5) == 0;
}

// Tries some values for an element, and keeps the first that the device accepts.
static void change_element(struct device *device, struct saved *s, size_t offset, unsigned width)
{
    static const uint64_t values[] = {0x5a5a5a5a5a5a5a5a, 2, 1, 0, UINT64_MAX};
    uint8_t old[8];
    memcpy(old, s->bytes.data + offset, width);
    for (unsigned i = 0; i < sizeof(values) / sizeof(values[0]); i++) {
        memcpy(s->bytes.data + offset, &values[i], width);
        if (memcmp(old, s->bytes.data + offset, width) != 0 && load(device, s) == 0)
            return;
    }
    memcpy(s->bytes.data + offset, old, width);
}

static void change(struct device *device, struct saved *s, bool transport)
{
    for (unsigned i = 0; i < s->count; i++) {
        const struct field *f = &s->fields[i];
        for (unsigned n = 0; n < f->count && (transport || !is_of_transport(f)); n++)
            if (n < ELEMENTS_TRIED || n + 1 == f->count)
                change_element(device, s, f->offset + (size_t)n * f->width, f->width);
    }
}

static bool is_kept(const char *field, enum reset after)
{
    for (unsigned i = 0; i < sizeof(kept) / sizeof(kept[0]); i++)
        if (strcmp(kept[i].field, field) == 0 && (kept[i].after & after))
            return true;
    return false;
}

// The next field that counts after such a reset; NULL at the end.
static const struct field *next_field(const struct saved *s, unsigned *index, enum reset after)
{
    while (*index < s->count) {
        const struct field *f = &s->fields[(*index)++];
        if (after == MACHINE_RESET || !is_of_transport(f))
            return f;
    }
    return NULL;
}

static void compare(struct device *device, const struct saved *fresh, enum reset after,
                    const char *name)
{
    static const char *const resets[] = {
        [MACHINE_RESET] = "machine", [DEVICE_RESET] = "device", [QUEUE_RESET] = "queue"};
    struct saved now;
    unsigned different = 0, i = 0, j = 0;
    const struct field *f, *new;
    save(device, &now);
    while ((f = next_field(&now, &i, after))) {
        new = next_field(fresh, &j, after);
        ck_assert_ptr_nonnull(new);
        ck_assert_str_eq(f->name, new->name);
        if (is_kept(f->name, after) ||
            memcmp(now.bytes.data + f->offset, fresh->bytes.data + new->offset,
                   (size_t)f->width * f->count) == 0)
            continue;
        printf("# %s: after a %s reset, %s is not that of a new device\n", name, resets[after],
               f->name);
        different++;
    }
    byte_writer_free(&now.bytes);
    ck_assert_uint_eq(different, 0);
}

// ---- tests ----

static void set_up(void)
{
    fake_machine_init(&machine, 16 << 20);
    ops = *machine.bus.ops;
    ops.memory_map = map_memory;
    ops.memory_unmap = unmap_memory;
    machine.bus.ops = &ops;
}

static struct device *make(unsigned index)
{
    struct device *device;
    pm = NULL;
    ck_assert_int_eq(devices[index].make(&device), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    return device;
}

static void destroy(struct device *device)
{
    if (device != &machine.pci.device)
        device->ops->destroy(device);
    if (pm && device != acpi_pm_device(pm))
        acpi_pm_device(pm)->ops->destroy(acpi_pm_device(pm));
    fake_machine_destroy(&machine);
}

// The machine's reset, of each device.
START_TEST(machine_reset)
{
    struct saved fresh, changed;
    struct device *device = make(_i);
    save(device, &fresh);
    if (virtio_device_is(device)) {
        driver_open(&driver, &machine, SLOT);
        driver_start(&driver, UINT64_MAX, virtio_device_queue_count(device), QUEUE_SIZE);
        device->ops->quiesce(device);
    }
    save(device, &changed);
    change(device, &changed, true);
    if (device->ops->load)
        ck_assert_int_eq(load(device, &changed), 0);
    if (device->ops->reset)
        device->ops->reset(device);
    compare(device, &fresh, MACHINE_RESET, devices[_i].name);
    byte_writer_free(&fresh.bytes);
    byte_writer_free(&changed.bytes);
    destroy(device);
}
END_TEST

// A driver resets a virtio device, and then only its queues.
START_TEST(driver_reset_of_device_and_queues)
{
    enum { QUEUE_SELECT = 22, QUEUE_RESET_REGISTER = 58 }; // virtio 1.2, 4.1.4.3
    struct saved fresh, changed;
    struct device *device = make(_i);
    if (!virtio_device_is(device)) {
        destroy(device);
        return;
    }
    save(device, &fresh);
    driver_open(&driver, &machine, SLOT);
    driver_start(&driver, UINT64_MAX, virtio_device_queue_count(device), QUEUE_SIZE);
    device->ops->quiesce(device);
    save(device, &changed);
    change(device, &changed, false);
    ck_assert_int_eq(load(device, &changed), 0);
    for (unsigned i = 0; i < virtio_device_queue_count(device); i++) {
        driver_write(&driver, QUEUE_SELECT, 2, i);
        driver_write(&driver, QUEUE_RESET_REGISTER, 2, 1);
    }
    compare(device, &fresh, QUEUE_RESET, devices[_i].name);
    ck_assert_int_eq(load(device, &changed), 0);
    driver_reset(&driver);
    compare(device, &fresh, DEVICE_RESET, devices[_i].name);
    byte_writer_free(&fresh.bytes);
    byte_writer_free(&changed.bytes);
    destroy(device);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("device-reset");
    TCase *tests = tcase_create("reset");
    tcase_add_checked_fixture(tests, set_up, NULL);
    tcase_add_loop_test(tests, machine_reset, 0, DEVICES);
    tcase_add_loop_test(tests, driver_reset_of_device_and_queues, 0, DEVICES);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
