#include "base/sandbox/sandbox_loop.h"

#include <errno.h>
#include <sched.h>
#include <signal.h>
#include <sys/mman.h>

#include "base/process/run_program.h"
#include "base/sandbox/refused_calls.h"

enum { FIRST_LIBUV_WITH_RING = 0x012d00, STACK_SIZE = 256 << 10 };

struct sandbox_loop_job {
    uv_loop_t *loop;
    int result;
};

static int sandbox_loop_init_filtered(void *opaque)
{
    struct sandbox_loop_job *job = opaque;
    int r = refused_calls_enter(CALLS_PROGRAMS);
    // A kernel without filters only runs machines that have no sandbox.
    job->result = r && r != -ENOSYS && r != -EINVAL ? r : uv_loop_init(job->loop);
    return 0;
}

// libuv has no option against the ring, but does without it if io_uring_setup() fails. A filter
// can't be removed, and disks need that call later. So a child with this process's memory and
// descriptors takes the filter. A thread wouldn't do: until the kernel has finished removing it,
// the process can't enter a user namespace.
int sandbox_loop_init(uv_loop_t *loop)
{
    struct sandbox_loop_job job = {.loop = loop, .result = -ECHILD};
    if (uv_version() < FIRST_LIBUV_WITH_RING)
        return uv_loop_init(loop);
    char *stack = mmap(NULL, STACK_SIZE, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS | MAP_STACK, -1, 0);
    if (stack == MAP_FAILED)
        return -errno;
    pid_t child = clone(sandbox_loop_init_filtered, stack + STACK_SIZE,
                        CLONE_VM | CLONE_FILES | CLONE_VFORK | SIGCHLD, &job);
    if (child < 0)
        job.result = -errno;
    else
        program_wait(child, NULL);
    munmap(stack, STACK_SIZE);
    return job.result;
}
