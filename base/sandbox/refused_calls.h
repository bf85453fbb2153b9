// The system call filter of helpers and of programs that read downloaded files. They run libraries
// whose calls change with each version. So this filter refuses groups of calls, and a machine's own
// threads have stricter filters (base/filter/thread_filter.h).
#pragma once

// What a process may do besides computing, starting threads and using its descriptors.
enum allowed_calls {
    CALLS_READ_FILES = 1 << 0,                     // open files by name for reading
    CALLS_WRITE_FILES = 1 << 6 | CALLS_READ_FILES, // also write, create, rename and remove them
    CALLS_PROTECT_FILES = 1 << 7,                  // give files the mode 0400 or 0440
    // All of that, and links, special files, and any change of modes, owners and attributes.
    CALLS_FILES = 1 << 1 | CALLS_WRITE_FILES | CALLS_PROTECT_FILES,
    CALLS_CONNECT = 1 << 8,                  // create, bind and connect sockets, except Unix ones
    CALLS_INTERNET = 1 << 2 | CALLS_CONNECT, // also listen on them
    CALLS_SOCKETS = 1 << 3 | CALLS_INTERNET, // Unix sockets, too
    CALLS_EXEC = 1 << 4,                     // become another program
    // Start and stop programs, which inherit the filter and may build sandboxes of their own.
    CALLS_PROGRAMS = 1 << 5 | CALLS_EXEC | CALLS_FILES | CALLS_SOCKETS,
};

// Refuses all other groups from now on to all threads and what they start. Always refused: other
// processes' memory, administration of the host, and parts of the kernel that had many defects. A
// refused call returns EPERM, or EACCES for opening files. Sets no_new_privs. Returns 0 or -errno:
// -ENOSYS if the kernel has no filters.
int refused_calls_enter(unsigned allowed);
