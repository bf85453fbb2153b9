#include "devices/net/user/user_window.h"

#include <sys/param.h>

#include "base/bytes.h"
#include "base/clock.h"

enum { SMALLEST = 64 << 10, GROWTH_LIMIT = 4 << 20, MARK_DISTANCE = SMALLEST / 4 };

#define DELAY_TARGET (50 * NSEC_PER_MSEC) // that the link's buffers may add

bool user_window_is_open(const struct user_window *w)
{
    return w->sent - w->confirmed < SMALLEST + w->growth;
}

bool user_window_make_mark(struct user_window *w, uint8_t mark[USER_WINDOW_MARK_SIZE])
{
    if (w->sent - w->marked < MARK_DISTANCE)
        return false;
    w->marked = w->sent;
    bytes_put_u64(mark, w->sent);
    bytes_put_u64(mark + 8, clock_monotonic_ns());
    return true;
}

void user_window_take_mark(struct user_window *w, const uint8_t mark[USER_WINDOW_MARK_SIZE],
                           bool has_backlog)
{
    const uint64_t position = bytes_get_u64(mark), now = clock_monotonic_ns();
    if (position <= w->confirmed || position > w->marked)
        return;
    const uint64_t round_trip = now - MIN(now, bytes_get_u64(mark + 8)) + 1;
    const uint64_t bytes = position - w->confirmed;
    w->confirmed = position;
    w->fastest_ns = w->fastest_ns ? MIN(w->fastest_ns, round_trip) : round_trip;
    // In one round trip, the window doubles or loses a quarter.
    if (round_trip > w->fastest_ns + DELAY_TARGET)
        w->growth -= MIN(w->growth, bytes / 4);
    else if (has_backlog)
        w->growth = MIN(w->growth + bytes, GROWTH_LIMIT);
}
