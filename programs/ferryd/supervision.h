// What a service manager such as systemd expects of a daemon: it says when it is ready, pings the
// watchdog from its event loop, and reads its configuration again after SIGHUP.
#pragma once

#include <uv.h>

#include "base/process/service_manager.h"

struct supervision {
    struct service_manager manager;
    void (*reload)(void *context);
    void *context;
    // Handles on the current loop. ferryd uses a different loop while it waits to become a member.
    uv_timer_t watchdog;
    uv_signal_t hangup;
};

// Reports that the daemon is ready, with a text for `systemctl status`. Then serves the service
// manager on this loop, until supervision_stop(). The loop must run once more after that.
void supervision_start(struct supervision *supervision, uv_loop_t *loop, const char *status);
// Pings the watchdog before work that occupies the loop for a while.
void supervision_alive(const struct supervision *supervision);
void supervision_stop(struct supervision *supervision);
