#include "base/process/memory_limit.h"

#include <dlfcn.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <unistd.h>

uint64_t memory_limit_largest(void)
{
    const uint64_t host = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE);
    return MAX(host / 2, 2 * MEMORY_LIMIT_USUAL);
}

void memory_limit_before_exec(uint64_t bytes)
{
    struct rlimit limit = {RLIM_INFINITY, RLIM_INFINITY};
    getrlimit(RLIMIT_DATA, &limit);
    limit.rlim_cur = limit.rlim_max = MIN(limit.rlim_cur, bytes);
    setrlimit(RLIMIT_DATA, &limit); // lowering a limit can't fail
}

void memory_limit_own(uint64_t bytes)
{
    if (!dlsym(RTLD_DEFAULT, "__asan_init"))
        memory_limit_before_exec(bytes);
}
