#include "host/images/worker.h"

#include "base/clock.h"
#include "base/wait_ready.h"

enum { REPORT_MS = 200 };

static void report_progress(const struct image_worker *worker, struct image_report *report)
{
    report->progress.resumed = atomic_load(&worker->resumed);
    image_report_update(report, atomic_load(&worker->done), atomic_load(&worker->total));
}

int image_worker_wait(struct helper_child *child, struct image_report *report, struct error *err)
{
    while (wait_ready(child->socket, POLLIN, clock_monotonic_ns() + REPORT_MS * NSEC_PER_MSEC) ==
           -ETIMEDOUT)
        report_progress(child->shared, report);
    int r = helper_child_wait(child, err);
    report_progress(child->shared, report);
    return r;
}
