// One connection of a migration. It carries whole messages over TCP, plain or with TLS. Calls
// block, with a limit on the time without progress.
//
// Threads: at most one thread sends and one receives. channel_shutdown() may be called on any
// thread and makes both fail soon. The owner closes the channel after they have returned.
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/uio.h>

#include "base/bytes.h"
#include "base/error.h"
#include "base/tls/tls.h"

struct channel_tls;

struct channel {
    int fd;                  // -1 when closed
    uint64_t deadline_ns;    // CLOCK_MONOTONIC; receiving fails afterwards; 0 = none
    struct channel_tls *tls; // NULL: plain
};

struct channel_address {
    struct sockaddr_storage address;
    socklen_t length;
    bool tls;
    uint16_t first_port, last_port; // the range for listening; 0: only the port of `address`
    char text[96];                  // as the user wrote it, for messages
};

// Parses "tcp://HOST:PORT" or "tls://HOST:PORT". HOST is a name, an IPv4 address, or an IPv6
// address in brackets; for listening it may also be "*" or empty, and PORT a range such as
// 7100-7163. Resolves names.
int channel_address_parse(const char *text, bool for_listening, struct channel_address *address,
                          struct error *err);
// The same for connecting, but HOST must be a number, so that it never waits for a name server.
int channel_address_parse_numeric(const char *text, struct channel_address *address,
                                  struct error *err);
// Writes the address as "tcp://NUMBER:PORT" or "tls://NUMBER:PORT".
void channel_address_format(const struct channel_address *address, char *out, size_t size);
uint16_t channel_address_port(const struct channel_address *address);
void channel_address_set_port(struct channel_address *address, uint16_t port);
// Returns the listening descriptor or -errno. Port 0 and a range choose a free port, which is
// stored in `address`.
int channel_listen(struct channel_address *address, struct error *err);

// Connects within the limit. -ECANCELED soon after *cancelled (NULL for never) became true. In the
// sandbox only `connector` (base/net/connector.h) can do it; -1 without one.
int channel_connect(struct channel *channel, int connector, const struct channel_address *address,
                    uint64_t limit_ns, const atomic_bool *cancelled, struct error *err);
// Takes over a connected descriptor.
void channel_adopt(struct channel *channel, int fd);
// Performs the TLS handshake on a new connection, within the current deadline and limit.
// `peer_name` as for tls_session_open(). After a failure the connection cannot be used.
int channel_secure(struct channel *channel, const struct tls_credentials *credentials, bool server,
                   const char *peer_name, struct error *err);
// Starts TLS as a server without ever waiting for the client: 0 or -ENOMEM. Afterwards call
// channel_handshake() whenever there is input, until it returns something else than -EAGAIN.
int channel_begin_tls(struct channel *channel, const struct tls_credentials *credentials);
int channel_handshake(struct channel *channel, struct error *err);
// Receives what has arrived, at least one byte; 0 at the end of the stream. Until
// channel_end_handshake(), a connection whose TLS was started with channel_begin_tls() never waits:
// -EAGAIN if nothing has arrived.
ssize_t channel_receive_some(struct channel *channel, void *out, size_t length);
void channel_end_handshake(struct channel *channel);
// After the handshake: checks that the peer's certificate is the one that `wanted` names
// (tls_subject_is()), or one of that host.
int channel_check_peer(const struct channel *channel, const char *wanted, struct error *err);
// Send and receive fail with -ETIMEDOUT after this time without progress.
void channel_set_limit(struct channel *channel, uint64_t limit_ns);
// Receive fails with -ETIMEDOUT once this time has passed, even if data keeps arriving: for peers
// that are not authenticated yet. 0 removes the deadline and leaves a limit to be set.
void channel_set_deadline(struct channel *channel, uint64_t limit_ns);
// Whether there is something to receive, or the end of the stream. Does not wait.
bool channel_has_input(const struct channel *channel);
void channel_shutdown(struct channel *channel);
void channel_close(struct channel *channel);

// Sends everything, or returns -errno. May change the iovecs.
int channel_send(struct channel *channel, struct iovec *iov, unsigned count);
// Receives exactly `length` bytes, or returns -errno; -ECONNRESET at the end of the stream.
int channel_receive(struct channel *channel, void *out, size_t length);

// The shortest round trip time that the kernel has measured; 0 if unknown.
uint64_t channel_round_trip_ns(const struct channel *channel);

// How many bytes the peer's kernel has acknowledged so far; 0 if unknown.
uint64_t channel_acknowledged_bytes(const struct channel *channel);

// The total time for which a full receive window has held up sending, or 0 if that is unknown.
uint64_t channel_receiver_limited_ns(const struct channel *channel);

// Whether the kernel has data that the link hasn't taken yet. False if that is unknown.
bool channel_has_backlog(const struct channel *channel);

// ---- frames: u32 type, u32 length, contents ----

enum { FRAME_HEADER_SIZE = 8 };

// Turns the -errno of a failed exchange into a message that says what to check. `doing` says what
// was being done ("waiting for the target"). Returns the code.
int channel_exchange_error(int code, const char *doing, struct error *err);

// Sends a frame. -EMSGSIZE if it is too long, -ENOMEM if the writer had failed.
int channel_send_frame(struct channel *channel, uint32_t type, const struct byte_writer *contents);
// Receives the header of a frame. 0 or -errno.
int channel_receive_header(struct channel *channel, uint32_t *type, uint32_t *length);
// Receives a whole frame of at most `limit` bytes into `buffer`, which is reset first. 0, -EMSGSIZE
// or another -errno.
int channel_receive_frame(struct channel *channel, size_t limit, uint32_t *type,
                          struct byte_writer *buffer);
