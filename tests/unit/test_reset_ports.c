// The keyboard controller's reset command and the fast reset of port 0x92.
#include <check.h>
#include <string.h>

#include "devices/firmware/reset_ports.h"
#include "tests/unit/platform_fake.h"
#include "tests/unit/run_suite.h"

enum { KEYBOARD = 0x64, CONTROL = 0x92 };

static const struct reset_ports_config config = {
    .id = "reset0", .keyboard_port = KEYBOARD, .control_port = CONTROL};
static struct fake_machine fake;
static struct device *device;

static void set_up(void)
{
    memset(&fake, 0, sizeof(fake));
    fake_machine_open(&fake);
    ck_assert_int_eq(reset_ports_create(&device, &fake.bus, &fake.ports, &config, NULL), 0);
}

static void tear_down(void)
{
    device->ops->destroy(device);
    ck_assert_uint_eq(fake_in(&fake, KEYBOARD, 1), 0xff); // nothing is there now
    ck_assert_uint_eq(fake_in(&fake, CONTROL, 1), 0xff);
    fake_machine_close(&fake);
}

START_TEST(a_guest_may_send_its_command_at_once)
{
    ck_assert_uint_eq(fake_in(&fake, KEYBOARD, 1) & 0x02, 0); // the input buffer is empty
    ck_assert_uint_eq(fake_in(&fake, KEYBOARD, 1) & 0x01, 0); // no key was pressed
    ck_assert_uint_eq(fake_in(&fake, CONTROL, 1), 0x02);      // A20 is open, as always
}
END_TEST

START_TEST(what_resets)
{
    static const struct {
        uint16_t port;
        uint8_t value;
        bool resets;
    } cases[] = {{KEYBOARD, 0xfe, true},  {KEYBOARD, 0xf0, true},  {KEYBOARD, 0xff, false},
                 {KEYBOARD, 0xaa, false}, {KEYBOARD, 0x60, false}, {KEYBOARD, 0xee, false},
                 {CONTROL, 0x02, false},  {CONTROL, 0x03, true},   {CONTROL, 0x01, true}};
    unsigned requests = 0;
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        fake_out(&fake, cases[i].port, 1, cases[i].value);
        requests += cases[i].resets;
        ck_assert_uint_eq(fake.request_count, requests);
        if (cases[i].resets)
            ck_assert_int_eq(fake.last_request, MACHINE_REQUEST_RESET);
    }
}
END_TEST

START_TEST(a_taken_port_is_refused)
{
    struct device *second;
    struct error err = {0};
    ck_assert_int_lt(reset_ports_create(&second, &fake.bus, &fake.ports, &config, &err), 0);
    ck_assert_ptr_nonnull(strstr(err.message, "0x64"));
}
END_TEST

int main(void)
{
    Suite *s = suite_create("reset ports");
    TCase *t = tcase_create("reset ports");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, a_guest_may_send_its_command_at_once);
    tcase_add_test(t, what_resets);
    tcase_add_test(t, a_taken_port_is_refused);
    suite_add_tcase(s, t);
    return run_suite(s);
}
