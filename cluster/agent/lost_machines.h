// Machines that run here although the runtime directory no longer has them: it was emptied,
// or ferryd has been given a different directory. The agent's thread reaches them through /proc.
#pragma once

#include "cluster/agent/local_machines.h"

struct local_lost {
    struct local_lost *next;
    char uuid[UUID_TEXT_SIZE];
    pid_t pid;
    char path[LOCAL_SOCKET_PATH_LIMIT]; // of its control socket, or ""
};

// Whether a process holds the lock of the machine's directory. Also returns true if that can't be
// checked.
bool lost_machine_has_directory(const struct local_machines *machines, const char *uuid);
// Returns NULL if the machine isn't known to be lost.
const struct local_lost *lost_machine_find(const struct local_machines *machines, const char *uuid);
// Like lost_machine_find(), but also checks that the process is still alive.
const struct local_lost *lost_machine_confirm(struct local_machines *machines, const char *uuid);
// For a machine with a directory: a temporary-file cleaner may have removed only its socket.
// Returns the alternative path to the machine, or NULL if the socket is there, or the process
// hasn't made it yet.
const struct local_lost *lost_machine_check_socket(struct local_machines *machines,
                                                   const char *uuid);
// For a machine without a directory: returns 1 if it is running anyway. Returns 0 if it has no
// process on this host, or only one that is `starting`, and -errno if that can't be found out.
int lost_machine_search(struct local_machines *machines, const char *uuid, bool starting);
void lost_machines_free(struct local_machines *machines);
