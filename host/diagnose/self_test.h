// Tests ferry's main features on this host, with temporary machines that need no image and no
// privileges.
#pragma once

#include <stdbool.h>

#include "base/error.h"

enum self_test_outcome {
    SELF_TEST_PASSED,
    SELF_TEST_SKIPPED, // a program that only some machines need isn't installed
    SELF_TEST_FAILED,
};
// Gets the result of one step: what was measured, or what went wrong.
typedef void self_test_report(void *opaque, const char *step, enum self_test_outcome outcome,
                              const char *text);

enum self_test_extent {
    SELF_TEST_ALL,
    SELF_TEST_HELPERS, // only the machines that need helpers, which take a moment
};

// Runs the steps within a minute, and removes its machines and files, even after Ctrl-C. The caller
// has only one thread. Returns the number of failed steps, or -errno with a message.
int self_test_run(enum self_test_extent extent, self_test_report *report, void *opaque,
                  struct error *err);
