#include "host/machines/restart_lock.h"

#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/retry.h"
#include "host/machines/saved_machine.h"

enum { POLL_MS = 50 };

// flock() on this directory already means that the machine is being created, so this is a record
// lock. A directory can only have shared ones: each command takes its own, and then looks for
// others.
static bool restart_lock_set(int directory, short type)
{
    return fcntl(directory, F_OFD_SETLK, &(struct flock){.l_type = type}) == 0;
}

static bool restart_lock_is_held_by_other(int directory)
{
    struct flock other = {.l_type = F_WRLCK};
    return fcntl(directory, F_OFD_GETLK, &other) == 0 && other.l_type != F_UNLCK;
}

// Returns the machine's data directory with a lock of this type, once no other command has one.
static int restart_lock_acquire(const char *runtime_dir, const char *name, short type)
{
    char path[PATH_MAX];
    if (saved_machine_path(runtime_dir, name, NULL, path, NULL) != 0)
        return -1;
    const int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (directory < 0)
        return -1;
    // Two commands that have seen each other's lock try again at different times.
    struct retry retry = retry_begin(RETRY_FOREVER, POLL_MS + (unsigned)getpid() % POLL_MS);
    for (bool is_first = true; restart_lock_set(directory, type); is_first = false) {
        if (!restart_lock_is_held_by_other(directory))
            return directory;
        restart_lock_set(directory, F_UNLCK);
        if (is_first)
            fprintf(stderr, "note: waiting for '%s' to finish restarting\n", name);
        retry_pause(&retry);
    }
    close(directory);
    return -1;
}

int restart_lock_take(const char *runtime_dir, const char *name)
{
    return restart_lock_acquire(runtime_dir, name, F_RDLCK);
}

void restart_lock_await(const char *runtime_dir, const char *name)
{
    int directory = restart_lock_acquire(runtime_dir, name, F_UNLCK);
    cleanup_close(&directory);
}
