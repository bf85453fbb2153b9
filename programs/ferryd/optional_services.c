#include "programs/ferryd/optional_services.h"

#include <string.h>

#include "base/log.h"
#include "base/text/text_list.h"

enum { RETRY_MS = 3000 };

// Returns whether the service's fault has changed.
static bool optional_service_start(struct optional_services *services, unsigned i, bool again)
{
    const struct optional_service *service = &services->services[i];
    struct error *fault = &services->faults[i], err = {0};
    if (again && !fault->code)
        return false;
    service->start(services->context, &err);
    if (err.code == fault->code && strcmp(err.message, fault->message) == 0)
        return false;
    *fault = err;
    if (err.code)
        log_warning("cannot start %s: %s. Retrying every %d s", service->name, err.message,
                    RETRY_MS / 1000);
    else
        log_info("%s is now running", service->name);
    return true;
}

static void start_all(struct optional_services *services, bool again)
{
    bool changed = false;
    for (unsigned i = 0; services->services[i].name; i++)
        changed = optional_service_start(services, i, again) || changed;
    if (changed)
        services->changed(services->context);
}

static void try_again(uv_timer_t *timer)
{
    start_all(timer->data, true);
}

void optional_services_start(struct optional_services *services, uv_loop_t *loop)
{
    start_all(services, false);
    services->timer.data = services;
    services->running = uv_timer_init(loop, &services->timer) == 0 &&
                        uv_timer_start(&services->timer, try_again, RETRY_MS, RETRY_MS) == 0;
}

void optional_services_stop(struct optional_services *services)
{
    if (services->running)
        uv_close((uv_handle_t *)&services->timer, NULL);
    services->running = false;
}

void optional_services_describe(const struct optional_services *services, char *out, size_t size)
{
    out[0] = 0;
    for (unsigned i = 0; services->services && services->services[i].name; i++)
        if (services->faults[i].code)
            text_list_add(out, size, "; ", "%s isn't running: %s", services->services[i].name,
                          services->faults[i].message);
}
