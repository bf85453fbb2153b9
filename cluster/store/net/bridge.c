#include "cluster/store/net/bridge.h"

#include <errno.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    HIGH = 1 << 20, // unsent bytes above which the bridge stops reading
    LOW = HIGH / 4,
    CHECK_MS = 50,
    STALLED_CHECKS = 200, // 10 s
    LAST_CHECKS = 40,     // 2 s for the other side to close, too
    BUFFER_BYTES = 64 * 1024,
};

struct bridge {
    struct connection *connection; // NULL once it is closed
    uv_pipe_t pipe;
    uv_timer_t timer; // runs while the bridge waits for something
    uv_shutdown_t shutdown;
    unsigned open_handles;
    bool reading;     // from the pipe
    bool paused;      // reading from the connection
    bool deaf;        // the other end of the descriptor accepts no more data
    bool half;        // the other end of the descriptor sends no more data, but still reads
    bool finishing;   // closes when the queued data is sent
    bool ending;      // handles are being closed
    unsigned last;    // number of checks since the bridge sent the end of data; 0: not sent
    size_t queued;    // bytes at the last check
    unsigned stalled; // number of checks without progress
    char reason[160];
    void (*closed)(void *context, const char *reason);
    void *context;
    char buffer[BUFFER_BYTES];
};

struct bridge_write {
    uv_write_t request;
    char bytes[];
};

static void bridge_check(uv_timer_t *timer);

static void bridge_watch(struct bridge *bridge)
{
    if (!bridge->ending && !uv_is_active((uv_handle_t *)&bridge->timer)) {
        bridge->stalled = 0;
        bridge->queued = 0;
        uv_timer_start(&bridge->timer, bridge_check, CHECK_MS, CHECK_MS);
    }
}

// ---- Closing ----

static void bridge_handle_closed(uv_handle_t *handle)
{
    struct bridge *bridge = handle->data;
    if (--bridge->open_handles)
        return;
    bridge->closed(bridge->context, bridge->reason);
    free(bridge);
}

static void set_reason(struct bridge *bridge, const char *reason)
{
    if (!bridge->reason[0])
        snprintf(bridge->reason, sizeof(bridge->reason), "%s", reason);
}

void bridge_end(struct bridge *bridge, const char *reason)
{
    set_reason(bridge, reason);
    if (bridge->ending)
        return;
    bridge->ending = true;
    if (bridge->connection)
        connection_close(bridge->connection);
    bridge->connection = NULL;
    uv_close((uv_handle_t *)&bridge->pipe, bridge_handle_closed);
    uv_close((uv_handle_t *)&bridge->timer, bridge_handle_closed);
}

static void bridge_shut(uv_shutdown_t *request, int status)
{
    struct bridge *bridge = request->data;
    bridge_end(bridge, "closed");
}

// ---- From the descriptor ----

// At the end of data, the other end of the descriptor may be closed. Or it may only have stopped
// sending, and still read.
static bool is_closed(struct bridge *bridge)
{
    uv_os_fd_t fd;
    if (uv_fileno((uv_handle_t *)&bridge->pipe, &fd))
        return true;
    struct pollfd state = {.fd = fd, .events = 0};
    return poll(&state, 1, 0) > 0 && state.revents & (POLLHUP | POLLERR);
}

static void pipe_closed(struct bridge *bridge, const char *reason)
{
    set_reason(bridge, reason);
    uv_read_stop((uv_stream_t *)&bridge->pipe);
    bridge->reading = false;
    bridge->half = !is_closed(bridge);
    bridge->finishing = !bridge->half;
    bridge_watch(bridge);
}

static void bridge_allocate(uv_handle_t *handle, size_t suggested, uv_buf_t *buffer)
{
    struct bridge *bridge = handle->data;
    *buffer = uv_buf_init(bridge->buffer, sizeof(bridge->buffer));
}

static void pipe_read(uv_stream_t *stream, ssize_t length, const uv_buf_t *buffer)
{
    struct bridge *bridge = stream->data;
    if (length < 0) {
        pipe_closed(bridge, length == UV_EOF ? "closed" : uv_strerror((int)length));
        return;
    }
    if (!bridge->connection)
        return;
    connection_send_bytes(bridge->connection, buffer->base, (size_t)length);
    if (connection_queued(bridge->connection) > HIGH) {
        uv_read_stop(stream);
        bridge->reading = false;
        bridge_watch(bridge);
    }
}

static void read_pipe(struct bridge *bridge)
{
    if (!bridge->reading &&
        uv_read_start((uv_stream_t *)&bridge->pipe, bridge_allocate, pipe_read) == 0)
        bridge->reading = true;
}

// ---- From the connection ----

static void pipe_written(uv_write_t *request, int status)
{
    struct bridge *bridge = request->handle->data;
    free(request->data);
    // The peer may have sent data before it closed the descriptor. Continue to read that data.
    if (status < 0)
        bridge->deaf = true;
}

static void bridge_came(void *owner, struct connection *connection, const uint8_t *bytes,
                        size_t length)
{
    struct bridge *bridge = owner;
    if (bridge->finishing || bridge->deaf)
        return;
    struct bridge_write *write = malloc(sizeof(*write) + length);
    if (!write) {
        bridge_end(bridge, "out of memory");
        return;
    }
    memcpy(write->bytes, bytes, length);
    write->request.data = write;
    uv_buf_t buffer = uv_buf_init(write->bytes, (unsigned)length);
    int r = uv_write(&write->request, (uv_stream_t *)&bridge->pipe, &buffer, 1, pipe_written);
    if (r) {
        free(write);
        bridge_end(bridge, uv_strerror(r));
        return;
    }
    if (uv_stream_get_write_queue_size((uv_stream_t *)&bridge->pipe) > HIGH) {
        bridge->paused = true;
        connection_pause(connection, true);
        bridge_watch(bridge);
    }
}

// Data that arrived before still goes to the descriptor.
static void bridge_connection_closed(void *owner, struct connection *connection, const char *reason)
{
    struct bridge *bridge = owner;
    bridge->connection = NULL;
    set_reason(bridge, reason);
    if (bridge->finishing) {
        bridge_end(bridge, reason);
        return;
    }
    bridge->shutdown.data = bridge;
    if (uv_shutdown(&bridge->shutdown, (uv_stream_t *)&bridge->pipe, bridge_shut))
        bridge_end(bridge, reason);
    else
        bridge_watch(bridge);
}

static const struct connection_callbacks callbacks = {.closed = bridge_connection_closed,
                                                      .bytes = bridge_came};

// ---- Periodic checks ----

static size_t behind(const struct bridge *bridge)
{
    return bridge->connection ? connection_queued(bridge->connection)
                              : uv_stream_get_write_queue_size((uv_stream_t *)&bridge->pipe);
}

// A side that takes some of the queued data is slow, but not stalled.
static bool is_stalled(struct bridge *bridge)
{
    size_t queued = behind(bridge);
    bool progress = queued == 0 || queued < bridge->queued;
    bridge->queued = queued;
    bridge->stalled = progress ? 0 : bridge->stalled + 1;
    return bridge->stalled > STALLED_CHECKS;
}

// Closes when all data is sent, and the other side has either closed or used up its time.
static void bridge_finish(struct bridge *bridge)
{
    if (behind(bridge))
        return;
    if (!bridge->connection || bridge->last > LAST_CHECKS) {
        bridge_end(bridge, "closed");
        return;
    }
    if (bridge->last++ == 0) {
        struct connection *connection = bridge->connection;
        connection_shut(connection);
        connection_pause(connection, false); // to detect that the other side closes
    }
}

static void bridge_check(uv_timer_t *timer)
{
    struct bridge *bridge = timer->data;
    if (is_stalled(bridge)) {
        bridge_end(bridge, "the peer stopped reading");
        return;
    }
    if (bridge->half && is_closed(bridge)) {
        bridge->half = false;
        bridge->finishing = true;
    }
    if (bridge->finishing) {
        bridge_finish(bridge);
        return;
    }
    if (!bridge->connection)
        return; // wait until the descriptor has taken the rest
    if (bridge->paused && uv_stream_get_write_queue_size((uv_stream_t *)&bridge->pipe) < LOW) {
        struct connection *connection = bridge->connection;
        bridge->paused = false;
        connection_pause(connection, false);
        if (bridge->ending || bridge->connection != connection)
            return;
    }
    bool over = bridge->half || bridge->finishing;
    if (!bridge->reading && !over && connection_queued(bridge->connection) < LOW)
        read_pipe(bridge);
    if (!over && bridge->reading && !bridge->paused)
        uv_timer_stop(timer);
}

static void ignore_end(void *context, const char *reason)
{
}

int bridge_create(struct bridge **out, uv_loop_t *loop, struct connection *connection, int fd,
                  const void *first, size_t length,
                  void (*closed)(void *context, const char *reason), void *context)
{
    struct bridge *bridge = calloc(1, sizeof(*bridge));
    if (!bridge)
        return -ENOMEM;
    bridge->closed = closed;
    bridge->context = context;
    bridge->pipe.data = bridge->timer.data = bridge;
    int r = uv_pipe_init(loop, &bridge->pipe, 0);
    if (r) {
        free(bridge);
        return -ENOMEM;
    }
    uv_timer_init(loop, &bridge->timer);
    bridge->open_handles = 2;
    r = uv_pipe_open(&bridge->pipe, fd);
    if (r) {
        // The return value alone reports this error to the caller.
        bridge->closed = ignore_end;
        bridge_end(bridge, "");
        return r;
    }
    bridge->connection = connection;
    connection_set_owner(connection, bridge, &callbacks);
    read_pipe(bridge);
    *out = bridge;
    if (length)
        bridge_came(bridge, connection, first, length);
    return 0;
}
