// System call filters (seccomp), one for each kind of thread. A thread enters its filter when it
// starts. It cannot leave the filter, and new threads inherit it.
//
// The filters are compiled when ferry is built (base/filter/compile_main.c, with libseccomp) and
// are constants here. So a machine neither loads that library nor spends time on compiling.
//
// A call that no rule allows terminates the process, because the caller is either an attacker or a
// bug, and neither may continue. The last line of the log names the thread and the call.
//
// Filters are used only after thread_filter_arm(), which main() calls before it starts a thread.
// That flag is the only state here.
#pragma once

#include <stdbool.h>

enum thread_filter {
    THREAD_FILTER_MAIN,      // the event loop: control, console, and all changes of the machine
    THREAD_FILTER_MIGRATION, // migrations and snapshots: files and connections
    THREAD_FILTER_IO,        // I/O thread of a device
    THREAD_FILTER_VCPU,
    THREAD_FILTER_KINDS,
};

// A placeholder in compiled filters for the ID of the process that enters them. No process has this
// ID, because the maximum is 2^22.
enum { THREAD_FILTER_OWN_PROCESS = 0x7e44f11e };

// Enables the filters. Sets the handler that reports denied calls, and no_new_privs, without which
// the kernel accepts no filter from an ordinary user. Returns 0, or -errno if this kernel has no
// filters.
int thread_filter_arm(void);
bool thread_filter_is_armed(void);

// Puts the calling thread behind the filter. Does nothing if the filters are not enabled.
// Terminates the process on failure, because the thread must not run without its filter.
void thread_filter_enter(enum thread_filter kind);

// Whether this kernel supports filters.
bool thread_filter_is_available(void);
