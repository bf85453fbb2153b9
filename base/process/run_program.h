// Runs programs of the system on data that is trusted, such as ip. For data that may be
// hostile, see base/sandbox/.
#pragma once

#include <limits.h>
#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"

// This program itself, even if an update has replaced its file.
#define PROGRAM_SELF "/proc/self/exe"

// Finds a program in PATH or the sbin directories, as all functions here do. False: there is none.
bool program_find(const char *name, char file[PATH_MAX]);
// Whether PATH has the program. Returns 0, or -ENOENT with a message that names `package`, the
// Debian package that has it.
int program_check_installed(const char *name, const char *package, struct error *err);

// Finds arguments[0] in PATH, runs it without input, and waits for it to exit. Returns 0, or -errno
// with a message: -ENOENT if the program is not installed, or -EIO with the reason from its
// standard error if it failed.
int run_program(const char *const *arguments, const char *package, struct error *err);
// The same, with these descriptors as its standard input and output. A program that takes only
// paths gets PROGRAM_INPUT and PROGRAM_OUTPUT, which no other process can replace.
#define PROGRAM_INPUT  "/proc/self/fd/0"
#define PROGRAM_OUTPUT "/proc/self/fd/1"
int run_program_on_files(const char *const *arguments, const char *package, int input, int output,
                         struct error *err);
// The same, with this text as the program's standard input.
int run_program_with_input(const char *const *arguments, const char *package, const char *input,
                           struct error *err);
// The same for programs whose output counts. Returns it in *output, which the caller frees; NULL
// after an error. A program that exceeds the time limit (-1: none) is killed: -ETIMEDOUT. If even
// that doesn't terminate it, since it hangs in the kernel, it stays behind.
int run_program_within(const char *const *arguments, const char *package, int limit_ms,
                       char **output, struct error *err);
// Only starts it, with these descriptors as its standard input, output and errors; -1 is /dev/null.
// The caller waits for *child. This copies none of the caller's memory, however much that is, but
// the calling thread waits until the program is opened. Returns 0 or -errno.
int program_start(const char *const *arguments, int input, int output, int errors, pid_t *child);
// Waits for a child process to exit, even if signals interrupt that. `status` is that of
// waitpid(), and may be NULL. Returns 0 or -errno.
int program_wait(pid_t child, int *status);
// The same with a time limit, as in run_program_within().
int program_wait_within(pid_t child, int limit_ms, int *status);
// Continues this program in a new process, which has no terminal. Returns like fork().
pid_t program_fork_detached(void);
// Reads the line that says why a program failed from the file with its errors, without the newline:
// the last one. Only ip and nft start with it, and then show where in the input it is.
void program_read_reason(int errors, char *line, size_t size);
