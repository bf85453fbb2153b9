// Making a Unix socket removes an abandoned socket, and never anything else.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/control/local_socket.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/runtime_root.h"

static char path[PATH_MAX];

static void name_it(const char *name)
{
    snprintf(path, sizeof(path), "%.80s/%s", root, name);
}

// The bytes of the file at `path`, or -1 when it isn't a regular file.
static long size_of_file(void)
{
    struct stat st;
    return lstat(path, &st) == 0 && S_ISREG(st.st_mode) ? (long)st.st_size : -1;
}

START_TEST(an_abandoned_socket_is_replaced)
{
    name_it("socket");
    int first = local_socket_listen(path, &err);
    ck_assert_int_ge(first, 0);
    close(first);
    int second = local_socket_listen(path, &err);
    ck_assert_msg(second >= 0, "%s", err.message);
    int client = local_socket_connect(path, -1, &err);
    ck_assert_int_ge(client, 0);
    close(client);
    close(second);
}
END_TEST

START_TEST(a_served_socket_stays)
{
    name_it("socket");
    int first = local_socket_listen(path, &err);
    ck_assert_int_ge(first, 0);
    ck_assert_int_eq(local_socket_listen(path, &err), -EADDRINUSE);
    ck_assert_ptr_nonnull(strstr(err.message, "in use by another process"));
    int client = local_socket_connect(path, -1, &err);
    ck_assert_int_ge(client, 0);
    ck_assert_int_ge(local_socket_accept(first), 0);
    close(client);
    close(first);
}
END_TEST

START_TEST(a_listener_that_hangs_blocks_no_client)
{
    name_it("socket");
    int listener = local_socket_listen(path, &err), client;
    ck_assert_int_ge(listener, 0);
    while ((client = local_socket_connect_now(path)) >= 0)
        close(client);
    ck_assert_int_eq(local_socket_connect(path, 0, &err), -ETIMEDOUT);
    close(listener);
}
END_TEST

START_TEST(other_files_stay)
{
    name_it("precious");
    FILE *file = fopen(path, "w");
    ck_assert_ptr_nonnull(file);
    fputs("only copy\n", file);
    fclose(file);
    ck_assert_int_eq(local_socket_listen(path, &err), -EEXIST);
    ck_assert_ptr_nonnull(strstr(err.message, "precious"));
    ck_assert_int_eq(size_of_file(), 10);

    // Nor does it follow a link, or take its place.
    char target[PATH_MAX];
    snprintf(target, sizeof(target), "%s", path);
    name_it("link");
    ck_assert_int_eq(symlink(target, path), 0);
    ck_assert_int_eq(local_socket_listen(path, &err), -EEXIST);
    struct stat st;
    ck_assert_int_eq(lstat(path, &st), 0);
    ck_assert(S_ISLNK(st.st_mode));

    name_it("folder");
    ck_assert_int_eq(mkdir(path, 0700), 0);
    ck_assert_int_eq(local_socket_listen(path, &err), -EEXIST);
    ck_assert_int_eq(rmdir(path), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("local socket");
    TCase *tests = tcase_create("local socket");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, an_abandoned_socket_is_replaced);
    tcase_add_test(tests, a_served_socket_stays);
    tcase_add_test(tests, a_listener_that_hangs_blocks_no_client);
    tcase_add_test(tests, other_files_stay);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
