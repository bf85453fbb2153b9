#include "programs/ferryd/certificate_watch.h"

#include "base/log.h"

enum { CHECK_MS = 3000 };

void certificate_watch_check(struct certificate_watch *watch)
{
    struct error err = {0};
    if (!watch->running || !file_watch_changed(&watch->files))
        return;
    if (watch->use(watch->context, &err)) // perhaps only one file has been replaced so far
        log_warning("cannot load the new certificate from '%s' (keeping the old one): %s",
                    watch->files.paths[0], err.message);
    else
        log_info("loaded the new certificate from '%s'", watch->files.paths[0]);
}

static void certificate_watch_on_timer(uv_timer_t *timer)
{
    certificate_watch_check(timer->data);
}

void certificate_watch_start(struct certificate_watch *watch, uv_loop_t *loop)
{
    file_watch_changed(&watch->files);
    watch->timer.data = watch;
    watch->running =
        uv_timer_init(loop, &watch->timer) == 0 &&
        uv_timer_start(&watch->timer, certificate_watch_on_timer, CHECK_MS, CHECK_MS) == 0;
}

void certificate_watch_stop(struct certificate_watch *watch)
{
    if (watch->running)
        uv_close((uv_handle_t *)&watch->timer, NULL);
    watch->running = false;
}
