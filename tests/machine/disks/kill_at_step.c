// Preloaded into ferry: kills the command before its step number $FERRY_DEBUG_KILL_AT_STEP (from 0
// on). A step is a call that changes a directory, makes data durable, or starts a process. The
// steps of the command's forked processes count, too, unless $FERRY_DEBUG_SPARE_CHILDREN is set.
// Other programs are left alone.
#include <dlfcn.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

static atomic_long *steps_left;
static pid_t command;

__attribute__((constructor)) static void kill_prepare(void)
{
    const char *wanted = getenv("FERRY_DEBUG_KILL_AT_STEP");
    if (!wanted)
        return;
    steps_left =
        mmap(NULL, sizeof(*steps_left), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    *steps_left = strtol(wanted, NULL, 10);
    command = getpid();
    unsetenv("FERRY_DEBUG_KILL_AT_STEP");
}

static void kill_count_step(void)
{
    if (getpid() != command && getenv("FERRY_DEBUG_SPARE_CHILDREN"))
        return;
    if (!steps_left || atomic_fetch_sub(steps_left, 1) != 0)
        return;
    kill(command, SIGKILL);
    raise(SIGKILL);
}

#define STEP(name, parameters, ...)                                                                \
    int name parameters                                                                            \
    {                                                                                              \
        __typeof__(name) *next;                                                                    \
        *(void **)&next = dlsym(RTLD_NEXT, #name);                                                 \
        kill_count_step();                                                                         \
        return next(__VA_ARGS__);                                                                  \
    }

STEP(mkdirat, (int dir, const char *path, mode_t mode), dir, path, mode)
STEP(rename, (const char *from, const char *to), from, to)
STEP(renameat, (int dir, const char *from, int to_dir, const char *to), dir, from, to_dir, to)
STEP(unlinkat, (int dir, const char *path, int flags), dir, path, flags)
STEP(fsync, (int fd), fd)
STEP(fdatasync, (int fd), fd)
STEP(setsid, (void))
STEP(posix_spawn,
     (pid_t * child, const char *path, const posix_spawn_file_actions_t *actions,
      const posix_spawnattr_t *attributes, char *const arguments[], char *const variables[]),
     child, path, actions, attributes, arguments, variables)
