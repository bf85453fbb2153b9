// The command line of a Linux kernel whose console would stay empty.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "host/machines/machine_options.h"
#include "tests/unit/run_suite.h"

static const struct {
    bool linux_kernel;
    const char *append, *wanted;
} cases[] = {
    {true, "", "console=ttyS0"},
    {true, "quiet", "quiet"},
    {true, "console=hvc0", "console=hvc0"},
    {false, "", ""},
};

START_TEST(completes)
{
    char path[] = "/tmp/ferry-kernel.XXXXXX", bytes[0x206] = "";
    struct machine_config config;
    struct error err = {0};
    int fd = mkstemp(path);
    memcpy(bytes + 0x202, cases[_i].linux_kernel ? "HdrS" : "none", 4);
    ck_assert_int_eq(write(fd, bytes, sizeof(bytes)), sizeof(bytes));
    close(fd);
    ck_assert_int_eq(machine_config_init(&config), 0);
    ck_assert_int_eq(machine_option_set_kernel(&config, path, &err), 0);
    ck_assert_int_eq(machine_option_set_append(&config, cases[_i].append, &err), 0);
    ck_assert_int_eq(machine_option_complete_append(&config, &err), 0);
    ck_assert_str_eq(config.append, cases[_i].wanted);
    machine_config_free(&config);
    unlink(path);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("kernel console");
    TCase *tests = tcase_create("kernel console");
    tcase_add_loop_test(tests, completes, 0, sizeof(cases) / sizeof(cases[0]));
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
