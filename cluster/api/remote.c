#include "cluster/api/remote.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/log.h"
#include "base/share.h"
#include "cluster/member/subject.h"
#include "cluster/store/client/protocol.h"
#include "cluster/store/net/bridge.h"

enum { CHECK_MS = 200 };

// Shared by the bridge and the control server, and freed when both are done with it.
struct remote_client {
    LIST_ENTRY(remote_client) link;
    struct remote *remote;
    struct tls_subject subject;
    struct api_caller caller;
    struct control_service service;
    struct bridge *bridge; // NULL once it has stopped
    unsigned users;
};

static void remote_release(struct remote_client *client)
{
    if (--client->users == 0)
        free(client);
}

// ---- refusing ----

static unsigned remote_count_of(const struct remote *remote, const struct tls_subject *subject)
{
    const struct remote_client *client;
    unsigned count = 0;
    LIST_FOREACH (client, &remote->clients, link)
        count += subject_is_same_party(&client->subject, subject);
    return count;
}

// ---- one client ----

static void control_gone(void *opaque)
{
    struct api_caller *caller = opaque;
    struct remote_client *client =
        (struct remote_client *)((char *)caller - offsetof(struct remote_client, caller));
    remote_release(client);
}

static void remote_bridge_closed(void *context, const char *reason)
{
    struct remote_client *client = context;
    LIST_REMOVE(client, link);
    client->remote->count--;
    client->bridge = NULL;
    log_debug("%s at %s: disconnected: %s", client->caller.name, client->caller.peer_address,
              reason);
    remote_release(client);
}

struct api_caller api_caller_of(const struct api *api, const struct tls_subject *subject)
{
    struct api_caller caller = {.api = api,
                                .role = subject_is_read_only(subject) ? API_VIEWER : API_OPERATOR};
    snprintf(caller.name, sizeof(caller.name), "%s '%s'", subject->client ? "client" : "host",
             subject->name);
    snprintf(caller.tenant, sizeof(caller.tenant), "%.40s", subject_tenant(subject));
    caller.is_host = !subject->client;
    caller.is_client_host = subject_is_client_host(subject);
    return caller;
}

static struct remote_client *make_client(struct remote *remote, struct connection *connection,
                                         const struct tls_subject *subject)
{
    struct remote_client *client = calloc(1, sizeof(*client));
    if (!client)
        return NULL;
    client->remote = remote;
    client->subject = *subject;
    client->caller = api_caller_of(remote->api, subject);
    snprintf(client->caller.peer_address, sizeof(client->caller.peer_address), "%s",
             connection_peer_address(connection));
    api_service(&client->caller, &client->service);
    return client;
}

// Connects the client to the control server through a socket pair, so that it is served like a
// local one. On an error the client is freed, and the connection stays open.
static int remote_connect_client(struct remote *remote, struct remote_client *client,
                                 struct connection *connection)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, pair) != 0) {
        free(client);
        return -errno;
    }
    // The bridge comes first, because it can be undone.
    int r = bridge_create(&client->bridge, remote->api->loop, connection, pair[1], NULL, 0,
                          remote_bridge_closed, client);
    if (r) {
        close(pair[0]);
        close(pair[1]);
        free(client);
        return r;
    }
    client->users = 1;
    LIST_INSERT_HEAD(&remote->clients, client, link);
    remote->count++;
    if (!uv_is_active((uv_handle_t *)&remote->timer))
        uv_timer_again(&remote->timer);
    if (control_server_adopt(remote->api->server, pair[0], &client->service, control_gone) == 0) {
        client->users++;
        return 0;
    }
    close(pair[0]); // which ends the bridge
    return 0;
}

void remote_accept(struct remote *remote, struct connection *connection,
                   const struct tls_subject *subject, const char *refusal)
{
    char text[200];
    if (!remote->started) {
        stream_refuse(connection, "refused", "wrong-state",
                      "ferryd is starting up or shutting down. Try again");
        return;
    }
    if (refusal) {
        if (subject->name[0])
            snprintf(text, sizeof(text), "the certificate for '%s' was rejected because %s",
                     subject->name, refusal);
        else
            snprintf(text, sizeof(text),
                     "your certificate is missing or wasn't issued by this cluster");
        stream_refuse(connection, "refused", "not-allowed", text);
        return;
    }
    if (connection_speaks(connection, PROTOCOL_STREAM)) {
        streams_accept(&remote->streams, connection, subject);
        return;
    }
    if (!share_allows(REMOTE_CLIENTS_MAX, remote->count, remote_count_of(remote, subject), 1)) {
        log_warning("rejected %s '%s' at %s: too many connections",
                    subject->client ? "client" : "host", subject->name,
                    connection_peer_address(connection));
        stream_refuse(connection, "refused", "busy",
                      "too many client connections. Try again later");
        return;
    }
    struct remote_client *client = make_client(remote, connection, subject);
    if (!client) {
        connection_close(connection);
        return;
    }
    if (remote_connect_client(remote, client, connection))
        stream_refuse(connection, "refused", "busy",
                      "ferryd can't accept more clients right now. Try again later");
}

// ---- start and stop ----

// Certificates may be revoked, or expire, while they are in use.
static void check_certificates(uv_timer_t *timer)
{
    struct remote *remote = timer->data;
    struct remote_client *client, *next;
    if (!remote->count && !remote->streams.count) {
        uv_timer_stop(timer);
        return;
    }
    streams_check(&remote->streams);
    LIST_FOREACH_SAFE (client, &remote->clients, link, next) {
        const char *fault = remote->fault(remote->context, &client->subject);
        if (fault) {
            log_info("%s at %s: disconnected: certificate is no longer valid: %s",
                     client->caller.name, client->caller.peer_address, fault);
            bridge_end(client->bridge, fault);
        }
    }
}

void remote_start(struct remote *remote, uv_loop_t *loop)
{
    LIST_INIT(&remote->clients);
    uv_timer_init(loop, &remote->timer);
    remote->timer.data = remote;
    remote->streams.timer = &remote->timer;
    remote->started = uv_timer_start(&remote->timer, check_certificates, CHECK_MS, CHECK_MS) == 0;
}

void remote_stop(struct remote *remote)
{
    struct remote_client *client, *next;
    if (!remote->started)
        return;
    remote->started = false;
    uv_close((uv_handle_t *)&remote->timer, NULL);
    streams_stop(&remote->streams);
    LIST_FOREACH_SAFE (client, &remote->clients, link, next) {
        bridge_end(client->bridge, "ferryd is shutting down");
    }
}
