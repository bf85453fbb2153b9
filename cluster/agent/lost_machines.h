// Machines that run here although the runtime directory doesn't have them any more: it was emptied,
// or ferryd has another one than before. The agent's thread reaches them by another way.
#pragma once

#include "cluster/agent/local_machines.h"

struct local_lost {
    struct local_lost *next;
    char uuid[UUID_TEXT_SIZE];
    pid_t pid;
    char path[LOCAL_SOCKET_PATH_LIMIT]; // of its control socket, or ""
};

// Whether a process has the machine's directory. Returns true also if that can't be checked.
bool lost_machine_has_directory(const struct local_machines *machines, const char *uuid);
// Returns NULL if the machine isn't known to be lost.
const struct local_lost *lost_machine_find(const struct local_machines *machines, const char *uuid);
// The same, and checks that the process hasn't ended.
const struct local_lost *lost_machine_confirm(struct local_machines *machines, const char *uuid);
// For a machine with a directory: a cleaner of old files may have removed only its socket. Returns
// how it is reached then, or NULL if the socket is there, or the process hasn't made it yet.
const struct local_lost *lost_machine_check_socket(struct local_machines *machines,
                                                   const char *uuid);
// For a machine without one: returns 1 if it runs all the same. Returns 0 if it has no process on
// this host, or only one that is `starting`, and -errno if that can't be found out.
int lost_machine_search(struct local_machines *machines, const char *uuid, bool starting);
void lost_machines_free(struct local_machines *machines);
