// Measures the machines of this host for why_analyse().
#pragma once

#include <jansson.h>

#include "base/clock.h"
#include "vmm/runtime_dir.h"

#define WHY_INTERVAL_NS (3 * NSEC_PER_SEC) // the default
// An interval up to this length leaves out the other machines and the networks, which may hang.
#define WHY_GLANCE_NS NSEC_PER_MSEC

// Measures twice, and sleeps for `interval_ns` in between. Returns {name, seconds, findings} as a
// new object, or NULL with a message.
json_t *why_examine(const struct runtime_dir *dir, const char *name, uint64_t interval_ns,
                    struct error *err);
