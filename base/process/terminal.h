// Puts the terminal into raw mode, and restores it at exit and on signals that terminate the
// process, including a crash. Only SIGKILL leaves it raw.
#pragma once

#include <stdbool.h>

enum { TERMINAL_ESCAPE = 0x1d }; // Ctrl-]

// Whether `fd` is a terminal that this process may read from. Reading would stop a background job.
bool terminal_is_ours(int fd);
// Sets raw mode. Returns 0 or -errno.
int terminal_make_raw(int fd);
// Restores the earlier mode, if it was changed. Safe in a signal handler.
void terminal_restore(void);
// Makes signals that terminate the process restore the terminal first. For programs that don't
// handle SIGINT, SIGTERM, SIGHUP and SIGQUIT themselves.
void terminal_restore_on_end_signals(void);
// Asks "Continue? [y/N]" on standard error. Returns whether standard input has answered yes.
bool terminal_confirm(void);
