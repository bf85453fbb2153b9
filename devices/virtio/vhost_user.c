#include "devices/virtio/vhost_user.h"

#include <poll.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/wait_ready.h"
#include "devices/virtio/pci_transport.h"

enum {
    HEADER = 12, // request, flags, size of the payload
    PAYLOAD_LIMIT = 64,
    VERSION = 1,
    IS_REPLY = 1 << 2,
    ANSWER_MS = 10000,
};

enum request {
    GET_FEATURES = 1,
    SET_FEATURES = 2,
    SET_OWNER = 3,
    SET_MEMORY_TABLE = 5,
    SET_QUEUE_SIZE = 8,
    SET_QUEUE_ADDRESSES = 9,
    SET_QUEUE_BASE = 10,
    SET_QUEUE_KICK = 12,
    SET_QUEUE_CALL = 13,
    GET_PROTOCOL_FEATURES = 15,
    SET_PROTOCOL_FEATURES = 16,
    SET_QUEUE_ENABLED = 18,
};

#define FEATURE_PROTOCOL VIRTIO_FEATURE(30) // the server knows protocol features

static int lost(int code, struct error *err)
{
    return error_set_errno(err, code, "cannot communicate with the vhost-user server");
}

// Sends a request with a payload of 64-bit numbers, and a descriptor (-1 for none).
static int vhost_user_send_request(int socket, enum request request, const uint64_t *numbers,
                                   unsigned count, int fd, struct error *err)
{
    uint8_t message[HEADER + PAYLOAD_LIMIT];
    const size_t length = HEADER + 8 * count;
    bytes_put_u32(message, request);
    bytes_put_u32(message + 4, VERSION);
    bytes_put_u32(message + 8, 8 * count);
    for (unsigned i = 0; i < count; i++)
        bytes_put_u64(message + HEADER + 8 * i, numbers[i]);
    ssize_t n = descriptor_message_send(socket, message, length, &fd, fd >= 0, 0);
    return n == (ssize_t)length ? 0 : lost(n < 0 ? (int)-n : EIO, err);
}

// Asks for a 64-bit number.
static int vhost_user_ask(int socket, enum request request, uint64_t *number, struct error *err)
{
    uint8_t message[HEADER + 8];
    size_t length = 0;
    int r = vhost_user_send_request(socket, request, NULL, 0, -1, err);
    if (r)
        return r;
    while (length < sizeof(message)) {
        r = wait_ready(socket, POLLIN, clock_monotonic_ns() + ANSWER_MS * NSEC_PER_MSEC);
        if (r)
            return lost(-r, err);
        ssize_t n = recv(socket, message + length, sizeof(message) - length, MSG_DONTWAIT);
        if (n < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (n <= 0)
            return lost(n < 0 ? errno : ECONNRESET, err);
        length += (size_t)n;
    }
    if (bytes_get_u32(message) != request || bytes_get_u32(message + 4) != (VERSION | IS_REPLY) ||
        bytes_get_u32(message + 8) != 8)
        return lost(EPROTO, err);
    *number = bytes_get_u64(message + HEADER);
    return 0;
}

static int vhost_user_negotiate(int socket, struct error *err)
{
    const uint64_t wanted = VIRTIO_FEATURE_VERSION_1 | FEATURE_PROTOCOL;
    const uint64_t no_protocol_features = 0;
    uint64_t features;
    int r = vhost_user_send_request(socket, SET_OWNER, NULL, 0, -1, err);
    if (!r)
        r = vhost_user_ask(socket, GET_FEATURES, &features, err);
    if (r)
        return r;
    if ((features & wanted) != wanted)
        return error_set(err, ENOTSUP, "the vhost-user server doesn't support virtio 1");
    // Nothing but the basic messages is needed, but servers expect the question.
    r = vhost_user_ask(socket, GET_PROTOCOL_FEATURES, &features, err);
    if (!r)
        r = vhost_user_send_request(socket, SET_PROTOCOL_FEATURES, &no_protocol_features, 1, -1,
                                    err);
    return r ? r : vhost_user_send_request(socket, SET_FEATURES, &wanted, 1, -1, err);
}

// Two numbers of 32 bits, as they lie in a message.
static uint64_t pair(uint32_t first, uint32_t second)
{
    return first | (uint64_t)second << 32;
}

int vhost_user_connect(int socket, int memory, uint64_t size, const struct vhost_user_queue *queue,
                       struct error *err)
{
    // One region: its address for descriptors, its size, its address in the messages below, and
    // its offset in the file.
    const uint64_t table[] = {pair(1, 0), VHOST_USER_ADDRESS, size, VHOST_USER_ADDRESS, 0};
    const uint64_t queue_size = pair(queue->index, queue->size), base = pair(queue->index, 0);
    const uint64_t addresses[] = {pair(queue->index, 0), VHOST_USER_ADDRESS + queue->descriptors,
                                  VHOST_USER_ADDRESS + queue->used,
                                  VHOST_USER_ADDRESS + queue->available, 0};
    const uint64_t index = queue->index, enabled = pair(queue->index, 1);
    const struct {
        enum request request;
        const uint64_t *numbers;
        unsigned count;
        int fd;
    } steps[] = {
        {SET_MEMORY_TABLE, table, 5, memory},     {SET_QUEUE_SIZE, &queue_size, 1, -1},
        {SET_QUEUE_BASE, &base, 1, -1},           {SET_QUEUE_ADDRESSES, addresses, 5, -1},
        {SET_QUEUE_CALL, &index, 1, queue->call}, {SET_QUEUE_KICK, &index, 1, queue->kick},
        {SET_QUEUE_ENABLED, &enabled, 1, -1},
    };
    uint64_t features;
    int r = vhost_user_negotiate(socket, err);
    for (unsigned i = 0; i < sizeof(steps) / sizeof(steps[0]) && !r; i++)
        r = vhost_user_send_request(socket, steps[i].request, steps[i].numbers, steps[i].count,
                                    steps[i].fd, err);
    // These messages have no answers. A last question shows that the server accepted them.
    return r ? r : vhost_user_ask(socket, GET_FEATURES, &features, err);
}
