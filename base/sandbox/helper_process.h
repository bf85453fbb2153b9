// The one way to start a helper: a process that does a single task for a command, a machine or
// ferryd, often on hostile input.
//
// A helper is a new execution of the running program. So it has none of its parent's memory, and
// both are the same version, even after an upgrade has replaced the program's file. It gets only
// the arguments and descriptors of its request, and the environment variables that its kind lists.
// It has no terminal, and enters a system call filter before its task starts.
//
// tests/machine/cli/helpers.py must start each kind, and lists what the kind may have.
#pragma once

#include <linux/capability.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/error.h"
#include "base/sandbox/refused_calls.h"
#include "base/sandbox/sandbox.h"

// A helper's descriptors: the socket to its parent, and then those of the request, in their order.
enum { HELPER_SOCKET = 3, HELPER_FIRST_FD = 4, HELPER_FDS_LIMIT = 12 };

// Capabilities with which root's helper reaches files and sockets that belong to other users.
#define HELPER_FILE_ACCESS      (UINT64_C(1) << CAP_DAC_OVERRIDE | UINT64_C(1) << CAP_DAC_READ_SEARCH)
#define HELPER_ALL_CAPABILITIES UINT64_MAX

struct helper_kind {
    const char *name; // of the process; at most 15 characters
    // The environment variables that it inherits, with spaces between. A name may end with "*".
    const char *variables;
    unsigned calls;             // what its filter allows: enum allowed_calls
    unsigned calls_of_own_user; // and besides, if helper_enter_sandbox() has found a user ID for it
    uint64_t capabilities;      // those that it keeps if root starts it: 1 << CAP_...
    bool keeps_errors;          // it shares its parent's standard error
    // Optional. Runs before the filter, so it must not read hostile input or start threads: loads
    // libraries, and calls helper_enter_sandbox(). Returns 0, or -errno with a message.
    int (*prepare)(void *arguments, struct error *err);
    // The task. Returns 0, or -errno with a message. If either function fails, the message is sent
    // to HELPER_SOCKET, and the errno is the exit status.
    int (*run)(void *arguments, struct error *err);
};

// Defines a kind. The linker collects the kinds, so each program has exactly those that it starts.
#define HELPER_KIND(variable, ...)                                                                 \
    static const struct helper_kind variable = {__VA_ARGS__};                                      \
    static const struct helper_kind *const variable##_entry                                        \
        __attribute__((used, retain, section("helper_kinds"))) = &variable

struct helper_request {
    const struct helper_kind *kind;
    const void *arguments; // are copied, so pointers in them mean nothing to the helper
    size_t size;
    int fds[HELPER_FDS_LIMIT]; // stay the caller's; -1 becomes /dev/null
    unsigned fd_count;
};

// The first call of main(). If this process was started as a helper, it never returns.
void helper_main(int argc, char **argv);
// Whether main() has made that call, and this process is no helper whose filter forbids processes.
bool helper_can_start(void);

// Starts a helper that nobody waits for. It should exit when the other end of its socket closes.
// *socket is that end: SOCK_SEQPACKET, close-on-exec and non-blocking. Other threads may run.
// Returns 0, or -errno with a message.
int helper_start(const struct helper_request *request, int *socket, struct error *err);

// A helper that is the caller's child. It is killed when the thread that has started it exits.
struct helper_child {
    pid_t pid;  // 0: none, or the caller has reaped it
    int socket; // as for helper_start()
    // Its arguments, for progress and results. The helper can write anything there until it exits.
    void *shared;
    size_t size;
};
// Returns 0, or -errno with a message. After 0, the caller must call helper_child_close().
int helper_child_start(const struct helper_request *request, struct helper_child *child,
                       struct error *err);
// Waits for it to exit. Returns its result with its message, or -ECANCELED if it was killed.
int helper_child_wait(struct helper_child *child, struct error *err);
// Kills and reaps the helper if it still runs, and frees the rest. Ignores a zeroed struct.
void helper_child_close(struct helper_child *child);

// Sends a message with a descriptor (-1 for none). Returns 0 or -errno.
int helper_send(int socket, const void *message, size_t length, int fd);
// For prepare(): enters a sandbox, with a user ID for this process alone if root has started it and
// `allowed` keeps no capabilities. NULL: without any files or network. Returns 0, or -errno with a
// message.
int helper_enter_sandbox(const struct sandbox_access *allowed, struct error *err);
// Ignores the signals that a machine survives. If they terminated its helpers, it would lose
// devices. That includes SIGTERM, which systemd sends to all processes of a unit while the guest
// still has to shut down. So a helper is stopped by closing its socket, or by SIGKILL.
void helper_ignore_signals(void);
// For helpers that last as long as a machine: the user must be able to unmount the directory in
// which the command ran. Stays there only if `path`, which the helper opens later, is relative. May
// be NULL.
void helper_leave_directory(const char *path);
