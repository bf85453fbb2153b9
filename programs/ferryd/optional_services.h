// The services of ferryd that no machine depends on: the web server and the port for metrics.
//
// If a service can't start, because its port is in use or its key doesn't match, ferryd continues
// without it. It tries again every few seconds, and reports the reason in its log and in the host's
// record, which `ferry cluster status` shows.
#pragma once

#include <stdbool.h>
#include <uv.h>

#include "base/error.h"

struct optional_service {
    const char *name; // "the web server"; NULL ends the table
    // Starts the service, or does nothing if no option asks for it.
    int (*start)(void *context, struct error *err);
};

enum { OPTIONAL_SERVICES_MAX = 4 };

struct optional_services {
    // Set before the start, and constant afterwards.
    const struct optional_service *services;
    void (*changed)(void *context); // called when the faults have changed
    void *context;

    struct error faults[OPTIONAL_SERVICES_MAX]; // code 0: the service is running
    uv_timer_t timer;
    bool running;
};

// Starts all services, and retries those that fail.
void optional_services_start(struct optional_services *services, uv_loop_t *loop);
// Stops retrying. The loop must run once more.
void optional_services_stop(struct optional_services *services);
// Writes which services aren't running and why, or "".
void optional_services_describe(const struct optional_services *services, char *out, size_t size);
