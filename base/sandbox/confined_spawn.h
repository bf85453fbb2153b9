// Starts another program on the user's own storage, such as restic. Others may write to that
// storage, or answer for it.
//
// Unlike base/sandbox/confined_program.h, the program keeps the caller's user, so no file changes
// its owner. It can't start processes, make links, change owners, or make a file more accessible
// than 0440. Of root's capabilities, it keeps only the access to other users' files. The OOM
// killer takes it before any machine.
#pragma once

#include "base/process/process_spawn.h"
#include "base/sandbox/refused_calls.h"
#include "base/sandbox/sandbox.h"

enum { CONFINEMENT_FILES_LIMIT = 8 };

struct confinement {
    // CALLS_INTERNET, CALLS_SOCKETS, or 0 for no network.
    // Without the network, it has namespaces of its own. Otherwise only landlock hides files.
    unsigned network;
    // Where it may write. Without the network, this is its working directory. NULL: nowhere.
    const char *directory;
    // With the network: the regular files that it may read besides those of the system.
    const char *files[CONFINEMENT_FILES_LIMIT];
    bool has_all_files;        // with the network: no file is hidden
    const uint16_t *tcp_ports; // as in struct sandbox_access
    const char *host_name;     // its name for this host, if the kernel allows that. May be NULL
};

// As process_spawn(). If the program can't be confined, the process says so on its standard error,
// and exits with status 127.
pid_t confined_spawn(const struct process_spawn *spawn, const struct confinement *confinement);
