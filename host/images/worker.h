// Runs a function in a process of its own. Libraries that it loads, and memory that it uses, are
// gone when it ends. So `ferry run` can download an image first, and then become a machine as small
// as any other.
#pragma once

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/error.h"
#include "host/images/report.h"

// The first member of a struct in shared memory, with which the two processes exchange arguments
// and results.
struct image_worker {
    atomic_uint_fast64_t done, total, resumed; // progress, set by the function
    struct error error;
    pid_t caller;
};

// Returns zeroed memory that is shared with later child processes, or NULL. munmap() frees it.
void *image_worker_allocate(size_t size);
// Ends this process together with the caller's. image_worker_start() does so before work(), which
// must do it again when it has become another user.
void image_worker_end_with_caller(const struct image_worker *worker);
// Begins work(). Returns the ID of its process, or -errno with a message.
pid_t image_worker_start(struct image_worker *worker, int (*work)(struct image_worker *worker),
                         struct error *err);
// Reports the progress of work() until it returns. Returns its result with its message, or
// -ECANCELED if its process was killed.
int image_worker_wait(struct image_worker *worker, pid_t child, struct image_report *report,
                      struct error *err);
// Does both.
int image_worker_run(struct image_worker *worker, int (*work)(struct image_worker *worker),
                     struct image_report *report, struct error *err);
