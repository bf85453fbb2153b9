// Which firmware a machine gets by its disks, and its own file with UEFI variables.
#include <check.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "tests/unit/run_suite.h"
#include "vmm/boot/firmware_files.h"

static char root[] = "/tmp/ferry-firmware.XXXXXX";
static struct machine_config config;
static struct error err;

static const char *in_root(const char *name)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s", root, name);
    return path;
}

// A disk with one partition of this type, and boot code if the type is that of Linux. 0: empty.
static void make_disk(const char *name, uint8_t type)
{
    uint8_t sector[512] = {0};
    if (type) {
        sector[0] = type == 0x83;
        sector[450] = type;
        sector[458] = 1;
        bytes_put_u16(sector + 510, 0xaa55);
    }
    int fd = open(in_root(name), O_WRONLY | O_CREAT, 0600);
    ck_assert_int_eq(write(fd, sector, sizeof(sector)), sizeof(sector));
    close(fd);
}

static void set_up(void)
{
    err = (struct error){0};
    strcpy(root + sizeof(root) - 7, "XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(root));
    ck_assert_int_eq(machine_config_init(&config), 0);
    make_disk("empty", 0);
    make_disk("uefi", 0xef);
    make_disk("bios", 0x83);
}

static void tear_down(void)
{
    char command[PATH_MAX + 10];
    machine_config_free(&config);
    snprintf(command, sizeof(command), "rm -r %s", root);
    ck_assert_int_eq(system(command), 0);
}

static const struct {
    const char *disks[3];
    const char *boot;
    enum firmware firmware;
} machines[] = {
    {{"empty"}, NULL, FIRMWARE_UEFI},           {{"missing", "uefi"}, NULL, FIRMWARE_UEFI},
    {{"bios", "uefi"}, NULL, FIRMWARE_BIOS},    {{"uefi", "bios"}, NULL, FIRMWARE_UEFI},
    {{"uefi", "bios"}, "disk1", FIRMWARE_BIOS}, {{"empty", "bios"}, NULL, FIRMWARE_BIOS},
};

START_TEST(disks_choose_the_firmware)
{
    for (unsigned i = 0; i < 3 && machines[_i].disks[i]; i++)
        ck_assert_int_eq(machine_config_add_disk(&config, in_root(machines[_i].disks[i]), &err), 0);
    if (machines[_i].boot)
        ck_assert_int_eq(machine_config_set_boot(&config, machines[_i].boot, &err), 0);
    firmware_choose(&config);
    ck_assert_int_eq(config.firmware, machines[_i].firmware);
}
END_TEST

START_TEST(a_choice_stays)
{
    machine_config_add_disk(&config, in_root("bios"), &err);
    config.firmware = FIRMWARE_UEFI;
    firmware_choose(&config);
    ck_assert_int_eq(config.firmware, FIRMWARE_UEFI);
    config.firmware = FIRMWARE_NONE;
    config.kernel = strdup("vmlinuz");
    firmware_choose(&config);
    ck_assert_int_eq(config.firmware, FIRMWARE_NONE);
}
END_TEST

START_TEST(own_variables)
{
    int code, vars, second;
    struct stat packaged, own;
    config.firmware = FIRMWARE_UEFI;
    config.firmware_vars = strdup(in_root("vars"));
    if (firmware_files_open(&config, true, &code, &vars, &err) < 0) {
        // Without the package, the message names it.
        ck_assert_msg(strstr(err.message, "ovmf package") != NULL, "%s", err.message);
        return;
    }
    ck_assert_int_eq(fstat(vars, &own), 0);
    ck_assert_int_eq(stat("/usr/share/OVMF/OVMF_VARS_4M.fd", &packaged), 0);
    ck_assert_int_eq(own.st_size, packaged.st_size);
    ck_assert_int_eq(pwrite(vars, "mine", 4, 100), 4);
    close(code);
    ck_assert_int_eq(firmware_files_open(&config, true, &code, &second, &err), -EAGAIN);
    ck_assert_ptr_nonnull(strstr(err.message, "another machine"));
    close(vars);
    ck_assert_int_eq(firmware_files_open(&config, true, &code, &vars, &err), 0);
    char text[4];
    ck_assert_int_eq(pread(vars, text, 4, 100), 4);
    ck_assert_mem_eq(text, "mine", 4);
    ck_assert_int_eq(ftruncate(vars, 1000), 0);
    close(code);
    close(vars);
    ck_assert_int_eq(firmware_files_open(&config, true, &code, &vars, &err), -EINVAL);
    ck_assert_ptr_nonnull(strstr(err.message, "wrong size"));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("firmware files");
    TCase *tests = tcase_create("firmware files");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_loop_test(tests, disks_choose_the_firmware, 0,
                        (int)(sizeof(machines) / sizeof(machines[0])));
    tcase_add_test(tests, a_choice_stays);
    tcase_add_test(tests, own_variables);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
