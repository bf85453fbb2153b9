// `ferry doctor` names each source of noise, and stays silent about the quiet setting.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/run_suite.h"
#include "vmm/doctor/doctor_noise.h"

static const struct {
    const char *file, *quiet, *noisy, *fact;
} cases[] = {
    {"proc/loadavg", "0.99 3.00", "12.50 0.10", "load average is 12.50"},
    {"proc/cpuinfo", "flags: fpu", "flags: fpu hypervisor", "virtual machine"},
    {"proc/swaps", "Filename", "Filename\n/dev/sda2", "swapped"},
    {"sys/devices/system/cpu/cpufreq/policy7/scaling_governor", "performance", "powersave",
     "is powersave"},
    {"sys/devices/system/cpu/intel_pstate/no_turbo", "1", "0", "turbo"},
    {"sys/devices/system/cpu/smt/active", "0", "1", "SMT"},
    {"sys/devices/system/node/has_memory", "0", "0-1", "nodes 0-1"},
};

static void keep_finding(const struct doctor_finding *finding, void *kept)
{
    *(struct doctor_finding *)kept = *finding;
}

static unsigned examine_with(const char *file, const char *text, struct doctor_finding *finding)
{
    char root[] = "/tmp/ferry-noise.XXXXXX", command[300];
    ck_assert_ptr_nonnull(mkdtemp(root));
    snprintf(command, sizeof(command), "echo '%s' | install -D /dev/stdin %s/%s", text, root, file);
    ck_assert_int_eq(system(command), 0);
    const unsigned count = doctor_noise_examine(root, keep_finding, finding);
    snprintf(command, sizeof(command), "rm -r %s", root);
    ck_assert_int_eq(system(command), 0);
    return count;
}

START_TEST(only_the_noisy_setting_is_named)
{
    struct doctor_finding finding = {0};
    ck_assert_uint_eq(examine_with(cases[_i].file, cases[_i].quiet, &finding), 0);
    ck_assert_uint_eq(examine_with(cases[_i].file, cases[_i].noisy, &finding), 1);
    ck_assert_ptr_nonnull(strstr(finding.fact, cases[_i].fact));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("doctor_noise");
    TCase *tc = tcase_create("noise");
    tcase_add_loop_test(tc, only_the_noisy_setting_is_named, 0, sizeof(cases) / sizeof(cases[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
