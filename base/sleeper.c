#include "base/sleeper.h"

#include <errno.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"

#define LEAST_NS (20 * NSEC_PER_MSEC)

int sleeper_open(struct sleeper *sleeper, struct error *err)
{
    *sleeper = (struct sleeper){
        .set = epoll_create1(EPOLL_CLOEXEC),
        .event = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK),
        .timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK),
    };
    int r = sleeper_add(sleeper, sleeper->event);
    if (!r)
        r = sleeper_add(sleeper, sleeper->timer);
    if (!r)
        return 0;
    sleeper_close(sleeper);
    return error_set_errno(err, -r, "cannot set up an event thread");
}

void sleeper_close(struct sleeper *sleeper)
{
    const int fds[] = {sleeper->set, sleeper->event, sleeper->timer};
    for (int i = 0; i < 3; i++)
        if (fds[i] >= 0)
            close(fds[i]);
    *sleeper = (struct sleeper){-1, -1, -1};
}

int sleeper_add(const struct sleeper *sleeper, int fd)
{
    struct epoll_event event = {.events = EPOLLIN | EPOLLET, .data.fd = fd};
    return epoll_ctl(sleeper->set, EPOLL_CTL_ADD, fd, &event) == 0 ? 0 : -errno;
}

void sleeper_wake(const struct sleeper *sleeper)
{
    eventfd_write(sleeper->event, 1);
}

bool sleeper_sleep(const struct sleeper *sleeper, uint64_t until_ns)
{
    // A time of 0 would stop the timer.
    const struct itimerspec when = {.it_value = {.tv_sec = (time_t)(until_ns / NSEC_PER_SEC),
                                                 .tv_nsec = (long)(until_ns % NSEC_PER_SEC) | 1}};
    struct epoll_event ready;
    timerfd_settime(sleeper->timer, TFD_TIMER_ABSTIME, &when, NULL);
    return epoll_wait(sleeper->set, &ready, 1, -1) == 1 && ready.data.fd != sleeper->timer;
}

bool sleeper_await_changes(const struct sleeper *sleeper, uint64_t until_ns)
{
    uint64_t began = clock_boottime_ns();
    bool woken = sleeper_sleep(sleeper, until_ns);
    uint64_t slept = clock_boottime_ns() - began;
    if (woken && slept < LEAST_NS)
        clock_sleep_ns(LEAST_NS - slept);
    return woken;
}

int sleeping_thread_start(struct sleeping_thread *thread, void *(*run)(void *opaque), void *opaque,
                          const char *what, struct error *err)
{
    atomic_store(&thread->stop, false);
    int r = sleeper_open(&thread->sleeper, err);
    if (r)
        return r;
    r = pthread_create(&thread->id, NULL, run, opaque);
    if (r) {
        sleeper_close(&thread->sleeper);
        return error_set_errno(err, r, "cannot start %s", what);
    }
    thread->running = true;
    return 0;
}

void sleeping_thread_join(struct sleeping_thread *thread)
{
    atomic_store(&thread->stop, true);
    sleeper_wake(&thread->sleeper);
    pthread_join(thread->id, NULL);
    thread->running = false;
}

void sleeping_thread_stop(struct sleeping_thread *thread)
{
    if (!thread->running)
        return;
    sleeping_thread_join(thread);
    sleeper_close(&thread->sleeper);
}

void sleeping_thread_rest(struct sleeping_thread *thread, uint64_t earliest_ns, uint64_t latest_ns)
{
    sleeper_sleep(&thread->sleeper, latest_ns);
    while (!atomic_load(&thread->stop) && clock_boottime_ns() < earliest_ns)
        sleeper_sleep(&thread->sleeper, earliest_ns);
}
