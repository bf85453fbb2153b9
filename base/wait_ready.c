#include "base/wait_ready.h"

#include <errno.h>

#include "base/clock.h"

int wait_ready(int fd, short events, uint64_t deadline_ns)
{
    struct pollfd state = {.fd = fd, .events = events};
    for (;;) {
        uint64_t now = clock_monotonic_ns();
        int limit_ms = now < deadline_ns ? clock_poll_ms(deadline_ns - now) : 0;
        int n = poll(&state, 1, deadline_ns == UINT64_MAX ? -1 : limit_ms);
        if (n > 0)
            return 0;
        if (n < 0 && errno != EINTR)
            return -errno;
        if (n == 0 && clock_monotonic_ns() >= deadline_ns)
            return -ETIMEDOUT;
    }
}

bool wait_condition(pthread_cond_t *condition, pthread_mutex_t *lock, uint64_t deadline_ns)
{
    const struct timespec end = clock_timespec(deadline_ns);
    return pthread_cond_clockwait(condition, lock, CLOCK_MONOTONIC, &end) == 0;
}
