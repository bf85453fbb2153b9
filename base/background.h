// Threads whose work can wait. ferryd's other threads keep leases, and must come first when the
// host has too much to do.
#pragma once

#include <pthread.h>
#include <sys/resource.h>
#include <unistd.h>

enum { BACKGROUND_NICE = 5 };

// Lowers the priority of the calling thread, and of threads that it creates later.
static inline void background_begin(void)
{
    id_t thread = (id_t)gettid();
    setpriority(PRIO_PROCESS, thread, getpriority(PRIO_PROCESS, thread) + BACKGROUND_NICE);
}

// Starts a detached thread, for work of which there may be hundreds at a time. Returns 0 or an
// errno.
static inline int background_start_thread(void *(*run)(void *opaque), void *opaque,
                                          size_t stack_bytes)
{
    pthread_attr_t attributes;
    pthread_t thread;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, stack_bytes);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    int r = pthread_create(&thread, &attributes, run, opaque);
    pthread_attr_destroy(&attributes);
    return r;
}
