#include "devices/virtio/virtio_gpu.h"

#include <errno.h>
#include <linux/virtio_gpu.h>
#include <stdlib.h>

#include "devices/rate_limiter.h"
#include "devices/virtio/gpu_resources.h"
#include "devices/virtio/pci_transport.h"

enum {
    QUEUE_CONTROL,
    QUEUE_CURSOR,
    QUEUES,
    QUEUE_SIZE = 256,
    CURSOR_SIDE = 64,
    CONFIG_EVENTS = offsetof(struct virtio_gpu_config, events_read),
    CONFIG_CLEAR = offsetof(struct virtio_gpu_config, events_clear),
};

static const struct picture_size first_size = {1280, 800};
// A desktop needs some hundred commands a second. The bytes are the lists of pieces.
static const struct rate_limits limits = {.operations_per_second = 20000,
                                          .bytes_per_second = 32 << 20};

// Invariant: the rectangle of a shown resource is inside it, and so is that of the cursor.
struct gpu_state {
    uint32_t events;
    uint32_t preferred_width, preferred_height;
    uint32_t shown;               // a resource's ID; 0: the screen is black
    uint32_t x, y, width, height; // its part on the screen; no size before the first picture
    uint32_t cursor;              // a resource's ID, or 0
    uint32_t cursor_x, cursor_y;  // its upper left corner; signed
};

struct virtio_gpu {
    struct virtio_device virtio; // first
    struct virtio_gpu_options options;
    pthread_mutex_t lock; // guards `state` and `resources`
    struct gpu_state state;
    struct gpu_resources resources;
    // On the I/O thread.
    struct rate_limiter limiter;
    struct virtqueue_chain chain;
};

union gpu_command {
    struct virtio_gpu_ctrl_hdr header;
    struct virtio_gpu_resource_create_2d create;
    struct virtio_gpu_resource_unref unref;
    struct virtio_gpu_set_scanout show;
    struct virtio_gpu_resource_flush flush;
    struct virtio_gpu_transfer_to_host_2d transfer;
    struct virtio_gpu_resource_attach_backing attach;
    struct virtio_gpu_resource_detach_backing detach;
    struct virtio_gpu_update_cursor cursor;
};

static struct virtio_gpu *gpu_from(void *device)
{
    return device; // its first member
}

// ---- commands; under the lock. They return 0, -ENOENT, -ENODEV, -EINVAL or -ENOMEM ----

static int gpu_check_rectangle(struct virtio_gpu *gpu, uint32_t id, struct virtio_gpu_rect r)
{
    const struct gpu_resource *resource = gpu_resources_find(&gpu->resources, id);
    if (!resource)
        return -ENOENT;
    return (uint64_t)r.x + r.width <= resource->size.width &&
                   (uint64_t)r.y + r.height <= resource->size.height
               ? 0
               : -EINVAL;
}

static int gpu_check_shown(struct virtio_gpu *gpu, uint32_t id, struct virtio_gpu_rect r)
{
    if (!id)
        return 0;
    return r.width && r.height ? gpu_check_rectangle(gpu, id, r) : -EINVAL;
}

static int gpu_check_cursor(struct virtio_gpu *gpu, uint32_t id)
{
    return gpu_check_shown(gpu, id, (struct virtio_gpu_rect){0, 0, CURSOR_SIDE, CURSOR_SIDE});
}

static int gpu_create_resource(struct virtio_gpu *gpu, const union gpu_command *c)
{
    return gpu_resources_add(&gpu->resources, c->create.resource_id, c->create.format,
                             (struct picture_size){c->create.width, c->create.height});
}

static int gpu_remove_resource(struct virtio_gpu *gpu, const union gpu_command *c)
{
    struct gpu_resource *resource = gpu_resources_find(&gpu->resources, c->unref.resource_id);
    if (!resource)
        return -ENOENT;
    if (gpu->state.shown == resource->id)
        gpu->state.shown = 0;
    if (gpu->state.cursor == resource->id)
        gpu->state.cursor = 0;
    gpu_resources_remove(&gpu->resources, resource);
    return 0;
}

static int gpu_show(struct virtio_gpu *gpu, const union gpu_command *c)
{
    struct gpu_state *s = &gpu->state;
    int r = c->show.scanout_id ? -ENODEV : gpu_check_shown(gpu, c->show.resource_id, c->show.r);
    if (r == 0)
        s->shown = c->show.resource_id;
    if (r == 0 && s->shown) {
        s->x = c->show.r.x;
        s->y = c->show.r.y;
        s->width = c->show.r.width;
        s->height = c->show.r.height;
    }
    return r;
}

static int gpu_flush(struct virtio_gpu *gpu, const union gpu_command *c)
{
    return gpu_check_rectangle(gpu, c->flush.resource_id, c->flush.r);
}

// Nothing is copied (gpu_resources.h).
static int gpu_transfer(struct virtio_gpu *gpu, const union gpu_command *c)
{
    return gpu_check_rectangle(gpu, c->transfer.resource_id, c->transfer.r);
}

static bool gpu_read_pieces(void *source, struct gpu_piece *pieces, uint32_t count)
{
    struct virtio_gpu *gpu = source;
    size_t size = count * sizeof(*pieces);
    rate_limiter_charge(&gpu->limiter, 0, size);
    if (virtqueue_chain_read(&gpu->chain, sizeof(struct virtio_gpu_resource_attach_backing), pieces,
                             size) != size)
        return false;
    for (uint32_t i = 0; i < count; i++)
        if (!guest_memory_slice(gpu->resources.memory, pieces[i].gpa, pieces[i].length))
            return false;
    return true;
}

static int gpu_attach(struct virtio_gpu *gpu, const union gpu_command *c)
{
    struct gpu_resource *resource = gpu_resources_find(&gpu->resources, c->attach.resource_id);
    return resource ? gpu_resources_attach(&gpu->resources, resource, c->attach.nr_entries,
                                           gpu_read_pieces, gpu)
                    : -ENOENT;
}

static int gpu_detach(struct virtio_gpu *gpu, const union gpu_command *c)
{
    struct gpu_resource *resource = gpu_resources_find(&gpu->resources, c->detach.resource_id);
    if (resource)
        gpu_resources_detach(&gpu->resources, resource);
    return resource ? 0 : -ENOENT;
}

static int gpu_move_cursor(struct virtio_gpu *gpu, const union gpu_command *c)
{
    if (c->cursor.pos.scanout_id)
        return -ENODEV;
    gpu->state.cursor_x = c->cursor.pos.x;
    gpu->state.cursor_y = c->cursor.pos.y;
    return 0;
}

static int gpu_set_cursor(struct virtio_gpu *gpu, const union gpu_command *c)
{
    int r = gpu_check_cursor(gpu, c->cursor.resource_id);
    if (r == 0)
        r = gpu_move_cursor(gpu, c);
    if (r == 0)
        gpu->state.cursor = c->cursor.resource_id;
    return r;
}

#define COMMAND(type, member, function)                                                            \
    {VIRTIO_GPU_CMD_##type, sizeof(((union gpu_command *)0)->member), function}
static const struct {
    uint32_t type, size;
    int (*run)(struct virtio_gpu *gpu, const union gpu_command *command);
} commands[] = {
    COMMAND(RESOURCE_CREATE_2D, create, gpu_create_resource),
    COMMAND(RESOURCE_UNREF, unref, gpu_remove_resource),
    COMMAND(SET_SCANOUT, show, gpu_show),
    COMMAND(RESOURCE_FLUSH, flush, gpu_flush),
    COMMAND(TRANSFER_TO_HOST_2D, transfer, gpu_transfer),
    COMMAND(RESOURCE_ATTACH_BACKING, attach, gpu_attach),
    COMMAND(RESOURCE_DETACH_BACKING, detach, gpu_detach),
    COMMAND(UPDATE_CURSOR, cursor, gpu_set_cursor),
    COMMAND(MOVE_CURSOR, cursor, gpu_move_cursor),
};

// Returns the type of the answer.
static uint32_t gpu_run(struct virtio_gpu *gpu, const union gpu_command *command, size_t size)
{
    for (size_t i = 0; i < sizeof(commands) / sizeof(commands[0]); i++) {
        if (commands[i].type != command->header.type || size < commands[i].size)
            continue;
        int r = commands[i].run(gpu, command);
        return r == 0         ? VIRTIO_GPU_RESP_OK_NODATA
               : r == -ENOENT ? VIRTIO_GPU_RESP_ERR_INVALID_RESOURCE_ID
               : r == -ENODEV ? VIRTIO_GPU_RESP_ERR_INVALID_SCANOUT_ID
               : r == -ENOMEM ? VIRTIO_GPU_RESP_ERR_OUT_OF_MEMORY
                              : VIRTIO_GPU_RESP_ERR_INVALID_PARAMETER;
    }
    return VIRTIO_GPU_RESP_ERR_UNSPEC;
}

// ---- queues ----

// Serves gpu->chain. Returns the size of the answer. Commands for the cursor have no space for one.
static uint32_t gpu_answer(struct virtio_gpu *gpu)
{
    union gpu_command command;
    struct virtio_gpu_resp_display_info answer = {0};
    size_t answer_size = sizeof(answer.hdr);
    memset(&command, 0, sizeof(command));
    size_t size = virtqueue_chain_read(&gpu->chain, 0, &command, sizeof(command));
    if (command.header.flags & VIRTIO_GPU_FLAG_FENCE) {
        answer.hdr.flags = VIRTIO_GPU_FLAG_FENCE;
        answer.hdr.fence_id = command.header.fence_id;
    }
    pthread_mutex_lock(&gpu->lock);
    if (command.header.type == VIRTIO_GPU_CMD_GET_DISPLAY_INFO) {
        answer.hdr.type = VIRTIO_GPU_RESP_OK_DISPLAY_INFO;
        answer.pmodes[0].r.width = gpu->state.preferred_width;
        answer.pmodes[0].r.height = gpu->state.preferred_height;
        answer.pmodes[0].enabled = 1;
        answer_size = sizeof(answer);
    } else {
        answer.hdr.type = gpu_run(gpu, &command, size);
    }
    pthread_mutex_unlock(&gpu->lock);
    return (uint32_t)virtqueue_chain_write(&gpu->chain, 0, &answer, answer_size);
}

static bool gpu_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_gpu *gpu = gpu_from(d);
    struct virtqueue *ring = virtio_device_ring(d, index);
    unsigned served = 0;
    bool again = true;
    virtqueue_disable_notifications(ring);
    // A limiter that refuses calls gpu_resume() later.
    while (served < VIRTQUEUE_TURN && (again = rate_limiter_allows(&gpu->limiter)) &&
           virtqueue_next(ring, &gpu->chain, &again)) {
        rate_limiter_charge(&gpu->limiter, 1, 0);
        virtqueue_push(ring, &gpu->chain, gpu_answer(gpu));
        served++;
    }
    virtqueue_publish(ring);
    if (served)
        gpu->options.changed(gpu->options.opaque);
    return again;
}

static void gpu_resume(void *opaque)
{
    struct virtio_device *d = opaque;
    for (unsigned i = 0; i < QUEUES; i++)
        virtio_queue_ring(&d->queues[i]);
}

static void gpu_stop(struct virtio_device *d)
{
    rate_limiter_stop(&gpu_from(d)->limiter);
}

// ---- the screen ----

bool virtio_gpu_size(struct device *device, struct picture_size *size)
{
    struct virtio_gpu *gpu = gpu_from(device);
    pthread_mutex_lock(&gpu->lock);
    *size = (struct picture_size){gpu->state.width, gpu->state.height};
    pthread_mutex_unlock(&gpu->lock);
    return size->width != 0;
}

// The cursor's colors are already multiplied by its opacity.
static uint32_t gpu_blend(uint32_t over, uint32_t under)
{
    uint32_t result = 0;
    for (unsigned shift = 0; shift < 24; shift += 8) {
        uint32_t sum = (over >> shift & 255) + (under >> shift & 255) * (255 - (over >> 24)) / 255;
        result |= (sum < 255 ? sum : 255) << shift;
    }
    return result;
}

static void gpu_draw_cursor(struct virtio_gpu *gpu, uint32_t y, uint32_t width, uint32_t *row)
{
    const struct gpu_resource *cursor = gpu_resources_find(&gpu->resources, gpu->state.cursor);
    uint32_t pixels[CURSOR_SIDE], line = y - gpu->state.cursor_y;
    if (!cursor || line >= CURSOR_SIDE)
        return;
    gpu_resources_read(&gpu->resources, cursor, 0, line, CURSOR_SIDE, pixels);
    for (uint32_t i = 0, x = gpu->state.cursor_x; i < CURSOR_SIDE; i++, x++)
        if (x < width)
            row[x] = gpu_blend(pixels[i], row[x]);
}

void virtio_gpu_read_row(struct device *device, uint32_t y, uint32_t width, uint32_t *row)
{
    struct virtio_gpu *gpu = gpu_from(device);
    const struct gpu_state *s = &gpu->state;
    uint32_t inside = 0;
    pthread_mutex_lock(&gpu->lock);
    const struct gpu_resource *shown = gpu_resources_find(&gpu->resources, s->shown);
    if (shown && y < s->height) {
        inside = s->width < width ? s->width : width;
        gpu_resources_read(&gpu->resources, shown, s->x, s->y + y, inside, row);
        gpu_draw_cursor(gpu, y, inside, row);
    }
    pthread_mutex_unlock(&gpu->lock);
    for (uint32_t x = 0; x < width; x++)
        row[x] = x < inside ? row[x] & PICTURE_COLOURS : 0;
}

// ---- the configuration ----

// Sets and clears events. The driver gets no interrupt.
static void gpu_change_events(struct virtio_gpu *gpu, uint32_t set, uint32_t clear)
{
    pthread_mutex_lock(&gpu->virtio.config_lock);
    uint8_t *events = gpu->virtio.config + CONFIG_EVENTS;
    bytes_put_u32(events, (bytes_get_u32(events) & ~clear) | set);
    pthread_mutex_unlock(&gpu->virtio.config_lock);
}

static void gpu_config_write(struct virtio_device *d, uint32_t offset, unsigned length,
                             uint64_t value)
{
    if (offset == CONFIG_CLEAR)
        gpu_change_events(gpu_from(d), 0, (uint32_t)value);
}

void virtio_gpu_prefer_size(struct device *device, struct picture_size size)
{
    struct virtio_gpu *gpu = gpu_from(device);
    const uint8_t events[4] = {VIRTIO_GPU_EVENT_DISPLAY};
    if (!picture_size_is_valid(size))
        return;
    pthread_mutex_lock(&gpu->lock);
    gpu->state.preferred_width = size.width;
    gpu->state.preferred_height = size.height;
    pthread_mutex_unlock(&gpu->lock);
    virtio_device_config_change(&gpu->virtio, CONFIG_EVENTS, events, sizeof(events));
}

// ---- life and state ----

// The preferred size stays, like that of a monitor.
static void gpu_reset(struct virtio_device *d)
{
    struct virtio_gpu *gpu = gpu_from(d);
    pthread_mutex_lock(&gpu->lock);
    gpu_resources_clear(&gpu->resources);
    gpu->state = (struct gpu_state){.preferred_width = gpu->state.preferred_width,
                                    .preferred_height = gpu->state.preferred_height};
    pthread_mutex_unlock(&gpu->lock);
    gpu_change_events(gpu, 0, UINT32_MAX);
    gpu->options.changed(gpu->options.opaque);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U32, struct gpu_state, events),
    STATE_FIELD(STATE_U32, struct gpu_state, preferred_width),
    STATE_FIELD(STATE_U32, struct gpu_state, preferred_height),
    STATE_FIELD(STATE_U32, struct gpu_state, shown),
    STATE_FIELD(STATE_U32, struct gpu_state, x),
    STATE_FIELD(STATE_U32, struct gpu_state, y),
    STATE_FIELD(STATE_U32, struct gpu_state, width),
    STATE_FIELD(STATE_U32, struct gpu_state, height),
    STATE_FIELD(STATE_U32, struct gpu_state, cursor),
    STATE_FIELD(STATE_U32, struct gpu_state, cursor_x),
    STATE_FIELD(STATE_U32, struct gpu_state, cursor_y),
    {0},
};
static const struct state_section section = {.name = "virtio-gpu", .version = 1, .fields = fields};

static void gpu_save(struct virtio_device *d, struct byte_writer *writer)
{
    struct virtio_gpu *gpu = gpu_from(d);
    uint32_t events;
    virtio_device_config_copy(d, CONFIG_EVENTS, &events, sizeof(events));
    pthread_mutex_lock(&gpu->lock);
    gpu->state.events = events;
    state_section_save(&section, &gpu->state, writer);
    gpu_resources_save(&gpu->resources, writer);
    pthread_mutex_unlock(&gpu->lock);
}

static bool gpu_state_is_valid(struct virtio_gpu *gpu, const struct gpu_state *s)
{
    return picture_size_is_valid((struct picture_size){s->preferred_width, s->preferred_height}) &&
           (!s->width || picture_size_is_valid((struct picture_size){s->width, s->height})) &&
           !gpu_check_shown(gpu, s->shown,
                            (struct virtio_gpu_rect){s->x, s->y, s->width, s->height}) &&
           !gpu_check_cursor(gpu, s->cursor);
}

static int gpu_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    struct virtio_gpu *gpu = gpu_from(d);
    struct gpu_state state = {0};
    int r = state_section_load(&section, &state, reader, err);
    pthread_mutex_lock(&gpu->lock);
    if (r == 0)
        r = gpu_resources_load(&gpu->resources, reader, err);
    if (r == 0 && !gpu_state_is_valid(gpu, &state))
        r = error_set(err, EBADMSG, "invalid screen size or framebuffer");
    if (r == 0)
        gpu->state = state;
    pthread_mutex_unlock(&gpu->lock);
    gpu_change_events(gpu, state.events & VIRTIO_GPU_EVENT_DISPLAY, 0);
    return r;
}

static void gpu_destroy(struct virtio_device *d)
{
    struct virtio_gpu *gpu = gpu_from(d);
    rate_limiter_destroy(&gpu->limiter);
    gpu_resources_clear(&gpu->resources);
    pthread_mutex_destroy(&gpu->lock);
    free(gpu);
}

static const struct virtio_device_ops virtio_gpu_ops = {
    .kind = "virtio-gpu",
    .virtio_id = 16,
    // VGA, although it has no VGA registers. Then UEFI leaves the VGA card alone and uses only the
    // plain framebuffer, and Linux gives that up for the VGA card. Otherwise guests would see two
    // screens.
    .class_code = 0x030000,
    .config_write = gpu_config_write,
    .stop = gpu_stop,
    .serve = gpu_serve,
    .reset = gpu_reset,
    .save = gpu_save,
    .load = gpu_load,
    .destroy = gpu_destroy,
};

int virtio_gpu_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_gpu_options *options, struct error *err)
{
    struct virtio_gpu *gpu = calloc(1, sizeof(*gpu));
    if (!gpu)
        return error_set(err, ENOMEM, "graphics card '%s': out of memory", env->id);
    gpu->options = *options;
    gpu->resources.memory = env->machine->memory;
    gpu->state.preferred_width = first_size.width;
    gpu->state.preferred_height = first_size.height;
    gpu->virtio.config_size = sizeof(struct virtio_gpu_config);
    bytes_put_u32(gpu->virtio.config + offsetof(struct virtio_gpu_config, num_scanouts), 1);
    pthread_mutex_init(&gpu->lock, NULL);
    rate_limiter_init(&gpu->limiter, env->io_thread, gpu_resume, gpu);
    int r = rate_limiter_set(&gpu->limiter, &limits);
    r = r < 0 ? error_set_errno(err, -r, "cannot create graphics card '%s'", env->id)
              : virtio_device_init(&gpu->virtio, &virtio_gpu_ops, env, 0, QUEUES, QUEUE_SIZE, err);
    if (r < 0)
        gpu_destroy(&gpu->virtio);
    else
        *device = &gpu->virtio.device;
    return r;
}
