#include "cluster/api/front/front.h"

#include <stdlib.h>

#include "base/background.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/net/resolve.h"
#include "cluster/api/front/front_internal.h"
#include "cluster/api/web/web.h"

enum {
    BACKLOG = 1024,
    CHANNEL_STACK_BYTES = 8 << 20, // as for the other threads that run methods
    SOCKETS_CHECK_MS = 500,
    RESTART_MS = 1000, // minimum time between starts
    STOP_MS = 10000,   // time for the process to answer its last requests
    LOG_LINES_RATE = 10,
    LOG_LINES_BURST = 500,
};

// ---- the port ----

static int front_resolve(const char *text, struct resolved *found, struct error *err)
{
    struct host_port parsed;
    if (!host_port_parse(text, &parsed))
        return error_set(err, EINVAL, "invalid address '%s': expected ADDRESS:PORT", text);
    if (!resolve_host(parsed.host, parsed.port, RESOLVE_LISTEN, found))
        return error_set(err, EINVAL, "cannot resolve '%s': %s", text, found->failure);
    return 0;
}

// Each process gets a new socket, because an attacker may have changed the options of the previous
// socket.
static int front_listen(struct front *front, struct error *err)
{
    struct resolved found;
    int r = front_resolve(front->options.address, &found, err);
    if (r)
        return r;
    const struct resolved_address *address = &found.addresses[0];
    int fd = socket(address->any.sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) ||
        (address->any.sa_family == AF_INET6 &&
         setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &(int){0}, sizeof(int))) ||
        bind(fd, &address->any, address->length) || listen(fd, BACKLOG)) {
        r = error_set_errno(err, errno, "the web server cannot listen on '%s'",
                            front->options.address);
        cleanup_close(&fd);
    }
    front->listener = r ? -1 : fd;
    return r;
}

// ---- channels ----

struct front_channel {
    LIST_ENTRY(front_channel) link;
    struct front *front;
    int fd;
};

static void front_channel_close(struct front_channel *channel)
{
    struct front *front = channel->front;
    pthread_mutex_lock(&front->lock);
    LIST_REMOVE(channel, link);
    pthread_cond_broadcast(&front->changed);
    pthread_mutex_unlock(&front->lock);
    close(channel->fd);
    free(channel);
}

// The thread is detached, so that a slow method doesn't delay the start of the next process.
static void *front_channel_run(void *opaque)
{
    struct front_channel *channel = opaque;
    front_serve_channel(channel->front, channel->fd);
    front_channel_close(channel);
    return NULL;
}

// Returns 0 or -errno.
static int front_channel_open(struct front *front, int control)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return -errno;
    struct front_channel *channel = malloc(sizeof(*channel));
    int r = channel ? helper_send(control, "", 1, ends[1]) : -ENOMEM;
    close(ends[1]);
    if (r) {
        close(ends[0]);
        free(channel);
        return r;
    }
    *channel = (struct front_channel){.front = front, .fd = ends[0]};
    pthread_mutex_lock(&front->lock);
    LIST_INSERT_HEAD(&front->channels, channel, link);
    pthread_mutex_unlock(&front->lock);
    r = -background_start_thread(front_channel_run, channel, CHANNEL_STACK_BYTES);
    if (r)
        front_channel_close(channel);
    return r;
}

// Shuts the channels down, because the process's exit isn't enough. An attacker can send the
// process's sockets into a channel whose thread doesn't read, where they stay open. That would
// block the thread and occupy the port for ever.
static void front_channels_end(struct front *front)
{
    const struct front_channel *channel;
    pthread_mutex_lock(&front->lock);
    LIST_FOREACH (channel, &front->channels, link)
        shutdown(channel->fd, SHUT_RDWR);
    pthread_mutex_unlock(&front->lock);
}

// ---- the process ----

// `line` is "TIME LEVEL text", or the reason why the process can't start.
static void front_log_line(struct front *front, const char *line)
{
    char level[8] = "";
    int text = 0;
    if (!token_bucket_allows(&front->log_lines, clock_monotonic_ns()))
        return;
    token_bucket_take(&front->log_lines, 1);
    sscanf(line, "%*[0-9TZ:.-] %7s %n", level, &text);
    log_write(strcmp(level, "info") == 0 ? LOG_LEVEL_INFO : LOG_LEVEL_WARNING, "web server: %.*s",
              (int)strcspn(line + text, "\n"), line + text);
}

// Copies a line of the process to ferryd's log, or waits for one. The process has no descriptor of
// the log, with which it could forge or overwrite lines. Returns false if the process has exited.
static bool front_follow_log(struct front *front, int control, uint64_t until_ns)
{
    char line[1000] = "";
    ssize_t n = recv(control, line, sizeof(line) - 1, MSG_DONTWAIT);
    if (n > 0)
        front_log_line(front, line);
    else if (n < 0 && errno == EAGAIN)
        sleeper_sleep(&front->supervisor.sleeper, until_ns);
    else
        return n < 0 && errno == ECONNRESET; // the kernel reports this before the last lines
    return true;
}

// Returns when the process has exited, or its stop timeout has passed.
static void front_follow_process(struct front *front, int control)
{
    while (!front->supervisor.stop) {
        if (atomic_exchange(&front->has_events, false))
            helper_send(control, "", 1, -1); // if the socket is full, a wake-up is already pending
        const uint64_t until_ns = front_sockets_check(front, false)
                                      ? clock_boottime_ns() + SOCKETS_CHECK_MS * NSEC_PER_MSEC
                                      : UINT64_MAX;
        if (!front_follow_log(front, control, until_ns))
            return;
    }
    const uint64_t end_ns = clock_boottime_ns() + STOP_MS * NSEC_PER_MSEC;
    shutdown(control, SHUT_WR);
    while (clock_boottime_ns() < end_ns && front_follow_log(front, control, end_ns))
        continue;
}

// Runs one process until it exits. Returns 0, or -errno with a message if it can't start.
static int front_run_process(struct front *front, struct error *err)
{
    const bool only_metrics = front->options.only_metrics;
    struct helper_child child;
    if (front->listener < 0 && front_listen(front, err))
        return -err->code;
    if (web_process_start(front->listener, only_metrics, &child, err))
        return -err->code;
    descriptor_close(&front->listener);
    int r = sleeper_add(&front->supervisor.sleeper, child.socket);
    for (unsigned i = 0; !r && i < web_channel_count(only_metrics); i++)
        r = front_channel_open(front, child.socket);
    if (!r)
        front_follow_process(front, child.socket);
    helper_child_close(&child);
    front_channels_end(front);
    front_sockets_check(front, true);
    return r ? error_set_errno(err, -r, "cannot connect to the web server process") : 0;
}

static void *front_supervise(void *opaque)
{
    struct front *front = opaque;
    struct log_limit limit = {0};
    while (!front->supervisor.stop) {
        const uint64_t next_ns = clock_boottime_ns() + RESTART_MS * NSEC_PER_MSEC;
        struct error err = {0};
        bool last;
        int r = front_run_process(front, &err);
        if (!front->supervisor.stop && log_limit_allows(&limit, clock_monotonic_ns(), &last))
            log_warning("restarting the web server on %s: %s%s", front->options.address,
                        r ? err.message : "the process exited", LOG_LIMIT_NOTE(last));
        while (!front->supervisor.stop && clock_boottime_ns() < next_ns)
            sleeper_sleep(&front->supervisor.sleeper, next_ns);
    }
    return NULL;
}

// ---- start and stop ----

int front_check(const struct front_options *options, struct error *err)
{
    struct resolved found;
    struct front_key *key = NULL;
    int r = front_resolve(options->address, &found, err);
    if (r)
        return r;
    if (!options->certificate != !options->key)
        return error_set(err, EINVAL, "--web-certificate and --web-key must be used together");
    r = options->certificate ? front_key_load(options, &key, err) : 0;
    front_key_free(key);
    return r;
}

static struct front *front_create(const struct front_options *options)
{
    struct front *front = calloc(1, sizeof(*front));
    if (!front)
        return NULL;
    front->options = *options;
    front->listener = -1;
    front->key_version = 1;
    front->key_files = (struct file_watch){.paths = {options->certificate, options->key}};
    file_watch_changed(&front->key_files);
    token_bucket_set(&front->log_lines, LOG_LINES_RATE, LOG_LINES_BURST, clock_monotonic_ns());
    pthread_mutex_init(&front->key_lock, NULL);
    pthread_mutex_init(&front->lock, NULL);
    pthread_cond_init(&front->changed, NULL);
    return front;
}

int front_start(struct front **out, const struct front_options *options, struct error *err)
{
    const bool has_api = !options->only_metrics;
    struct front *front = front_create(options);
    if (!front)
        return error_set(err, ENOMEM, "out of memory");
    int r = has_api ? front_key_load(options, &front->key, err) : 0;
    if (!r)
        r = front_listen(front, err);
    // The feed wakes the supervisor, and the supervisor's channels read the feed. Both threads take
    // the lock before they do so.
    pthread_mutex_lock(&front->lock);
    if (!r && has_api)
        r = front_events_start(front, err);
    if (!r)
        r = sleeping_thread_start(&front->supervisor, front_supervise, front,
                                  "the web server supervisor", err);
    front->is_started = !r;
    pthread_mutex_unlock(&front->lock);
    if (r) {
        front_stop(front);
        return r;
    }
    log_info("web server listening on %s://%s%s", has_api ? "https" : "http", options->address,
             has_api ? "" : "/metrics");
    *out = front;
    return 0;
}

void front_stop(struct front *front)
{
    if (!front)
        return;
    if (front->is_started)
        sleeping_thread_join(&front->supervisor);
    pthread_mutex_lock(&front->lock);
    while (!LIST_EMPTY(&front->channels))
        pthread_cond_wait(&front->changed, &front->lock);
    pthread_mutex_unlock(&front->lock);
    front_sockets_check(front, true);
    sleeping_thread_stop(&front->feed.thread);
    event_feed_free(&front->feed);
    if (front->is_started)
        sleeper_close(&front->supervisor.sleeper);
    cleanup_close(&front->listener);
    front_key_free(front->key);
    pthread_cond_destroy(&front->changed);
    pthread_mutex_destroy(&front->lock);
    pthread_mutex_destroy(&front->key_lock);
    free(front);
}
