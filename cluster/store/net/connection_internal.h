#pragma once

#include "base/bytes.h"
#include "base/tls/tls.h"
#include "cluster/store/net/connection.h"

struct tls_session;

struct connection {
    struct connection_set *set;
    struct connection *next, **previous; // links in the set's list of all connections
    struct connection *next_dirty;
    bool is_dirty;
    union {
        uv_handle_t handle;
        uv_stream_t stream;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
    } uv;
    const struct connection_callbacks *callbacks;
    void *owner;
    uv_connect_t connecting;
    uv_getaddrinfo_t resolving;
    uv_write_t writing;
    uv_shutdown_t shutting;
    bool connected, ready, closing, in_flight, reading, paused, resolving_now;
    bool is_unauthenticated, heard; // it isn't identified yet; it has sent something
    bool takes_turns;               // see connection_take_turns()
    bool goes_first;                // the same
    bool waits;                     // it is in set->waiting
    unsigned turns;                 // that it has had
    TAILQ_ENTRY(connection) waiting_link;
    uint16_t crowd; // entry of an unauthenticated peer's address in set->crowds
    bool broken;    // an error has occurred; the loop will close the connection
    const char *broken_reason;
    char address[CONNECTION_ADDRESS_TEXT]; // of the other side
    char tls_reason[TLS_FAILURE_SIZE + 8];
    struct tls_session *tls;
    struct byte_writer out;     // frames not yet passed to TLS or the socket
    struct byte_writer wire;    // the next data for the socket
    struct byte_writer sending; // data that the socket is sending now
    struct byte_writer in;      // received data: incomplete or undelivered frames
    uint32_t frame_max;         // maximum payload of a received frame
    uint64_t silence_ns;        // close after this much silence of the other side; 0: no limit
    bool may_pause;
    uint64_t in_since; // when the first frame in `in` started, in the loop's time
};

// tls.c. A session gets encrypted data from tls_session_feed(), and writes it to connection->wire.
int tls_session_create(struct connection *connection, const struct tls_credentials *tls,
                       bool server);
void tls_session_free(struct tls_session *session);
int tls_session_feed(struct tls_session *session, const void *bytes, size_t length);
// Continues the handshake. Returns 0 when it is complete, -EAGAIN if it needs more data from the
// other side, or another -errno.
int tls_session_handshake(struct tls_session *session);
// Encrypts all of connection->out.
int tls_session_send(struct tls_session *session);
// Decrypts into connection->in.
int tls_session_receive(struct tls_session *session);
