// A stream, mostly of a client: TLS, or a plain socket. The calls block, so only the command line,
// helper processes, threads and tests use it.
//
// Deadlines are on CLOCK_MONOTONIC, in nanoseconds. UINT64_MAX means no limit.
#pragma once

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/tls/tls.h"

struct tls_stream {
    gnutls_session_t session; // NULL: a plain socket
    int fd;                   // doesn't block; -1: closed
    char fault[TLS_FAILURE_SIZE];
};

// Connects a stream of the caller, without TLS, to the first address of `host` that answers. `err`
// may be NULL. Returns 0, -ETIMEDOUT, -ECONNREFUSED or another network error.
int tls_stream_connect(struct tls_stream *stream, const char *host, const char *port,
                       uint64_t deadline_ns, struct error *err);
// Gives a plain stream a session, as tls_session_open() does. The caller may adjust it before the
// handshake. Returns 0 or -errno.
int tls_stream_begin(struct tls_stream *stream, const struct tls_credentials *credentials,
                     bool server, const char *peer_name);
// Does the whole handshake. Returns 0; -ETIMEDOUT, after which it can be called again; another
// error of the socket; or -EPROTO, for which tls_stream_fault() has the reason.
int tls_stream_handshake(struct tls_stream *stream, uint64_t deadline_ns);
// Connects, does the handshake, and selects `protocol` (ALPN), which the server must support.
// `credentials` must outlive the stream. Returns 0; -ETIMEDOUT, -ECONNREFUSED or another network
// error; or -EPROTO if TLS failed or the server does not support the protocol; with a message.
int tls_stream_dial(struct tls_stream **stream, const char *host, const char *port,
                    const struct tls_credentials *credentials, const char *protocol,
                    uint64_t deadline_ns, struct error *err);
// Frees a stream from tls_stream_dial(). NULL is allowed.
void tls_stream_close(struct tls_stream *stream);
// Ends the session and closes the socket of a stream that belongs to the caller.
void tls_stream_end(struct tls_stream *stream);
// Passes data between the stream and the socket `plain`, until one of them ends or `stop` can be
// read.
void tls_stream_pump(struct tls_stream *stream, int plain, int stop);

// Reads at least one byte. Returns 0 at the end, -ETIMEDOUT or another error of the socket, or
// -EPROTO, for which tls_stream_fault() has the reason.
ssize_t tls_stream_read(struct tls_stream *stream, void *bytes, size_t length,
                        uint64_t deadline_ns);
// Reads exactly `length` bytes. Returns 0 or an error as above; an early end is -ECONNRESET.
int tls_stream_read_all(struct tls_stream *stream, void *bytes, size_t length,
                        uint64_t deadline_ns);
// Writes all bytes. Returns 0 or an error as above.
int tls_stream_write(struct tls_stream *stream, const void *bytes, size_t length,
                     uint64_t deadline_ns);
// Why TLS failed, as text for users, or "" if it did not fail. In TLS 1.3, a client learns only
// from its first read that the server refused its certificate.
const char *tls_stream_fault(const struct tls_stream *stream);
