#include <linux/virtio_console.h>

#include "devices/virtio/virtio_serial.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "devices/virtio/pci_transport.h"

enum {
    PORT = 1, // port 0 is reserved for a console
    PORTS = 2,
    // Two queues for port 0, two for control messages, two for port 1 (5.3.2).
    QUEUE_CONTROL_RECEIVE = 2,
    QUEUE_CONTROL_TRANSMIT = 3,
    QUEUE_RECEIVE = 4,
    QUEUE_TRANSMIT = 5,
    QUEUES = 6,
    QUEUE_SIZE = 64,
    INPUT_SIZE = 4096,
    NAME_LIMIT = 64,
    // Device configuration (5.3.4).
    CONFIG_PORTS = 4,
    CONFIG_SIZE = 12,
};

#define F_MULTIPORT VIRTIO_FEATURE(VIRTIO_CONSOLE_F_MULTIPORT)

// Control messages that the driver has not got yet, in the order in which they are sent. A driver
// can ask for them again and again, so they are bits and not a list.
enum { DUE_ADD = 1, DUE_NAME = 2, DUE_OPEN = 4, DUE_ALL = 7 };

struct virtio_serial {
    struct virtio_device virtio; // first
    struct virtio_serial_options options;
    atomic_bool open; // a program in the guest has the port open

    // The rest belongs to the I/O thread while the device is started (pci_transport.h).
    uint32_t due;
    int client_fd; // -1 for none
    struct io_watch *watch;
    bool output_waits;    // until the client reads
    uint32_t output_done; // bytes of the next transmit chain that the client has got
    bool refused;         // virtio_serial_send() had no capacity: call changed() when there is some
    uint8_t *sink;        // during virtio_serial_receive(): where its next byte goes
    size_t sink_left;
    uint32_t note;
    uint8_t input[INPUT_SIZE]; // for the guest
    uint32_t input_length;
    struct virtqueue_chain chain;
};

static struct virtio_serial *virtio_serial_from_virtio(struct virtio_device *d)
{
    return (struct virtio_serial *)d; // its first member
}

static struct virtio_serial *virtio_serial_from_device(const struct device *device)
{
    return (struct virtio_serial *)device; // its first member's first member
}

// The client

static void drop_client(struct virtio_serial *s)
{
    if (s->client_fd < 0)
        return;
    io_thread_unwatch(s->watch);
    s->watch = NULL;
    descriptor_close(&s->client_fd);
    s->output_waits = false;
    s->options.changed(s->options.opaque);
}

// Reads what fits into the buffer.
static void read_client(struct virtio_serial *s)
{
    while (s->client_fd >= 0 && s->input_length < INPUT_SIZE) {
        ssize_t n = TEMP_FAILURE_RETRY(recv(s->client_fd, s->input + s->input_length,
                                            INPUT_SIZE - s->input_length, MSG_DONTWAIT));
        if (n < 0 && errno == EAGAIN)
            break;
        if (n <= 0)
            drop_client(s);
        else
            s->input_length += (uint32_t)n;
    }
}

static void watch_client(struct virtio_serial *s)
{
    if (s->watch)
        io_watch_want(s->watch, s->input_length < INPUT_SIZE, s->output_waits);
}

// From the client to the guest

static void virtio_serial_serve_receive(struct virtio_serial *s)
{
    struct virtio_queue *q = &s->virtio.queues[QUEUE_RECEIVE];
    bool again;
    virtqueue_disable_notifications(&q->ring);
    read_client(s);
    for (unsigned n = 0; n < 2 * INPUT_SIZE && s->input_length > 0; n++) {
        if (!virtqueue_next(&q->ring, &s->chain, &again))
            break;
        if (s->chain.in_bytes == 0) {
            virtqueue_rewind(&q->ring, 1);
            virtqueue_break(&q->ring, "zero-length receive buffer");
            break;
        }
        uint32_t piece = (uint32_t)virtqueue_chain_write(&s->chain, 0, s->input, s->input_length);
        s->input_length -= piece;
        memmove(s->input, s->input + piece, s->input_length); // Linux's buffers take everything
        virtqueue_push(&q->ring, &s->chain, piece);
        virtio_queue_count_bytes(q, piece);
        if (s->input_length == 0)
            read_client(s);
    }
    virtqueue_publish(&q->ring);
    watch_client(s);
    if (s->refused && s->input_length == 0) {
        s->refused = false;
        s->options.changed(s->options.opaque);
    }
}

// From the guest to the client

// Sends the rest of the chain to the client, or drops it without one. False if the client must read
// first.
static bool virtio_serial_put_out(struct virtio_serial *s)
{
    uint32_t skip = s->output_done;
    for (unsigned i = 0; i < s->chain.out_count; i++) {
        const struct iovec *part = &s->chain.iov[i];
        while (s->client_fd >= 0 && skip < part->iov_len) {
            ssize_t n =
                TEMP_FAILURE_RETRY(send(s->client_fd, (const uint8_t *)part->iov_base + skip,
                                        part->iov_len - skip, MSG_DONTWAIT | MSG_NOSIGNAL));
            if (n < 0 && errno == EAGAIN)
                return false;
            if (n < 0) {
                drop_client(s);
                break;
            }
            skip += (uint32_t)n;
            s->output_done += (uint32_t)n;
        }
        skip = skip > part->iov_len ? skip - (uint32_t)part->iov_len : 0;
    }
    return true;
}

// The same for virtio_serial_receive().
static bool virtio_serial_keep_output(struct virtio_serial *s)
{
    if (s->sink_left) {
        size_t n = virtqueue_chain_read(&s->chain, s->output_done, s->sink, s->sink_left);
        s->sink += n;
        s->sink_left -= n;
        s->output_done += (uint32_t)n;
    }
    if (s->output_done >= s->chain.out_bytes)
        return true;
    s->options.changed(s->options.opaque);
    return false;
}

static bool virtio_serial_serve_transmit(struct virtio_serial *s)
{
    struct virtio_queue *q = &s->virtio.queues[QUEUE_TRANSMIT];
    bool again = true;
    s->output_waits = false;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        if (!virtqueue_next(&q->ring, &s->chain, &again))
            break;
        if (!(s->options.keeps_output ? virtio_serial_keep_output(s) : virtio_serial_put_out(s))) {
            virtqueue_rewind(&q->ring, 1);
            s->output_waits = true;
            again = false;
            break;
        }
        virtio_queue_count_bytes(q, s->chain.out_bytes);
        s->output_done = 0;
        virtqueue_push(&q->ring, &s->chain, 0);
    }
    virtqueue_publish(&q->ring);
    watch_client(s);
    return again;
}

static void client_fired(void *opaque)
{
    struct virtio_serial *s = opaque;
    bool waited = s->output_waits;
    virtio_serial_serve_receive(s);
    if (waited && virtio_serial_serve_transmit(s))
        virtio_queue_ring(&s->virtio.queues[QUEUE_TRANSMIT]);
}

// Control messages (5.3.6.2)

static void set_open(struct virtio_serial *s, bool open)
{
    if (atomic_exchange(&s->open, open) == open)
        return;
    if (!open)
        drop_client(s);
    s->options.changed(s->options.opaque);
}

static size_t write_message(struct virtio_serial *s, uint32_t which, uint8_t *message)
{
    static const uint16_t events[] = {[DUE_ADD] = VIRTIO_CONSOLE_PORT_ADD,
                                      [DUE_NAME] = VIRTIO_CONSOLE_PORT_NAME,
                                      [DUE_OPEN] = VIRTIO_CONSOLE_PORT_OPEN};
    size_t name = which == DUE_NAME ? strnlen(s->options.port, NAME_LIMIT) : 0;
    bytes_put_u32(message, PORT);
    bytes_put_u16(message + 4, events[which]);
    bytes_put_u16(message + 6, 1);
    memcpy(message + 8, s->options.port, name);
    return 8 + name;
}

static void serve_control_receive(struct virtio_serial *s)
{
    struct virtio_queue *q = &s->virtio.queues[QUEUE_CONTROL_RECEIVE];
    uint8_t message[sizeof(struct virtio_console_control) + NAME_LIMIT];
    bool again;
    virtqueue_disable_notifications(&q->ring);
    while (s->due && virtqueue_next(&q->ring, &s->chain, &again)) {
        uint32_t which = s->due & -s->due; // the lowest bit
        size_t length = write_message(s, which, message);
        if (s->chain.in_bytes < length) {
            virtqueue_rewind(&q->ring, 1);
            virtqueue_break(&q->ring, "control buffer too small");
            break;
        }
        virtqueue_chain_write(&s->chain, 0, message, length);
        virtqueue_push(&q->ring, &s->chain, (uint32_t)length);
        virtio_queue_count_bytes(q, length);
        s->due &= ~which;
    }
    virtqueue_publish(&q->ring);
}

static void handle_message(struct virtio_serial *s, const uint8_t *message)
{
    uint32_t port = bytes_get_u32(message);
    uint16_t event = bytes_get_u16(message + 4), value = bytes_get_u16(message + 6);
    if (event == VIRTIO_CONSOLE_DEVICE_READY && value == 1)
        s->due |= DUE_ADD; // the port of this message has no meaning
    if (port != PORT)
        return;
    // The host's end counts as open also without a client. Otherwise the agent would poll for one.
    if (event == VIRTIO_CONSOLE_PORT_READY && value == 1)
        s->due |= DUE_NAME | DUE_OPEN;
    if (event == VIRTIO_CONSOLE_PORT_OPEN)
        set_open(s, value != 0);
}

static bool serve_control_transmit(struct virtio_serial *s)
{
    struct virtio_queue *q = &s->virtio.queues[QUEUE_CONTROL_TRANSMIT];
    uint8_t message[sizeof(struct virtio_console_control)];
    bool again = true;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        if (!virtqueue_next(&q->ring, &s->chain, &again))
            break;
        if (virtqueue_chain_read(&s->chain, 0, message, sizeof(message)) == sizeof(message))
            handle_message(s, message);
        virtio_queue_count_bytes(q, s->chain.out_bytes);
        virtqueue_push(&q->ring, &s->chain, 0);
    }
    virtqueue_publish(&q->ring);
    serve_control_receive(s);
    return again;
}

static bool serial_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    switch (index) {
    case QUEUE_CONTROL_RECEIVE:
        serve_control_receive(s);
        return false;
    case QUEUE_CONTROL_TRANSMIT:
        return serve_control_transmit(s);
    case QUEUE_RECEIVE:
        virtio_serial_serve_receive(s);
        return false;
    case QUEUE_TRANSMIT:
        return virtio_serial_serve_transmit(s);
    default:
        return false; // port 0 does not exist
    }
}

// Calls of the main thread

struct serial_call {
    struct virtio_serial *serial;
    int fd;
    const uint8_t *bytes;
    uint8_t *sink;
    size_t length;
    int result;
};

static int watch_new_client(struct virtio_serial *s)
{
    return io_thread_watch(s->virtio.io_thread, s->client_fd, client_fired, s, &s->watch);
}

static void virtio_serial_connect_client(void *opaque)
{
    struct serial_call *call = opaque;
    struct virtio_serial *s = call->serial;
    if (!atomic_load(&s->open))
        call->result = -ENOTCONN;
    else if (s->client_fd >= 0)
        call->result = -EBUSY;
    else
        call->result = 0;
    if (call->result < 0)
        return;
    s->client_fd = call->fd;
    // A paused device watches the client when it continues.
    call->result = s->virtio.started ? watch_new_client(s) : 0;
    if (call->result < 0)
        s->client_fd = -1;
}

int virtio_serial_connect(struct device *device, int fd)
{
    struct serial_call call = {.serial = virtio_serial_from_device(device), .fd = fd};
    virtio_device_call(&call.serial->virtio, virtio_serial_connect_client, &call);
    return call.result;
}

static void send_own(void *opaque)
{
    struct serial_call *call = opaque;
    struct virtio_serial *s = call->serial;
    if (s->client_fd >= 0 || call->length > INPUT_SIZE - s->input_length) {
        s->refused = s->client_fd < 0; // the client's end calls changed() anyway
        call->result = -EAGAIN;
        return;
    }
    if (call->length)
        memcpy(s->input + s->input_length, call->bytes, call->length);
    s->input_length += (uint32_t)call->length;
    if (s->virtio.started)
        virtio_serial_serve_receive(s);
}

bool virtio_serial_send(struct device *device, const void *bytes, size_t length)
{
    struct serial_call call = {
        .serial = virtio_serial_from_device(device), .bytes = bytes, .length = length};
    virtio_device_call(&call.serial->virtio, send_own, &call);
    return call.result == 0;
}

static void virtio_serial_receive_own(void *opaque)
{
    struct serial_call *call = opaque;
    struct virtio_serial *s = call->serial;
    s->sink = call->sink;
    s->sink_left = call->length;
    if (s->virtio.started && virtio_serial_serve_transmit(s))
        virtio_queue_ring(&s->virtio.queues[QUEUE_TRANSMIT]);
    call->length -= s->sink_left;
    s->sink = NULL;
    s->sink_left = 0;
}

size_t virtio_serial_receive(struct device *device, void *bytes, size_t size)
{
    struct serial_call call = {
        .serial = virtio_serial_from_device(device), .sink = bytes, .length = size};
    virtio_device_call(&call.serial->virtio, virtio_serial_receive_own, &call);
    return call.length;
}

static void set_note(void *opaque)
{
    struct serial_call *call = opaque;
    call->serial->note = (uint32_t)call->length;
}

void virtio_serial_set_note(struct device *device, uint32_t note)
{
    struct serial_call call = {.serial = virtio_serial_from_device(device), .length = note};
    virtio_device_call(&call.serial->virtio, set_note, &call);
}

static void get_note(void *opaque)
{
    struct serial_call *call = opaque;
    call->length = call->serial->note;
}

uint32_t virtio_serial_note(struct device *device)
{
    struct serial_call call = {.serial = virtio_serial_from_device(device)};
    virtio_device_call(&call.serial->virtio, get_note, &call);
    return (uint32_t)call.length;
}

bool virtio_serial_is_open(const struct device *device)
{
    return atomic_load(&virtio_serial_from_device(device)->open);
}

// Creation and state

// A driver that knows only one port would take port 0 for a console.
static bool serial_features_fit(struct virtio_device *d, uint64_t features)
{
    return (features & F_MULTIPORT) != 0;
}

static int serial_start(struct virtio_device *d)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    return s->client_fd >= 0 ? watch_new_client(s) : 0;
}

static void serial_stop(struct virtio_device *d)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    io_thread_unwatch(s->watch);
    s->watch = NULL;
}

static void virtio_serial_reset(struct virtio_device *d)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    s->due = s->note = s->input_length = 0;
    set_open(s, false);
}

static void serial_reset_queue(struct virtio_device *d, unsigned queue)
{
    if (queue == QUEUE_TRANSMIT)
        virtio_serial_from_virtio(d)->output_done = 0; // the chain that was sent in part is dropped
}

// `open` is atomic, so it is saved from a copy.
struct serial_state {
    uint32_t due, note, output_done, input_length;
    bool open;
    uint8_t input[INPUT_SIZE];
};

static const struct state_field serial_fields[] = {
    STATE_FIELD(STATE_U32, struct serial_state, due),
    STATE_FIELD(STATE_U32, struct serial_state, note),
    STATE_FIELD(STATE_U32, struct serial_state, output_done),
    STATE_FIELD(STATE_U32, struct serial_state, input_length),
    STATE_FIELD(STATE_BOOL, struct serial_state, open),
    STATE_ARRAY(STATE_U8, struct serial_state, input),
    {.name = NULL},
};

static const struct state_section serial_section = {
    .name = "virtio-serial", .version = 1, .fields = serial_fields};

static void virtio_serial_save(struct virtio_device *d, struct byte_writer *writer)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    struct serial_state state = {.due = s->due,
                                 .note = s->note,
                                 .output_done = s->output_done,
                                 .input_length = s->input_length,
                                 .open = atomic_load(&s->open)};
    memcpy(state.input, s->input, s->input_length);
    state_section_save(&serial_section, &state, writer);
}

static int virtio_serial_load(struct virtio_device *d, struct byte_reader *reader,
                              struct error *err)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    struct serial_state state = {0};
    int r = state_section_load(&serial_section, &state, reader, err);
    if (r < 0)
        return r;
    if (state.input_length > INPUT_SIZE || (state.due & ~(uint32_t)DUE_ALL))
        return error_set(err, EBADMSG, "invalid input buffer size");
    s->due = state.due;
    s->note = state.note;
    s->output_done = state.output_done;
    s->input_length = state.input_length;
    memcpy(s->input, state.input, sizeof(s->input));
    atomic_store(&s->open, state.open);
    return 0;
}

static void virtio_serial_destroy(struct virtio_device *d)
{
    struct virtio_serial *s = virtio_serial_from_virtio(d);
    cleanup_close(&s->client_fd);
    free(s);
}

static const struct virtio_device_ops virtio_serial_ops = {
    .kind = "virtio-serial",
    .virtio_id = 3,
    .class_code = 0x078000, // simple communication
    .features_fit = serial_features_fit,
    .start = serial_start,
    .stop = serial_stop,
    .serve = serial_serve,
    .reset = virtio_serial_reset,
    .reset_queue = serial_reset_queue,
    .save = virtio_serial_save,
    .load = virtio_serial_load,
    .destroy = virtio_serial_destroy,
};

int virtio_serial_create(struct device **device, const struct virtio_environment *env,
                         const struct virtio_serial_options *options, struct error *err)
{
    struct virtio_serial *s = calloc(1, sizeof(*s));
    if (!s)
        return error_set(err, ENOMEM, "port '%s': out of memory", env->id);
    s->options = *options;
    s->client_fd = -1;
    bytes_put_u32(s->virtio.config + CONFIG_PORTS, PORTS);
    s->virtio.config_size = CONFIG_SIZE;
    int r = virtio_device_init(&s->virtio, &virtio_serial_ops, env, F_MULTIPORT, QUEUES, QUEUE_SIZE,
                               err);
    if (r < 0) {
        free(s);
        return r;
    }
    *device = &s->virtio.device;
    return 0;
}
