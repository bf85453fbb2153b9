// Keeps a result that is slow to compute. It is used again until twenty times its duration has
// passed, so a small cluster always gets a new one, and a large one doesn't spend its time on it.
#pragma once

#include "cluster/api/api.h"

// Returns NULL if out of memory.
struct slow_result *slow_result_create(void);
// NULL is allowed.
void slow_result_destroy(struct slow_result *kept);
// Returns a new copy of the kept result, or else what `compute` returns, which may be NULL. Safe to
// call from several threads.
json_t *slow_result_get(struct slow_result *kept, json_t *(*compute)(struct api_call *call),
                        struct api_call *call);
