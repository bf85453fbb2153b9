// screen: fills the screen of virtio-gpu (virtio 1.2, 5.7) with one color, and takes each size
// that the host asks for, as a desktop does. It only asks for the size after an interrupt.
#include "guest/drivers/virtio.h"
#include "guest/drivers/virtio_common.h"
#include "guest/layout.h"
#include "guest/lib/console.h"
#include "guest/lib/pages.h"
#include "guest/tests/test.h"

enum {
    GET_DISPLAY_INFO = 0x100,
    RESOURCE_CREATE_2D,
    RESOURCE_UNREF,
    SET_SCANOUT,
    RESOURCE_FLUSH,
    TRANSFER_TO_HOST_2D,
    RESOURCE_ATTACH_BACKING,
    FIRST_ERROR = 0x1200,
    FORMAT_BGRX = 2,
    // Offsets in the configuration.
    EVENTS = 0,
    EVENTS_CLEAR = 4,
    EVENT_DISPLAY = 1,
    CONFIG_ENTRY = 1, // of MSI-X; the first is the queue's
    PIXELS_LIMIT = 1 << 21,
    COLOUR = 0x336699,
};

struct gpu_message {
    uint32_t type, rest_of_header[5], words[96];
};

static struct virtio_device device;
static struct virtqueue queue;
static struct gpu_message answer;

static bool screen_send(struct gpu_message *command)
{
    const struct virtqueue_buffer buffers[] = {{command, sizeof(*command), false},
                                               {&answer, sizeof(answer), true}};
    void *token;
    virtqueue_add(&queue, buffers, 2, command);
    virtqueue_kick(&queue);
    while (!virtqueue_take(&queue, &token, NULL))
        virtqueue_wait(&queue, 0);
    if (answer.type >= FIRST_ERROR)
        console_line("screen command=0x%x error=0x%x", command->type, answer.type);
    return answer.type < FIRST_ERROR;
}
#define SEND(command, ...)                                                                         \
    screen_send(&(struct gpu_message){.type = (command), .words = {__VA_ARGS__}})

// Shows a new resource with the size that the host prefers, and removes the one before it.
static bool screen_show(uint32_t id, uint32_t *pixels)
{
    if (!SEND(GET_DISPLAY_INFO, 0))
        return false;
    uint32_t width = answer.words[2], height = answer.words[3];
    uint64_t gpa = (uint64_t)pixels;
    console_line("screen width=%u height=%u", width, height);
    if (width * height > PIXELS_LIMIT)
        return false;
    for (uint32_t i = 0; i < width * height; i++)
        pixels[i] = COLOUR;
    return SEND(RESOURCE_CREATE_2D, id, FORMAT_BGRX, width, height) &&
           SEND(RESOURCE_ATTACH_BACKING, id, 1, (uint32_t)gpa, (uint32_t)(gpa >> 32),
                4 * width * height) &&
           SEND(TRANSFER_TO_HOST_2D, 0, 0, width, height, 0, 0, id) &&
           SEND(SET_SCANOUT, 0, 0, width, height, 0, id) &&
           SEND(RESOURCE_FLUSH, 0, 0, width, height, id) &&
           (id == 1 || SEND(RESOURCE_UNREF, id - 1));
}

// Waits for an event, and for one more interrupt of the configuration than `interrupts`.
static void screen_wait(uint64_t interrupts)
{
    for (;;) {
        uint64_t seen = this_cpu()->irq_total;
        if (this_cpu()->irq_count[VECTOR_FIRST_FREE] != interrupts &&
            device.config[EVENTS] & EVENT_DISPLAY)
            return;
        cpu_sleep(seen);
    }
}

bool test_screen(void)
{
    cpu_start_all();
    struct cpu *cpu = this_cpu();
    uint32_t *pixels = pages_allocate(4 * PIXELS_LIMIT, 4096);
    if (!pixels || !virtio_open(&device, VIRTIO_GPU, 0, 0) ||
        !virtqueue_open(&queue, &device, 0, 0) ||
        !pci_msix_route(&device.msix, CONFIG_ENTRY, cpu->apic_id, VECTOR_FIRST_FREE))
        return false;
    device.common->msix_config = CONFIG_ENTRY;
    virtio_ready(&device);
    for (uint32_t id = 1;; id++) {
        uint64_t interrupts = cpu->irq_count[VECTOR_FIRST_FREE];
        *(volatile uint32_t *)(device.config + EVENTS_CLEAR) = EVENT_DISPLAY;
        if (!screen_show(id, pixels))
            return false;
        screen_wait(interrupts);
    }
}
