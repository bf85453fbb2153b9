// Starts a program that inherits only what the caller lists.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

enum { PROCESS_SPAWN_FDS_LIMIT = 16 };

struct process_spawn {
    const char *program;              // a path, or a name in the caller's PATH
    const char *const *arguments;     // NULL at the end
    const char *const *environment;   // NULL at the end; NULL: empty
    int fds[PROCESS_SPAWN_FDS_LIMIT]; // become its descriptors 0, 1, ...; -1 is /dev/null
    unsigned fd_count;                // at least 3
    // The signal that it gets when the calling thread exits. 0: it isn't the caller's child,
    // unless `stays_child` says so.
    int death_signal;
    bool stays_child; // the caller reaps the process, which may outlive the caller
    // It serves a machine, so it must survive SIGHUP, SIGINT and SIGTERM as the machine does. They
    // are blocked, because a program's own handlers would replace SIG_IGN.
    bool blocks_stop_signals;
    uint64_t memory_limit; // in bytes (base/process/memory_limit.h); 0: the caller's limit
    // For process_fork(): the new process may call malloc(), although the caller has threads.
    bool allocates;
};

// The program has a session of its own, and the default action for all signals. If it can't be
// executed, the process says so on its standard error, and exits with status 127. Other threads may
// run. Returns the child's ID, 0 if it is no child, or -errno.
pid_t process_spawn(const struct process_spawn *spawn);

// Continues this program in a new process, with the descriptors, signals and parent of `spawn`.
// Returns 0 there, and a positive number or -errno to the caller. The process has a copy of the
// caller's memory, so tests/repo/layers.py lists who may do this.
pid_t process_fork(const struct process_spawn *spawn);
