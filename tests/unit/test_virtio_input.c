// The virtio keyboard and the tablet.
#include <check.h>
#include <linux/virtio_input.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_input.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum { SLOT = 2, EVENTS = 0x300000, EVENT_SIZE = sizeof(struct virtio_input_event) };

static struct fake_machine machine;
static struct device *input;
static struct virtio_driver driver;
static unsigned offered, taken; // buffers

static void open_input(enum virtio_input_kind kind)
{
    fake_machine_init(&machine, 4 << 20);
    const struct virtio_environment env = {&machine.bus, &machine.pci, machine.thread, "in", SLOT};
    ck_assert_int_eq(virtio_input_create(&input, &env, kind, NULL), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    driver_open(&driver, &machine, SLOT);
    offered = taken = 0;
}

static void close_input(void)
{
    input->ops->destroy(input);
    fake_machine_destroy(&machine);
}

static void offer(unsigned count)
{
    while (count--)
        driver_add(&driver, 0,
                   &(struct driver_segment){EVENTS + EVENT_SIZE * offered++, EVENT_SIZE}, 0, 1,
                   false);
}

static void expect(uint16_t type, uint16_t code, int32_t value)
{
    const struct virtio_input_event event = {type, code, (uint32_t)value};
    uint32_t length;
    ck_assert_int_ge(driver_take_used(&driver, 0, &length), 0);
    ck_assert_mem_eq(driver_hva(&driver, EVENTS + EVENT_SIZE * taken++), &event, EVENT_SIZE);
}

// Whether the device says that it has events of this type and code.
static bool has_code(uint8_t type, unsigned code)
{
    fake_machine_write(&machine, driver.device, 1, VIRTIO_INPUT_CFG_EV_BITS);
    fake_machine_write(&machine, driver.device + 1, 1, type);
    return code / 8 < fake_machine_read(&machine, driver.device + 2, 1) &&
           fake_machine_read(&machine, driver.device + 8 + code / 8, 1) >> code % 8 & 1;
}

START_TEST(keys_wait_for_the_driver)
{
    const struct key_event keys[] = {{KEY_A, KEY_PRESSED}, {KEY_A, KEY_RELEASED}};
    open_input(VIRTIO_INPUT_KEYBOARD);
    ck_assert(has_code(EV_KEY, KEY_ESC) && has_code(EV_KEY, KEY_COMPOSE) && !has_code(EV_ABS, 0));
    ck_assert_int_eq(virtio_input_send_keys(input, keys, 2), -ENODEV);
    driver_start(&driver, UINT64_MAX, 2, 64);
    offer(3);
    ck_assert_int_eq(virtio_input_send_keys(input, keys, 2), -EAGAIN);
    offer(1);
    ck_assert_int_eq(virtio_input_send_keys(input, keys, 2), 0);
    expect(EV_KEY, KEY_A, 1);
    expect(EV_SYN, 0, 0);
    expect(EV_KEY, KEY_A, 0);
    expect(EV_SYN, 0, 0);
    offer(3);
    ck_assert_int_eq(virtio_input_check_taken(input), -EAGAIN);
    offer(1);
    ck_assert_int_eq(virtio_input_check_taken(input), 0);
    ck_assert_int_eq(virtio_input_send_keys(input, keys, 1), 0);
    expect(EV_KEY, KEY_A, 1);
    expect(EV_SYN, 0, 0);
    ck_assert_int_eq(virtio_input_release(input, &(struct key_set){.has[KEY_A] = true}), 0);
    ck_assert_int_lt(driver_take_used(&driver, 0, &(uint32_t){0}), 0);
    ck_assert_int_eq(virtio_input_release(input, NULL), 0);
    expect(EV_KEY, KEY_A, 0);
    // The lights are taken, so that the driver's queue doesn't fill.
    ck_assert_uint_eq(driver_request(&driver, 1, &(struct driver_segment){EVENTS, 8}, 1, 0), 0);
    close_input();
}
END_TEST

START_TEST(the_tablet_reports_place_and_buttons)
{
    open_input(VIRTIO_INPUT_TABLET);
    ck_assert(has_code(EV_KEY, BTN_LEFT) && has_code(EV_KEY, BTN_MIDDLE) &&
              !has_code(EV_KEY, KEY_A) && has_code(EV_ABS, ABS_Y) && has_code(EV_REL, REL_WHEEL));
    fake_machine_write(&machine, driver.device, 2, ABS_Y << 8 | VIRTIO_INPUT_CFG_ABS_INFO);
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device + 12, 4), TABLET_RANGE);
    driver_start(&driver, UINT64_MAX, 2, 64);
    offer(8);
    ck_assert_int_eq(virtio_input_send_pointer(input, 5, 6, TABLET_RIGHT | TABLET_WHEEL_DOWN), 0);
    expect(EV_ABS, ABS_X, 5);
    expect(EV_ABS, ABS_Y, 6);
    expect(EV_KEY, BTN_LEFT, 0);
    expect(EV_KEY, BTN_MIDDLE, 0);
    expect(EV_KEY, BTN_RIGHT, 1);
    expect(EV_REL, REL_WHEEL, -1);
    expect(EV_SYN, 0, 0);
    ck_assert_int_eq(virtio_input_release(input, NULL), -EAGAIN);
    offer(1);
    ck_assert_int_eq(virtio_input_release(input, NULL), 0);
    expect(EV_KEY, BTN_RIGHT, 0);
    expect(EV_SYN, 0, 0);
    ck_assert_int_eq(virtio_input_release(input, NULL), 0); // needs no buffer, as nothing is held
    close_input();
}
END_TEST

int main(void)
{
    Suite *s = suite_create("virtio-input");
    TCase *t = tcase_create("input");
    tcase_add_test(t, keys_wait_for_the_driver);
    tcase_add_test(t, the_tablet_reports_place_and_buttons);
    suite_add_tcase(s, t);
    return run_suite(s);
}
