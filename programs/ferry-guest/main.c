// ferry-guest: runs commands and copies files for the host (docs/internals/guest-program.md).
//
// This process only carries the bytes of sessions. It touches no file, so it keeps working while
// the file systems are frozen.
#include <fcntl.h>
#include <signal.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/directory_names.h"
#include "base/guest_link/guest_stream.h"
#include "base/retry.h"
#include "programs/ferry-guest/hotplug.h"
#include "programs/ferry-guest/login_session.h"
#include "programs/ferry-guest/requests.h"

enum { SESSIONS_LIMIT = 128, PORT_MS = 60000, PORT_PAUSE_MS = 100 };

struct session {
    uint64_t patience_ms; // from GUEST_FRAME_OPEN
    uint64_t expiry_ns;   // UINT64_MAX while the session has a client
    struct guest_stream stream;
};

struct server {
    int port;
    int device_events; // from hotplug_watch(), or -1
    bool owns_kernel;
    struct session *sessions[SESSIONS_LIMIT];
    unsigned count;
    struct guest_port_output output;
    struct guest_port_input input;
};

// ---- sessions ----

static void server_send(struct server *s, uint8_t type, uint64_t session)
{
    guest_port_put(&s->output, &(struct guest_frame){.type = type, .session = session});
}

static pid_t server_fork(const struct server *s, const int ends[2])
{
    pid_t child = fork();
    if (child != 0)
        return child;
    close(s->port);
    close(ends[0]);
    for (unsigned i = 0; i < s->count; i++)
        close(s->sessions[i]->stream.fd);
    signal(SIGCHLD, SIG_DFL);
    request_serve(ends[1], s->owns_kernel);
    _exit(0);
}

static struct session *server_open_session(struct server *s, const struct guest_frame *frame)
{
    int ends[2];
    if (s->count == SESSIONS_LIMIT || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends))
        return NULL;
    struct session *session = server_fork(s, ends) > 0 ? calloc(1, sizeof(*session)) : NULL;
    close(ends[1]);
    if (!session) {
        close(ends[0]);
        return NULL;
    }
    session->patience_ms = frame->number;
    session->stream.session = frame->session;
    session->stream.fd = ends[0];
    s->sessions[s->count++] = session;
    return session;
}

// The session's process notices the end of its socket, and undoes what it was doing.
static void server_end_session(struct server *s, unsigned index)
{
    struct session *session = s->sessions[index];
    server_send(s, GUEST_FRAME_CLOSE, session->stream.session);
    close(session->stream.fd);
    free(session);
    s->sessions[index] = s->sessions[--s->count];
}

static void session_expire_in(struct session *session, uint64_t ms)
{
    const uint64_t end = clock_monotonic_ns() + ms * NSEC_PER_MSEC;
    session->expiry_ns = MIN(session->expiry_ns, end);
}

static void server_take_session_frame(struct server *s, const struct guest_frame *frame)
{
    struct session *session = NULL;
    for (unsigned i = 0; i < s->count; i++)
        if (s->sessions[i]->stream.session == frame->session)
            session = s->sessions[i];
    if (!session && frame->type == GUEST_FRAME_OPEN)
        session = server_open_session(s, frame);
    const bool attaches = frame->type == GUEST_FRAME_OPEN || frame->type == GUEST_FRAME_RESUME;
    if (!session) {
        if (attaches)
            server_send(s, GUEST_FRAME_CLOSE, frame->session);
    } else if (attaches) {
        session->expiry_ns = UINT64_MAX;
        guest_stream_rewind(&session->stream);
    } else if (frame->type == GUEST_FRAME_CLOSE || frame->type == GUEST_FRAME_GONE) {
        session_expire_in(session, frame->type == GUEST_FRAME_GONE ? session->patience_ms : 0);
    } else {
        guest_stream_receive(&session->stream, frame);
    }
}

static void server_take_frame(struct server *s, const struct guest_frame *frame)
{
    if (frame->type == GUEST_FRAME_NEW_PROCESS) {
        for (unsigned i = 0; i < s->count; i++)
            session_expire_in(s->sessions[i], frame->number);
    } else if (frame->type == GUEST_FRAME_TIME && s->owns_kernel) {
        const struct timespec time = clock_timespec(frame->number);
        clock_settime(CLOCK_REALTIME, &time);
    } else {
        server_take_session_frame(s, frame);
    }
}

static void server_serve_sessions(struct server *s)
{
    for (unsigned i = s->count; i-- > 0;) {
        struct guest_stream *stream = &s->sessions[i]->stream;
        struct guest_frame frame;
        if (s->sessions[i]->expiry_ns <= clock_monotonic_ns()) {
            server_end_session(s, i);
            continue;
        }
        guest_stream_transfer(stream);
        while (guest_stream_next(stream, &frame))
            guest_port_put(&s->output, &frame);
        if (stream->has_closed && stream->acknowledged == stream->taken)
            server_end_session(s, i);
    }
}

// ---- the port ----

// Returns false when the port has disappeared.
static bool server_read_port(struct server *s)
{
    uint8_t bytes[4096]; // the driver returns at most a page
    struct byte_reader reader;
    struct guest_frame frame;
    ssize_t n;
    while ((n = read(s->port, bytes, sizeof(bytes))) > 0) {
        byte_reader_init(&reader, bytes, (size_t)n);
        while (guest_port_next(&s->input, &reader, &frame))
            server_take_frame(s, &frame);
    }
    return n < 0 && errno == EAGAIN;
}

static void server_write_port(struct server *s)
{
    struct guest_port_output *out = &s->output;
    ssize_t n;
    while (guest_port_queued(out) &&
           (n = write(s->port, out->bytes.data + out->sent, guest_port_queued(out))) > 0)
        guest_port_advance(out, (size_t)n);
}

static void server_wait(const struct server *s)
{
    struct pollfd fds[2 + SESSIONS_LIMIT];
    uint64_t end = UINT64_MAX, now = clock_monotonic_ns();
    fds[0] = (struct pollfd){.fd = s->port,
                             .events = guest_port_queued(&s->output) ? POLLIN | POLLOUT : POLLIN};
    for (unsigned i = 0; i < s->count; i++) {
        fds[1 + i] = guest_stream_poll(&s->sessions[i]->stream);
        end = MIN(end, s->sessions[i]->expiry_ns);
    }
    int timeout_ms = -1;
    if (end != UINT64_MAX)
        timeout_ms = end > now ? clock_poll_ms(end - now) : 0;
    struct pollfd *devices = &fds[1 + s->count];
    *devices = (struct pollfd){.fd = s->device_events, .events = POLLIN};
    if (poll(fds, 2 + s->count, timeout_ms) > 0 && devices->revents)
        hotplug_serve(s->device_events);
}

// Not every guest has the udev rule for /dev/virtio-ports.
static int port_open(void)
{
    auto_free char **ports = directory_names(AT_FDCWD, "/sys/class/virtio-ports");
    for (char **port = ports; port && *port; port++) {
        char path[PATH_MAX], name[sizeof(GUEST_PORT_NAME) + 2];
        snprintf(path, sizeof(path), "/sys/class/virtio-ports/%s/name", *port);
        auto_fclose FILE *file = fopen(path, "re");
        if (!file || !fgets(name, sizeof(name), file) || strcmp(name, GUEST_PORT_NAME "\n") != 0)
            continue;
        snprintf(path, sizeof(path), "/dev/%s", *port);
        return open(path, O_RDWR | O_CLOEXEC);
    }
    return -1;
}

static int port_await(void)
{
    int port;
    struct retry retry = retry_begin(PORT_MS, PORT_PAUSE_MS);
    while ((port = port_open()) < 0 && retry_pause(&retry))
        continue;
    return port;
}

int main(int argc, char **argv)
{
    static struct server server;
    signal(SIGPIPE, SIG_IGN);
    if (argc == 3 && strcmp(argv[1], LOGIN_SESSION_OPTION) == 0)
        return login_session_serve(argv[2]);
    if (argc == 2 && strcmp(argv[1], "--online-memory") == 0)
        hotplug_exec_script("memory_at_boot");
    server.owns_kernel = argc == 2;
    if (argc < 2 || *argv[1] == '-' || (argc > 2 && strcmp(argv[2], "--container") != 0)) {
        fprintf(stderr, "usage: ferry-guest LOGIN_USER [--container]\n"
                        "With --container, use standard input as the port and don't touch the "
                        "kernel's clock, RNG or file systems.\n");
        return 2;
    }
    server.port = server.owns_kernel ? port_await() : fcntl(STDIN_FILENO, F_DUPFD_CLOEXEC, 3);
    if (server.port < 0 || fcntl(server.port, F_SETFL, O_NONBLOCK) != 0) {
        fprintf(stderr, "ferry-guest: cannot open virtio port " GUEST_PORT_NAME "\n");
        return 0; // another start wouldn't help
    }
    clearenv();
    setenv("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", 1);
    setenv("FERRY_LOGIN_USER", argv[1], 1);
    umask(022);
    signal(SIGCHLD, SIG_IGN);
    request_protect_from_oom_killer(true);
    server.device_events = server.owns_kernel ? hotplug_watch() : -1;
    server_send(&server, GUEST_FRAME_READY, 0);
    while (server_read_port(&server) && !server.output.bytes.failed) {
        server_serve_sessions(&server);
        server_write_port(&server);
        server_wait(&server);
    }
    return 1;
}
