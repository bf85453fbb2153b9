#include "programs/ferry/guest/stop_signals.h"

#include <signal.h>
#include <sys/eventfd.h>
#include <sys/time.h>

#include "base/clock.h"
#include "base/options.h"

static int stop_fd = -1;
static volatile sig_atomic_t stop_status;

static void stop_signals_handle(int number)
{
    if (!stop_status)
        stop_status = number == SIGALRM ? STATUS_TIMEOUT : STATUS_SIGNAL + number;
    eventfd_write(stop_fd, 1);
}

void stop_signals_catch(void (*handler)(int))
{
    static const int numbers[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGALRM};
    const struct sigaction action = {.sa_handler = handler, .sa_flags = SA_RESTART};
    for (size_t i = 0; i < sizeof(numbers) / sizeof(numbers[0]); i++) {
        struct sigaction before;
        sigaction(numbers[i], NULL, &before);
        if (numbers[i] != SIGHUP || before.sa_handler != SIG_IGN) // nohup
            sigaction(numbers[i], &action, NULL);
    }
    signal(SIGPIPE, SIG_IGN);
}

int stop_signals_begin(uint64_t timeout_ns, struct error *err)
{
    stop_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (stop_fd < 0)
        return error_set_errno(err, errno, "cannot set up signal handling");
    stop_signals_catch(stop_signals_handle);
    const uint64_t us = timeout_ns / NSEC_PER_USEC + (timeout_ns % NSEC_PER_USEC != 0);
    const struct itimerval timer = {.it_value = {(time_t)(us / 1000000), (long)(us % 1000000)}};
    setitimer(ITIMER_REAL, &timer, NULL);
    return 0;
}

void stop_signals_delay_timeout(unsigned seconds)
{
    struct itimerval timer;
    if (setitimer(ITIMER_REAL, &(struct itimerval){0}, &timer) != 0 || !timerisset(&timer.it_value))
        return;
    timer.it_value.tv_sec += seconds;
    setitimer(ITIMER_REAL, &timer, NULL);
}

uint64_t stop_signals_time_left(void)
{
    struct itimerval timer = {0};
    getitimer(ITIMER_REAL, &timer);
    const uint64_t us =
        (uint64_t)timer.it_value.tv_sec * 1000000 + (uint64_t)timer.it_value.tv_usec;
    return stop_status == STATUS_TIMEOUT ? 1 : us * NSEC_PER_USEC;
}

int stop_signals_fd(void)
{
    return stop_fd;
}

void stop_signals_acknowledge(void)
{
    eventfd_read(stop_fd, &(eventfd_t){0});
}

int stop_signals_status(void)
{
    return stop_status;
}
