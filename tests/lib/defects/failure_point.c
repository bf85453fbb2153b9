#include "tests/lib/defects/failure_point.h"

#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "base/log.h"

#define VARIABLE "FERRY_FAILURE_POINT"

enum { DELAY_NS = 100 * 1000 * 1000, POLL_NS = 2 * 1000 * 1000, WANTED_SIZE = 80 };

// The contents of the file $FERRY_DEBUG_POINTS, through which tests/lib/failure_points.py controls
// processes that are already in their sandbox. Each name is enclosed in <>.
static struct shared_points {
    atomic_int holds;    // while this is set, a thread that reaches `held` waits there
    atomic_int held_pid; // that thread's process
    atomic_uint reached_length;
    char held[WANTED_SIZE];
    char cut[256];      // the points that return FAILURE_CUT
    char reached[2048]; // the points that any process has reached
} *shared;

__attribute__((constructor)) static void shared_points_map(void)
{
    const char *path = getenv("FERRY_DEBUG_POINTS");
    const int fd = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (fd < 0)
        return;
    void *memory = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    shared = memory == MAP_FAILED ? NULL : memory;
    close(fd);
}

// Unlike the action "stop", this holds only one thread, so the process still handles signals and
// requests.
static enum failure_action shared_points_pass(const char *name)
{
    char entry[WANTED_SIZE];
    const unsigned length = (unsigned)snprintf(entry, sizeof(entry), "<%s>", name);
    if (!memmem(shared->reached, sizeof(shared->reached), entry, length)) {
        const unsigned at = atomic_fetch_add(&shared->reached_length, length);
        if (at + length <= sizeof(shared->reached))
            memcpy(shared->reached + at, entry, length);
    }
    if (shared->holds && strcmp(shared->held, entry) == 0) {
        shared->held_pid = getpid();
        while (shared->holds)
            nanosleep(&(struct timespec){.tv_nsec = POLL_NS}, NULL);
    }
    return strstr(shared->cut, entry) ? FAILURE_CUT : FAILURE_NONE;
}

// Returns the action in NAME[:ACTION] if NAME is this failure point, else NULL.
static const char *action_of(const char *wanted, const char *name)
{
    size_t length = strlen(name);
    if (strncmp(wanted, name, length) != 0 || (wanted[length] && wanted[length] != ':'))
        return NULL;
    return wanted[length] ? wanted + length + 1 : "kill";
}

static bool read_wanted(const char *path, char wanted[WANTED_SIZE])
{
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t n = fd >= 0 ? read(fd, wanted, WANTED_SIZE - 1) : -1;
    if (fd >= 0)
        close(fd);
    wanted[n > 0 ? n : 0] = 0;
    wanted[strcspn(wanted, "\n")] = 0;
    return n > 0;
}

static enum failure_action act(const char *name, const char *action)
{
    log_warning("failure point '%s': %s", name, action);
    struct timespec delay = {.tv_nsec = DELAY_NS};
    if (strcmp(action, "cut") == 0)
        return FAILURE_CUT;
    if (strcmp(action, "garbage") == 0)
        return FAILURE_GARBAGE;
    if (strcmp(action, "delay") == 0)
        nanosleep(&delay, NULL);
    else
        raise(strcmp(action, "stop") == 0 ? SIGSTOP : SIGKILL);
    return FAILURE_NONE;
}

enum failure_action failure_point(const char *name)
{
    char read_here[WANTED_SIZE];
    const char *wanted = getenv(VARIABLE);
    if (!wanted)
        return shared ? shared_points_pass(name) : FAILURE_NONE;
    bool in_file = wanted[0] == '@';
    const char *path = wanted + 1;
    if (in_file && !read_wanted(path, read_here))
        return FAILURE_NONE;
    const char *action = action_of(in_file ? read_here : wanted, name);
    // If several processes reach the point at the same time, only the one that removes the file
    // acts.
    if (!action || (in_file && unlink(path) != 0))
        return FAILURE_NONE;
    enum failure_action left = act(name, action);
    if (!in_file)
        unsetenv(VARIABLE); // the next attempt must succeed
    return left;
}
