#include "devices/net/net_tap.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/bytes.h"

enum { INJECTED_LIMIT = 8 << 20 };

struct net_tap {
    struct net_backend backend; // first
    int fds[NET_QUEUE_PAIRS_LIMIT];
    bool enabled[NET_QUEUE_PAIRS_LIMIT];
    struct byte_writer injected;        // frames, each after its length (u32); empty if none waits
    size_t injected_start;              // of the next one
    struct connection_state connection; // is set only when the tap is lost
};

// Only the first queue is always attached.
static void tap_probe(struct net_backend *backend)
{
    struct net_tap *tap = (struct net_tap *)backend;
    struct pollfd first = {.fd = tap->fds[0]};
    if (poll(&first, 1, 0) == 1 && (first.revents & POLLERR))
        connection_state_set(&tap->connection,
                             "the tap device was deleted. Remove and re-add the NIC");
}

// Returns the result of a transfer.
static ssize_t tap_finish(struct net_tap *tap, ssize_t result)
{
    if (result >= 0)
        return result;
    const int code = errno;
    if (code == EBADFD)
        tap_probe(&tap->backend);
    return -code;
}

static void tap_inject(struct net_backend *backend, const uint8_t *frame, size_t length)
{
    struct net_tap *tap = (struct net_tap *)backend;
    uint8_t *to = tap->injected.length < INJECTED_LIMIT
                      ? byte_writer_reserve(&tap->injected, sizeof(uint32_t) + length)
                      : NULL;
    if (!to)
        return;
    bytes_put_u32(to, (uint32_t)length);
    memcpy(to + sizeof(uint32_t), frame, length);
}

static ssize_t tap_receive_injected(struct net_tap *tap, const struct iovec *iov, unsigned count)
{
    const uint8_t *record = tap->injected.data + tap->injected_start;
    const size_t length = bytes_get_u32(record);
    size_t done = 0;
    for (unsigned i = 0; i < count && done < length; i++) {
        const size_t piece = MIN(iov[i].iov_len, length - done);
        memcpy(iov[i].iov_base, record + sizeof(uint32_t) + done, piece);
        done += piece;
    }
    tap->injected_start += sizeof(uint32_t) + length;
    if (tap->injected_start == tap->injected.length) {
        byte_writer_free(&tap->injected);
        byte_writer_init(&tap->injected);
        tap->injected_start = 0;
    }
    return (ssize_t)done;
}

static int tap_receive_fd(struct net_backend *backend, unsigned queue)
{
    return ((struct net_tap *)backend)->fds[queue];
}

static ssize_t tap_receive(struct net_backend *backend, unsigned queue, const struct iovec *iov,
                           unsigned count)
{
    struct net_tap *tap = (struct net_tap *)backend;
    ssize_t n;
    if (tap->injected.length && queue == 0)
        return tap_receive_injected(tap, iov, count);
    do
        n = readv(tap->fds[queue], iov, (int)count);
    while (n < 0 && errno == EINTR);
    return tap_finish(tap, n);
}

static ssize_t tap_send(struct net_backend *backend, unsigned queue, const struct iovec *iov,
                        unsigned count)
{
    struct net_tap *tap = (struct net_tap *)backend;
    ssize_t n;
    do
        n = writev(tap->fds[queue], iov, (int)count);
    while (n < 0 && errno == EINTR);
    return tap_finish(tap, n);
}

static const struct {
    unsigned offload, flag;
} offload_flags[] = {
    {NET_OFFLOAD_CHECKSUM, TUN_F_CSUM},
    {NET_OFFLOAD_TSO4, TUN_F_TSO4},
    {NET_OFFLOAD_TSO6, TUN_F_TSO6},
    {NET_OFFLOAD_ECN, TUN_F_TSO_ECN},
};

static int set_offloads(int fd, unsigned offloads)
{
    unsigned flags = 0;
    for (unsigned i = 0; i < sizeof(offload_flags) / sizeof(offload_flags[0]); i++)
        if (offloads & offload_flags[i].offload)
            flags |= offload_flags[i].flag;
    return ioctl(fd, TUNSETOFFLOAD, (unsigned long)flags) < 0 ? -errno : 0;
}

static int tap_set_receive_offloads(struct net_backend *backend, unsigned offloads)
{
    // Offloads belong to the interface, so one queue is enough.
    return set_offloads(((struct net_tap *)backend)->fds[0], offloads);
}

static int tap_enable_queue(struct net_backend *backend, unsigned queue, bool enabled)
{
    struct net_tap *tap = (struct net_tap *)backend;
    if (tap->backend.queue_pairs == 1 || tap->enabled[queue] == enabled)
        return 0;
    struct ifreq request = {.ifr_flags = enabled ? IFF_ATTACH_QUEUE : IFF_DETACH_QUEUE};
    if (ioctl(tap->fds[queue], TUNSETQUEUE, &request) < 0)
        return -errno;
    tap->enabled[queue] = enabled;
    return 0;
}

static void tap_destroy(struct net_backend *backend)
{
    struct net_tap *tap = (struct net_tap *)backend;
    for (unsigned i = 0; i < backend->queue_pairs; i++)
        close(tap->fds[i]);
    byte_writer_free(&tap->injected);
    connection_state_destroy(&tap->connection);
    free(tap);
}

static const struct net_backend_ops tap_ops = {
    .receive_fd = tap_receive_fd,
    .receive = tap_receive,
    .inject = tap_inject,
    .send = tap_send,
    .set_receive_offloads = tap_set_receive_offloads,
    .enable_queue = tap_enable_queue,
    .probe = tap_probe,
    .destroy = tap_destroy,
};

// Makes the interface if it doesn't exist. Then "%d" in its name becomes a number.
static int open_queue(char interface[IFNAMSIZ], unsigned queues, struct error *err)
{
    int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno,
                               "tap '%s': cannot open /dev/net/tun (check its permissions and that "
                               "the tun module is loaded)",
                               interface);
    struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI | IFF_VNET_HDR};
    if (queues > 1)
        request.ifr_flags |= IFF_MULTI_QUEUE;
    memcpy(request.ifr_name, interface, strlen(interface));
    if (ioctl(fd, TUNSETIFF, &request) == 0) {
        memcpy(interface, request.ifr_name, IFNAMSIZ);
        return fd;
    }
    int code = errno;
    close(fd);
    if (code == EBUSY)
        return error_set(err, code, "tap '%s' is in use by another process", interface);
    if (code == EPERM)
        return error_set(err, code,
                         "cannot open tap '%s': permission denied. As root, run: ip tuntap add %s "
                         "mode tap user $USER",
                         interface, interface);
    if (code == EINVAL)
        return error_set(err, code, "interface '%s' exists but is not a %s tap device", interface,
                         queues > 1 ? "multiqueue" : "single-queue");
    return error_set_errno(err, code, "cannot open tap '%s'", interface);
}

int net_tap_make(char interface[IFNAMSIZ], unsigned queues, int *fds, struct error *err)
{
    if (queues == 0 || queues > NET_QUEUE_PAIRS_LIMIT)
        return error_set(err, EINVAL, "tap '%s' must have 1 to %d queues", interface,
                         NET_QUEUE_PAIRS_LIMIT);
    for (unsigned i = 0; i < queues; i++) {
        fds[i] = open_queue(interface, queues, err);
        if (fds[i] < 0) {
            int r = fds[i];
            while (i > 0)
                close(fds[--i]);
            return r;
        }
    }
    return 0;
}

int net_tap_open(const char *interface, unsigned queues, int *fds, struct error *err)
{
    char name[IFNAMSIZ];
    if (!interface[0] || strlen(interface) >= IFNAMSIZ)
        return error_set(err, EINVAL, "invalid tap name '%s': must be 1 to %d bytes long",
                         interface, IFNAMSIZ - 1);
    // It would be created, but not connected to anything.
    if (if_nametoindex(interface) == 0)
        return error_set(err, ENODEV,
                         "tap device '%s' not found. To create it, run this as root: ip tuntap add "
                         "%s mode tap user $USER%s",
                         interface, interface, queues > 1 ? " multi_queue" : "");
    strcpy(name, interface);
    return net_tap_make(name, queues, fds, err);
}

int net_tap_name(int fd, char interface[IFNAMSIZ], struct error *err)
{
    struct ifreq request = {0};
    if (ioctl(fd, TUNGETIFF, &request) < 0)
        return error_set_errno(err, errno, "the file descriptor is not a tap device");
    memcpy(interface, request.ifr_name, IFNAMSIZ);
    interface[IFNAMSIZ - 1] = 0;
    return 0;
}

uint16_t net_tap_mtu(const char *interface)
{
    struct ifreq request = {0};
    int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return 0;
    strncpy(request.ifr_name, interface, IFNAMSIZ - 1);
    int r = ioctl(fd, SIOCGIFMTU, &request);
    close(fd);
    return r < 0 || request.ifr_mtu < NET_MTU_LEAST || request.ifr_mtu > UINT16_MAX
               ? 0
               : (uint16_t)request.ifr_mtu;
}

// Checks one descriptor and sets the header format. Fills in the interface's name.
static int set_up_queue(int fd, char *interface, struct error *err)
{
    struct ifreq request = {0};
    if (ioctl(fd, TUNGETIFF, &request) < 0)
        return error_set_errno(err, errno, "the file descriptor is not a tap device");
    memcpy(interface, request.ifr_name, IFNAMSIZ);
    interface[IFNAMSIZ - 1] = 0;
    if (!(request.ifr_flags & IFF_TAP) || !(request.ifr_flags & IFF_NO_PI) ||
        !(request.ifr_flags & IFF_VNET_HDR))
        return error_set(err, EINVAL,
                         "'%s' wasn't opened as a tap with virtio headers (IFF_VNET_HDR)",
                         interface);
    int header_size = NET_HEADER_SIZE, little_endian = 1;
    int flags = fcntl(fd, F_GETFL);
    if (ioctl(fd, TUNSETVNETHDRSZ, &header_size) < 0 ||
        ioctl(fd, TUNSETVNETLE, &little_endian) < 0 || flags < 0 ||
        fcntl(fd, F_SETFL, flags | O_NONBLOCK) < 0)
        return error_set_errno(err, errno, "cannot configure tap '%s'", interface);
    return 0;
}

int net_tap_create(struct net_backend **backend, const int *fds, unsigned queues, uint16_t mtu,
                   struct error *err)
{
    char interface[IFNAMSIZ] = "";
    if (queues == 0 || queues > NET_QUEUE_PAIRS_LIMIT)
        return error_set(err, EINVAL, "a tap must have 1 to %d queues", NET_QUEUE_PAIRS_LIMIT);
    for (unsigned i = 0; i < queues; i++) {
        int r = set_up_queue(fds[i], interface, err);
        if (r < 0)
            return r;
    }
    struct net_tap *tap = calloc(1, sizeof(*tap));
    if (!tap)
        return error_set(err, ENOMEM, "tap '%s': out of memory", interface);
    tap->backend.ops = &tap_ops;
    connection_state_init(&tap->connection);
    tap->backend.connection = &tap->connection;
    byte_writer_init(&tap->injected);
    tap->backend.queue_pairs = queues;
    // The kernel accepts every kind of frame that virtio defines, and segments frames for other
    // ends.
    tap->backend.send_offloads =
        NET_OFFLOAD_CHECKSUM | NET_OFFLOAD_TSO4 | NET_OFFLOAD_TSO6 | NET_OFFLOAD_ECN;
    // Tries which offloads the kernel supports for received frames.
    for (unsigned i = 0, wanted = 0; i < sizeof(offload_flags) / sizeof(offload_flags[0]); i++) {
        wanted = tap->backend.receive_offloads | offload_flags[i].offload;
        if (set_offloads(fds[0], wanted) == 0)
            tap->backend.receive_offloads = wanted;
    }
    set_offloads(fds[0], 0);
    tap->backend.mtu = mtu;
    for (unsigned i = 0; i < queues; i++) {
        tap->fds[i] = fds[i];
        tap->enabled[i] = true;
    }
    *backend = &tap->backend;
    return 0;
}
