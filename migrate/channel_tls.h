// The lower layer of channel.c: bytes over a socket, and TLS on top.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

#include "base/error.h"
#include "base/tls/tls.h"

// Sends everything, or returns -errno (-ETIMEDOUT after the socket's limit). May change the iovecs.
int channel_socket_send(int fd, struct iovec *iov, unsigned count);
// Receives at least one byte; 0 at the end of the stream, or -errno. `flags` as for recv(). Also
// fails with -ETIMEDOUT after `deadline_ns` (CLOCK_MONOTONIC, 0 for none).
ssize_t channel_socket_receive(int fd, void *out, size_t length, int flags, uint64_t deadline_ns);

// At most one thread sends and one receives, as with the channel. After the handshake the two
// directions of a session share nothing.
struct channel_tls;

// Performs the TLS handshake over a connected socket.
int channel_tls_open(struct channel_tls **out, int fd, const struct tls_credentials *credentials,
                     bool server, const char *peer_name, uint64_t deadline_ns, struct error *err);
// The server's side, without ever waiting for the client. After channel_tls_begin(), call the
// handshake function again while it returns -EAGAIN and more data has arrived. Until
// channel_tls_wait(), receiving returns -EAGAIN too.
int channel_tls_begin(struct channel_tls **out, int fd, const struct tls_credentials *credentials);
int channel_tls_shake(struct channel_tls *tls, struct error *err);
void channel_tls_wait(struct channel_tls *tls);
// The subject of the peer's certificate; false if it has shown none.
bool channel_tls_subject(const struct channel_tls *tls, struct tls_subject *subject);
// NULL is allowed. The descriptor stays open.
void channel_tls_close(struct channel_tls *tls);
void channel_tls_set_deadline(struct channel_tls *tls, uint64_t deadline_ns);
// Whether bytes were already read from the socket but not yet returned.
bool channel_tls_has_input(const struct channel_tls *tls);
int channel_tls_send(struct channel_tls *tls, const struct iovec *iov, unsigned count);
ssize_t channel_tls_receive(struct channel_tls *tls, void *out, size_t length);
