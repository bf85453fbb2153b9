// The method "event.wait": answers when a record has changed. A request that waits needs no thread,
// and the view wakes the loop only while requests are waiting. All functions run on the loop's
// thread.
#pragma once

#include "base/control/control_server.h"
#include "cluster/records/shared_view.h"

enum { CHANGE_WAITERS_MAX = 8 }; // each waiter holds one of ferryd's few connections

struct change_waiters {
    struct shared_view *shared; // NULL: all requests are refused
    struct sleeper sleeper;     // woken when the shared view changes
    uv_poll_t woken;
    uv_timer_t timer;
    struct control_request *requests[CHANGE_WAITERS_MAX];
    unsigned count;
};

// The view must have all records, and must run until change_waiters_stop().
int change_waiters_start(struct change_waiters *waiters, uv_loop_t *loop,
                         struct shared_view *shared, struct error *err);
// The loop must keep running until the handles are closed.
void change_waiters_stop(struct change_waiters *waiters);
void change_waiters_add(struct change_waiters *waiters, struct control_request *request,
                        uint64_t seen);
