#include "programs/ferry/cluster/vm_stream.h"

#include <errno.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/stream_request.h"
#include "cluster/store/client/protocol.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/text/output.h"

enum { BEGIN_MS = 15000 };

static void *vm_stream_pass_bytes(void *opaque)
{
    struct vm_stream *stream = opaque;
    tls_stream_pump(stream->tls, stream->inner, -1);
    shutdown(stream->inner, SHUT_RDWR);
    return NULL;
}

static int open_elsewhere(struct vm_stream *stream, const struct common_options *common,
                          const json_t *machine, const json_t *question, struct error *err)
{
    const char *address = output_text_of(machine, "address");
    int pair[2];
    int r = cluster_access_open(&stream->access, common, err);
    if (!r)
        r = cluster_access_dial(&stream->access, address, PROTOCOL_STREAM, BEGIN_MS, &stream->tls,
                                err);
    if (r)
        return r;
    r = stream_request(stream->tls, question, clock_monotonic_ns() + BEGIN_MS * NSEC_PER_MSEC, err);
    if (r) {
        error_prefix(err, "%s", address);
        return r;
    }
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0)
        return error_set_errno(err, errno, "cannot create a socket");
    stream->inner = pair[1];
    r = pthread_create(&stream->thread, NULL, vm_stream_pass_bytes, stream);
    if (r) {
        close(pair[0]);
        close(pair[1]);
        stream->inner = -1;
        return error_set_errno(err, r, "cannot start a thread");
    }
    stream->fd = pair[0];
    return 0;
}

int vm_stream_open(struct vm_stream *stream, const struct common_options *common,
                   const json_t *machine, json_t *question, struct error *err)
{
    *stream = (struct vm_stream){.fd = -1, .inner = -1};
    json_object_set_new(question, "machine", json_string(output_text_of(machine, "uuid")));
    int r = cluster_access_is_elsewhere(common)
                ? open_elsewhere(stream, common, machine, question, err)
                : daemon_open_stream(common, machine, question, &stream->fd, err);
    json_decref(question);
    return r;
}

void vm_stream_close(struct vm_stream *stream)
{
    if (stream->inner >= 0) {
        pthread_join(stream->thread, NULL);
        close(stream->inner);
    }
    tls_stream_close(stream->tls);
    cluster_access_close(&stream->access);
}
