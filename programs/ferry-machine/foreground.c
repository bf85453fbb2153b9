#include "programs/ferry-machine/foreground.h"

#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <time.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "base/log.h"
#include "base/process/fatal_signal.h"
#include "base/process/terminal.h"
#include "base/process/typed_input.h"

enum { INPUT_SIZE = 4096, OUTPUT_SIZE = 16 * 1024 };

struct foreground {
    struct console_hub *hub;
    struct foreground_actions actions;
    uv_async_t wake;
    pthread_t reader, writer;
    int input_fd; // -1 if reading would stop this process, because other processes use the terminal
    int stop_fd;  // readable once the reader must exit
    bool raw;

    pthread_mutex_t lock; // guards the fields up to the blank line
    pthread_cond_t changed;
    uint8_t input[INPUT_SIZE], output[OUTPUT_SIZE];
    size_t input_length;  // set by the reader, reset to 0 by the loop
    size_t output_length; // set by the loop, reset to 0 by the writer
    bool stopping;
    bool output_broken; // the reading end is closed, or was given up: output is dropped

    // Used only on the loop's thread.
    struct typed_input typed; // what the guest hasn't taken yet
    bool output_refused;
    void (*flushed)(void *opaque);
    void *flushed_opaque;
};

// ---- threads ----

static void *read_input(void *opaque)
{
    struct foreground *f = opaque;
    for (;;) {
        struct pollfd states[] = {{.fd = f->input_fd, .events = POLLIN},
                                  {.fd = f->stop_fd, .events = POLLIN}};
        if (poll(states, 2, -1) < 0 && errno != EINTR)
            return NULL;
        if (states[1].revents)
            return NULL;
        if (!states[0].revents)
            continue;
        // The reader owns `input` while input_length is 0.
        ssize_t n = read(f->input_fd, f->input, sizeof(f->input));
        if (n < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (n <= 0)
            return NULL;
        pthread_mutex_lock(&f->lock);
        f->input_length = (size_t)n;
        if (!f->stopping)
            uv_async_send(&f->wake);
        while (f->input_length && !f->stopping)
            pthread_cond_wait(&f->changed, &f->lock);
        bool stopping = f->stopping;
        pthread_mutex_unlock(&f->lock);
        if (stopping)
            return NULL;
    }
}

static void *write_output(void *opaque)
{
    struct foreground *f = opaque;
    pthread_mutex_lock(&f->lock);
    for (;;) {
        while (!f->output_length && !f->stopping)
            pthread_cond_wait(&f->changed, &f->lock);
        if (!f->output_length)
            break; // stopping, and all output is written
        size_t length = f->output_length;
        pthread_mutex_unlock(&f->lock);
        int r = file_stream_write(STDOUT_FILENO, f->output, length);
        if (r)
            log_warning("cannot write console output (%s); discarding further output",
                        strerror(-r));
        pthread_mutex_lock(&f->lock);
        f->output_length = 0;
        f->output_broken = f->output_broken || r;
        if (!f->stopping)
            uv_async_send(&f->wake);
    }
    pthread_mutex_unlock(&f->lock);
    return NULL;
}

// ---- the menu ----

static void foreground_say(const char *text)
{
    // Ignore errors: a message that can't be shown is no reason to disturb the guest.
    if (write(STDERR_FILENO, text, strlen(text)) < 0)
        log_debug("cannot write to stderr");
}

static void menu_open(void *opaque)
{
    foreground_say("\r\n"
                   "[ferry] p = power button, s = pause/resume, r = reset, k = kill, Ctrl-] = send "
                   "Ctrl-], any other key = cancel: ");
}

static void menu_choose(void *opaque, uint8_t key)
{
    struct foreground *f = opaque;
    foreground_say("\r\n");
    switch (key) {
    case 'p':
        f->actions.power_button(f->actions.opaque);
        break;
    case 's':
        f->actions.pause_or_resume(f->actions.opaque);
        break;
    case 'r':
        f->actions.reset(f->actions.opaque);
        break;
    case 'k':
        f->actions.kill(f->actions.opaque);
        break;
    default:
        break;
    }
}

// ---- input ----

static void foreground_pass_input(struct foreground *f)
{
    const uint8_t *bytes;
    const size_t length = typed_input_peek(&f->typed, &bytes);
    if (length)
        typed_input_advance(&f->typed, console_hub_input(f->hub, bytes, length));
}

// The reader doesn't touch `input` until input_length is 0, so its bytes need no lock.
static void foreground_take_input(struct foreground *f)
{
    foreground_pass_input(f);
    pthread_mutex_lock(&f->lock);
    size_t length = f->input_length;
    pthread_mutex_unlock(&f->lock);
    if (!length || !typed_input_wants_more(&f->typed))
        return;
    typed_input_add(&f->typed, f->input, length);
    foreground_pass_input(f);
    pthread_mutex_lock(&f->lock);
    f->input_length = 0;
    pthread_cond_broadcast(&f->changed);
    pthread_mutex_unlock(&f->lock);
}

static void input_ready(void *opaque)
{
    foreground_take_input(opaque);
}

// ---- output ----

static size_t foreground_take_output(void *opaque, const uint8_t *bytes, size_t length)
{
    struct foreground *f = opaque;
    size_t taken = 0;
    pthread_mutex_lock(&f->lock);
    if (f->output_broken) {
        taken = length;
    } else if (!f->output_length) {
        taken = length < OUTPUT_SIZE ? length : OUTPUT_SIZE;
        memcpy(f->output, bytes, taken);
        f->output_length = taken;
        pthread_cond_broadcast(&f->changed);
    }
    pthread_mutex_unlock(&f->lock);
    f->output_refused = taken < length;
    return taken;
}

static void flush_check(struct foreground *f)
{
    pthread_mutex_lock(&f->lock);
    bool empty = !f->output_length || f->output_broken;
    pthread_mutex_unlock(&f->lock);
    void (*done)(void *) = f->flushed;
    if (!empty || !done)
        return;
    f->flushed = NULL;
    done(f->flushed_opaque);
}

static void foreground_on_wake(uv_async_t *wake)
{
    struct foreground *f = wake->data;
    foreground_take_input(f);
    if (f->output_refused) {
        f->output_refused = false;
        console_hub_pump(f->hub);
    }
    flush_check(f);
}

void foreground_flush(struct foreground *f, void (*done)(void *opaque), void *opaque)
{
    f->flushed = done;
    f->flushed_opaque = opaque;
    uv_async_send(&f->wake);
}

void foreground_drop_output(struct foreground *f)
{
    pthread_mutex_lock(&f->lock);
    f->output_broken = true;
    pthread_mutex_unlock(&f->lock);
    uv_async_send(&f->wake);
}

// ---- life ----

static const struct console_foreground hub_foreground = {
    .output = foreground_take_output,
    .input_ready = input_ready,
};

bool foreground_is_raw(const struct foreground *f)
{
    return f && f->raw;
}

static int foreground_start_threads(struct foreground *f)
{
    // The new threads inherit this mask. The loop handles signals, but a fault is delivered to the
    // thread that caused it.
    sigset_t all, before;
    sigfillset(&all);
    fatal_signal_unblock(&all);
    pthread_sigmask(SIG_BLOCK, &all, &before);
    int r = pthread_create(&f->writer, NULL, write_output, f);
    if (!r) {
        r = pthread_create(&f->reader, NULL, read_input, f);
        if (r) {
            pthread_mutex_lock(&f->lock);
            f->stopping = true;
            pthread_cond_broadcast(&f->changed);
            pthread_mutex_unlock(&f->lock);
            pthread_join(f->writer, NULL);
        }
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return -r;
}

int foreground_start(struct foreground **out, uv_loop_t *loop, struct console_hub *hub,
                     const struct foreground_actions *actions, struct error *err)
{
    struct foreground *f = calloc(1, sizeof(*f));
    if (!f)
        return error_set(err, ENOMEM, "foreground: out of memory");
    f->hub = hub;
    f->actions = *actions;
    f->input_fd = isatty(STDIN_FILENO) && !terminal_is_ours(STDIN_FILENO) ? -1 : STDIN_FILENO;
    pthread_mutex_init(&f->lock, NULL);
    pthread_cond_init(&f->changed, NULL);
    f->stop_fd = eventfd(0, EFD_CLOEXEC);
    int r = f->stop_fd < 0 ? -errno : uv_async_init(loop, &f->wake, foreground_on_wake);
    if (r)
        goto close_fd;
    f->wake.data = f;
    r = foreground_start_threads(f);
    if (r)
        goto close_wake;
    // Use raw mode only if both ends are the terminal. Otherwise Ctrl-C must still end the run.
    f->raw = terminal_is_ours(STDIN_FILENO) && isatty(STDOUT_FILENO) &&
             terminal_make_raw(STDIN_FILENO) == 0;
    f->typed = (struct typed_input){
        .has_menu = f->raw, .open_menu = menu_open, .choose = menu_choose, .opaque = f};
    console_hub_set_foreground(hub, &hub_foreground, f);
    *out = f;
    return 0;

close_wake:
    // The loop still uses the handle, which is part of the struct. So the struct isn't freed: the
    // process is about to exit with an error.
    uv_close((uv_handle_t *)&f->wake, NULL);
    close(f->stop_fd);
    return error_set_errno(err, -r, "cannot start the foreground threads");
close_fd:
    if (f->stop_fd >= 0)
        close(f->stop_fd);
    free(f);
    return error_set_errno(err, -r, "cannot run in the foreground");
}

static void foreground_on_closed(uv_handle_t *handle)
{
    struct foreground *f = handle->data;
    pthread_mutex_destroy(&f->lock);
    pthread_cond_destroy(&f->changed);
    close(f->stop_fd);
    typed_input_free(&f->typed);
    free(f);
}

static void on_closed_with_threads(uv_handle_t *handle)
{
    // A thread still uses the struct, so it isn't freed.
}

void foreground_stop(struct foreground *f)
{
    if (!f)
        return;
    if (f->raw)
        terminal_restore();
    console_hub_set_foreground(f->hub, NULL, NULL);
    pthread_mutex_lock(&f->lock);
    f->stopping = true;
    pthread_cond_broadcast(&f->changed);
    pthread_mutex_unlock(&f->lock);
    eventfd_write(f->stop_fd, 1);
    // A thread can be blocked: by a pipe that is full and never read, or by a terminal whose input
    // another process has taken.
    struct timespec limit;
    clock_gettime(CLOCK_MONOTONIC, &limit);
    limit.tv_sec++;
    bool exited = pthread_clockjoin_np(f->reader, NULL, CLOCK_MONOTONIC, &limit) == 0;
    exited = pthread_clockjoin_np(f->writer, NULL, CLOCK_MONOTONIC, &limit) == 0 && exited;
    uv_close((uv_handle_t *)&f->wake, exited ? foreground_on_closed : on_closed_with_threads);
}
