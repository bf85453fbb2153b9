// What a guest has set is gone after a reset: the saved state of each device is that of a new one.
//
// The test needs no knowledge of a device. It changes each field of the saved state, loads what the
// device accepts, resets it, and compares all fields with those of a new device. So it also covers
// fields that are added later. What survives a reset is listed in kept[], with the reason.
#include <check.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "devices/virtio/pci_transport.h"
#include "tests/unit/device_rig.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum {
    QUEUE_SIZE = 16,
    FIELDS = 400,
    ELEMENTS_TRIED = 64, // of a long array; its last one is tried, too
};

enum reset { MACHINE_RESET = 1, DEVICE_RESET = 2, QUEUE_RESET = 4, ANY_RESET = 7 };

static const struct {
    const char *field; // a pattern for "section.field"
    int after;
} kept[] = {
    // The host's settings, and what it has for the guest.
    {"virtio-net.status", ANY_RESET}, // the cable
    {"virtio-balloon.num_pages", ANY_RESET},
    {"virtio-balloon.queued_pages", ANY_RESET},
    {"virtio-mem.requested", ANY_RESET},
    {"virtio-vsock.guest_cid", ANY_RESET},
    {"virtio-console.input", ANY_RESET},
    {"virtio-console.input_start", ANY_RESET},
    {"virtio-console.input_length", ANY_RESET},
    {"virtio-gpu.preferred_*", ANY_RESET},
    // The guest's sockets can outlive a reset, so their ports must not be reused.
    {"virtio-vsock.next_port", ANY_RESET},
    // A battery keeps the clock's time and memory, and ACPI's timer never stops.
    {"rtc.cmos", MACHINE_RESET},
    {"rtc.saved_offset", MACHINE_RESET},
    {"rtc.seen_second", MACHINE_RESET},
    {"acpi-pm.saved_timer", MACHINE_RESET},
    // The next kernel is asked for removals that the last one has not answered.
    {"pci-hotplug.removal", MACHINE_RESET},
    {"pci-hotplug.unanswered", MACHINE_RESET},
    {"cpu-hotplug.removal", MACHINE_RESET},
    {"cpu-hotplug.present", MACHINE_RESET},
    {"cpu-hotplug.requested", MACHINE_RESET},
    // A queue's reset leaves the device as the driver has set it.
    {"virtio-net.mac", QUEUE_RESET},
    {"virtio-net.active_pairs", QUEUE_RESET},
    {"virtio-balloon.actual", QUEUE_RESET},
    {"virtio-serial.due", QUEUE_RESET},
    {"virtio-serial.note", QUEUE_RESET},
    {"virtio-serial.open", QUEUE_RESET},
    {"virtio-serial.input", QUEUE_RESET},
    {"virtio-serial.input_length", QUEUE_RESET},
    {"virtio-gpu.*", QUEUE_RESET},
    {"virtio-input.*", QUEUE_RESET},
    // It only counts changes.
    {"virtio-pci.config_generation", ANY_RESET},
};

static struct device_rig rig;
static struct virtio_driver driver;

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
        if (fnmatch(kept[i].field, field, 0) == 0 && (kept[i].after & after))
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
    fflush(stdout); // a failed test ends without that
    byte_writer_free(&now.bytes);
    ck_assert_uint_eq(different, 0);
}

// ---- tests ----

static struct device *make(enum rig_kind kind)
{
    device_rig_init(&rig, kind, 16 << 20);
    return rig.device;
}

// The machine's reset, of each device.
START_TEST(machine_reset)
{
    struct saved fresh, changed;
    struct device *device = make(_i);
    save(device, &fresh);
    if (virtio_device_is(device)) {
        driver_open(&driver, &rig.machine, RIG_SLOT);
        driver_start(&driver, UINT64_MAX, virtio_device_queue_count(device), QUEUE_SIZE);
        device->ops->quiesce(device);
    }
    save(device, &changed);
    change(device, &changed, true);
    if (device->ops->load)
        ck_assert_int_eq(load(device, &changed), 0);
    if (device->ops->reset)
        device->ops->reset(device);
    compare(device, &fresh, MACHINE_RESET, rig_kinds[_i].name);
    byte_writer_free(&fresh.bytes);
    byte_writer_free(&changed.bytes);
    device_rig_destroy(&rig);
}
END_TEST

// A driver resets a virtio device, and then only its queues.
START_TEST(driver_reset_of_device_and_queues)
{
    enum { QUEUE_SELECT = 22, QUEUE_RESET_REGISTER = 58 }; // virtio 1.2, 4.1.4.3
    struct saved fresh, changed;
    struct device *device = make(_i);
    if (!virtio_device_is(device)) {
        device_rig_destroy(&rig);
        return;
    }
    save(device, &fresh);
    driver_open(&driver, &rig.machine, RIG_SLOT);
    driver_start(&driver, UINT64_MAX, virtio_device_queue_count(device), QUEUE_SIZE);
    device->ops->quiesce(device);
    save(device, &changed);
    change(device, &changed, false);
    ck_assert_int_eq(load(device, &changed), 0);
    for (unsigned i = 0; i < virtio_device_queue_count(device); i++) {
        driver_write(&driver, QUEUE_SELECT, 2, i);
        driver_write(&driver, QUEUE_RESET_REGISTER, 2, 1);
    }
    compare(device, &fresh, QUEUE_RESET, rig_kinds[_i].name);
    ck_assert_int_eq(load(device, &changed), 0);
    driver_reset(&driver);
    compare(device, &fresh, DEVICE_RESET, rig_kinds[_i].name);
    byte_writer_free(&fresh.bytes);
    byte_writer_free(&changed.bytes);
    device_rig_destroy(&rig);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("device-reset");
    TCase *tests = tcase_create("reset");
    tcase_add_loop_test(tests, machine_reset, 0, RIG_KINDS);
    tcase_add_loop_test(tests, driver_reset_of_device_and_queues, 0, RIG_KINDS);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
