// Lets machines in the background outlive their user's logout, on hosts with systemd-logind.
//
// logind may end all processes of a session with that session (KillUserProcesses=), and a desktop
// ends those of its applications. A scope of the user's service manager survives both. That manager
// itself, and $XDG_RUNTIME_DIR, only outlive the last session if the user "lingers".
#pragma once

#include "base/error.h"

// With the value "off", logout_protect() does nothing.
#define LOGOUT_CHECK_VARIABLE "FERRY_LOGOUT_CHECK"

// Moves this process, which is about to start a machine, to a scope of its own if that is
// necessary. `runtime_dir` is the command's option, and may be NULL. Returns 0, or -ESHUTDOWN if a
// logout would still end the machine or put it out of reach. The message names the remedy.
int logout_protect(const char *runtime_dir, struct error *err);
