// Notices new files of --tls-cert, --tls-key and --tls-ca, so that ferryd needs no restart for
// them. The certificates that a cluster makes itself are renewed by the member (member_renew.c).
#pragma once

#include <stdbool.h>
#include <uv.h>

#include "base/error.h"
#include "base/files/file_watch.h"

struct certificate_watch {
    // Set before the start.
    struct file_watch files;
    // Loads the files for new connections. Returns 0, or -errno with a message and changes nothing.
    int (*use)(void *context, struct error *err);
    void *context;

    uv_timer_t timer;
    bool running;
};

void certificate_watch_start(struct certificate_watch *watch, uv_loop_t *loop);
// Checks immediately. The timer does so every few seconds.
void certificate_watch_check(struct certificate_watch *watch);
void certificate_watch_stop(struct certificate_watch *watch);
