#include "base/process/memory_limit.h"

#include <dlfcn.h>
#include <pthread.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <unistd.h>

enum { USUAL_STACK = 8 << 20 }; // Linux's default, in bytes

uint64_t memory_limit_largest(void)
{
    const uint64_t host = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE);
    return MAX(host / 2, 2 * MEMORY_LIMIT_USUAL);
}

static void memory_limit_lower(int resource, uint64_t bytes)
{
    struct rlimit limit = {RLIM_INFINITY, RLIM_INFINITY};
    getrlimit(resource, &limit);
    limit.rlim_cur = limit.rlim_max = MIN(limit.rlim_cur, bytes);
    setrlimit(resource, &limit); // lowering a limit can't fail
}

void memory_limit_before_exec(uint64_t bytes)
{
    // Each thread's stack is as large as `ulimit -s` says, and counts even while it is unused.
    // qemu-nbd starts up to 64 threads for a busy disk, and aborts if it can't start one.
    memory_limit_lower(RLIMIT_STACK, USUAL_STACK);
    memory_limit_lower(RLIMIT_DATA, bytes);
}

void memory_limit_own(uint64_t bytes)
{
    pthread_attr_t attributes;
    if (dlsym(RTLD_DEFAULT, "__asan_init"))
        return;
    memory_limit_before_exec(bytes);
    // The C library has read the old limit of stacks when the process started.
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, USUAL_STACK);
    pthread_setattr_default_np(&attributes);
    pthread_attr_destroy(&attributes);
}
