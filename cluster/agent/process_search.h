// Finds the processes of this host's machines, whatever has happened to their files: the runtime
// directory may have been emptied, or ferryd may have been given a different directory. A missing
// file is no proof that a process has exited.
//
// A machine has a lock (vmm/machine_lock.h), which identifies its process. But the lock of a
// machine in another network namespace can't be seen, and a process that has outlived several
// upgrades may have none. So /proc is searched, too: a machine has `--lease uuid=...,host=...` on
// its command line, or `boot=` instead of `host=`. A process can forge its command line, so ferryd
// doesn't talk to a process that it has found only this way.
#pragma once

#include <stdbool.h>
#include <sys/types.h>

#include "base/control/local_socket.h"
#include "base/error.h"
#include "base/ids.h"

struct found_process {
    char uuid[UUID_TEXT_SIZE];
    pid_t pid;
};

struct process_search {
    const char *host, *boot_id; // whose machines to find
    struct found_process *found;
    size_t count, capacity;
    bool fresh; // `found` was read during the agent's current poll
};

// Fills `found` from /proc. Returns 0, or -errno if not all processes can be seen.
int process_search_read_all(struct process_search *search);
// Returns the process that runs or is starting the machine, 0 if there is none, or -errno if not
// all processes can be seen. Reads /proc at most once until `fresh` is reset.
pid_t process_search_find(struct process_search *search, const char *uuid);
// Whether this process still runs the machine.
bool process_search_confirm(const struct process_search *search, pid_t pid, const char *uuid);
// Writes a path at which the machine's control socket can be reached to `out`, or "". Returns the
// process that holds the machine's lock, or 0.
pid_t process_search_socket(const struct process_search *search, const char *uuid,
                            char out[LOCAL_SOCKET_PATH_LIMIT]);
void process_search_free(struct process_search *search);
