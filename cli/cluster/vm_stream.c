#include "cli/cluster/vm_stream.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/access/daemon_access.h"
#include "cli/text/output.h"
#include "store/client/protocol.h"

enum { BEGIN_MS = 15000, LINE_LIMIT = 4096 };

// ---- through this host's ferryd ----

static int vm_stream_open_here(struct vm_stream *stream, const struct common_options *common,
                               const json_t *machine, json_t *question, struct error *err)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0)
        return error_set_errno(err, errno, "a socket");
    json_t *params = json_pack("{s:s, s:s, s:{s:i}}", "host", output_text_of(machine, "host"),
                               "address", output_text_of(machine, "address"), "stream", "fd", 0);
    json_object_update(params, question);
    int r = daemon_call_with(common, "vm.stream", params, pair[1], err);
    close(pair[1]);
    if (r)
        close(pair[0]);
    else
        stream->fd = pair[0];
    return r;
}

// ---- directly, with a client's certificate ----

static void *vm_stream_pass_bytes(void *opaque)
{
    struct vm_stream *stream = opaque;
    tls_stream_relay(stream->tls, stream->inner, -1);
    shutdown(stream->inner, SHUT_RDWR);
    return NULL;
}

static int vm_stream_take_answer(const char *line, struct error *err)
{
    json_auto_t *answer = json_loads(line, 0, NULL);
    const json_t *error = json_object_get(answer, "error");
    int r = 0;
    if (!error)
        error = json_object_get(answer, "refused");
    if (error)
        r = error_set(err, EACCES, "%s", output_text_of(error, "message"));
    else if (!json_is_true(json_object_get(answer, "ok")))
        r = error_set(err, EPROTO, "the answer can't be decoded");
    return r;
}

// Reads byte by byte, because the machine's output follows the line.
static int vm_stream_read_line(struct tls_stream *tls, char line[LINE_LIMIT], uint64_t end,
                               struct error *err)
{
    size_t length = 0;
    while (length < LINE_LIMIT - 1) {
        ssize_t n = tls_stream_read(tls, line + length, 1, end);
        if (n <= 0)
            return tls_stream_fault(tls)[0]
                       ? error_set(err, EPROTO, "TLS: %s", tls_stream_fault(tls))
                       : error_set_errno(err, n < 0 ? (int)-n : ECONNRESET, "no answer");
        if (line[length] == '\n')
            break;
        length++;
    }
    line[length] = 0;
    return 0;
}

static int vm_stream_ask(struct vm_stream *stream, const json_t *question, struct error *err)
{
    char line[LINE_LIMIT];
    uint64_t end = clock_monotonic_ns() + BEGIN_MS * (uint64_t)NSEC_PER_MSEC;
    char *text = json_dumps(question, JSON_COMPACT);
    if (!text)
        return error_set(err, ENOMEM, "out of memory");
    int r = tls_stream_write(stream->tls, text, strlen(text), end);
    if (!r)
        r = tls_stream_write(stream->tls, "\n", 1, end);
    free(text);
    if (r)
        return error_set_errno(err, -r, "asking");
    r = vm_stream_read_line(stream->tls, line, end, err);
    return r ? r : vm_stream_take_answer(line, err);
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
    if (!r && (r = vm_stream_ask(stream, question, err)))
        error_prefix(err, "%s", address);
    if (r)
        return r;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0)
        return error_set_errno(err, errno, "a socket");
    stream->inner = pair[1];
    r = pthread_create(&stream->thread, NULL, vm_stream_pass_bytes, stream);
    if (r) {
        close(pair[0]);
        close(pair[1]);
        stream->inner = -1;
        return error_set_errno(err, r, "a thread");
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
                : vm_stream_open_here(stream, common, machine, question, err);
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
