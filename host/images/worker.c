#include "host/images/worker.h"

#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/process/run_program.h"
#include "base/wait_ready.h"

enum { REPORT_MS = 200 };

void *image_worker_allocate(size_t size)
{
    void *memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    return memory == MAP_FAILED ? NULL : memory;
}

static void report_progress(const struct image_worker *worker, struct image_report *report)
{
    report->progress.resumed = atomic_load(&worker->resumed);
    image_report_update(report, atomic_load(&worker->done), atomic_load(&worker->total));
}

void image_worker_end_with_caller(const struct image_worker *worker)
{
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != worker->caller) // it ended before that
        _exit(1);
}

pid_t image_worker_start(struct image_worker *worker, int (*work)(struct image_worker *worker),
                         struct error *err)
{
    worker->caller = getpid();
    pid_t child = fork();
    if (child == 0) {
        image_worker_end_with_caller(worker);
        _exit(work(worker) != 0);
    }
    return child < 0 ? error_set_errno(err, errno, "starting a process") : child;
}

int image_worker_wait(struct image_worker *worker, pid_t child, struct image_report *report,
                      struct error *err)
{
    int status = 0;
    auto_close int process = (int)syscall(SYS_pidfd_open, child, 0);
    while (process >= 0 &&
           wait_ready(process, POLLIN, clock_monotonic_ns() + REPORT_MS * NSEC_PER_MSEC))
        report_progress(worker, report);
    program_wait(child, &status);
    report_progress(worker, report);
    if (WIFEXITED(status) && WEXITSTATUS(status) == 0)
        return 0;
    if (!WIFEXITED(status) || !worker->error.code)
        return error_set(err, ECANCELED, "the process for it was killed");
    return error_set(err, worker->error.code, "%s", worker->error.message);
}

int image_worker_run(struct image_worker *worker, int (*work)(struct image_worker *worker),
                     struct image_report *report, struct error *err)
{
    pid_t child = image_worker_start(worker, work, err);
    return child < 0 ? child : image_worker_wait(worker, child, report, err);
}
