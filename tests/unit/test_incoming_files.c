// Which files a machine from another host gets.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "devices/block/block_image.h"
#include "host/machines/incoming_files.h"
#include "migrate/target_internal.h"
#include "tests/unit/run_suite.h"

enum { MARK = 77 };

// Between the check of the path and its opening, others can put another file there.
START_TEST(only_the_marked_file_is_used)
{
    char path[] = "/tmp/ferry-test-arrival-XXXXXX", other_path[] = "/tmp/ferry-test-arrival-XXXXXX";
    int marked = mkstemp(path), other = mkstemp(other_path);
    struct error err = {0};
    struct machine_files files;
    struct migration_target *target = calloc(1, sizeof(*target));
    const struct incoming_files incoming = {.probed_disks = 1};
    ck_assert_int_eq(machine_config_init(&target->description.config), 0);
    ck_assert_int_eq(machine_config_add_disk(&target->description.config, path, &err), 0);
    target->description.disks[0].probe = MARK;
    ck_assert_int_eq(block_image_set_probe(marked, false, MARK), 0);
    files.disks[0].fds[BLOCK_IN_IMAGE] = open(path, O_RDWR | O_CLOEXEC);
    ck_assert_int_eq(incoming_files_check_disks(&incoming, target, &files, &err), 0);
    close(files.disks[0].fds[BLOCK_IN_IMAGE]);
    files.disks[0].fds[BLOCK_IN_IMAGE] = other;
    ck_assert_int_eq(incoming_files_check_disks(&incoming, target, &files, &err), -ESTALE);
    close(marked);
    close(other);
    unlink(path);
    unlink(other_path);
    machine_config_free(&target->description.config);
    free(target);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("incoming files");
    TCase *tc = tcase_create("incoming files");
    tcase_add_test(tc, only_the_marked_file_is_used);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
