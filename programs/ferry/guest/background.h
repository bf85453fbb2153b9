// `ferry run --detach` with a command: a copy of the process does the whole run. The user's process
// waits until that copy leaves the terminal, or exits.
#pragma once

#include "base/error.h"

// Returns OPTIONS_GO in the copy, with *ready for background_leave(). In the user's process,
// returns the exit status, or -errno with a message. No other thread may run.
int background_detach(int *ready, struct error *err);
// Lets the user's process exit with success. Gives up the terminal, the current directory and all
// inherited descriptors. Later errors go to `log`.
void background_leave(int ready, int log);
