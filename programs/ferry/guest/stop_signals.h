// Turns SIGINT, SIGTERM, SIGHUP, SIGQUIT and a timeout into a request to stop, so that a command
// can clean up first.
#pragma once

#include <stdint.h>

#include "base/error.h"

// Installs `handler` for the stop signals and ignores SIGPIPE, without starting a timeout.
void stop_signals_catch(void (*handler)(int));
// `timeout_ns` counts from now; 0: none. Returns 0 or -errno with a message.
int stop_signals_begin(uint64_t timeout_ns, struct error *err);
// Does nothing if there is no timeout, or if it has expired.
void stop_signals_delay_timeout(unsigned seconds);
// Is readable from each request until stop_signals_acknowledge().
int stop_signals_fd(void);
void stop_signals_acknowledge(void);
// The exit status for the first request: STATUS_TIMEOUT, or STATUS_SIGNAL plus the signal's number.
// 0 if there was none.
int stop_signals_status(void);
// Returns the nanoseconds until the timeout: 0 if there is none, and 1 if it has expired.
uint64_t stop_signals_time_left(void);
