#include "cluster/api/web/backend.h"

#include <assert.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/control/control_client.h"
#include "base/control/descriptor_message.h"
#include "base/log.h"

int backend_open(struct backend *backend, int socket, unsigned count, struct error *err)
{
    pthread_mutex_init(&backend->lock, NULL);
    while (backend->free_count < count) {
        int *channel = &backend->free_channels[backend->free_count++];
        if (descriptor_message_receive(socket, &(char){0}, 1, channel, 0) != 1 || *channel < 0)
            return error_set(err, EPROTO, "no request channel received from ferryd");
    }
    return 0;
}

struct backend_call backend_call_begin(enum front_request_kind kind, const char *token,
                                       const char *peer_address)
{
    struct backend_call call = {.fd = -1};
    front_message_begin(&call.request, (uint8_t)kind);
    byte_writer_string(&call.request, token);
    byte_writer_string(&call.request, peer_address);
    return call;
}

static void backend_exchange(struct backend *backend, struct backend_call *call)
{
    // Takes the channel that was used last, whose thread in ferryd is still in the CPU's cache.
    pthread_mutex_lock(&backend->lock);
    assert(backend->free_count > 0);
    const int channel = backend->free_channels[--backend->free_count];
    pthread_mutex_unlock(&backend->lock);
    int r = front_message_send(channel, &call->request, -1);
    if (!r)
        r = front_message_receive(channel, SIZE_MAX, &call->request, &call->answer, &call->fd);
    if (r < 0) { // exit, so that ferryd starts a new process with new channels
        log_error("lost a connection to ferryd: %s", strerror(-r));
        _exit(-r);
    }
    pthread_mutex_lock(&backend->lock);
    backend->free_channels[backend->free_count++] = channel;
    pthread_mutex_unlock(&backend->lock);
}

int backend_call_run(struct backend *backend, struct backend_call *call, struct error *err)
{
    char answer[32], message[sizeof(err->message)];
    if (call->request.failed)
        return error_set(err, ENOMEM, "out of memory");
    if (call->request.length > FRONT_REQUEST_MAX)
        return error_refuse(err, "too-large", EFBIG, "the request is too large");
    backend_exchange(backend, call);
    const int code = (int)byte_reader_u32(&call->answer);
    if (!code)
        return 0;
    byte_reader_string(&call->answer, answer, sizeof(answer));
    byte_reader_string(&call->answer, message, sizeof(message));
    return error_refuse(err, control_client_find_code(answer), code, "%s", message);
}

char *backend_call_text(struct backend_call *call)
{
    size_t length;
    const uint8_t *text = byte_reader_blob(&call->answer, SIZE_MAX, &length);
    return text ? strndup((const char *)text, length) : NULL;
}

void backend_call_free(struct backend_call *call)
{
    byte_writer_free(&call->request);
}
