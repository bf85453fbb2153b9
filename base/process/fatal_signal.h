// Logs a fatal signal before it terminates the process. A machine's process has no parent that
// waits for it and leaves no core file, so the log is the only trace of a crash.
//
// The log line starts with FATAL_SIGNAL_PREFIX; vmm/runtime_dir.h reads it for machines that died.
// SIGKILL cannot be caught: if a process died without such a line, it was killed by force.
#pragma once

#include <signal.h>

// Other versions of ferry write and read this text too: don't reword it.
#define FATAL_SIGNAL_PREFIX "this process ends here: "

// Installs handlers for signals that would terminate the process. They log the signal, the thread,
// the address and the sender; then the signal terminates the process as before. Handlers that are
// installed later replace them. Threads that block signals must call fatal_signal_unblock().
void fatal_signal_install(void);

// Removes the signals of faults and denied system calls from the set. If a thread blocked them, the
// process would exit without a log line.
void fatal_signal_unblock(sigset_t *blocked);
