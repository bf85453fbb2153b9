#include "devices/virtio/virtio_input.h"

#include <assert.h>
#include <errno.h>
#include <linux/virtio_input.h>
#include <stdlib.h>

#include "devices/virtio/pci_transport.h"

enum {
    QUEUE_EVENTS,
    QUEUE_STATUS, // the keyboard's lights, which are not shown
    QUEUES,
    QUEUE_SIZE = 64,

    CONFIG_SELECT = offsetof(struct virtio_input_config, select),
    CONFIG_SUBSELECT = offsetof(struct virtio_input_config, subsel),
    CONFIG_SIZE = offsetof(struct virtio_input_config, size),
    CONFIG_DATA = offsetof(struct virtio_input_config, u),
};

struct virtio_input {
    struct virtio_device virtio; // first
    enum virtio_input_kind kind;
    uint8_t select, subselect; // what the configuration shows; guarded by virtio.lock
    // On the I/O thread.
    uint16_t buffers_before; // that were waiting before the last events
    struct key_set held;     // of a tablet: buttons, counted from BTN_LEFT
    struct virtqueue_chain chain;
};

struct input_call {
    struct virtio_input *input;
    struct virtio_input_event events[2 * VIRTIO_INPUT_KEYS_LIMIT];
    unsigned count;
    const struct key_set *keep; // when keys are released
    int result;
};

static struct virtio_input *input_from(void *device)
{
    return device; // its first member
}

// ---- the configuration ----

// Sets a bit, and returns the size of a bitmap that ends with it.
static uint8_t input_set_bit(uint8_t *bitmap, unsigned bit)
{
    bitmap[bit / 8] |= (uint8_t)(1 << bit % 8);
    return (uint8_t)(bit / 8 + 1);
}

// Lists the codes that events of a type can have.
static uint8_t input_describe_codes(enum virtio_input_kind kind, unsigned type, uint8_t *bitmap)
{
    static const struct {
        uint16_t type, code;
    } tablet[] = {{EV_KEY, BTN_LEFT},  {EV_KEY, BTN_RIGHT}, {EV_KEY, BTN_MIDDLE},
                  {EV_REL, REL_WHEEL}, {EV_ABS, ABS_X},     {EV_ABS, ABS_Y}};
    uint8_t size = 0;
    if (kind == VIRTIO_INPUT_TABLET) {
        for (size_t i = 0; i < sizeof(tablet) / sizeof(tablet[0]); i++)
            if (tablet[i].type == type)
                size = input_set_bit(bitmap, tablet[i].code);
    } else if (type == EV_KEY) {
        // Without EV_REP: viewers repeat keys, and a slow guest must not invent further ones.
        for (unsigned key = 0; key < KEYS_LIMIT; key++)
            if (keys_to_scancode(key))
                size = input_set_bit(bitmap, key);
    }
    return size;
}

static uint8_t input_describe(const struct virtio_input *input, uint8_t *data)
{
    bool is_tablet = input->kind == VIRTIO_INPUT_TABLET;
    if (input->select == VIRTIO_INPUT_CFG_ID_NAME && input->subselect == 0)
        return (uint8_t)sprintf((char *)data, "ferry %s", is_tablet ? "tablet" : "keyboard");
    if (input->select == VIRTIO_INPUT_CFG_EV_BITS)
        return input_describe_codes(input->kind, input->subselect, data);
    if (input->select != VIRTIO_INPUT_CFG_ABS_INFO || !is_tablet || input->subselect > ABS_Y)
        return 0;
    bytes_put_u32(data + offsetof(struct virtio_input_absinfo, max), TABLET_RANGE);
    return sizeof(struct virtio_input_absinfo);
}

// The driver has asked for it, so it gets no interrupt.
static void input_update_config(struct virtio_input *input)
{
    uint8_t config[VIRTIO_CONFIG_LIMIT] = {
        [CONFIG_SELECT] = input->select, [CONFIG_SUBSELECT] = input->subselect};
    config[CONFIG_SIZE] = input_describe(input, config + CONFIG_DATA);
    pthread_mutex_lock(&input->virtio.config_lock);
    memcpy(input->virtio.config, config, sizeof(config));
    pthread_mutex_unlock(&input->virtio.config_lock);
}

static void input_config_write(struct virtio_device *d, uint32_t offset, unsigned length,
                               uint64_t value)
{
    struct virtio_input *input = input_from(d);
    if (offset == CONFIG_SELECT)
        input->select = (uint8_t)value;
    if (offset <= CONFIG_SUBSELECT && offset + length > CONFIG_SUBSELECT)
        input->subselect = (uint8_t)(value >> 8 * (CONFIG_SUBSELECT - offset));
    input_update_config(input);
}

// ---- events ----

// Returns 0 if the driver has given the device so many buffers.
static int input_check_buffers(const struct virtio_input *input, unsigned count)
{
    const struct virtqueue *ring = &input->virtio.queues[QUEUE_EVENTS].ring;
    if (!input->virtio.started || !ring->enabled || ring->broken)
        return -ENODEV;
    return virtqueue_waiting(ring) < count ? -EAGAIN : 0;
}

static uint16_t input_first_key(const struct virtio_input *input)
{
    return input->kind == VIRTIO_INPUT_TABLET ? BTN_LEFT : 0;
}

static void input_deliver(void *opaque)
{
    struct input_call *call = opaque;
    struct virtio_input *input = call->input;
    struct virtio_queue *q = &input->virtio.queues[QUEUE_EVENTS];
    call->result = input_check_buffers(input, call->count);
    if (call->result)
        return;
    input->buffers_before = virtqueue_waiting(&q->ring);
    for (unsigned i = 0; i < call->count && virtqueue_pop(&q->ring, &input->chain) > 0; i++) {
        const struct virtio_input_event *event = &call->events[i];
        size_t n = virtqueue_chain_write(&input->chain, 0, event, sizeof(*event));
        if (event->type == EV_KEY)
            key_set_update(&input->held,
                           &(struct key_event){event->code - input_first_key(input), event->value});
        virtqueue_push(&q->ring, &input->chain, (uint32_t)n);
        virtio_queue_count_bytes(q, n);
    }
    virtqueue_publish(&q->ring);
}

static void input_add(struct input_call *call, uint16_t type, uint16_t code, int32_t value)
{
    call->events[call->count++] = (struct virtio_input_event){type, code, (uint32_t)value};
}

int virtio_input_send_keys(struct device *device, const struct key_event *events, unsigned count)
{
    struct input_call call = {.input = input_from(device)};
    assert(count <= VIRTIO_INPUT_KEYS_LIMIT);
    for (unsigned i = 0; i < count; i++) {
        input_add(&call, EV_KEY, events[i].key, (int32_t)events[i].action);
        input_add(&call, EV_SYN, SYN_REPORT, 0);
    }
    virtio_device_call(&call.input->virtio, input_deliver, &call);
    return call.result;
}

// Reports all buttons each time. Drivers ignore those that haven't changed.
int virtio_input_send_pointer(struct device *device, uint16_t x, uint16_t y, unsigned buttons)
{
    struct input_call call = {.input = input_from(device)};
    input_add(&call, EV_ABS, ABS_X, x);
    input_add(&call, EV_ABS, ABS_Y, y);
    input_add(&call, EV_KEY, BTN_LEFT, !!(buttons & TABLET_LEFT));
    input_add(&call, EV_KEY, BTN_MIDDLE, !!(buttons & TABLET_MIDDLE));
    input_add(&call, EV_KEY, BTN_RIGHT, !!(buttons & TABLET_RIGHT));
    if (buttons & (TABLET_WHEEL_UP | TABLET_WHEEL_DOWN))
        input_add(&call, EV_REL, REL_WHEEL, buttons & TABLET_WHEEL_UP ? 1 : -1);
    input_add(&call, EV_SYN, SYN_REPORT, 0);
    virtio_device_call(&call.input->virtio, input_deliver, &call);
    return call.result;
}

static void input_release(void *opaque)
{
    struct input_call *call = opaque;
    for (unsigned key = 0; key < KEYS_LIMIT && !call->result; key++) {
        if (!call->input->held.has[key] || call->keep->has[key])
            continue;
        call->count = 0;
        input_add(call, EV_KEY, (uint16_t)(input_first_key(call->input) + key), KEY_RELEASED);
        input_add(call, EV_SYN, SYN_REPORT, 0);
        input_deliver(call);
    }
}

int virtio_input_release(struct device *device, const struct key_set *keep)
{
    static const struct key_set none;
    struct input_call call = {.input = input_from(device), .keep = keep ? keep : &none};
    virtio_device_call(&call.input->virtio, input_release, &call);
    return call.result;
}

static void input_check_taken(void *opaque)
{
    struct input_call *call = opaque;
    call->result = input_check_buffers(call->input, call->input->buffers_before);
}

int virtio_input_check_taken(struct device *device)
{
    struct input_call call = {.input = input_from(device)};
    virtio_device_call(&call.input->virtio, input_check_taken, &call);
    return call.result;
}

static bool input_serve(struct virtio_device *d, unsigned index)
{
    struct virtqueue *ring = virtio_device_ring(d, index);
    struct virtqueue_chain *chain = &input_from(d)->chain;
    bool again = index == QUEUE_STATUS;
    virtqueue_disable_notifications(ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN && again && virtqueue_next(ring, chain, &again); n++)
        virtqueue_push(ring, chain, 0);
    virtqueue_publish(ring);
    return again;
}

// ---- life and state ----

static void input_reset(struct virtio_device *d)
{
    struct virtio_input *input = input_from(d);
    input->select = input->subselect = 0;
    input->buffers_before = 0;
    input->held = (struct key_set){0};
    input_update_config(input);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U8, struct virtio_input, select),
    STATE_FIELD(STATE_U8, struct virtio_input, subselect),
    STATE_FIELD(STATE_U16, struct virtio_input, buffers_before),
    KEYS_HELD_FIELD(struct virtio_input),
    {0},
};
static const struct state_section section = {
    .name = "virtio-input", .version = 1, .fields = fields};

static void input_save(struct virtio_device *d, struct byte_writer *writer)
{
    state_section_save(&section, d, writer);
}

static int input_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    int r = state_section_load(&section, d, reader, err);
    input_update_config(input_from(d));
    return r;
}

static void input_destroy(struct virtio_device *d)
{
    free(d);
}

static const struct virtio_device_ops virtio_input_ops = {
    .kind = "virtio-input",
    .virtio_id = 18,
    .class_code = 0x098000,
    .config_write = input_config_write,
    .serve = input_serve,
    .reset = input_reset,
    .save = input_save,
    .load = input_load,
    .destroy = input_destroy,
};

int virtio_input_create(struct device **device, const struct virtio_environment *env,
                        enum virtio_input_kind kind, struct error *err)
{
    struct virtio_input *input = calloc(1, sizeof(*input));
    if (!input)
        return error_set(err, ENOMEM, "input device '%s': out of memory", env->id);
    input->kind = kind;
    input->virtio.config_size = VIRTIO_CONFIG_LIMIT;
    int r = virtio_device_init(&input->virtio, &virtio_input_ops, env, 0, QUEUES, QUEUE_SIZE, err);
    if (r < 0)
        free(input);
    else
        *device = &input->virtio.device;
    return r;
}
