// WebSockets. libmicrohttpd can pass on an upgraded connection with TLS only in pieces of four
// bytes. So the connection stays suspended, which means that libmicrohttpd doesn't touch it. A
// thread for each WebSocket pumps its TLS session to the route's socket.
#include <netinet/tcp.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/net/byte_pump.h"
#include "cluster/api/web/web_internal.h"

struct web_socket {
    struct web *web;
    struct MHD_Connection *connection;
    struct byte_pump_end ends[2]; // the client, and the route
    char head[200];               // the HTTP 101 response
};

static void count_sockets(struct web *web, int change)
{
    pthread_mutex_lock(&web->queue_lock);
    web->sockets += change;
    pthread_cond_broadcast(&web->queue_changed);
    pthread_mutex_unlock(&web->queue_lock);
}

static void *pump_socket(void *opaque)
{
    struct web_socket *socket = opaque;
    byte_pump_run(socket->ends, socket->web->sockets_stop);
    close(socket->ends[1].in);
    gnutls_bye(socket->ends[0].session, GNUTLS_SHUT_WR);
    MHD_resume_connection(socket->connection); // libmicrohttpd then closes the connection
    count_sockets(socket->web, -1);
    free(socket);
    return NULL;
}

void web_socket_accept(struct web_request *request, int fd, const char *accept)
{
    struct web_socket *socket = calloc(1, sizeof(*socket));
    if (!socket) {
        close(fd); // the route then closes the stream
        web_answer_problem(request, MHD_HTTP_SERVICE_UNAVAILABLE, "no-memory", "out of memory");
        return;
    }
    socket->web = request->web;
    socket->connection = request->connection;
    int length = snprintf(socket->head, sizeof(socket->head),
                          "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n"
                          "Connection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n\r\n",
                          accept);
    const int client = request->peer->fd;
    socket->ends[1] = (struct byte_pump_end){.in = fd, .out = fd};
    socket->ends[0] = (struct byte_pump_end){
        .in = client,
        .out = client,
        .session = MHD_get_connection_info(request->connection, MHD_CONNECTION_INFO_GNUTLS_SESSION)
                       ->tls_session,
        .first = socket->head,
        .first_length = (size_t)length,
    };
    const int yes = 1;
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof(yes)); // don't delay keystrokes
    request->socket = socket;
}

void web_socket_start(struct web_socket *socket)
{
    pthread_t thread;
    count_sockets(socket->web, 1);
    if (pthread_create(&thread, NULL, pump_socket, socket) == 0)
        pthread_detach(thread);
    else
        pump_socket(socket); // no thread, so pump on this worker
}

void web_sockets_stop(struct web *web)
{
    if (web->sockets_stop < 0)
        return;
    eventfd_write(web->sockets_stop, 1);
    pthread_mutex_lock(&web->queue_lock);
    while (web->sockets)
        pthread_cond_wait(&web->queue_changed, &web->queue_lock);
    pthread_mutex_unlock(&web->queue_lock);
    close(web->sockets_stop);
}
