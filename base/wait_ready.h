// Waits for a descriptor or a condition variable, for code that may block.
#pragma once

#include <poll.h> // POLLIN, POLLOUT
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>

// Waits until `fd` is ready for `events` (POLLIN, POLLOUT) or has an error. `deadline_ns` is on
// CLOCK_MONOTONIC. UINT64_MAX means no limit; with a deadline in the past, it only checks. Returns
// 0, -ETIMEDOUT or another -errno.
int wait_ready(int fd, short events, uint64_t deadline_ns);
// Like pthread_cond_wait(), with a deadline on CLOCK_MONOTONIC. Returns false if it has passed.
bool wait_condition(pthread_cond_t *condition, pthread_mutex_t *lock, uint64_t deadline_ns);
