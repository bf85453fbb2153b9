// Lets a thread sleep until something happens: another thread wakes it, a descriptor becomes
// readable, or a time has come. Use it instead of short sleeps between two checks.
//
// Only one thread sleeps with a sleeper. Times are on CLOCK_BOOTTIME, so that they also pass while
// the host is suspended.
#pragma once

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

struct sleeper {
    int set, event, timer; // the set has all descriptors that end the sleep
};

// Returns 0 or -errno with a message.
int sleeper_open(struct sleeper *sleeper, struct error *err);
void sleeper_close(struct sleeper *sleeper);
// Lets `fd` end a sleep each time when something arrives there, until it is closed. Read all of it
// before the next sleep, because what is left doesn't end that. Returns 0 or -errno.
int sleeper_add(const struct sleeper *sleeper, int fd);
// Ends the current sleep, or else the next one. For any thread.
void sleeper_wake(const struct sleeper *sleeper);
// Sleeps until `until_ns` at most. Returns false if nothing but the time interrupted the sleep.
bool sleeper_sleep(const struct sleeper *sleeper, uint64_t until_ns);
// The same for a thread that follows changes. These often come together, so a sleep that they end
// lasts for 20 ms at least.
bool sleeper_await_changes(const struct sleeper *sleeper, uint64_t until_ns);

// A thread that works until `stop` is set, and sleeps with `sleeper` in between. It starts as all
// zero, and can start again after it has stopped.
struct sleeping_thread {
    struct sleeper sleeper;
    atomic_bool stop;
    bool running; // only for the thread that starts and stops it
    pthread_t id;
};

// `what` is for the message, such as "the agent's thread". Returns 0 or -errno with a message.
int sleeping_thread_start(struct sleeping_thread *thread, void *(*run)(void *opaque), void *opaque,
                          const char *what, struct error *err);
// Stops a thread that runs, and waits for that. Others may still wake its sleeper, until the caller
// closes it.
void sleeping_thread_join(struct sleeping_thread *thread);
// The same, and closes the sleeper. Does nothing if the thread wasn't started.
void sleeping_thread_stop(struct sleeping_thread *thread);
// For the thread itself: sleeps until `latest_ns`, or until it was woken and `earliest_ns` has come
// (CLOCK_BOOTTIME). A stop ends the sleep immediately.
void sleeping_thread_rest(struct sleeping_thread *thread, uint64_t earliest_ns, uint64_t latest_ns);
