#include "cluster/api/events/change_waiters.h"

#include <sys/eventfd.h>

#include "cluster/api/methods.h"

static void change_waiters_answer(struct change_waiters *waiters)
{
    const json_int_t changed = (json_int_t)atomic_load(&waiters->shared->changed_at);
    shared_view_set_follower(waiters->shared, FOLLOWS_RECORDS, NULL);
    uv_timer_stop(&waiters->timer);
    while (waiters->count)
        control_request_reply(waiters->requests[--waiters->count],
                              json_pack("{s:I}", "changed", changed));
}

static void change_waiters_on_wake(uv_poll_t *poll, int status, int events)
{
    struct change_waiters *waiters = poll->data;
    eventfd_read(waiters->sleeper.event, &(eventfd_t){0});
    change_waiters_answer(waiters);
}

static void change_waiters_on_timer(uv_timer_t *timer)
{
    change_waiters_answer(timer->data);
}

void change_waiters_add(struct change_waiters *waiters, struct control_request *request,
                        uint64_t seen)
{
    if (!waiters->shared || waiters->count == CHANGE_WAITERS_MAX) {
        control_request_fail(request, "busy",
                             "this host can't watch for changes right now. Try again later");
        return;
    }
    // Subscribe before reading changed_at, so that no change in between is missed.
    shared_view_set_follower(waiters->shared, FOLLOWS_RECORDS, &waiters->sleeper);
    const uint64_t changed = atomic_load(&waiters->shared->changed_at);
    if (changed != seen) {
        control_request_reply(request, json_pack("{s:I}", "changed", (json_int_t)changed));
        return;
    }
    if (!waiters->count)
        uv_timer_start(&waiters->timer, change_waiters_on_timer, API_EVENT_WAIT_MS, 0);
    waiters->requests[waiters->count++] = request;
}

int change_waiters_start(struct change_waiters *waiters, uv_loop_t *loop,
                         struct shared_view *shared, struct error *err)
{
    int r = sleeper_open(&waiters->sleeper, err);
    if (r)
        return r;
    waiters->shared = shared;
    uv_timer_init(loop, &waiters->timer);
    uv_poll_init(loop, &waiters->woken, waiters->sleeper.event);
    waiters->woken.data = waiters->timer.data = waiters;
    return uv_poll_start(&waiters->woken, UV_READABLE, change_waiters_on_wake);
}

void change_waiters_stop(struct change_waiters *waiters)
{
    if (!waiters->shared)
        return;
    change_waiters_answer(waiters);
    waiters->shared = NULL;
    uv_close((uv_handle_t *)&waiters->timer, NULL);
    uv_close((uv_handle_t *)&waiters->woken, NULL);
    sleeper_close(&waiters->sleeper);
}
