#include "vmm/helpers/helper.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/sandbox/helper_process.h"
#include "devices/net/net_stream.h"
#include "devices/virtio/virtio_vsock.h"

int helper_await_connection(int socket, int limit_ms, struct error *err)
{
    char text[sizeof(err->message)];
    struct pollfd there = {.fd = socket, .events = POLLIN};
    if (poll(&there, 1, limit_ms) <= 0)
        return error_set(err, ETIMEDOUT, "the connection helper isn't responding");
    ssize_t n = recv(socket, text, sizeof(text) - 1, MSG_PEEK | MSG_DONTWAIT);
    if (n == 1 || (n > 1 && !text[0]))
        return 0; // "c", which is a connection, or a struct block_nbd_answer
    text[n > 0 ? n : 0] = 0;
    return error_set(err, ENOTCONN, "%s", n > 0 ? text : "the connection helper exited");
}

bool helper_wait(int control, int fd, short events, int timeout_ms)
{
    struct pollfd fds[2] = {{.fd = control, .events = POLLRDHUP}, {.fd = fd, .events = events}};
    int n = poll(fds, 2, timeout_ms);
    return n < 0 ? errno == EINTR : fds[0].revents == 0;
}

// The reason reported last since the last connection. A reason is reported only once: attempts fail
// repeatedly for the same reason, and a guest without a driver leaves the messages in the socket.
static char reported[NET_STREAM_TEXT];

void helper_report(int control, const char *text)
{
    char bounded[NET_STREAM_TEXT];
    snprintf(bounded, sizeof(bounded), "%.*s", NET_STREAM_TEXT - 1, text);
    if (strcmp(bounded, reported) != 0)
        helper_send(control, bounded, strlen(bounded), -1);
    memcpy(reported, bounded, sizeof(reported));
}

int helper_provide(int control, int fd)
{
    reported[0] = 0;
    return helper_send(control, "c", 1, fd);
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

static int helper_vsock_run(void *path, struct error *err)
{
    struct virtio_vsock_connect request;
    helper_leave_directory(path);
    for (;;) {
        ssize_t n = TEMP_FAILURE_RETRY(recv(HELPER_SOCKET, &request, sizeof(request), 0));
        if (n != (ssize_t)sizeof(request))
            return 0;
        int fd = connect_port(path, request.port);
        const struct virtio_vsock_connected answer = {.id = request.id, .error = fd < 0 ? -fd : 0};
        int r = helper_send(HELPER_SOCKET, &answer, sizeof(answer), fd);
        if (fd >= 0)
            close(fd);
        if (r < 0)
            return 0;
    }
}

HELPER_KIND(vsock_helper, .name = "ferry-vsock", .calls = CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS, .run = helper_vsock_run);

int helper_vsock_start(const char *path, int *socket, struct error *err)
{
    const struct helper_request request = {
        .kind = &vsock_helper, .arguments = path, .size = strlen(path) + 1};
    return helper_start(&request, socket, err);
}
