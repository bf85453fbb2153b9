// The inside of virtio-vsock, shared by its files. Users include virtio_vsock.h. Everything runs on
// the I/O thread.
#pragma once

#include <linux/virtio_vsock.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_vsock.h"

enum {
    VSOCK_RECEIVE = 0,
    VSOCK_TRANSMIT = 1,
    VSOCK_EVENT = 2,

    VSOCK_HEADER_SIZE = sizeof(struct virtio_vsock_hdr),
    VSOCK_BUFFER =
        64 * 1024, // how much the guest may send before the host's reader has accepted it
    VSOCK_PACKET = 64 * 1024, // payload of one packet
    VSOCK_BUCKETS = 64,
    VSOCK_RESETS = 64, // resets that belong to no connection
    VSOCK_LINE = 32,   // "CONNECT 4294967295\n"
};

// struct virtio_vsock_hdr in the host's byte order.
struct vsock_header {
    uint64_t source_cid, destination_cid;
    uint32_t source_port, destination_port, length;
    uint16_t type, operation;
    uint32_t flags, buffer, forwarded; // buf_alloc, fwd_cnt
};

//   host client:  READING_CONNECT -CONNECT line-> REQUESTED -guest's RESPONSE-> OPEN
//   guest client: CONNECTING -connector's answer-> OPEN
enum vsock_state { VSOCK_READING_CONNECT, VSOCK_REQUESTED, VSOCK_CONNECTING, VSOCK_OPEN };

struct vsock;

struct vsock_connection {
    struct vsock *vsock;
    struct vsock_connection *next;       // of its bucket
    struct vsock_connection *next_ready; // of vsock.ready
    bool is_ready;                       // is in that list
    enum vsock_state state;
    uint32_t host_port, guest_port;
    uint32_t id; // of the request to the connector
    int fd;      // -1 while CONNECTING
    struct io_watch *watch;
    uint8_t due_operations; // bit N: operation N must be sent to the guest
    // The guest's side: its credit, and what it has shut down.
    uint32_t guest_buffer, guest_forwarded, sent;
    uint8_t guest_shutdown; // flags of its SHUTDOWN
    // The host's side.
    uint32_t forwarded, forwarded_reported;
    bool readable;     // there may be something to read
    bool host_closed;  // the host's end of file was seen
    bool asked_credit; // credit was requested since it ran out
    uint8_t line_length;
    char line[VSOCK_LINE];
    // Data that the host's reader did not accept yet: a ring that exists while it is needed.
    uint8_t *kept;
    uint32_t kept_start, kept_length;
};

struct vsock {
    struct virtio_device virtio; // first
    uint32_t cid;
    int listen_fd, connector_fd;
    struct io_watch *listen_watch, *connector_watch;
    struct virtqueue_chain chain;
    struct vsock_connection *buckets[VSOCK_BUCKETS];
    _Atomic unsigned count; // of connections
    struct vsock_connection *ready, **ready_end;
    uint32_t next_port, next_id;
    struct {
        uint32_t host_port, guest_port;
    } resets[VSOCK_RESETS];
    unsigned reset_start, reset_count;
    bool reset_event_due; // the guest must get the event that its connections are closed
};

// virtio_vsock_host.c: the host's sockets.
int vsock_host_start(struct vsock *vsock);
void vsock_host_stop(struct vsock *vsock);
// NULL if there are too many connections, or no memory. On success the connection owns `fd`.
struct vsock_connection *vsock_connection_new(struct vsock *vsock, enum vsock_state state, int fd,
                                              uint32_t host_port, uint32_t guest_port);
void vsock_connection_free(struct vsock_connection *connection);
struct vsock_connection *vsock_connection_find(struct vsock *vsock, uint32_t host_port,
                                               uint32_t guest_port);
// Watches the socket for the events that matter now. 0 or -errno.
int vsock_connection_watch(struct vsock_connection *connection);
// Sends a request to the connector. False if that is impossible.
bool vsock_host_connect(struct vsock_connection *connection);
// The guest has accepted the connection of a host client.
void vsock_host_accepted(struct vsock_connection *connection);
// Sends bytes of the chain to the host's socket, and buffers what it does not accept. False if the
// socket is closed.
bool vsock_host_send(struct vsock_connection *connection, const struct iovec *iov, unsigned count,
                     uint32_t length);
// Shuts down the directions that the guest has closed, after all its data was sent.
void vsock_host_shutdown(struct vsock_connection *connection);

// virtio_vsock.c: the guest's queues.
void vsock_queue_operation(struct vsock_connection *connection, enum virtio_vsock_op operation);
// Adds the connection to the list of those that have something for the guest.
void vsock_make_ready(struct vsock_connection *connection);
// Sends the waiting packets to the guest, as long as it has buffers. True: call it again.
bool vsock_serve_receive(struct vsock *vsock);
uint32_t vsock_credit(const struct vsock_connection *connection);
