// Which links lead to a machine's files, and what confines the paths of an operator.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/path_links.h"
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
    setenv("FERRY_DATA_DIR", in_root("data"), 1);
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
    {"offered", "link", O_RDONLY, -ELOOP},
    {"offered", "near", O_RDONLY, -ELOOP},
    {"offered", "up/secret", O_RDONLY, -ELOOP},
    {"offered", "hard", O_RDONLY, -EMLINK},
    // What is ferry's own can't be offered, whether the directory is above or below its mark.
    {"offered", "own/tls/ca.key", O_RDONLY, -EPERM},
    {"offered", "own/new", O_RDWR | O_CREAT, -EPERM},
    {"offered/own", "tls/ca.key", O_RDONLY, -EPERM},
    {"offered/own/tls", "ca.key", O_RDONLY, -EPERM},
    {"private/offered", "disk", O_RDONLY, -EPERM},
};

static int confine(const char *directory, const char *file, char out[PATH_MAX])
{
    ck_assert_int_lt(snprintf(out, PATH_MAX, "%s/%s", directory, file), PATH_MAX);
    return path_confine(out, strlen(directory));
}

START_TEST(opens_only_below)
{
    char directory[PATH_MAX + 32], confined[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s/%s", root, cases[_i].directory);
    ck_assert_int_eq(confine(directory, cases[_i].file, confined), 0);
    ck_assert_int_eq(path_links_record_stable(confined), 0); // as root may do for a machine
    int fd = path_open(confined, cases[_i].flags | O_CLOEXEC, 0600);
    if (cases[_i].expected)
        ck_assert_msg(fd == cases[_i].expected, "'%s': %d", cases[_i].file, fd);
    else
        ck_assert_msg(fd >= 0, "'%s': %s", cases[_i].file, strerror(-fd));
    if (fd >= 0)
        close(fd);
}
END_TEST

// Returns 0 if the file can be opened, or -errno.
static int try_open(const char *name)
{
    auto_close int fd = path_open(in_root(name), O_RDONLY | O_CLOEXEC, 0);
    return fd < 0 ? fd : 0;
}

static void relink(const char *target, const char *name)
{
    unlink(in_root(name));
    ck_assert_int_eq(symlink(target, in_root(name)), 0);
}

// The second run is without openat2(), as in a sandbox.
START_TEST(follows_only_recorded_links)
{
    if (_i) {
        struct sock_filter code[] = {
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
            BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_openat2, 0, 1),
            BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
            BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
        const struct sock_fprog filter = {.len = sizeof(code) / sizeof(code[0]), .filter = code};
        ck_assert(!prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) &&
                  !prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter));
    }
    ck_assert_int_eq(try_open("offered/hard"), 0);
    ck_assert_int_eq(try_open("missing"), -ENOENT);
    ck_assert_int_eq(try_open("offered/near"), -ELOOP);
    ck_assert_int_eq(try_open("offered/up/secret"), -ELOOP);
    ck_assert_int_eq(path_links_record_configured(in_root("offered/near")), 0);
    ck_assert_int_eq(try_open("offered/near"), 0);
    ck_assert_int_eq(path_open(in_root("offered/near"), O_RDONLY | O_NOFOLLOW, 0), -ELOOP);
    // The link's target gets no trust from the link.
    relink("../secret", "offered/disk");
    ck_assert_int_eq(try_open("offered/near"), -ELOOP);
}
END_TEST

// Each run makes the link's directory unsafe in another way.
START_TEST(only_a_stable_link_gets_another_target)
{
    ck_assert_int_eq(path_links_record_stable(in_root("offered/near")), 0);
    relink("sub/disk", "offered/near");
    ck_assert_int_eq(try_open("offered/near"), 0);
    if (_i == 3 && chown(in_root("offered"), geteuid() + 1, (gid_t)-1) != 0)
        return; // only root can give a directory away
    if (_i == 0)
        ck_assert_int_eq(chmod(in_root("offered"), 0770), 0);
    else if (_i < 3)
        ck_assert_int_eq(path_links_record_shared(_i == 1 ? in_root("offered") : root), 0);
    ck_assert_int_eq(try_open("offered/near"), -ELOOP);
    relink("disk", "offered/near");
    ck_assert_int_eq(try_open("offered/near"), 0);
    ck_assert_int_eq(path_links_record_stable(in_root("offered/link")), 0);
    ck_assert_int_eq(try_open("offered/link"), -ELOOP);
}
END_TEST

// Writes what 0.4.0 recorded when it replaced 0.3.0.
static void note_upgrade(time_t when)
{
    json_auto_t *record = json_pack("{s:{s:I}}", "upgrade", "time", (json_int_t)when);
    mkdir(in_root("data"), 0700);
    ck_assert_int_eq(json_dump_file(record, in_root("data/links.json"), 0), 0);
}

START_TEST(keeps_the_links_from_before_an_upgrade)
{
    ck_assert_int_eq(chmod(in_root("offered"), 0777), 0);
    ck_assert_int_eq(path_links_record_stable(in_root("offered/near")), 0);
    ck_assert_int_eq(try_open("offered/near"), -ELOOP);
    note_upgrade(time(NULL) + 1);
    ck_assert_int_eq(path_links_record_stable(in_root("offered/near")), 0);
    ck_assert_int_eq(try_open("offered/near"), 0);
}
END_TEST

// The first run has a link that is younger than the upgrade, the second one in a shared folder.
START_TEST(the_upgrade_gives_no_trust_to_other_links)
{
    ck_assert_int_eq(chmod(in_root("offered"), 0777), 0);
    note_upgrade(_i == 0 ? 1 : time(NULL) + 1);
    if (_i == 1)
        ck_assert_int_eq(path_links_record_shared(in_root("offered")), 0);
    ck_assert_int_eq(path_links_record_stable(in_root("offered/near")), 0);
    ck_assert_int_eq(try_open("offered/near"), -ELOOP);
}
END_TEST

START_TEST(a_new_link_in_a_shared_folder_stays_inside)
{
    char resolved[PATH_MAX];
    struct error err = {0};
    json_auto_t *record = json_pack("{s:{s:{s:i}}}", "shared", in_root("offered"), "since", 1);
    ck_assert_int_eq(mkdir(in_root("data"), 0700), 0);
    ck_assert_int_eq(json_dump_file(record, in_root("data/links.json"), 0), 0);
    relink("../offered-too", "offered/beside");
    ck_assert_int_eq(path_links_resolve(in_root("offered/near"), resolved, NULL, &err), 0);
    ck_assert_int_eq(path_links_resolve(in_root("offered/link"), resolved, NULL, &err), -ELOOP);
    ck_assert_int_eq(path_links_resolve(in_root("offered/beside"), resolved, NULL, &err), -ELOOP);
    ck_assert_int_eq(path_links_record_configured(in_root("offered/near")), -ELOOP);
}
END_TEST

// All users can make directories there.
START_TEST(links_in_shared_memory_are_not_the_systems)
{
    char directory[] = "/dev/shm/test_confined.XXXXXX", link[PATH_MAX];
    if (!mkdtemp(directory))
        return;
    snprintf(link, sizeof(link), "%s/link", directory);
    ck_assert_int_eq(symlink(in_root("secret"), link), 0);
    const int fd = path_open(link, O_RDONLY | O_CLOEXEC, 0);
    unlink(link);
    rmdir(directory);
    ck_assert_int_eq(fd, -ELOOP);
}
END_TEST

START_TEST(follows_a_moved_data_directory)
{
    relink("offered", "data");
    ck_assert_int_eq(try_open("data/disk"), 0);
    ck_assert_int_eq(try_open("data/link"), -ELOOP);
    relink("offered", "other");
    ck_assert_int_eq(try_open("other/disk"), -ELOOP);
}
END_TEST

START_TEST(follows_no_link_below_an_open_directory)
{
    char name[64];
    const int dir = path_open(in_root("offered"), O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
    snprintf(name, sizeof(name), "/dev/fd/%d/disk", dir);
    ck_assert_int_ge(path_open(name, O_RDONLY, 0), 0);
    snprintf(name, sizeof(name), "/dev/fd/%d/link", dir);
    ck_assert_int_eq(path_open(name, O_RDONLY, 0), -ELOOP);
}
END_TEST

START_TEST(waits_for_no_fifo)
{
    ck_assert_int_eq(mkfifo(in_root("fifo"), 0600), 0);
    ck_assert_int_eq(try_open("fifo"), -ESPIPE);
    ck_assert_int_eq(fcntl(path_open(in_root("secret"), O_RDONLY, 0), F_GETFL) & O_NONBLOCK, 0);
}
END_TEST

START_TEST(makes_directories_only_below)
{
    char directory[PATH_MAX + 32], confined[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s/offered", root);
    ck_assert_int_eq(confine(directory, "vm", confined), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), -EEXIST);
    ck_assert_int_eq(confine(directory, "up/vm", confined), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), -ELOOP);
    ck_assert_int_eq(confine(directory, "own/vm", confined), 0);
    ck_assert_int_eq(path_make_directory(confined, 0700), -EPERM);
}
END_TEST

START_TEST(renames_and_removes_only_below)
{
    char directory[PATH_MAX + 32], from[PATH_MAX], to[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s/offered", root);
    ck_assert_int_eq(confine(directory, "up/secret", from), 0);
    ck_assert_int_eq(confine(directory, "up/moved", to), 0);
    ck_assert_int_eq(path_rename(from, to), -ELOOP);
    ck_assert_int_eq(path_remove(from), -ELOOP);
    ck_assert_int_eq(confine(directory, "sub/disk", from), 0);
    ck_assert_int_eq(path_rename(from, to), -EXDEV);
    ck_assert_int_eq(confine(directory, "sub/moved", to), 0);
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
    tcase_add_loop_test(tc, follows_only_recorded_links, 0, 2);
    tcase_add_loop_test(tc, only_a_stable_link_gets_another_target, 0, 4);
    tcase_add_test(tc, keeps_the_links_from_before_an_upgrade);
    tcase_add_loop_test(tc, the_upgrade_gives_no_trust_to_other_links, 0, 2);
    tcase_add_test(tc, a_new_link_in_a_shared_folder_stays_inside);
    tcase_add_test(tc, links_in_shared_memory_are_not_the_systems);
    tcase_add_test(tc, follows_a_moved_data_directory);
    tcase_add_test(tc, follows_no_link_below_an_open_directory);
    tcase_add_test(tc, waits_for_no_fifo);
    tcase_add_test(tc, makes_directories_only_below);
    tcase_add_test(tc, renames_and_removes_only_below);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
