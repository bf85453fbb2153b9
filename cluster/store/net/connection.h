// Framed connections of the cluster, between members and with clients. They use TCP or Unix sockets
// on a libuv loop, with or without TLS.
//
// A frame has the length of the payload (u32), the CRC-32C of all that follows (u32), the protocol
// version (u16), the type (u16) and the payload (docs/reference/store.md). A bad frame closes the
// connection, because nothing after it can be trusted.
//
// All data that is sent in one iteration of the loop goes out together, just before the loop waits.
// Buffers are bounded. Senders must check connection_queued(). connection_pause() stops reading
// from a peer that does not read either. Incomplete frames have a limit for each connection and one
// for the whole set.
//
// An accepted connection is unauthenticated until connection_identified(). A set has few of them.
// If there are too many, the network address with the most loses one, so that others get through.
//
// Ownership: a connection belongs to its set until it is closed. The other side can also close it.
// `closed` is the last callback that its owner gets.
#pragma once

#include <bsd/sys/queue.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "base/error.h"

enum {
    CONNECTION_VERSION = 1,
    CONNECTION_HEADER = 12,
    CONNECTION_FRAME_MAX = 16 << 20,
    CONNECTION_FRAME_UNKNOWN = 64 << 10,  // until the sender is identified
    CONNECTION_INCOMING_MAX = 128 << 20,  // memory for all incomplete frames of a set
    CONNECTION_UNAUTHENTICATED_MAX = 256, // of a set, besides its `expected`
    CONNECTION_HANDSHAKES_NS = 4000000,   // in one iteration of the loop, for those that take turns
};

struct connection;
struct tls_credentials;
struct tls_subject;

struct connection_callbacks {
    // The connection is established, including TLS if it is used. Frames may be sent before that.
    // An accepted connection without TLS is ready from the start, so this is not called.
    void (*ready)(void *owner, struct connection *connection);
    // A frame has arrived. If this returns false, the frame is not acceptable and the connection is
    // closed.
    bool (*frame)(void *owner, struct connection *connection, uint16_t type, const uint8_t *payload,
                  size_t length);
    void (*closed)(void *owner, struct connection *connection, const char *reason);
    // Replaces `frame` for connections that do not use frames. Gets all received bytes. Must be
    // NULL with frames.
    void (*bytes)(void *owner, struct connection *connection, const uint8_t *bytes, size_t length);
};

struct connection_set {
    uv_loop_t *loop;
    struct connection *all, *dirty;
    uv_prepare_t flush;
    uint8_t buffer[65536]; // for received data, until the end of the callback
    // Connections with data for a handshake, which take turns. Those that have begun it come first.
    TAILQ_HEAD(, connection) waiting;
    uv_idle_t turns; // is active while some wait
    unsigned unauthenticated;
    unsigned expected;     // extra unauthenticated peers allowed, as they may come at the same time
    uint16_t crowds[1024]; // of them those of each network address, by its checksum
    // The required name in the certificate of a member that this side connects to. NULL: any
    // certificate of the CA is accepted.
    const char *peer_name;
    // Is called before queued data is sent, as the last chance to add more. May be NULL.
    void (*before_flush)(void *context);
    void *context;
};

int connection_set_init(struct connection_set *set, uv_loop_t *loop);
// Closes all connections, without callbacks. The loop must continue to run until their handles are
// closed. `closed` (may be NULL) is called for set->flush when the set itself is no longer needed.
void connection_set_close(struct connection_set *set, uv_close_cb closed);

// Accepts a connection from the listening stream. `tls` may be NULL.
struct connection *connection_accept(struct connection_set *set, uv_stream_t *listener,
                                     const struct tls_credentials *tls,
                                     const struct connection_callbacks *callbacks, void *owner);
// Lets the TLS handshake wait for its turn, so that many of them don't delay established
// connections. Call it directly after connection_accept(). With `first` it passes those that wait.
void connection_take_turns(struct connection *connection, bool first);
// Whether the handshake still waits for its first turn.
bool connection_awaits_turn(const struct connection *connection);
// The owner knows who the peer is.
void connection_identified(struct connection *connection);
// Starts to connect to "HOST:PORT" or "unix:PATH". Returns NULL if memory is short or the address
// is invalid.
struct connection *connection_dial(struct connection_set *set, const char *address,
                                   const struct tls_credentials *tls,
                                   const struct connection_callbacks *callbacks, void *owner);
// Closes the connection when the other side is unresponsive for this long (base/net/tcp.h). It can
// be called at any time after connection_dial() or connection_accept().
void connection_limit_silence(struct connection *connection, uint64_t limit_ns, bool may_pause);
// Does tcp_delay_probes() for a connection that is established.
void connection_delay_probes(struct connection *connection, int seconds);
// Returns whether the socket is connected. TLS may not be ready yet.
bool connection_is_connected(const struct connection *connection);
// Sets the maximum payload of a frame. A longer one closes the connection. An accepted connection
// starts with CONNECTION_FRAME_UNKNOWN, until its owner has identified the peer.
void connection_limit_frames(struct connection *connection, uint32_t max);
// Accepts peers without a certificate. Call it directly after connection_accept(). The owner must
// then check connection_is_unauthenticated() before it does anything for the peer.
void connection_admit_unauthenticated(struct connection *connection);
// Returns whether the peer has shown no certificate. Valid after the handshake.
bool connection_is_unauthenticated(const struct connection *connection);
// Whether TLS has closed the connection, for example because a certificate was refused.
bool connection_tls_has_failed(const struct connection *connection);
// Also accepts certificates that are valid only for clients. Call it directly after
// connection_accept().
void connection_admit_clients(struct connection *connection);
// Sets the supported protocols inside TLS (base/tls/tls.h). Call it directly after
// connection_accept() or connection_dial().
void connection_offer(struct connection *connection, const char *const *names, unsigned count);
// Returns whether both sides agreed on this protocol. Valid after the handshake.
bool connection_speaks(const struct connection *connection, const char *name);
// Reads the subject of the peer's certificate. Returns false if the peer has shown none, or without
// TLS.
bool connection_subject(const struct connection *connection, struct tls_subject *subject);
bool connection_is_ready(const struct connection *connection);
// Returns whether the connection uses TCP.
bool connection_is_remote(const struct connection *connection);
enum { CONNECTION_ADDRESS_TEXT = 64 };
// Formats an IP address with its port: "192.0.2.1:80" or "[2001:db8::1]:80".
void connection_format_address(const struct sockaddr *address, char text[CONNECTION_ADDRESS_TEXT]);
// Returns the peer's address, for logs, or "?" if it has none.
const char *connection_peer_address(const struct connection *connection);
// Replaces the owner and the callbacks. The previous owner gets no more calls.
void connection_set_owner(struct connection *connection, void *owner,
                          const struct connection_callbacks *callbacks);

// Sends a copy of the frame. If memory is short, the connection is closed later, not in this call.
void connection_send(struct connection *connection, uint16_t type, const void *payload,
                     size_t length);
// Does the same with a payload in two parts.
void connection_send2(struct connection *connection, uint16_t type, const void *head,
                      size_t head_length, const void *rest, size_t rest_length);
// Sends plain bytes without a frame, for connections with the `bytes` callback.
void connection_send_bytes(struct connection *connection, const void *bytes, size_t length);
// Sends as much queued data as possible without waiting, and closes the connection. For a final
// message. `closed` is not called.
void connection_finish(struct connection *connection);
// Reports the end of data to the other side, and continues to receive. Call it when nothing is
// queued. If the connection were closed instead while the other side still sends, that side could
// lose data that it has not yet read.
void connection_shut(struct connection *connection);
// Returns the number of bytes that the other side has not yet taken.
size_t connection_queued(const struct connection *connection);
// Stops reading from the other side, or continues. Data that has already arrived is kept, and is
// delivered when reading continues.
void connection_pause(struct connection *connection, bool paused);
// Closes the connection. `closed` is not called.
void connection_close(struct connection *connection);

// Listens on "HOST:PORT" or "unix:PATH" (mode 0600). connection_unlisten() frees the handle.
int connection_listen(uv_loop_t *loop, const char *address, uv_connection_cb callback, void *data,
                      uv_stream_t **listener, struct error *err);
void connection_unlisten(uv_stream_t *listener);

// Checks for one frame at the start of the bytes. Returns its length with the header, 0 if it is
// incomplete, -EBADMSG or -EPROTONOSUPPORT.
long connection_frame_check(const uint8_t *bytes, size_t length, uint16_t *type);
