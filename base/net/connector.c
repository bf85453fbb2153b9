#include "base/net/connector.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/net/tcp.h"

enum {
    // The control connection, 16 data connections, and questions for half a minute after a lost
    // connection.
    CONNECTIONS_LIMIT = 200,
    LIFE_SECONDS = 24 * 3600, // longer than any migration
    WAIT_MS = 3600 * 1000,
    ATTEMPT_SECONDS = 60,
    DIRECT_SECONDS = 4, // if there is a fallback; long enough to repeat a lost SYN twice
    CANCEL_POLL_MS = 100,
    FIRST_FREE_PORT = 1024, // only services of the host have lower ones
};

// Both ends belong to one version of ferry or to compatible ones: fields are only added.
struct request {
    uint32_t number; // the answer has the same
    uint32_t port;
    uint64_t limit_ns;
};
struct answer {
    uint32_t number;
    int32_t result; // 0 with a descriptor, or -errno
};

// ---- the connector ----

static in_port_t *port_of(struct sockaddr_storage *address)
{
    return address->ss_family == AF_INET6 ? &((struct sockaddr_in6 *)address)->sin6_port
                                          : &((struct sockaddr_in *)address)->sin_port;
}

// Returns false if the connector's time is over.
static bool connector_await_request(int socket, uint64_t end)
{
    struct pollfd asked = {.fd = socket, .events = POLLIN};
    while (clock_boottime_ns() < end)
        if (poll(&asked, 1, WAIT_MS) > 0)
            return true;
    return false;
}

// Returns a connected socket or -errno.
static int connector_open(const struct sockaddr_storage *to, uint64_t limit_ns)
{
    const socklen_t length = to->ss_family == AF_UNIX ? sizeof(struct sockaddr_un) : sizeof(*to);
    const int fd =
        tcp_connect((const struct sockaddr *)to, length, clock_monotonic_ns() + limit_ns);
    if (fd >= 0)
        tcp_keep_open(fd); // many of a migration's connections are idle during a long round
    return fd;
}

void connector_serve(int socket, const struct connector_target *target)
{
    struct sockaddr_storage to = target->address;
    const bool has_ports = to.ss_family != AF_UNIX, has_fallback = target->fallback.ss_family;
    const uint16_t control_port = has_ports ? ntohs(*port_of(&to)) : 0;
    const uint64_t most = (has_fallback ? DIRECT_SECONDS : ATTEMPT_SECONDS) * NSEC_PER_SEC;
    uint16_t data_port = 0;
    uint64_t end = clock_boottime_ns() + LIFE_SECONDS * NSEC_PER_SEC;
    struct request request;
    for (unsigned i = 0; i < CONNECTIONS_LIMIT && connector_await_request(socket, end); i++) {
        if (recv(socket, &request, sizeof(request), 0) != (ssize_t)sizeof(request))
            return;
        struct answer answer = {.number = request.number, .result = -EACCES};
        int fd = -1;
        bool allowed = !has_ports || request.port == control_port;
        if (!allowed && request.port >= FIRST_FREE_PORT && request.port <= UINT16_MAX) {
            data_port = data_port ? data_port : (uint16_t)request.port;
            allowed = request.port == data_port;
        }
        if (allowed) {
            if (has_ports)
                *port_of(&to) = htons((uint16_t)request.port);
            fd = connector_open(&to, MIN(request.limit_ns, most));
            answer.result = fd;
            if (fd < 0 && has_fallback)
                fd = connector_open(&target->fallback, most);
            if (fd >= 0)
                answer.result = 0;
        }
        ssize_t sent = descriptor_message_send(socket, &answer, sizeof(answer), &fd, fd >= 0, 0);
        if (fd >= 0)
            close(fd);
        if (sent < 0)
            return;
    }
}

struct connector_thread {
    struct connector_target target;
    int socket;
};

static void *connector_main(void *opaque)
{
    struct connector_thread *connector = opaque;
    connector_serve(connector->socket, &connector->target);
    close(connector->socket);
    free(connector);
    return NULL;
}

int connector_start_thread(const struct connector_target *target, int *out, struct error *err)
{
    int ends[2];
    pthread_t thread;
    struct connector_thread *connector = malloc(sizeof(*connector));
    if (!connector || socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) < 0) {
        free(connector);
        return error_set_errno(err, errno, "cannot create the migration connector socket");
    }
    *connector = (struct connector_thread){*target, ends[1]};
    int code = pthread_create(&thread, NULL, connector_main, connector);
    if (code) {
        close(ends[0]);
        close(ends[1]);
        free(connector);
        return error_set_errno(err, code, "cannot start the migration connector thread");
    }
    pthread_detach(thread);
    *out = ends[0];
    return 0;
}

// ---- the machine's side ----

int connector_connect(int socket, uint16_t port, uint64_t limit_ns, const atomic_bool *cancelled)
{
    static atomic_uint numbers;
    const struct request request = {atomic_fetch_add(&numbers, 1), port, limit_ns};
    // The connector keeps the limit itself. This one is for a connector that doesn't answer.
    uint64_t give_up = clock_monotonic_ns() + limit_ns + NSEC_PER_SEC;
    if (send(socket, &request, sizeof(request), MSG_NOSIGNAL) < 0)
        return -errno;
    while (clock_monotonic_ns() < give_up) {
        struct pollfd answered = {.fd = socket, .events = POLLIN};
        struct answer answer;
        int fd = -1;
        if (cancelled && atomic_load(cancelled))
            return -ECANCELED;
        if (poll(&answered, 1, CANCEL_POLL_MS) <= 0)
            continue;
        ssize_t n = descriptor_message_receive(socket, &answer, sizeof(answer), &fd, MSG_DONTWAIT);
        if (n == (ssize_t)sizeof(answer) && answer.number == request.number) {
            if (answer.result < 0)
                return answer.result;
            return fd < 0 ? -EIO : fd;
        }
        if (fd >= 0) // the answer to a request that was given up
            close(fd);
        if (n == 0 || (n < 0 && n != -EAGAIN))
            return -EPIPE;
    }
    return -ETIMEDOUT;
}
