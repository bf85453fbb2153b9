// Tests ferry's main features on this host, with temporary machines that need no image and no
// privileges.
#pragma once

#include <stdbool.h>

#include "base/error.h"

// Gets the result of one step: what was measured, or what went wrong.
typedef void self_test_report(void *opaque, const char *step, bool passed, const char *text);

// Runs all steps within a minute, and removes its machines and files, even after Ctrl-C. The caller
// has only one thread. Returns the number of failed steps, or -errno with a message.
int self_test_run(self_test_report *report, void *opaque, struct error *err);
