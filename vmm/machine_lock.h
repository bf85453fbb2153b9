// The lock that a machine of a cluster holds from its start until its process has exited, beside
// the one in the runtime directory. It is a name in the kernel (an abstract Unix socket), and not a
// file. So it holds whatever happens to directories, mounts and configurations, and a second start
// of the machine fails.
//
// The name has the host's identity, because several hosts of a test may run on one computer. While
// a machine migrates between them, both have a process.
#pragma once

#include <sys/types.h>

#include "base/error.h"
#include "base/ids.h"

// Returns a descriptor that must stay open until the process exits, or -errno with a message that
// names the process that has the lock. Waits a moment for one that is about to end.
int machine_lock_take(const char *host, const struct uuid *uuid, struct error *err);
// Returns the process that is the machine, or 0 if none is known. Only root and this user can be
// the holder: others may have taken the name. Unlike a command line, that can't be forged, also not
// by a machine's process that its guest has taken over: it has another network namespace.
pid_t machine_lock_holder(const char *host, const struct uuid *uuid);
