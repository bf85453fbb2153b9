// Which processes a host takes for its machines.
#include <check.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cluster/agent/process_search.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

#define MACHINE "11111111-2222-4333-8444-555555555555"
#define HOST    "66666666-7777-4888-8999-aaaaaaaaaaaa"

// Starts this program as "ferry" with the arguments of a machine. It has root's rights, but its
// real user is the one who has started it, as with a set-user-ID program.
static pid_t start(const char *program, uid_t user)
{
    int ready[2];
    char byte;
    ck_assert_int_eq(pipe(ready), 0);
    pid_t child = fork();
    if (child == 0) {
        close(ready[0]);
        dup2(ready[1], STDOUT_FILENO);
        if (setresuid(user, 0, 0) == 0)
            execl(program, "ferry", "--lease", "uuid=" MACHINE ",host=" HOST, NULL);
        _exit(1);
    }
    close(ready[1]);
    ck_assert_int_eq(read(ready[0], &byte, 1), 1);
    close(ready[0]);
    return child;
}

START_TEST(others_cannot_pretend)
{
    static const struct {
        uid_t user;
        bool found;
    } cases[] = {{0, true}, {65534, false}};
    char directory[] = "/tmp/ferry-search-XXXXXX", program[64];
    if (geteuid() != 0)
        return; // only root can do that
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(program, sizeof(program), "%s/ferry", directory);
    char *self = realpath("/proc/self/exe", NULL);
    ck_assert(self && symlink(self, program) == 0);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct process_search search = {.host = HOST, .boot_id = "none"};
        pid_t child = start(program, cases[i].user);
        ck_assert_int_eq(process_search_find(&search, MACHINE), cases[i].found ? child : 0);
        process_search_free(&search);
        kill(child, SIGKILL);
        AWAIT_CALL(waitpid(child, NULL, 0));
    }
    unlink(program);
    rmdir(directory);
    free(self);
}
END_TEST

int main(int argc, char **argv)
{
    if (argc > 1 && strcmp(argv[1], "--lease") == 0) {
        (void)!write(STDOUT_FILENO, "r", 1);
        pause();
        return 0;
    }
    Suite *suite = suite_create("process_search");
    TCase *tests = tcase_create("process_search");
    tcase_add_test(tests, others_cannot_pretend);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
