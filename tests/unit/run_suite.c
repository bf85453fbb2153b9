#include "tests/unit/run_suite.h"

#include <ftw.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

// A constructor, because tcase_create() reads the variable before main() calls run_suite().
// libcheck's own 4 seconds are too few on a busy computer, and would end a wait before its message.
__attribute__((constructor)) static void run_suite_set_timeout(void)
{
    setenv("CK_DEFAULT_TIMEOUT", "60", 1);
}

// `entry` is NAME=VALUE.
static bool run_suite_is_setting(const char *entry)
{
    static const char *const prefixes[] = {
        "FERRY_",          "XDG_",           "CEPH_CONF=",      "SSL_CERT_FILE=", "NO_COLOR=",
        "JOURNAL_STREAM=", "NOTIFY_SOCKET=", "SSH_CONNECTION=", "WATCHDOG_",
    };
    if (strncmp(entry, "FERRY_MUTANT=", strlen("FERRY_MUTANT=")) == 0)
        return false;
    for (size_t i = 0; i < sizeof(prefixes) / sizeof(prefixes[0]); i++)
        if (strncmp(entry, prefixes[i], strlen(prefixes[i])) == 0)
            return true;
    return false;
}

static void run_suite_clear_settings(void)
{
    char **kept = environ;
    for (char **entry = environ; *entry; entry++)
        if (!run_suite_is_setting(*entry))
            *kept++ = *entry;
    *kept = NULL;
}

static bool run_suite_make_directories(const char *root)
{
    static const struct {
        const char *variable, *name;
    } directories[] = {
        {"HOME", "home"},
        {"FERRY_DATA_DIR", "data"},
        {"FERRY_IMAGE_DIR", "images"},
        {"FERRY_RUNTIME_DIR", "run"},
    };
    for (size_t i = 0; i < sizeof(directories) / sizeof(directories[0]); i++) {
        char path[PATH_MAX];
        snprintf(path, sizeof(path), "%s/%s", root, directories[i].name);
        if (mkdir(path, 0700) != 0 || setenv(directories[i].variable, path, 1) != 0)
            return false;
    }
    return true;
}

static int run_suite_remove(const char *path, const struct stat *st, int type, struct FTW *where)
{
    remove(path);
    return 0;
}

int run_suite(Suite *suite)
{
    char root[] = "/tmp/ferry-suite-XXXXXX";
    umask(022); // ferry refuses directories that others can write to
    run_suite_clear_settings();
    if (!mkdtemp(root) || !run_suite_make_directories(root)) {
        perror("making the test's directories in /tmp");
        return 2; // 1 would say that a test has failed
    }
    SRunner *runner = srunner_create(suite);
    srunner_set_tap(runner, "-");
    srunner_run_all(runner, CK_SILENT);
    int failed = srunner_ntests_failed(runner);
    srunner_free(runner);
    nftw(root, run_suite_remove, 16, FTW_DEPTH | FTW_PHYS | FTW_MOUNT);
    return failed ? EXIT_FAILURE : EXIT_SUCCESS;
}
