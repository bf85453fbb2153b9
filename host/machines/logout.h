// Keeps background machines running after their user logs out, on hosts with systemd-logind.
//
// logind may kill a session's processes when the session ends (KillUserProcesses=), and a desktop
// kills the processes of its applications. A scope of the user's service manager survives both.
// That manager itself, and $XDG_RUNTIME_DIR, only outlive the last session if lingering is enabled.
#pragma once

#include "base/error.h"

// With the value "off", logout_protect() does nothing.
#define LOGOUT_CHECK_VARIABLE "FERRY_LOGOUT_CHECK"

// Moves this process, which is about to start a machine, to a scope of its own if that is
// necessary. `runtime_dir` is the command's option, and may be NULL. Returns 0, or -ESHUTDOWN if a
// logout would still end the machine or delete its runtime directory. The message names the remedy.
int logout_protect(const char *runtime_dir, struct error *err);
