// Starts ferryd's workers (cluster/worker/worker_program.h). A worker reads its request from its
// standard input. The caller still owns `request`. Other threads may run.
#pragma once

#include <jansson.h>
#include <sys/types.h>

#include "base/error.h"

struct worker_process {
    pid_t pid;          // 0: no worker runs, and the descriptors aren't valid
    int output, errors; // files in memory with its stdout and stderr
};

// Starts a child, which is killed when the calling thread exits. The caller reaps the child, and
// calls worker_close(). Returns 0, or -errno with a message.
int worker_start(struct worker_process *worker, const char *task, const json_t *request,
                 struct error *err);
// Closes the files of a worker, if there is one. Neither kills nor reaps the process.
void worker_close(struct worker_process *worker);

// Starts a worker that outlives ferryd, and whose output is discarded. It gets copies of `first`
// and `second` as its descriptors 3 and 4; -1 is /dev/null. Returns 0, or -errno with a message.
int worker_start_detached(const char *task, const json_t *request, int first, int second,
                          struct error *err);
