// Programs that read hostile files: what they can still do, seen from inside by a shell.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/sandbox/confined_program.h"
#include "base/sandbox/refused_calls.h"
#include "base/sandbox/sandbox_user.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

static char work[64];
static int directory;
static struct error err;
static char output[4096];
static size_t length;

static int collect(const void *bytes, size_t size, void *opaque)
{
    if (size >= sizeof(output) - length)
        return -EMSGSIZE;
    memcpy(output + length, bytes, size);
    length += size;
    output[length] = 0;
    return 0;
}

static struct confined_program program;

// Runs a script in the directory.
static int run(const char *script)
{
    const char *const arguments[] = {"/bin/sh", "-c", script, NULL};
    length = 0;
    output[0] = 0;
    program.arguments = arguments;
    return confined_program_run(&program, &err);
}

static void set_up(void)
{
    snprintf(work, sizeof(work), "/tmp/ferry-unit-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(work));
    directory = open(work, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int file = openat(directory, "file", O_WRONLY | O_CREAT, 0600);
    ck_assert_int_eq(write(file, "text", 4), 4);
    close(file);
    err = (struct error){0};
    program = (struct confined_program){.directory = directory,
                                        .input = -1,
                                        .memory = UINT64_C(1) << 30,
                                        .file_size = 1 << 20,
                                        .cpu_seconds = 10,
                                        .output = collect};
}

static void tear_down(void)
{
    char command[100];
    close(directory);
    snprintf(command, sizeof(command), "rm -rf '%s'", work);
    ck_assert_int_eq(system(command), 0);
}

START_TEST(it_works_on_its_files)
{
    struct stat st;
    ck_assert_int_eq(run("read -r text <file; echo $text; echo new >other; exit 3"), 3);
    ck_assert_str_eq(output, "text\n");
    ck_assert_int_eq(fstatat(directory, "other", &st, 0), 0);
    ck_assert_uint_eq(st.st_uid, geteuid()); // it belonged to the program's user meanwhile
    ck_assert_int_eq(run("echo first >&2; echo last >&2; exit 1"), 1);
    ck_assert_str_eq(program.complaint, "last");
}
END_TEST

START_TEST(it_has_a_user_of_its_own)
{
    uid_t other;
    int lock;
    bool has_ids = geteuid() == 0 && sandbox_user_take("test", &other, &lock, NULL) == 0;
    ck_assert_int_eq(run("exec /usr/bin/id -u"), 0);
    ck_assert(sandbox_user_is_machine((uid_t)strtoul(output, NULL, 10)) == has_ids);
}
END_TEST

START_TEST(it_sees_no_other_files)
{
    struct error why;
    if (!confined_program_hides_files(&why))
        return;
    ck_assert_int_eq(run("[ -r /usr/bin/env ]"), 0);
    ck_assert_int_ne(run("read -r x </etc/passwd"), 0);
    ck_assert_int_ne(run("read -r x </etc/hostname"), 0);
    ck_assert_int_ne(run(": >/tmp/ferry-escaped"), 0);
    ck_assert_int_ne(run(": >/usr/ferry-escaped"), 0);
}
END_TEST

START_TEST(it_starts_no_processes)
{
    ck_assert_int_ne(run("/usr/bin/env; :"), 0);
    ck_assert_ptr_nonnull(strstr(program.complaint, "fork"));
    // It can only become another program.
    ck_assert_int_eq(run("exec /usr/bin/env"), 0);
    ck_assert_ptr_null(strstr(output, "FERRY"));
}
END_TEST

// The filter alone, as for a VNC server that has the user of ferryd.
static bool spares_process(pid_t other)
{
    struct rlimit limit;
    return refused_calls_enter(0) == 0 && syscall(SYS_tgkill, other, other, 0) < 0 &&
           errno == EPERM && prlimit(other, RLIMIT_CPU, NULL, &limit) < 0 && errno == EPERM &&
           fcntl(directory, F_SETOWN, other) < 0 && errno == EPERM &&
           syscall(SYS_tgkill, getpid(), getpid(), 0) == 0 && getrlimit(RLIMIT_CPU, &limit) == 0 &&
           fcntl(directory, F_GETFD) >= 0;
}

START_TEST(it_ends_no_other_processes)
{
    int status;
    pid_t parent = getpid(), child = fork();
    if (child == 0)
        _exit(!spares_process(parent));
    ck_assert_int_eq(AWAIT_CALL(waitpid(child, &status, 0)), child);
    ck_assert_int_eq(status, 0);
}
END_TEST

START_TEST(its_output_is_limited)
{
    struct stat st;
    program.file_size = 1000;
    int r = run("while :; do echo 0123456789012345678901234567890123456789; done >big");
    ck_assert_msg(r != 0, "it ended with status %d", r);
    ck_assert_int_eq(fstatat(directory, "big", &st, 0), 0);
    ck_assert_int_le(st.st_size, 1000);
    // The receiver of its standard output can end it.
    ck_assert_int_eq(run("while :; do echo 0123456789; done"), -EMSGSIZE);
}
END_TEST

START_TEST(its_time_is_limited)
{
    program.cpu_seconds = 1;
    ck_assert_int_eq(run("while :; do :; done"), -ECANCELED);
}
END_TEST

START_TEST(it_must_be_installed)
{
    const char *const arguments[] = {"/usr/bin/ferry-nothing", NULL};
    program.arguments = arguments;
    ck_assert_int_eq(confined_program_run(&program, &err), -ENOENT);
    ck_assert_str_eq(err.message, "/usr/bin/ferry-nothing is not installed");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("confined program");
    TCase *tests = tcase_create("confined program");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, it_works_on_its_files);
    tcase_add_test(tests, it_has_a_user_of_its_own);
    tcase_add_test(tests, it_sees_no_other_files);
    tcase_add_test(tests, it_starts_no_processes);
    tcase_add_test(tests, it_ends_no_other_processes);
    tcase_add_test(tests, its_output_is_limited);
    tcase_add_test(tests, its_time_is_limited);
    tcase_add_test(tests, it_must_be_installed);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
