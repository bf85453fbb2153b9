#include <linux/virtio_console.h>

#include "devices/virtio/virtio_console.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "devices/virtio/pci_transport.h"

enum {
    QUEUE_RECEIVE = 0,
    QUEUE_TRANSMIT = 1,
    QUEUES = 2,
    QUEUE_SIZE = 64,
    INPUT_SIZE = 4096,
    OUTPUT_TURN = 256 * 1024, // bytes, before the I/O thread does other work
    // Device configuration (virtio 1.2, 5.3.4).
    CONFIG_COLUMNS = 0,
    CONFIG_ROWS = 2,
    CONFIG_PORTS = 4,
    CONFIG_EMERGENCY = 8,
    CONFIG_SIZE = 12,
};

#define F_SIZE        VIRTIO_FEATURE(VIRTIO_CONSOLE_F_SIZE)
#define F_EMERG_WRITE VIRTIO_FEATURE(VIRTIO_CONSOLE_F_EMERG_WRITE)

struct virtio_console {
    struct virtio_device virtio; // first
    struct virtio_console_options config;

    // Signaled by virtio_console_output_ready() and virtio_console_input(): the I/O thread must
    // serve the queues again.
    int event_fd;
    struct io_watch *watch; // on the I/O thread

    // On the I/O thread. How much of the next transmit chain was sent before the sink was full. The
    // chain itself stays in the ring.
    uint32_t output_done;
    struct virtqueue_chain chain;

    pthread_mutex_t
        input_lock;            // guards the rest; the innermost lock, so nothing is called under it
    uint8_t input[INPUT_SIZE]; // a ring: `input_length` bytes from `input_start` on
    uint32_t input_start, input_length;
    bool input_refused; // input was refused: call input_ready() when there is capacity
};

static struct virtio_console *console_from_virtio(struct virtio_device *d)
{
    return (struct virtio_console *)d; // its first member
}

// Output

// Passes the rest of the chain to the sink, up to *budget bytes. True if all of it was sent.
static bool console_put_out(struct virtio_console *c, size_t *budget)
{
    uint32_t skip = c->output_done;
    for (unsigned i = 0; i < c->chain.out_count; i++) {
        const struct iovec *part = &c->chain.iov[i];
        if (skip >= part->iov_len) {
            skip -= (uint32_t)part->iov_len;
            continue;
        }
        size_t left = part->iov_len - skip;
        size_t offered = left < *budget ? left : *budget;
        size_t taken =
            c->config.output(c->config.opaque, (const uint8_t *)part->iov_base + skip, offered);
        assert(taken <= offered);
        c->output_done += (uint32_t)taken;
        *budget -= taken;
        if (taken < left)
            return false;
        skip = 0;
    }
    return true;
}

static bool console_serve_transmit(struct virtio_console *c)
{
    struct virtio_queue *q = &c->virtio.queues[QUEUE_TRANSMIT];
    bool again = true;
    size_t budget = OUTPUT_TURN;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        if (!virtqueue_next(&q->ring, &c->chain, &again))
            break;
        if (!console_put_out(c, &budget)) {
            // The sink is full, or the turn is over. The guest's data stays in the ring.
            virtqueue_rewind(&q->ring, 1);
            again = budget == 0;
            break;
        }
        virtio_queue_count_bytes(q, c->chain.out_bytes);
        c->output_done = 0;
        virtqueue_push(&q->ring, &c->chain, 0);
    }
    virtqueue_publish(&q->ring);
    return again;
}

// Input

// Copies buffered input into the chain. Returns the number of bytes.
static uint32_t console_fill(struct virtio_console *c)
{
    uint32_t done = 0;
    pthread_mutex_lock(&c->input_lock);
    while (c->input_length > 0 && done < c->chain.in_bytes) {
        uint32_t piece = INPUT_SIZE - c->input_start; // up to the end of the buffer
        if (piece > c->input_length)
            piece = c->input_length;
        piece = (uint32_t)virtqueue_chain_write(&c->chain, done, c->input + c->input_start, piece);
        done += piece;
        c->input_start = (c->input_start + piece) % INPUT_SIZE;
        c->input_length -= piece;
    }
    pthread_mutex_unlock(&c->input_lock);
    return done;
}

static bool has_input(struct virtio_console *c)
{
    pthread_mutex_lock(&c->input_lock);
    bool has = c->input_length > 0;
    pthread_mutex_unlock(&c->input_lock);
    return has;
}

static void console_notify_input_ready(struct virtio_console *c)
{
    pthread_mutex_lock(&c->input_lock);
    bool notify = c->input_refused && c->input_length < INPUT_SIZE;
    if (notify)
        c->input_refused = false;
    pthread_mutex_unlock(&c->input_lock);
    if (notify && c->config.input_ready)
        c->config.input_ready(c->config.opaque);
}

static void console_serve_receive(struct virtio_console *c)
{
    struct virtio_queue *q = &c->virtio.queues[QUEUE_RECEIVE];
    bool again;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < 2 * INPUT_SIZE && has_input(c); n++) {
        if (!virtqueue_next(&q->ring, &c->chain, &again))
            break;
        if (c->chain.in_bytes == 0) {
            virtqueue_rewind(&q->ring, 1);
            virtqueue_break(&q->ring, "zero-length receive buffer");
            break;
        }
        uint32_t written = console_fill(c);
        virtqueue_push(&q->ring, &c->chain, written);
        virtio_queue_count_bytes(q, written);
    }
    virtqueue_publish(&q->ring);
    console_notify_input_ready(c);
}

static bool console_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_console *c = console_from_virtio(d);
    if (index == QUEUE_TRANSMIT)
        return console_serve_transmit(c);
    console_serve_receive(c);
    return false;
}

static void console_on_wake_up(void *opaque)
{
    struct virtio_console *c = opaque;
    eventfd_t count;
    eventfd_read(c->event_fd, &count);
    console_serve_receive(c);
    if (console_serve_transmit(c))
        virtio_queue_ring(&c->virtio.queues[QUEUE_TRANSMIT]);
}

void virtio_console_output_ready(struct device *device)
{
    struct virtio_console *c = (struct virtio_console *)device;
    eventfd_write(c->event_fd, 1);
}

size_t virtio_console_input(struct device *device, const void *bytes, size_t length)
{
    struct virtio_console *c = (struct virtio_console *)device;
    const uint8_t *from = bytes;
    pthread_mutex_lock(&c->input_lock);
    size_t taken = INPUT_SIZE - c->input_length;
    if (taken > length)
        taken = length;
    for (size_t i = 0; i < taken; i++)
        c->input[(c->input_start + c->input_length + i) % INPUT_SIZE] = from[i];
    c->input_length += (uint32_t)taken;
    if (taken < length)
        c->input_refused = true;
    pthread_mutex_unlock(&c->input_lock);
    if (taken > 0)
        eventfd_write(c->event_fd, 1);
    return taken;
}

// Creation and state

static int console_start(struct virtio_device *d)
{
    struct virtio_console *c = console_from_virtio(d);
    return io_thread_watch(d->io_thread, c->event_fd, console_on_wake_up, c, &c->watch);
}

static void console_stop(struct virtio_device *d)
{
    struct virtio_console *c = console_from_virtio(d);
    io_thread_unwatch(c->watch);
    c->watch = NULL;
}

static void console_reset_queue(struct virtio_device *d, unsigned queue)
{
    struct virtio_console *c = console_from_virtio(d);
    // A chain that was sent in part is dropped with the queue. Buffered input comes from the user
    // and stays.
    if (queue == QUEUE_TRANSMIT)
        c->output_done = 0;
}

// Early drivers print without a queue (5.3.4, VIRTIO_CONSOLE_F_EMERG_WRITE). The output is lost if
// the sink does not accept it, because it cannot be buffered.
struct emergency {
    struct virtio_console *console;
    uint8_t byte;
};

static void put_emergency(void *opaque)
{
    struct emergency *e = opaque;
    e->console->config.output(e->console->config.opaque, &e->byte, 1);
}

static void console_config_write(struct virtio_device *d, uint32_t offset, unsigned length,
                                 uint64_t value)
{
    struct emergency e = {.console = console_from_virtio(d), .byte = (uint8_t)value};
    if (offset == CONFIG_EMERGENCY)
        io_thread_call(d->io_thread, put_emergency, &e);
}

static const struct state_field console_fields[] = {
    STATE_FIELD(STATE_U32, struct virtio_console, output_done),
    STATE_FIELD(STATE_U32, struct virtio_console, input_start),
    STATE_FIELD(STATE_U32, struct virtio_console, input_length),
    STATE_ARRAY(STATE_U8, struct virtio_console, input),
    {.name = NULL},
};

static const struct state_section console_section = {
    .name = "virtio-console", .version = 1, .fields = console_fields};

static void console_save(struct virtio_device *d, struct byte_writer *writer)
{
    struct virtio_console *c = console_from_virtio(d);
    pthread_mutex_lock(&c->input_lock);
    state_section_save(&console_section, c, writer);
    pthread_mutex_unlock(&c->input_lock);
}

static int console_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    struct virtio_console *c = console_from_virtio(d);
    pthread_mutex_lock(&c->input_lock);
    int r = state_section_load(&console_section, c, reader, err);
    if (r == 0 && (c->input_start >= INPUT_SIZE || c->input_length > INPUT_SIZE))
        r = error_set(err, EBADMSG, "invalid input buffer size");
    if (r < 0)
        c->output_done = c->input_start = c->input_length = 0;
    pthread_mutex_unlock(&c->input_lock);
    return r;
}

static void console_destroy(struct virtio_device *d)
{
    struct virtio_console *c = console_from_virtio(d);
    close(c->event_fd);
    pthread_mutex_destroy(&c->input_lock);
    free(c);
}

static const struct virtio_device_ops virtio_console_ops = {
    .kind = "virtio-console",
    .virtio_id = 3,
    .class_code = 0x078000, // simple communication
    .config_write = console_config_write,
    .start = console_start,
    .stop = console_stop,
    .serve = console_serve,
    .reset_queue = console_reset_queue,
    .save = console_save,
    .load = console_load,
    .destroy = console_destroy,
};

int virtio_console_create(struct device **device, const struct virtio_environment *env,
                          const struct virtio_console_options *config, struct error *err)
{
    struct virtio_console *c = calloc(1, sizeof(*c));
    if (!c)
        return error_set(err, ENOMEM, "console '%s': out of memory", env->id);
    c->config = *config;
    c->event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (c->event_fd < 0) {
        int code = errno;
        free(c);
        return error_set_errno(err, code, "console '%s': cannot create an eventfd", env->id);
    }
    pthread_mutex_init(&c->input_lock, NULL);
    bytes_put_u16(c->virtio.config + CONFIG_COLUMNS, 80);
    bytes_put_u16(c->virtio.config + CONFIG_ROWS, 25);
    bytes_put_u32(c->virtio.config + CONFIG_PORTS, 1);
    c->virtio.config_size = CONFIG_SIZE;
    int r = virtio_device_init(&c->virtio, &virtio_console_ops, env, F_SIZE | F_EMERG_WRITE, QUEUES,
                               QUEUE_SIZE, err);
    if (r < 0) {
        close(c->event_fd);
        pthread_mutex_destroy(&c->input_lock);
        free(c);
        return r;
    }
    *device = &c->virtio.device;
    return 0;
}
