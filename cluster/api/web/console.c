// GET /v1/machines/{name}/console: a machine's console as a WebSocket. Binary messages carry its
// bytes in both directions. A client first gets the last output, and then what follows.
//
// GET /v1/machines/{name}/screen is the same for a VNC server with the machine's screen.
//
// Each console has a thread, which transfers bytes between the client's frames (libwslay) and a
// socket that ferryd has connected with the machine.
#include "cluster/api/web/console.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#include <wslay/wslay.h>

#include "base/background.h"
#include "cluster/api/web/web_internal.h"

enum {
    PIECE_BYTES = 16 * 1024,
    INPUT_BYTES = 64 * 1024, // input that the guest hasn't read yet, such as a pasted file
    PING_SECONDS = 20,       // proxies close connections that are silent for longer
    UNREAD_MESSAGES = 16,    // unread messages allowed, because each ping queues a pong
    STACK_BYTES = 256 * 1024,
};

struct console {
    struct web_stream *stream;
    wslay_event_context_ptr frames;
    int client, machine; // sockets
    bool is_control;     // the incoming frame is a control frame
    bool closed;         // one of the sockets is closed
    size_t input_length;
    uint8_t input[INPUT_BYTES]; // for the machine
};

// ---- the client's frames ----

// How many bytes the client may send now. So a fast client has to wait for the guest, and a client
// that doesn't read its answers gets no further answers. After its closing frame nothing is read.
static size_t space_for_input(const struct console *console)
{
    return wslay_event_want_read(console->frames) &&
                   wslay_event_get_queued_msg_count(console->frames) < UNREAD_MESSAGES
               ? INPUT_BYTES - console->input_length
               : 0;
}

static ssize_t web_console_receive(wslay_event_context_ptr frames, uint8_t *bytes, size_t length,
                                   int flags, void *opaque)
{
    struct console *console = opaque;
    size_t space = space_for_input(console);
    ssize_t n = space ? recv(console->client, bytes, length < space ? length : space, 0) : -1;
    if (n > 0)
        return n;
    wslay_event_set_error(frames, !space || (n < 0 && errno == EAGAIN)
                                      ? WSLAY_ERR_WOULDBLOCK
                                      : WSLAY_ERR_CALLBACK_FAILURE);
    return -1;
}

static ssize_t send_bytes(wslay_event_context_ptr frames, const uint8_t *bytes, size_t length,
                          int flags, void *opaque)
{
    const struct console *console = opaque;
    ssize_t n = send(console->client, bytes, length, MSG_NOSIGNAL);
    if (n >= 0)
        return n;
    wslay_event_set_error(frames,
                          errno == EAGAIN ? WSLAY_ERR_WOULDBLOCK : WSLAY_ERR_CALLBACK_FAILURE);
    return -1;
}

static void begin_frame(wslay_event_context_ptr frames,
                        const struct wslay_event_on_frame_recv_start_arg *frame, void *opaque)
{
    ((struct console *)opaque)->is_control = wslay_is_ctrl_frame(frame->opcode);
}

static void console_take_input(wslay_event_context_ptr frames,
                               const struct wslay_event_on_frame_recv_chunk_arg *chunk,
                               void *opaque)
{
    struct console *console = opaque;
    size_t space = INPUT_BYTES - console->input_length;
    size_t length = chunk->data_length < space ? chunk->data_length : space;
    if (console->is_control) // libwslay answers control frames itself
        return;
    memcpy(console->input + console->input_length, chunk->data, length);
    console->input_length += length;
}

static void send_message(struct console *console, uint8_t opcode, const void *bytes, size_t length)
{
    const struct wslay_event_msg message = {.opcode = opcode, .msg = bytes, .msg_length = length};
    wslay_event_queue_msg(console->frames, &message);
}

// ---- the machine ----

// Reads more output only when the client has taken the previous output, so that a slow client needs
// no extra memory.
static void console_read_machine(struct console *console)
{
    uint8_t piece[PIECE_BYTES];
    static const char gone[] = "the machine stopped or moved to another host";
    if (wslay_event_get_queued_msg_count(console->frames))
        return;
    ssize_t n = recv(console->machine, piece, sizeof(piece), MSG_DONTWAIT);
    if (n > 0) {
        send_message(console, WSLAY_BINARY_FRAME, piece, (size_t)n);
    } else if (n == 0 || errno != EAGAIN) {
        wslay_event_queue_close(console->frames, WSLAY_CODE_GOING_AWAY, (const uint8_t *)gone,
                                sizeof(gone) - 1);
        wslay_event_send(console->frames);
        console->closed = true;
    }
}

static void write_machine(struct console *console)
{
    if (!console->input_length)
        return;
    ssize_t n =
        send(console->machine, console->input, console->input_length, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < 0 && errno == EAGAIN)
        return;
    if (n < 0) // drop the input; console_read_machine() will notice the closed socket
        n = (ssize_t)console->input_length;
    console->input_length -= (size_t)n;
    memmove(console->input, console->input + n, console->input_length);
}

// ---- the thread ----

static void wait_for_both(struct console *console)
{
    bool sending = wslay_event_want_write(console->frames);
    struct pollfd polled[] = {
        {.fd = console->client,
         .events = (short)((space_for_input(console) ? POLLIN : 0) | (sending ? POLLOUT : 0))},
        // Don't poll the machine while only the client is awaited. If the machine has stopped,
        // POLLHUP would make this a busy loop.
        {.fd = sending && !console->input_length ? -1 : console->machine,
         .events = (short)((sending ? 0 : POLLIN) | (console->input_length ? POLLOUT : 0))},
    };
    if (poll(polled, 2, PING_SECONDS * 1000) == 0)
        send_message(console, WSLAY_PING, NULL, 0);
    // The client has hung up. No recv() would notice that while input is blocked.
    if (polled[0].revents & POLLHUP && !space_for_input(console))
        console->closed = true;
}

// ferryd has a descriptor of the same socket, so closing it wouldn't end the connection.
static void console_disconnect_machine(int fd)
{
    shutdown(fd, SHUT_RDWR);
    close(fd);
}

static void *console_run(void *opaque)
{
    struct console *console = opaque;
    while (!console->closed &&
           (wslay_event_want_read(console->frames) || wslay_event_want_write(console->frames))) {
        wait_for_both(console);
        if (wslay_event_recv(console->frames))
            break; // the client has disconnected
        write_machine(console);
        console_read_machine(console);
        if (wslay_event_send(console->frames))
            break;
    }
    wslay_event_context_free(console->frames);
    console_disconnect_machine(console->machine);
    web_stream_close(console->stream);
    free(console);
    return NULL;
}

static int console_start_thread(struct console *console, struct error *err)
{
    int r = background_start_thread(console_run, console, STACK_BYTES);
    return r ? error_set_errno(err, r, "cannot start the console thread") : 0;
}

// ---- opening ----

// Connects to the machine's console or screen. Returns a socket, or -errno.
static int console_connect_machine(const struct web_request *request, bool is_screen,
                                   struct error *err)
{
    auto_backend_call call = web_request_call(request, FRONT_CONNECT);
    byte_writer_u8(&call.request, is_screen);
    byte_writer_string(&call.request, web_request_part(request));
    int r = backend_call_run(&request->web->backend, &call, err);
    if (r)
        return r;
    if (call.fd >= 0)
        return call.fd;
    return error_set_errno(err, EMFILE, "cannot open the console");
}

static int console_begin(struct web_stream *stream, const struct web_request *request,
                         bool is_screen, struct error *err)
{
    static const struct wslay_event_callbacks callbacks = {
        .recv_callback = web_console_receive,
        .send_callback = send_bytes,
        .on_frame_recv_start_callback = begin_frame,
        .on_frame_recv_chunk_callback = console_take_input,
    };
    int fd = console_connect_machine(request, is_screen, err);
    if (fd < 0)
        return fd;
    struct console *console = calloc(1, sizeof(*console));
    int r = console ? wslay_event_context_server_init(&console->frames, &callbacks, console)
                    : WSLAY_ERR_NOMEM;
    if (!r) {
        wslay_event_config_set_no_buffering(console->frames, 1);
        console->stream = stream;
        console->client = web_stream_socket(stream);
        console->machine = fd;
        r = console_start_thread(console, err);
        if (r)
            wslay_event_context_free(console->frames);
    } else {
        r = error_set(err, ENOMEM, "out of memory");
    }
    if (r) {
        free(console);
        console_disconnect_machine(fd);
    }
    return r;
}

int console_open(struct web_stream *stream, const struct web_request *request, struct error *err)
{
    return console_begin(stream, request, false, err);
}

int console_open_screen(struct web_stream *stream, const struct web_request *request,
                        struct error *err)
{
    return console_begin(stream, request, true, err);
}
