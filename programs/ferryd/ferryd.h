// The daemon as a function, so that tests can run it with a failing disk.
#pragma once

#include "cluster/store/wal/files.h"

// Replacements for tests.
struct ferryd_test {
    void (*wrap)(struct files *files); // replaces functions that access the log's directory
    uint32_t newest_command;           // newest command version that it understands; 0: all
};

// Parses the options and runs until a signal arrives or the member stops. Returns the exit code.
// `test` may be NULL.
int ferryd_run(int argc, char **argv, const struct ferryd_test *test);
