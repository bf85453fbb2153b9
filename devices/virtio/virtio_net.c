#include "devices/virtio/virtio_net.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_net_parts.h"

enum {
    // Device configuration (5.1.4).
    CONFIG_MAC = offsetof(struct virtio_net_config, mac),
    CONFIG_STATUS = offsetof(struct virtio_net_config, status),
    CONFIG_MAX_PAIRS = offsetof(struct virtio_net_config, max_virtqueue_pairs),
    CONFIG_MTU = offsetof(struct virtio_net_config, mtu),
    CONFIG_SIZE = CONFIG_MTU + 2, // the rest is for features that the device hasn't

    MULTICAST = 1, // a bit of a MAC address's first byte
};

static const struct {
    unsigned offload;
    uint64_t guest, host; // features for frames to the guest, and for frames from it
} offload_features[] = {
    {NET_OFFLOAD_CHECKSUM, NET_F_GUEST_CSUM, NET_F_CSUM},
    {NET_OFFLOAD_TSO4, NET_F_GUEST_TSO4, NET_F_HOST_TSO4},
    {NET_OFFLOAD_TSO6, NET_F_GUEST_TSO6, NET_F_HOST_TSO6},
    {NET_OFFLOAD_ECN, NET_F_GUEST_ECN, NET_F_HOST_ECN},
};
enum { OFFLOADS = sizeof(offload_features) / sizeof(offload_features[0]) };

static struct virtio_net *virtio_net_from_virtio(struct virtio_device *d)
{
    return (struct virtio_net *)d; // its first member
}

// Sending

// Whether the driver may send frames with this header. Only negotiated features are allowed.
static bool header_is_allowed(const struct virtio_net *net, const uint8_t *header)
{
    const struct virtio_device *d = &net->virtio;
    uint8_t type = header[HEADER_GSO_TYPE];
    if ((header[HEADER_FLAGS] & VIRTIO_NET_HDR_F_NEEDS_CSUM) && !virtio_device_has(d, NET_F_CSUM))
        return false;
    if ((type & VIRTIO_NET_HDR_GSO_ECN) && !virtio_device_has(d, NET_F_HOST_ECN))
        return false;
    switch (type & ~VIRTIO_NET_HDR_GSO_ECN) {
    case VIRTIO_NET_HDR_GSO_NONE:
        return true;
    case VIRTIO_NET_HDR_GSO_TCPV4:
        return virtio_device_has(d, NET_F_HOST_TSO4);
    case VIRTIO_NET_HDR_GSO_TCPV6:
        return virtio_device_has(d, NET_F_HOST_TSO6);
    default:
        return false;
    }
}

// Sends the frame in net->chain. False if it was dropped.
static bool send_frame(struct virtio_net *net, unsigned pair)
{
    const struct virtqueue_chain *chain = &net->chain;
    uint8_t header[NET_HEADER_SIZE];
    struct iovec iov[VIRTQUEUE_CHAIN_LIMIT + 1];
    if (chain->out_bytes < NET_HEADER_SIZE + ETH_HLEN ||
        chain->out_bytes > NET_HEADER_SIZE + NET_FRAME_LIMIT || !net->link_up)
        return false;
    virtqueue_chain_read(chain, 0, header, sizeof(header));
    if (!header_is_allowed(net, header))
        return false;
    header[HEADER_FLAGS] &= VIRTIO_NET_HDR_F_NEEDS_CSUM;
    bytes_put_u16(header + HEADER_NUM_BUFFERS, 0);
    iov[0] = (struct iovec){.iov_base = header, .iov_len = sizeof(header)};
    unsigned count = 1 + virtqueue_chain_slice(chain, false, NET_HEADER_SIZE,
                                               chain->out_bytes - NET_HEADER_SIZE, iov + 1);
    return net->backend->ops->send(net->backend, pair, iov, count) >= 0;
}

static void ring_direction(struct virtio_net *net, unsigned direction)
{
    for (unsigned i = 0; i < net->backend->queue_pairs; i++) {
        struct virtio_queue *q = &net->virtio.queues[2 * i + direction];
        if (q->watch)
            virtio_queue_ring(q);
    }
}

static void receive_on(void *opaque)
{
    ring_direction(opaque, 0);
}

static void send_on(void *opaque)
{
    ring_direction(opaque, 1);
}

static bool virtio_net_serve_transmit(struct virtio_net *net, unsigned pair)
{
    struct virtio_queue *q = &net->virtio.queues[2 * pair + 1];
    bool again = true;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        if (!machine_may_act(net->virtio.machine)) {
            again =
                false; // another host may already use this address; the frames stay in the queue
            break;
        }
        if (!rate_limiter_allows(&net->send_limiter)) {
            again = false; // the limiter serves every sending queue later; no notification is
                           // needed until then
            break;
        }
        if (!virtqueue_next(&q->ring, &net->chain, &again))
            break;
        rate_limiter_charge(&net->send_limiter, 1, net->chain.out_bytes);
        if (send_frame(net, pair))
            virtio_queue_count_bytes(q, net->chain.out_bytes - NET_HEADER_SIZE);
        else
            atomic_fetch_add_explicit(&net->send_drops, 1, memory_order_relaxed);
        virtqueue_push(&q->ring, &net->chain, 0);
    }
    virtqueue_publish(&q->ring);
    io_thread_expect_request(net->virtio.io_thread);
    return again;
}

// Control queue

static unsigned control_index(const struct virtio_device *d)
{
    // It comes after all pairs, or after the first pair for a driver without MQ (5.1.2).
    return virtio_device_has(d, NET_F_MQ) ? d->queue_count - 1 : 2;
}

// Enables the first `pairs` pairs and disables the others.
static int activate_pairs(struct virtio_net *net, unsigned pairs)
{
    struct net_backend *b = net->backend;
    int r = 0;
    for (unsigned i = 0; i < b->queue_pairs && r == 0; i++) {
        bool on = i < pairs;
        if (!on)
            net_receiver_stop(&net->receivers[i]);
        if (b->ops->enable_queue)
            r = b->ops->enable_queue(b, i, on);
        if (on && r == 0)
            r = net_receiver_start(&net->receivers[i]);
    }
    return r;
}

static bool set_pairs(struct virtio_net *net, const uint8_t *data, size_t length)
{
    uint16_t pairs = length == 2 ? bytes_get_u16(data) : 0;
    if (!virtio_device_has(&net->virtio, NET_F_MQ) || pairs == 0 ||
        pairs > net->backend->queue_pairs)
        return false;
    if (activate_pairs(net, pairs) < 0) {
        activate_pairs(net, net->active_pairs);
        return false;
    }
    net->active_pairs = pairs;
    for (unsigned i = 0; i < pairs; i++)
        virtio_queue_ring(&net->virtio.queues[2 * i]); // it may contain buffers already
    return true;
}

static bool set_mac(struct virtio_net *net, const uint8_t *data, size_t length)
{
    if (!virtio_device_has(&net->virtio, NET_F_CTRL_MAC_ADDR) || length != 6 ||
        (data[0] & MULTICAST))
        return false;
    virtio_device_config_change(&net->virtio, CONFIG_MAC, data, 6);
    return true;
}

// Sets and clears bits of the status in the device configuration.
static void change_status(struct virtio_net *net, uint16_t set, uint16_t clear)
{
    uint8_t bytes[2];
    virtio_device_config_copy(&net->virtio, CONFIG_STATUS, bytes, sizeof(bytes));
    uint16_t old = bytes_get_u16(bytes), now = (uint16_t)((old & ~clear) | set);
    bytes_put_u16(bytes, now);
    if (now != old)
        virtio_device_config_change(&net->virtio, CONFIG_STATUS, bytes, sizeof(bytes));
}

static bool acknowledge_announce(struct virtio_net *net, const uint8_t *data, size_t length)
{
    if (!virtio_device_has(&net->virtio, NET_F_GUEST_ANNOUNCE))
        return false;
    change_status(net, 0, VIRTIO_NET_S_ANNOUNCE);
    return true;
}

static const struct {
    uint8_t class, command;
    bool (*run)(struct virtio_net *net, const uint8_t *data, size_t length);
} commands[] = {
    {VIRTIO_NET_CTRL_MAC, VIRTIO_NET_CTRL_MAC_ADDR_SET, set_mac},
    {VIRTIO_NET_CTRL_ANNOUNCE, VIRTIO_NET_CTRL_ANNOUNCE_ACK, acknowledge_announce},
    {VIRTIO_NET_CTRL_MQ, VIRTIO_NET_CTRL_MQ_VQ_PAIRS_SET, set_pairs},
};

// Runs the command in net->chain: two bytes for class and command, and up to 6 bytes of data.
static bool virtio_net_run_command(struct virtio_net *net)
{
    uint8_t bytes[8];
    size_t length = virtqueue_chain_read(&net->chain, 0, bytes, sizeof(bytes));
    if (length < 2 || net->chain.out_bytes > sizeof(bytes))
        return false;
    for (unsigned i = 0; i < sizeof(commands) / sizeof(commands[0]); i++)
        if (commands[i].class == bytes[0] && commands[i].command == bytes[1])
            return commands[i].run(net, bytes + 2, length - 2);
    return false;
}

static bool serve_control(struct virtio_net *net, struct virtio_queue *q)
{
    bool again = true;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        if (!virtqueue_next(&q->ring, &net->chain, &again))
            break;
        if (net->chain.in_bytes == 0) {
            virtqueue_rewind(&q->ring, 1);
            virtqueue_break(&q->ring, "control command has no response buffer");
            continue;
        }
        // The command may change pairs, whose receivers also use net->chain.
        uint16_t head = net->chain.head;
        uint8_t *answer = net->chain.iov[net->chain.out_count].iov_base;
        uint64_t answer_gpa = net->chain.gpa[net->chain.out_count];
        *answer = virtio_net_run_command(net) ? VIRTIO_NET_OK : VIRTIO_NET_ERR;
        guest_memory_written(net->virtio.machine->memory, answer_gpa, 1);
        virtqueue_push_head(&q->ring, head, 1);
    }
    virtqueue_publish(&q->ring);
    return again;
}

static bool net_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    if (index == control_index(d))
        return virtio_device_has(d, NET_F_CTRL_VQ) && serve_control(net, &d->queues[index]);
    unsigned pair = index / 2;
    if (pair >= net->backend->queue_pairs)
        return false;
    // A driver stops using a pair before it disables it. Frames that it still sends are
    // transmitted.
    return index % 2 ? virtio_net_serve_transmit(net, pair)
                     : net_receiver_serve(&net->receivers[pair]);
}

// Creation and state

static bool net_features_fit(struct virtio_device *d, uint64_t f)
{
    // 5.1.3.1.
    static const struct {
        uint64_t feature, needs;
    } rules[] = {
        {NET_F_GUEST_TSO4, NET_F_GUEST_CSUM},
        {NET_F_GUEST_TSO6, NET_F_GUEST_CSUM},
        {NET_F_GUEST_ECN, NET_F_GUEST_TSO4 | NET_F_GUEST_TSO6},
        {NET_F_HOST_TSO4, NET_F_CSUM},
        {NET_F_HOST_TSO6, NET_F_CSUM},
        {NET_F_HOST_ECN, NET_F_HOST_TSO4 | NET_F_HOST_TSO6},
        {NET_F_GUEST_ANNOUNCE, NET_F_CTRL_VQ},
        {NET_F_MQ, NET_F_CTRL_VQ},
        {NET_F_CTRL_MAC_ADDR, NET_F_CTRL_VQ},
    };
    for (unsigned i = 0; i < sizeof(rules) / sizeof(rules[0]); i++)
        if ((f & rules[i].feature) && !(f & rules[i].needs))
            return false;
    return true;
}

static int net_start(struct virtio_device *d)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    unsigned offloads = 0;
    for (unsigned i = 0; i < OFFLOADS; i++)
        if (virtio_device_has(d, offload_features[i].guest))
            offloads |= offload_features[i].offload;
    int r = net->backend->ops->set_receive_offloads(net->backend, offloads);
    return r < 0 ? r : activate_pairs(net, net->active_pairs);
}

static void net_stop(struct virtio_device *d)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    rate_limiter_stop(&net->receive_limiter);
    rate_limiter_stop(&net->send_limiter);
    for (unsigned i = 0; i < net->backend->queue_pairs; i++)
        net_receiver_stop(&net->receivers[i]);
}

static void net_reset(struct virtio_device *d)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    net->active_pairs = 1; // until the driver requests more (5.1.6.5.5)
    virtio_device_config_change(d, CONFIG_MAC, net->mac, sizeof(net->mac));
    change_status(net, 0, VIRTIO_NET_S_ANNOUNCE);
}

struct net_state {
    uint8_t mac[6];
    uint16_t status, active_pairs;
    struct net_addressing addressing;
    bool is_renewing;
};

static const struct state_field net_fields[] = {
    STATE_ARRAY(STATE_U8, struct net_state, mac),
    STATE_FIELD(STATE_U16, struct net_state, status),
    STATE_FIELD(STATE_U16, struct net_state, active_pairs),
    STATE_OPTIONAL(STATE_U8, struct net_state, addressing.kind),
    STATE_OPTIONAL(STATE_U8, struct net_state, addressing.prefix),
    STATE_OPTIONAL(STATE_BOOL, struct net_state, addressing.has_route),
    STATE_OPTIONAL(STATE_U32, struct net_state, addressing.gateway),
    STATE_OPTIONAL(STATE_U32, struct net_state, addressing.address),
    STATE_OPTIONAL(STATE_BOOL, struct net_state, is_renewing),
    {.name = NULL},
};

static const struct state_section net_section = {
    .name = "virtio-net", .version = 1, .fields = net_fields};

static void net_save(struct virtio_device *d, struct byte_writer *writer)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    struct net_state state = {.active_pairs = net->active_pairs,
                              .addressing = net->addressing,
                              .is_renewing = net->is_renewing};
    memcpy(state.mac, d->config + CONFIG_MAC, sizeof(state.mac));
    state.status = bytes_get_u16(d->config + CONFIG_STATUS);
    if (net->is_renewing)
        state.status |= VIRTIO_NET_S_LINK_UP;
    state_section_save(&net_section, &state, writer);
}

static int net_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    struct net_state state = {0};
    int r = state_section_load(&net_section, &state, reader, err);
    if (r < 0)
        return r;
    // Without MQ, the first queue of the second pair is the control queue.
    unsigned pairs = virtio_device_has(d, NET_F_MQ) ? net->backend->queue_pairs : 1;
    if (state.active_pairs == 0 || state.active_pairs > pairs ||
        (state.status & ~(VIRTIO_NET_S_LINK_UP | VIRTIO_NET_S_ANNOUNCE)) ||
        (state.mac[0] & MULTICAST))
        return error_set(err, EBADMSG, "invalid number of queue pairs, status or MAC address");
    net->active_pairs = state.active_pairs;
    net->link_up = state.status & VIRTIO_NET_S_LINK_UP;
    net->needs_renewal =
        state.is_renewing || net_addressing_has_changed(&state.addressing, &net->addressing);
    memcpy(d->config + CONFIG_MAC, state.mac, sizeof(state.mac));
    bytes_put_u16(d->config + CONFIG_STATUS, state.status);
    return 0;
}

static void net_destroy(struct virtio_device *d)
{
    struct virtio_net *net = virtio_net_from_virtio(d);
    net->backend->ops->destroy(net->backend);
    rate_limiter_destroy(&net->receive_limiter);
    rate_limiter_destroy(&net->send_limiter);
    free(net->receivers);
    free(net);
}

static const struct virtio_device_ops virtio_net_ops = {
    .kind = "virtio-net",
    .virtio_id = 1,
    .class_code = 0x020000, // Ethernet
    .features_fit = net_features_fit,
    .start = net_start,
    .stop = net_stop,
    .serve = net_serve,
    .reset = net_reset,
    .save = net_save,
    .load = net_load,
    .destroy = net_destroy,
};

static uint64_t virtio_net_fill_config(struct virtio_net *net, const uint8_t mac[6])
{
    const struct net_backend *b = net->backend;
    uint8_t *config = net->virtio.config;
    uint64_t features = NET_F_MAC | NET_F_MRG_RXBUF | NET_F_STATUS | NET_F_CTRL_VQ |
                        NET_F_GUEST_ANNOUNCE | NET_F_CTRL_MAC_ADDR;
    memcpy(config + CONFIG_MAC, mac, 6);
    bytes_put_u16(config + CONFIG_STATUS, net->link_up ? VIRTIO_NET_S_LINK_UP : 0);
    bytes_put_u16(config + CONFIG_MAX_PAIRS, (uint16_t)b->queue_pairs);
    if (b->queue_pairs > 1)
        features |= NET_F_MQ;
    if (b->mtu) {
        bytes_put_u16(config + CONFIG_MTU, b->mtu);
        features |= NET_F_MTU;
    }
    for (unsigned i = 0; i < OFFLOADS; i++) {
        if (b->receive_offloads & offload_features[i].offload)
            features |= offload_features[i].guest;
        if (b->send_offloads & offload_features[i].offload)
            features |= offload_features[i].host;
    }
    net->virtio.config_size = CONFIG_SIZE;
    return features;
}

int virtio_net_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_net_options *config, struct error *err)
{
    unsigned pairs = config->backend->queue_pairs;
    if (config->mac[0] & MULTICAST)
        return error_set(err, EINVAL, "NIC '%s': the MAC address must not be multicast", env->id);
    if (pairs == 0 || pairs > NET_QUEUE_PAIRS_LIMIT)
        return error_set(err, EINVAL, "NIC '%s' must have 1 to %d queue pairs", env->id,
                         NET_QUEUE_PAIRS_LIMIT);
    struct virtio_net *net = calloc(1, sizeof(*net));
    struct net_receiver *receivers = net ? calloc(pairs, sizeof(*receivers)) : NULL;
    if (!receivers) {
        free(net);
        return error_set(err, ENOMEM, "NIC '%s': out of memory", env->id);
    }
    net->receivers = receivers;
    net->backend = config->backend;
    rate_limiter_init(&net->receive_limiter, env->io_thread, receive_on, net);
    rate_limiter_init(&net->send_limiter, env->io_thread, send_on, net);
    int r = rate_limiter_set(&net->receive_limiter, &config->limits);
    if (r == 0)
        r = rate_limiter_set(&net->send_limiter, &config->limits);
    if (r < 0) {
        error_set_errno(err, -r, "NIC '%s': cannot set up rate limits", env->id);
        goto fail;
    }
    net->active_pairs = 1;
    net->link_up = !config->link_down;
    net->addressing = config->addressing;
    memcpy(net->mac, config->mac, sizeof(net->mac));
    for (unsigned i = 0; i < pairs; i++) {
        receivers[i].net = net;
        receivers[i].pair = i;
    }
    uint64_t features = virtio_net_fill_config(net, config->mac);
    r = virtio_device_init(&net->virtio, &virtio_net_ops, env, features, 2 * pairs + 1,
                           NET_QUEUE_SIZE, err);
    if (r < 0)
        goto fail;
    *device = &net->virtio.device;
    return 0;

fail:
    rate_limiter_destroy(&net->receive_limiter);
    rate_limiter_destroy(&net->send_limiter);
    free(receivers);
    free(net);
    return r;
}

// Commands from the machine

static struct virtio_net *virtio_net_from_device(const struct device *device)
{
    struct virtio_net *net = (struct virtio_net *)device; // the first member of the first member
    assert(net->virtio.ops == &virtio_net_ops);
    return net;
}

struct link_call {
    struct virtio_net *net;
    bool up, is_renewing;
};

static void set_link(void *opaque)
{
    struct link_call *call = opaque;
    call->net->link_up = call->up;
    call->net->is_renewing = call->is_renewing;
    change_status(call->net, call->up ? VIRTIO_NET_S_LINK_UP : 0,
                  call->up ? 0 : VIRTIO_NET_S_LINK_UP);
}

void virtio_net_set_link(struct device *device, bool up)
{
    struct link_call call = {.net = virtio_net_from_device(device), .up = up};
    virtio_device_call(&call.net->virtio, set_link, &call);
}

bool virtio_net_begin_renewal(struct device *device)
{
    struct link_call call = {.net = virtio_net_from_device(device), .is_renewing = true};
    if (!call.net->needs_renewal || !virtio_net_link_is_up(device))
        return false;
    call.net->needs_renewal = false;
    virtio_device_call(&call.net->virtio, set_link, &call);
    return true;
}

void virtio_net_end_renewal(struct device *device)
{
    if (virtio_net_from_device(device)->is_renewing) // changes only while this thread waits
        virtio_net_set_link(device, true);
}

bool virtio_net_link_is_up(struct device *device)
{
    uint8_t status[2];
    virtio_device_config_copy(&virtio_net_from_device(device)->virtio, CONFIG_STATUS, status,
                              sizeof(status));
    return bytes_get_u16(status) & VIRTIO_NET_S_LINK_UP;
}

bool virtio_net_needs_tap(struct device *device)
{
    struct virtio_device *d = &virtio_net_from_device(device)->virtio;
    bool needs = virtio_device_has(d, NET_F_MTU);
    for (unsigned i = 0; i < OFFLOADS; i++)
        needs |= virtio_device_has(d, offload_features[i].guest) ||
                 virtio_device_has(d, offload_features[i].host);
    return needs;
}

static void net_announce(void *opaque)
{
    change_status(opaque, VIRTIO_NET_S_ANNOUNCE, 0);
}

struct connection_state *virtio_net_connection(struct device *device)
{
    struct net_backend *backend = virtio_net_from_device(device)->backend;
    if (backend->ops->probe) // a guest without a driver, or a paused one, causes no transfers
        backend->ops->probe(backend);
    return backend->connection;
}

bool virtio_net_announce(struct device *device)
{
    struct virtio_net *net = virtio_net_from_device(device);
    if (!virtio_device_has(&net->virtio, NET_F_GUEST_ANNOUNCE))
        return false;
    virtio_device_call(&net->virtio, net_announce, net);
    return true;
}

enum { ARP_FRAME_SIZE = 60, ARP_REQUEST = 1, RARP_REQUEST = 3 };

static void put_big_u16(uint8_t *p, unsigned v)
{
    p[0] = (uint8_t)(v >> 8);
    p[1] = (uint8_t)v;
}

// Broadcasts a request of ARP or reverse ARP from the NIC. If it gets lost, others follow.
static void net_send_arp(struct virtio_net *net, unsigned type, uint32_t sender, uint32_t target)
{
    const uint8_t *mac = net->virtio.config + CONFIG_MAC;
    uint8_t header[NET_HEADER_SIZE] = {0}, frame[ARP_FRAME_SIZE] = {0};
    memset(frame, 0xff, 6);
    memcpy(frame + 6, mac, 6);
    put_big_u16(frame + 12, type);
    put_big_u16(frame + 14, 1); // Ethernet
    put_big_u16(frame + 16, ETH_P_IP);
    frame[18] = 6;
    frame[19] = 4;
    put_big_u16(frame + 20, type == ETH_P_RARP ? RARP_REQUEST : ARP_REQUEST);
    memcpy(frame + 22, mac, 6);
    bytes_put_u32(frame + 28, __builtin_bswap32(sender));
    if (type == ETH_P_RARP)
        memcpy(frame + 32, mac, 6);
    bytes_put_u32(frame + 38, __builtin_bswap32(target));
    struct iovec iov[2] = {{header, sizeof(header)}, {frame, sizeof(frame)}};
    net->backend->ops->send(net->backend, 0, iov, 2);
}

static void net_announce_for_guest(void *opaque)
{
    struct virtio_net *net = opaque;
    if (!net->link_up)
        return;
    // Switches learn the NIC's address from a reverse ARP request (RFC 903), as with other
    // hypervisors. It contains no IP address, which only the guest may know.
    net_send_arp(net, ETH_P_RARP, 0, 0);
    // This host's bridge may have another MAC address than the guest remembers. The gateway's
    // answer corrects the guest's ARP cache. A `user` network has the same address on all hosts.
    const bool is_tap = net->backend->ops->inject != NULL;
    if (net_addressing_has_subnet(&net->addressing) && is_tap)
        net_send_arp(net, ETH_P_ARP, net->addressing.address, net->addressing.gateway);
}

void virtio_net_announce_for_guest(struct device *device)
{
    struct virtio_net *net = virtio_net_from_device(device);
    virtio_device_call(&net->virtio, net_announce_for_guest, net);
}

struct net_backend *virtio_net_backend(struct device *device)
{
    return virtio_net_from_device(device)->backend;
}

void virtio_net_drops(const struct device *device, struct virtio_net_drops *drops)
{
    const struct virtio_net *net = virtio_net_from_device(device);
    drops->received = atomic_load_explicit(&net->receive_drops, memory_order_relaxed);
    drops->sent = atomic_load_explicit(&net->send_drops, memory_order_relaxed);
}

struct limits_call {
    struct virtio_net *net;
    const struct rate_limits *limits;
    int result;
};

static void set_limits(void *opaque)
{
    struct limits_call *call = opaque;
    call->result = rate_limiter_set(&call->net->receive_limiter, call->limits);
    if (call->result == 0)
        call->result = rate_limiter_set(&call->net->send_limiter, call->limits);
}

int virtio_net_set_limits(struct device *device, const struct rate_limits *limits)
{
    struct limits_call call = {.net = virtio_net_from_device(device), .limits = limits};
    virtio_device_call(&call.net->virtio, set_limits, &call);
    return call.result;
}

uint64_t virtio_net_throttled(const struct device *device)
{
    const struct virtio_net *net = virtio_net_from_device(device);
    return rate_limiter_throttled(&net->receive_limiter) +
           rate_limiter_throttled(&net->send_limiter);
}
