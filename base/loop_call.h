// Calls from other threads into an event loop.
//
// Ownership: the loop's thread creates and closes the object. In between, any other thread may
// call.
#pragma once

#include <uv.h>

struct loop_call;

// Returns 0 or -errno. Call it on the loop's thread.
int loop_call_create(struct loop_call **calls, uv_loop_t *loop);
// Frees the object after the loop has run once more. No call may be pending or follow. NULL is
// allowed. Call it on the loop's thread.
void loop_call_close(struct loop_call *calls);
// Runs function(opaque) on the loop's thread and waits for it to exit. On that thread this is a
// plain call. The caller must not hold a lock that a callback of the loop takes, and the loop's
// thread must not wait for the caller.
void loop_call(struct loop_call *calls, void (*function)(void *opaque), void *opaque);
