#include "programs/ferryd/supervision.h"

#include <signal.h>
#include <stdio.h>

#include "base/clock.h"

// Watchdog pings per watchdog timeout.
enum { SIGNS_IN_TIME = 3 };

void supervision_alive(const struct supervision *supervision)
{
    service_manager_notify(&supervision->manager, "WATCHDOG=1");
}

static void time_passed(uv_timer_t *timer)
{
    supervision_alive(timer->data);
}

static void hung_up(uv_signal_t *handle, int number)
{
    const struct supervision *supervision = handle->data;
    char lines[80];
    snprintf(lines, sizeof(lines), "RELOADING=1\nMONOTONIC_USEC=%lu", clock_monotonic_ns() / 1000);
    service_manager_notify(&supervision->manager, lines);
    supervision->reload(supervision->context);
    service_manager_notify(&supervision->manager, "READY=1");
}

void supervision_start(struct supervision *supervision, uv_loop_t *loop, const char *status)
{
    char lines[200];
    uint64_t interval_ms = supervision->manager.watchdog_ns / NSEC_PER_MSEC / SIGNS_IN_TIME;
    uv_timer_init(loop, &supervision->watchdog);
    uv_signal_init(loop, &supervision->hangup);
    supervision->watchdog.data = supervision->hangup.data = supervision;
    if (supervision->manager.watchdog_ns)
        uv_timer_start(&supervision->watchdog, time_passed, 0, interval_ms ? interval_ms : 1);
    uv_signal_start(&supervision->hangup, hung_up, SIGHUP);
    // These handles must not keep the loop alive.
    uv_unref((uv_handle_t *)&supervision->watchdog);
    uv_unref((uv_handle_t *)&supervision->hangup);
    snprintf(lines, sizeof(lines), "READY=1\nSTATUS=%s", status);
    service_manager_notify(&supervision->manager, lines);
}

void supervision_stop(struct supervision *supervision)
{
    uv_close((uv_handle_t *)&supervision->watchdog, NULL);
    uv_close((uv_handle_t *)&supervision->hangup, NULL);
    signal(SIGHUP, SIG_IGN); // libuv has restored the default, which terminates the process
}
