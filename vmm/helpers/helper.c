#include "vmm/helpers/helper.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "base/log.h"
#include "base/sandbox/refused_calls.h"
#include "devices/virtio/virtio_vsock.h"

enum { KEPT_FD = 3 };

// Prepares the helper's process. Of the machine's descriptors it keeps only its end of the socket
// and `extra_fd`.
static void become_helper(const char *name, int socket, int extra_fd)
{
    sigset_t none;
    int nowhere = open("/dev/null", O_RDWR);
    setsid(); // Ctrl-C in the terminal is meant for the machine only
    prctl(PR_SET_NAME, name);
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    for (int number = 1; number < NSIG; number++)
        signal(number, SIG_DFL);
    signal(SIGPIPE, SIG_IGN);
    // The machine ignores or reports these signals. If they ended the helper, the machine would
    // lose a device.
    signal(SIGHUP, SIG_IGN);
    signal(SIGUSR1, SIG_IGN);
    signal(SIGUSR2, SIG_IGN);
    for (int fd = 0; fd < 3; fd++)
        dup2(nowhere, fd);
    // Both descriptors first move out of the way, because each may have the number that the other
    // one needs.
    socket = fcntl(socket, F_DUPFD, 10);
    extra_fd = extra_fd < 0 ? -1 : fcntl(extra_fd, F_DUPFD, 10);
    dup2(socket, KEPT_FD);
    if (extra_fd >= 0)
        dup2(extra_fd, HELPER_EXTRA_FD);
    close_range(extra_fd >= 0 ? HELPER_EXTRA_FD + 1 : KEPT_FD + 1, ~0u, 0);
    log_open(-1, LOG_LEVEL_ERROR);
}

int helper_start(const char *name, void (*body)(int socket, const void *opaque), const void *opaque,
                 int extra_fd, int *out, struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "%s: no socket", name);
    // Uses _Fork() instead of fork(): after fork(), libuv's handler in the child would close
    // descriptors that now have the numbers of its pipes.
    pid_t child = _Fork();
    if (child < 0) {
        int code = errno;
        close(ends[0]);
        close(ends[1]);
        return error_set_errno(err, code, "%s: no process", name);
    }
    if (child == 0) {
        // Forks a second time, so that init becomes the parent and reaps the process.
        if (_Fork() == 0) {
            become_helper(name, ends[1], extra_fd);
            body(KEPT_FD, opaque);
        }
        _exit(0);
    }
    while (waitpid(child, NULL, 0) < 0 && errno == EINTR)
        continue;
    close(ends[1]);
    fcntl(ends[0], F_SETFL, O_NONBLOCK);
    *out = ends[0];
    return 0;
}

int helper_send(int socket, const void *message, size_t length, int fd)
{
    ssize_t n = descriptor_message_send(socket, message, length, &fd, fd >= 0, 0);
    return n < 0 ? (int)n : 0;
}

int helper_drop_rights(const struct sandbox_places *places, struct error *err)
{
    struct sandbox_abilities has;
    sandbox_find_abilities(&has);
    if (!has.filters)
        return 0; // such a kernel runs machines only with --sandbox off
    int r = sandbox_shut(places, err);
    if (r < 0)
        return r;
    r = refused_calls_enter(true);
    return r < 0 ? error_set_errno(err, -r, "filtering the system calls of a helper") : 0;
}

int helper_await_connection(int socket, int limit_ms, struct error *err)
{
    char text[sizeof(err->message)];
    struct pollfd there = {.fd = socket, .events = POLLIN};
    if (poll(&there, 1, limit_ms) <= 0)
        return error_set(err, ETIMEDOUT, "the process that connects it doesn't answer");
    ssize_t n = recv(socket, text, sizeof(text) - 1, MSG_PEEK | MSG_DONTWAIT);
    if (n == 1)
        return 0; // "c": a connection
    text[n > 0 ? n : 0] = 0;
    return error_set(err, ENOTCONN, "%s", n > 0 ? text : "the process that connects it has ended");
}

// ---- vsock ----

// Connects without waiting. Returns the descriptor or -errno. A listener whose queue is full
// refuses.
static int connect_port(const char *path, uint32_t port)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    int length = snprintf(address.sun_path, sizeof(address.sun_path), "%s_%u", path, port);
    if (length < 0 || length >= (int)sizeof(address.sun_path))
        return -ENAMETOOLONG;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    if (connect(fd, (struct sockaddr *)&address, sizeof(address)) < 0) {
        int code = errno;
        close(fd);
        return -code;
    }
    return fd;
}

static void serve_vsock(int socket, const void *path)
{
    struct virtio_vsock_connect request;
    for (;;) {
        ssize_t n = recv(socket, &request, sizeof(request), 0);
        if (n < 0 && errno == EINTR)
            continue;
        if (n != (ssize_t)sizeof(request))
            return;
        int fd = connect_port(path, request.port);
        const struct virtio_vsock_connected answer = {.id = request.id, .error = fd < 0 ? -fd : 0};
        int r = helper_send(socket, &answer, sizeof(answer), fd);
        if (fd >= 0)
            close(fd);
        if (r < 0)
            return;
    }
}

int helper_vsock_start(const char *path, int *socket, struct error *err)
{
    return helper_start("ferry-vsock", serve_vsock, path, -1, socket, err);
}
