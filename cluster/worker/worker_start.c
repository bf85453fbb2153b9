#include "cluster/worker/worker_start.h"

#include <errno.h>
#include <signal.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/json_file.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "cluster/worker/worker_program.h"

// `spawn` has the death signal and all descriptors but the first. Returns like process_spawn().
static pid_t worker_spawn(struct process_spawn spawn, const char *task, const json_t *request,
                          struct error *err)
{
    const char *const arguments[] = {"ferryd", WORKER_PROGRAM, task, NULL};
    auto_close int input = json_file_in_memory(request);
    if (input < 0)
        return error_set_errno(err, -input, "cannot write the request for worker '%s'", task);
    spawn.program = PROGRAM_SELF;
    spawn.arguments = arguments;
    spawn.environment = (const char *const *)environ;
    spawn.fds[STDIN_FILENO] = input;
    const pid_t pid = process_spawn(&spawn);
    return pid < 0 ? error_set_errno(err, -pid, "cannot start worker '%s'", task) : pid;
}

int worker_start(struct worker_process *worker, const char *task, const json_t *request,
                 struct error *err)
{
    *worker = (struct worker_process){0};
    auto_close int output = memfd_create("output", MFD_CLOEXEC);
    auto_close int errors = memfd_create("errors", MFD_CLOEXEC);
    if (output < 0 || errors < 0)
        return error_set_errno(err, errno, "cannot start worker '%s'", task);
    const struct process_spawn spawn = {
        .fds = {-1, output, errors}, .fd_count = 3, .death_signal = SIGKILL};
    const pid_t pid = worker_spawn(spawn, task, request, err);
    if (pid < 0)
        return pid;
    *worker = (struct worker_process){.pid = pid, .output = output, .errors = errors};
    output = errors = -1; // NOLINT(clang-analyzer-deadcode.DeadStores): auto_close reads them
    return 0;
}

void worker_close(struct worker_process *worker)
{
    if (!worker->pid)
        return;
    close(worker->output);
    close(worker->errors);
    worker->pid = 0;
}

int worker_start_detached(const char *task, const json_t *request, int first, int second,
                          struct error *err)
{
    const struct process_spawn spawn = {.fds = {-1, -1, -1, first, second}, .fd_count = 5};
    return worker_spawn(spawn, task, request, err);
}
