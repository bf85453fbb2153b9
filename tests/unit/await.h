// The one way in which a unit test waits. A wait that takes longer than the limit fails the test,
// with its line and its condition as the message.
//
// A thread watches each wait, so the limit also holds while the test is blocked in a system call.
// The limit is for one event: a loop that computes for long doesn't belong into a wait.
#pragma once

#include "base/clock.h"

// Generous for anything that takes milliseconds, even when many tests share few CPUs.
// CK_TIMEOUT_MULTIPLIER extends it, as it does libcheck's timeouts.
enum { AWAIT_LIMIT_MS = 10000 };

// Polls until `condition` is true.
#define AWAIT(condition)                                                                           \
    for (AWAIT_LIMIT("this is still false: " #condition); !(condition);)                           \
    clock_sleep_ns(NSEC_PER_MSEC)

// Like `while`, for a body that blocks or that brings the end about, such as a turn of a loop.
#define AWAIT_WHILE(condition) for (AWAIT_LIMIT("this is still true: " #condition); (condition);)

// Makes a call that blocks, such as pthread_join() or waitpid(), and has its value.
#define AWAIT_CALL(call)                                                                           \
    ({                                                                                             \
        AWAIT_LIMIT("this hasn't returned: " #call);                                               \
        call;                                                                                      \
    })

// Declares that the rest of the enclosing block is a wait. `message` says what hasn't happened.
#define AWAIT_LIMIT(message)                                                                       \
    __attribute__((cleanup(await_end), unused)) struct await *AWAIT_NAME(__COUNTER__) =            \
        await_begin(__FILE__, __LINE__, message)

// ---- for the macros ----

#define AWAIT_NAME(number)   AWAIT_PASTED(number)
#define AWAIT_PASTED(number) await_##number

struct await *await_begin(const char *file, int line, const char *message);
void await_end(struct await **await);
