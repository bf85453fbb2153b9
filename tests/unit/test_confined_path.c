// Paths that a person without rights on this host has named.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/confined_path.h"
#include "tests/unit/run_suite.h"

static char root[PATH_MAX], path[2 * PATH_MAX];

static const char *in_root(const char *name)
{
    snprintf(path, sizeof(path), "%s/%s", root, name);
    return path;
}

static void write_file(const char *name)
{
    int fd = open(in_root(name), O_WRONLY | O_CREAT, 0600);
    ck_assert_int_ge(fd, 0);
    close(fd);
}

static void set_up(void)
{
    snprintf(root, sizeof(root), "%s", "/tmp/test_confined.XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(root));
    static const char *const directories[] = {"offered",         "offered/sub", "offered/own",
                                              "offered/own/tls", "private",     "private/offered"};
    for (size_t i = 0; i < sizeof(directories) / sizeof(directories[0]); i++)
        ck_assert_int_eq(mkdir(in_root(directories[i]), 0700), 0);
    private_directory_mark(in_root("offered/own"));
    private_directory_mark(in_root("private"));
    static const char *const files[] = {"secret", "offered/disk", "offered/sub/disk",
                                        "offered/own/tls/ca.key", "private/offered/disk"};
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++)
        write_file(files[i]);
    char target[PATH_MAX + 16];
    snprintf(target, sizeof(target), "%s/secret", root);
    ck_assert_int_eq(symlink(target, in_root("offered/link")), 0);
    ck_assert_int_eq(symlink("disk", in_root("offered/near")), 0);
    ck_assert_int_eq(symlink("..", in_root("offered/up")), 0);
    ck_assert_int_eq(link(target, in_root("offered/hard")), 0);
}

static void tear_down(void)
{
    char command[PATH_MAX + 16];
    snprintf(command, sizeof(command), "rm -rf '%s'", root);
    ck_assert_int_eq(system(command), 0);
}

static const struct {
    const char *directory, *file;
    int flags, expected; // 0: it is opened
} cases[] = {
    {"offered", "disk", O_RDWR, 0},
    {"offered", "sub/disk", O_RDONLY, 0},
    {"offered", "sub/../disk", O_RDONLY, 0},
    {"offered", "new", O_RDWR | O_CREAT, 0},
    {"offered", "missing", O_RDWR, -ENOENT},
    {"offered", "../secret", O_RDONLY, -EXDEV},
    {"offered", "sub/../../secret", O_RDONLY, -EXDEV},
    {"offered", "..", O_RDONLY, -EPERM},
    {"offered", "/etc/passwd", O_RDONLY, -EXDEV},
    {"offered", "link", O_RDONLY, -ELOOP},
    {"offered", "near", O_RDONLY, -ELOOP},
    {"offered", "up/secret", O_RDONLY, -ELOOP},
    {"offered", "hard", O_RDONLY, -EPERM},
    // What is ferry's own can't be offered, whether the directory is above or below its mark.
    {"offered", "own/tls/ca.key", O_RDONLY, -EPERM},
    {"offered", "own/new", O_RDWR | O_CREAT, -EPERM},
    {"offered/own", "tls/ca.key", O_RDONLY, -EPERM},
    {"offered/own/tls", "ca.key", O_RDONLY, -EPERM},
    {"private/offered", "disk", O_RDONLY, -EPERM},
    // A second mark in the name changes nothing.
    {"offered", "..//.//secret", O_RDONLY, -EXDEV},
};

START_TEST(opens_only_below)
{
    char directory[PATH_MAX + 32], confined[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s/%s", root, cases[_i].directory);
    ck_assert_int_eq(confined_path_make(directory, cases[_i].file, confined), 0);
    int fd = path_open(confined, cases[_i].flags | O_CLOEXEC, 0600);
    if (cases[_i].expected)
        ck_assert_msg(fd == cases[_i].expected, "'%s': %d", cases[_i].file, fd);
    else
        ck_assert_msg(fd >= 0, "'%s': %s", cases[_i].file, strerror(-fd));
    if (fd >= 0)
        close(fd);
}
END_TEST

START_TEST(opens_other_paths_as_ever)
{
    int fd = path_open(in_root("offered/link"), O_RDONLY, 0);
    ck_assert_int_ge(fd, 0);
    close(fd);
    ck_assert_int_eq(path_open(in_root("missing"), O_RDONLY, 0), -ENOENT);
}
END_TEST

START_TEST(makes_directories_only_below)
{
    char directory[PATH_MAX + 32], confined[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s/offered", root);
    ck_assert_int_eq(confined_path_make(directory, "vm", confined), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), -EEXIST);
    ck_assert_int_eq(confined_path_make(directory, "up/vm", confined), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), -ELOOP);
    ck_assert_int_eq(confined_path_make(directory, "own/vm", confined), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), -EPERM);
}
END_TEST

START_TEST(renames_and_removes_only_below)
{
    char directory[PATH_MAX + 32], from[PATH_MAX], to[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s/offered", root);
    ck_assert_int_eq(confined_path_make(directory, "up/secret", from), 0);
    ck_assert_int_eq(confined_path_make(directory, "up/moved", to), 0);
    ck_assert_int_eq(path_rename(from, to), -ELOOP);
    ck_assert_int_eq(path_remove(from), -ELOOP);
    ck_assert_int_eq(confined_path_make(directory, "sub/disk", from), 0);
    ck_assert_int_eq(path_rename(from, to), -EXDEV);
    ck_assert_int_eq(confined_path_make(directory, "sub/moved", to), 0);
    ck_assert_int_eq(path_rename(from, to), 0);
    ck_assert_int_eq(path_remove(to), 0);
    ck_assert_int_eq(path_remove(in_root("secret")), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("confined paths");
    TCase *tc = tcase_create("confined paths");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_loop_test(tc, opens_only_below, 0, sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tc, opens_other_paths_as_ever);
    tcase_add_test(tc, makes_directories_only_below);
    tcase_add_test(tc, renames_and_removes_only_below);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
