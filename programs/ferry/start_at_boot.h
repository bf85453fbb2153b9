// ferry start --at-boot: starts the machines whose restart policy says so.
#pragma once

#include <stdbool.h>

#include "base/error.h"

struct start_at_boot {
    const char *runtime_dir; // the command's option; may be NULL
    // Starts one machine, in a process of its own. Returns an exit status, with a message after a
    // failure.
    int (*start)(const void *opaque, const char *name, struct error *err);
    const void *opaque;
};

// Returns after the first attempt of each machine: an exit status, or -errno with a message.
// Further attempts follow in the background, so that the boot doesn't wait for them.
int start_at_boot(const struct start_at_boot *request, struct error *err);
