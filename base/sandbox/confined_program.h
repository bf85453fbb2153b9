// Runs another program on files that may be hostile, such as downloaded disk images.
//
// The program has a machine's sandbox (base/sandbox/sandbox.h): a user of its own if root starts
// it, no network, no capabilities, and a root directory with nothing but /usr and one directory.
// System call filters keep it from starting further processes. So nothing of it is left when it
// exits. Its memory, CPU time and files are limited.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/bytes.h"
#include "base/error.h"
#include "base/sandbox/sandbox.h"

enum { CONFINED_COMPLAINT_SIZE = 300 };

// What a program of the system needs to start.
extern const struct sandbox_readable confined_program_readable[];

struct confined_program {
    const char *const *arguments; // the first is an absolute path; NULL at the end
    int directory;                // the working directory, in which it creates and replaces files
    int input;                    // becomes its standard input; -1 for none
    uint64_t memory, file_size;   // bytes
    unsigned cpu_seconds;
    // It uses the host's network and proxies, and reads what the resolver and TLS need. It has no
    // namespaces then, so only landlock hides the other files.
    bool has_network;
    // Receives what it writes to standard output. Returns 0, or -errno to terminate the program.
    // May be NULL.
    int (*output)(const void *bytes, size_t length, void *opaque);
    // Collects standard output instead of output(). The run fails with -EMSGSIZE if it's too small.
    struct byte_writer collected;
    // Called several times a second while it runs. Returns 0, or -errno to terminate the program.
    // May be NULL.
    int (*tick)(void *opaque);
    void *opaque;
    // Result: the last line that it wrote to standard error.
    char complaint[CONFINED_COMPLAINT_SIZE];
};

// Whether this host can hide other files from such programs. Otherwise only permissions protect
// them, and *why says what is missing.
bool confined_program_hides_files(struct error *why);

// Runs the program and waits for it to exit. The files in the directory belong to the program's
// user meanwhile. Must not be called while other threads run. Returns the exit status, or -errno
// with a message: -ENOENT if the program is not installed, the result of output() or tick() without
// one, or -ECANCELED if a signal terminated the program, such as one for an exceeded limit.
int confined_program_run(struct confined_program *program, struct error *err);
