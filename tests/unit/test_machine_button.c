// The precedence and expiry of power button presses.
#include <check.h>

#include "tests/unit/run_suite.h"
#include "vmm/machine_internal.h"

static struct machine machine;

static void set_up(void)
{
    machine = (struct machine){.state = MACHINE_RUNNING};
    machine_button_note(&machine, BUTTON_SIGNAL);
}

static enum button_reason press(enum button_reason reason)
{
    machine_button_note(&machine, reason);
    return machine_button_update(&machine);
}

START_TEST(a_stop_overrides_a_signal)
{
    ck_assert_int_eq(press(BUTTON_CLIENT), BUTTON_SIGNAL);
    ck_assert_int_eq(press(BUTTON_STOP), BUTTON_STOP);
    ck_assert_int_eq(press(BUTTON_SIGNAL), BUTTON_STOP);
    ck_assert_int_eq(press(BUTTON_REBOOT), BUTTON_REBOOT);
    ck_assert_int_eq(press(BUTTON_CLIENT), BUTTON_CLIENT);
}
END_TEST

START_TEST(a_press_expires_only_while_the_guest_runs)
{
    machine.state = MACHINE_PAUSED;
    machine_button_update(&machine);
    machine.button.left_ns = 1;
    machine.state = MACHINE_RUNNING;
    ck_assert_int_eq(machine_button_update(&machine), BUTTON_SIGNAL);
    machine.button.running_since--;
    ck_assert_int_eq(machine_button_update(&machine), BUTTON_NONE);
    ck_assert_int_eq(press(BUTTON_CLIENT), BUTTON_CLIENT);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("power button");
    TCase *tests = tcase_create("reasons");
    tcase_add_checked_fixture(tests, set_up, NULL);
    tcase_add_test(tests, a_stop_overrides_a_signal);
    tcase_add_test(tests, a_press_expires_only_while_the_guest_runs);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
