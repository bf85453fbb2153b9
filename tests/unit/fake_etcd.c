#include "tests/unit/fake_etcd.h"

#include <arpa/inet.h>
#include <check.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/unit/await.h"

struct accepted {
    struct fake_etcd *server;
    int fd;
    pthread_t thread;
};

// Reads one request. Returns false at the end of the connection.
static bool read_request(int fd, char *text, size_t size)
{
    size_t length = 0;
    while (length < size - 1) {
        ssize_t n = read(fd, text + length, size - 1 - length);
        if (n <= 0)
            return false;
        length += (size_t)n;
        text[length] = 0;
        const char *end = strstr(text, "\r\n\r\n"), *body = strstr(text, "Content-Length: ");
        if (end && body && length >= (size_t)(end + 4 - text) + strtoul(body + 16, NULL, 10))
            return true;
    }
    return false;
}

static void *serve_connection(void *opaque)
{
    const struct accepted *one = opaque;
    char text[4096];
    while (read_request(one->fd, text, sizeof(text)) &&
           one->server->answer(one->server->context, one->fd, text))
        ;
    close(one->fd);
    return NULL;
}

static void *serve(void *opaque)
{
    struct fake_etcd *server = opaque;
    struct accepted list[FAKE_ETCD_CONNECTIONS];
    unsigned count = 0;
    int fd;
    while (count < FAKE_ETCD_CONNECTIONS && (fd = accept(server->listener, NULL, NULL)) >= 0) {
        list[count] = (struct accepted){.server = server, .fd = fd};
        ck_assert_int_eq(pthread_create(&list[count].thread, NULL, serve_connection, &list[count]),
                         0);
        count++;
    }
    while (count)
        AWAIT_CALL(pthread_join(list[--count].thread, NULL));
    return NULL;
}

void fake_etcd_start(struct fake_etcd *server)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof(address);
    signal(SIGPIPE, SIG_IGN); // the client may disconnect in the middle of a response
    server->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    ck_assert_int_eq(bind(server->listener, (struct sockaddr *)&address, size), 0);
    ck_assert_int_eq(getsockname(server->listener, (struct sockaddr *)&address, &size), 0);
    server->port = ntohs(address.sin_port);
    ck_assert_int_eq(listen(server->listener, 5), 0);
    ck_assert_int_eq(pthread_create(&server->thread, NULL, serve, server), 0);
}

void fake_etcd_stop(struct fake_etcd *server)
{
    shutdown(server->listener, SHUT_RDWR);
    AWAIT_CALL(pthread_join(server->thread, NULL));
    close(server->listener);
}

void fake_etcd_send(int fd, const char *status, const char *body)
{
    dprintf(fd, "HTTP/1.1 %s\r\nContent-Length: %zu\r\n\r\n%s", status, strlen(body), body);
}

void fake_etcd_stream(int fd, bool first, const char *text)
{
    dprintf(fd, "%s%s", first ? "HTTP/1.1 200 OK\r\n\r\n" : "", text);
}
