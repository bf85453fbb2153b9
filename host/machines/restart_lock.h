// Makes a restart one step for other commands: a second restart and a stop wait until the machine
// has started again. The lock is on the machine's data directory, and ends with its process.
//
// `runtime_dir` is the command's option, and may be NULL. Both functions print a note if they wait.
#pragma once

// Waits for other restarts of the machine, and takes the lock. Returns the descriptor that holds
// it, or -1 if the machine has no data directory, or its file system has no locks.
int restart_lock_take(const char *runtime_dir, const char *name);
// Waits until no restart of the machine is under way.
void restart_lock_await(const char *runtime_dir, const char *name);
