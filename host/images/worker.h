// The progress of helpers that work on images (base/sandbox/helper_process.h).
#pragma once

#include <stdatomic.h>

#include "base/sandbox/helper_process.h"
#include "host/images/report.h"

// The first member of such a helper's arguments.
struct image_worker {
    atomic_uint_fast64_t done, total, resumed; // bytes
};

// Like helper_child_wait(), but reports the progress meanwhile.
int image_worker_wait(struct helper_child *child, struct image_report *report, struct error *err);
