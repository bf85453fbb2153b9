#include "tests/unit/await.h"

#include <check.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdlib.h>

enum { STEP_MS = 100 };

struct await {
    const char *file, *message;
    int line, limit_ms;
    sem_t finished;
    pthread_t watcher;
};

// It counts short steps, so that a time in which the whole process was stopped counts as one step.
static void *await_watch(void *opaque)
{
    struct await *await = opaque;
    for (int waited_ms = 0; waited_ms < await->limit_ms; waited_ms += STEP_MS) {
        struct timespec until = clock_timespec(clock_monotonic_ns() + STEP_MS * NSEC_PER_MSEC);
        if (sem_clockwait(&await->finished, CLOCK_MONOTONIC, &until) == 0)
            return NULL;
    }
    ck_abort_msg("%s:%d: after %d s, %s", await->file, await->line, await->limit_ms / 1000,
                 await->message);
}

// It is read only once, because tests change the environment while their threads wait.
static int await_multiplier = 1;

__attribute__((constructor)) static void await_read_multiplier(void)
{
    const char *text = getenv("CK_TIMEOUT_MULTIPLIER");
    if (text && atoi(text) > 1)
        await_multiplier = atoi(text);
}

struct await *await_begin(const char *file, int line, const char *message)
{
    sigset_t all, before;
    struct await *await = malloc(sizeof(*await));
    if (!await)
        ck_abort_msg("out of memory");
    *await = (struct await){.file = file,
                            .line = line,
                            .message = message,
                            .limit_ms = AWAIT_LIMIT_MS * await_multiplier};
    sem_init(&await->finished, 0, 0);
    // The watcher must not take signals that are meant for the test's threads.
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int r = pthread_create(&await->watcher, NULL, await_watch, await);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (r)
        ck_abort_msg("%s:%d: no thread can watch this wait", file, line);
    return await;
}

void await_end(struct await **await)
{
    sem_post(&(*await)->finished);
    pthread_join((*await)->watcher, NULL);
    sem_destroy(&(*await)->finished);
    free(*await);
}
