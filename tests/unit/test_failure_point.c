// Failure points, with which other tests make processes fail.
#include "tests/lib/defects/failure_point.h"

#include <check.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

static void write_point(const char *path, const char *text)
{
    FILE *file = fopen(path, "w");
    ck_assert(file && fputs(text, file) >= 0 && fclose(file) == 0);
}

// Its file may come and go while the process runs, and counts once.
START_TEST(failure_point_of_a_file)
{
    char folder[] = "/tmp/ferry-base.XXXXXX", path[64], variable[80];
    ck_assert(mkdtemp(folder));
    snprintf(path, sizeof(path), "%s/point", folder);
    snprintf(variable, sizeof(variable), "@%s", path);
    setenv("FERRY_FAILURE_POINT", variable, 1);
    ck_assert_int_eq(failure_point("here"), FAILURE_NONE);
    write_point(path, "here:cut\n");
    ck_assert_int_eq(failure_point("her"), FAILURE_NONE);
    ck_assert_int_eq(failure_point("hereafter"), FAILURE_NONE);
    ck_assert_int_eq(failure_point("here"), FAILURE_CUT);
    ck_assert_int_eq(failure_point("here"), FAILURE_NONE);
    ck_assert_int_ne(access(path, F_OK), 0);
    write_point(path, "there");
    pid_t child = fork();
    if (child == 0) {
        failure_point("there");
        _exit(0);
    }
    int status;
    ck_assert_int_eq(AWAIT_CALL(waitpid(child, &status, 0)), child);
    ck_assert(WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL);
    ck_assert_int_ne(access(path, F_OK), 0);
    unsetenv("FERRY_FAILURE_POINT");
    ck_assert_int_eq(rmdir(folder), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("failure_point");
    TCase *tests = tcase_create("failure_point");
    tcase_add_test(tests, failure_point_of_a_file);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
