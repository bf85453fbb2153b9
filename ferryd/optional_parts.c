#include "ferryd/optional_parts.h"

#include <string.h>

#include "base/log.h"
#include "base/text/text_list.h"

enum { RETRY_MS = 3000 };

// Returns whether the service's fault has changed.
static bool start_part(struct optional_parts *parts, unsigned i, bool again)
{
    const struct optional_part *part = &parts->parts[i];
    struct error *fault = &parts->faults[i], err = {0};
    if (again && !fault->code)
        return false;
    part->start(parts->context, &err);
    if (err.code == fault->code && strcmp(err.message, fault->message) == 0)
        return false;
    *fault = err;
    if (err.code)
        log_warning("%s doesn't run: %s. ferryd tries again every %d s", part->name, err.message,
                    RETRY_MS / 1000);
    else
        log_info("%s is running now", part->name);
    return true;
}

static void start_all(struct optional_parts *parts, bool again)
{
    bool changed = false;
    for (unsigned i = 0; parts->parts[i].name; i++)
        changed = start_part(parts, i, again) || changed;
    if (changed)
        parts->changed(parts->context);
}

static void try_again(uv_timer_t *timer)
{
    start_all(timer->data, true);
}

void optional_parts_start(struct optional_parts *parts, uv_loop_t *loop)
{
    start_all(parts, false);
    parts->timer.data = parts;
    parts->running = uv_timer_init(loop, &parts->timer) == 0 &&
                     uv_timer_start(&parts->timer, try_again, RETRY_MS, RETRY_MS) == 0;
}

void optional_parts_stop(struct optional_parts *parts)
{
    if (parts->running)
        uv_close((uv_handle_t *)&parts->timer, NULL);
    parts->running = false;
}

void optional_parts_describe(const struct optional_parts *parts, char *out, size_t size)
{
    out[0] = 0;
    for (unsigned i = 0; parts->parts && parts->parts[i].name; i++)
        if (parts->faults[i].code)
            text_list_add(out, size, "; ", "%s doesn't run: %s", parts->parts[i].name,
                          parts->faults[i].message);
}
