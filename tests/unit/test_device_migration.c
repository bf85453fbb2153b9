// A guest can't tell that it has migrated, and neither can the host side of a device.
//
// Two machines have the same random conversation with a device. One runs straight. The other is
// saved after each step, and loaded into a new machine with new devices. After each step, guest and
// host must have seen the same in both. What may differ is listed in differences[], with the
// reason.
#include <check.h>
#include <glob.h>
#include <linux/virtio_console.h>
#include <linux/virtio_gpu.h>
#include <linux/virtio_net.h>
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/timerfd.h>

#include "base/clock.h"
#include "base/log.h"
#include "devices/firmware/flash.h"
#include "devices/screen/ps2_keyboard.h"
#include "devices/screen/ramfb.h"
#include "devices/screen/vga_text.h"
#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_balloon.h"
#include "devices/virtio/virtio_console.h"
#include "devices/virtio/virtio_gpu.h"
#include "devices/virtio/virtio_input.h"
#include "devices/virtio/virtio_net.h"
#include "devices/virtio/virtio_serial.h"
#include "tests/unit/device_rig.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

static const struct {
    const char *device; // its kind; NULL for all
    const char *what;   // a label of see(), or "everything" for a device without a conversation
} differences[] = {
    // Loading interrupts once for each queue, in case the last interrupt was lost. All interrupts
    // of the straight machine must still arrive.
    {NULL, "further interrupts"},
    // The bytes are random.
    {"virtio-rng", "buffers"},
    // Connections end with the process, and an event tells the guest so (test_virtio_vsock.c).
    {"virtio-vsock", "event queue"},
    // The last statistics are in the guest's buffer, unless the guest is about to send new ones.
    {"virtio-balloon", "statistics"},
    // A machine with a shared folder refuses to migrate, because virtiofsd has its open files.
    {"virtio-fs", "everything"},
    // Not tried, because they end with the process: the clients of ports and consoles, among them
    // the clipboard, which greets its agent again; and a frame that waits for more buffers, which
    // is dropped as in a pause.
};

enum {
    STEPS = 300,
    QUEUE_SIZE = 8,
    QUEUES = 6,
    RINGS = 0x1000,
    RINGS_SIZE = 0x200, // of one queue
    BUFFERS = 0x4000,
    BUFFER_SIZE = 0x400, // each descriptor has its own buffer
    BUFFERS_SIZE = QUEUES * QUEUE_SIZE * BUFFER_SIZE,
    RAM_SIZE = BUFFERS + BUFFERS_SIZE,
    VGA_RAM_SIZE = 1 << 20,
    LABEL_SIZE = 32,
};

struct world {
    struct device_rig rig;
    struct virtio_driver driver;
    uint64_t random;
    struct byte_writer seen; // in this step: labels, each with a blob
    uint64_t interrupts;     // in this step: one bit for each MSI-X vector, and ISR_INTERRUPT
    int timer_fd;
    uint64_t timer_due_ns; // 0 if the timer is off
};
#define ISR_INTERRUPT (UINT64_C(1) << 63)

static struct world straight, migrating, *current;

static uint32_t draw(struct world *w, uint32_t limit)
{
    w->random = w->random * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(w->random >> 33) % limit;
}

#define COUNT(array) (sizeof(array) / sizeof((array)[0]))
#define DRAW_ONE(w, ...)                                                                           \
    ((const uint32_t[]){__VA_ARGS__}[draw(w, COUNT(((const uint32_t[]){__VA_ARGS__})))])

static void draw_bytes(struct world *w, uint8_t *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++)
        bytes[i] = (uint8_t)draw(w, 256);
}

static bool may_differ(const char *device, const char *what)
{
    for (size_t i = 0; i < COUNT(differences); i++)
        if ((!differences[i].device || strcmp(differences[i].device, device) == 0) &&
            strcmp(differences[i].what, what) == 0)
            return true;
    return false;
}

// Records what the guest or the host has seen.
static void see(struct world *w, const char *what, const void *bytes, size_t length)
{
    if (may_differ(w->rig.device->ops->kind, what))
        return;
    byte_writer_string(&w->seen, what);
    byte_writer_blob(&w->seen, bytes, length);
}

static void see_number(struct world *w, const char *what, int64_t number)
{
    see(w, what, &number, sizeof(number));
}

// ---- simulated time, for the devices that are clocks ----

static _Atomic uint64_t simulated_ns; // 0: time is real

int __real_clock_gettime(clockid_t id, struct timespec *time);
int __wrap_clock_gettime(clockid_t id, struct timespec *time);
int __wrap_clock_gettime(clockid_t id, struct timespec *time)
{
    if (!simulated_ns)
        return __real_clock_gettime(id, time);
    *time = clock_timespec(simulated_ns);
    return 0;
}

int __real_timerfd_create(int id, int flags);
int __wrap_timerfd_create(int id, int flags);
int __wrap_timerfd_create(int id, int flags)
{
    if (!simulated_ns)
        return __real_timerfd_create(id, flags);
    current->timer_due_ns = 0;
    return current->timer_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
}

int __real_timerfd_settime(int fd, int flags, const struct itimerspec *to, struct itimerspec *old);
int __wrap_timerfd_settime(int fd, int flags, const struct itimerspec *to, struct itimerspec *old);
int __wrap_timerfd_settime(int fd, int flags, const struct itimerspec *to, struct itimerspec *old)
{
    if (!simulated_ns)
        return __real_timerfd_settime(fd, flags, to, old);
    const uint64_t ns =
        (uint64_t)to->it_value.tv_sec * NSEC_PER_SEC + (uint64_t)to->it_value.tv_nsec;
    current->timer_due_ns = ns ? simulated_ns + ns : 0;
    return 0;
}

static void fire_timer(struct world *w)
{
    // The clock rounds its waits up by a nanosecond.
    if (!w->timer_due_ns || w->timer_due_ns > simulated_ns + 1)
        return;
    w->timer_due_ns = 0;
    eventfd_write(w->timer_fd, 1);
    fake_machine_settle(&w->rig.machine);
}

// ---- the virtio transport, PCI and MSI-X ----

static unsigned queue_count(const struct world *w)
{
    return virtio_device_queue_count(w->rig.device);
}

static void set_up_queue(struct world *w, unsigned queue)
{
    w->driver.allocated = RINGS + queue * RINGS_SIZE;
    driver_queue_setup(&w->driver, queue, QUEUE_SIZE);
}

static bool driver_is_ready(struct world *w)
{
    return driver_status(&w->driver) & VIRTIO_CONFIG_S_DRIVER_OK;
}

// One of the two halves of a driver's start.
static void continue_driver_start(struct world *w)
{
    struct virtio_driver *d = &w->driver;
    if (driver_status(d) & VIRTIO_CONFIG_S_FEATURES_OK) {
        driver_ok(d);
        return;
    }
    const uint64_t refused = UINT64_C(1) << DRAW_ONE(w, 0, 1, 15, 22, 28, 29, 40, 63);
    if (!driver_negotiate(d, ~refused))
        ck_assert(driver_negotiate(d, UINT64_MAX));
    for (unsigned i = 0; i < queue_count(w); i++)
        set_up_queue(w, i);
}

// The buffer of the next request's first descriptor.
static uint8_t *next_buffer(struct world *w, unsigned queue)
{
    static uint8_t unused[BUFFER_SIZE]; // for a full ring
    const struct driver_queue *q = &w->driver.queues[queue];
    if (!q->free_count)
        return unused;
    return driver_hva(&w->driver, BUFFERS + (queue * QUEUE_SIZE + q->free_head) * BUFFER_SIZE);
}

// Submits next_buffer(): `out` bytes for the device, and space for `in` bytes behind them.
static void submit(struct world *w, unsigned queue, uint32_t out, uint32_t in)
{
    if (!w->driver.queues[queue].free_count)
        return;
    const uint64_t gpa = (uint64_t)(next_buffer(w, queue) - w->rig.machine.ram);
    const struct driver_segment segments[] = {{gpa, out}, {gpa + out, in}};
    if (driver_add(&w->driver, queue, segments + !out, !!out, !!in, false) >= 0)
        driver_kick(&w->driver, queue);
}

static void submit_random(struct world *w, unsigned queue, uint32_t out)
{
    draw_bytes(w, next_buffer(w, queue), out);
    submit(w, queue, out, 0);
}

static void use_transport(struct world *w)
{
    struct virtio_driver *d = &w->driver;
    struct fake_machine *m = &w->rig.machine;
    const unsigned queue = draw(w, queue_count(w)), value = draw(w, 4);
    switch (draw(w, 12)) {
    case 0:
        driver_write(d, value & 2 ? VIRTIO_PCI_COMMON_DFSELECT : VIRTIO_PCI_COMMON_GFSELECT, 4,
                     value & 1);
        break;
    case 1:
        driver_write(d, VIRTIO_PCI_COMMON_Q_SELECT, 2, queue);
        break;
    case 2:
        driver_write(d, value & 1 ? VIRTIO_PCI_COMMON_MSIX : VIRTIO_PCI_COMMON_Q_MSIX, 2, queue);
        break;
    case 3: // masks a vector, or unmasks it
    case 4:
        fake_machine_write(m, d->msix_table + 16 * queue + 12, 4, value == 0);
        break;
    case 5:
        fake_machine_config_write(m, RIG_SLOT, d->msix_capability + 2, 2,
                                  DRAW_ONE(w, 0x8000, 0x8000, 0x8000, 0xc000, 0));
        break;
    case 6: // the interrupt line, and the offset of the window into the BAR
        fake_machine_config_write(m, RIG_SLOT, value & 1 ? 0x3c : d->window_capability + 8, 1,
                                  4 * queue);
        break;
    case 7:
    case 8: {
        const uint64_t isr = fake_machine_read(m, d->isr, 1);
        see_number(w, "ISR", isr & VIRTIO_PCI_ISR_CONFIG);
        w->interrupts |= isr & 1 ? ISR_INTERRUPT : 0;
        break;
    }
    case 9:
        if (!(d->features & VIRTIO_FEATURE_RING_RESET))
            break;
        driver_write(d, VIRTIO_PCI_COMMON_Q_SELECT, 2, queue);
        driver_write(d, 58, 2, 1); // queue_reset
        set_up_queue(w, queue);
        break;
    case 10:
        if (value == 0)
            driver_reset(d);
        break;
    }
}

static void see_transport(struct world *w)
{
    struct virtio_driver *d = &w->driver;
    struct fake_machine *m = &w->rig.machine;
    static const uint8_t widths[] = {4, 4, 4, 4, 2, 2, 1, 1, 2, 2, 2, 2, 2, 4, 4, 4, 4, 4, 4, 2, 2};
    for (unsigned i = 0, offset = 0; i < COUNT(widths); offset += widths[i++])
        see_number(w, "common configuration", (int64_t)driver_read(d, offset, widths[i]));
    for (unsigned offset = 0; offset < d->device_size; offset += 2)
        see_number(w, "device configuration", (int64_t)fake_machine_read(m, d->device + offset, 2));
    for (unsigned offset = 0; offset < 256; offset += 4)
        see_number(w, "PCI configuration", fake_machine_config_read(m, RIG_SLOT, offset, 4));
    for (unsigned offset = 0; offset < 16 * (queue_count(w) + 1); offset += 4)
        see_number(w, "MSI-X table", (int64_t)fake_machine_read(m, d->msix_table + offset, 4));
    for (unsigned i = 0; i < queue_count(w); i++) {
        struct driver_queue *q = &d->queues[i];
        const char *what = w->rig.kind == RIG_VSOCK && i == 2 ? "event queue" : "used ring";
        uint32_t length;
        for (int head; q->size && (head = driver_take_used(d, i, &length)) >= 0;)
            see_number(w, what, (int64_t)length << 32 | i << 16 | (unsigned)head);
        if (q->size) // asks for an interrupt for the next used buffer
            bytes_put_u16(driver_hva(d, q->available + 4 + 2 * QUEUE_SIZE), q->last_used);
    }
    see(w, "buffers", m->ram + BUFFERS, BUFFERS_SIZE);
}

// Returns the vectors that have interrupted since the last call.
static uint64_t take_interrupts(struct world *w)
{
    uint64_t vectors = 0;
    eventfd_t count;
    for (unsigned i = 0; i <= QUEUES; i++) {
        const int fd = fake_machine_vector_fd(&w->rig.machine, RIG_SLOT << 8 | i);
        see_number(w, "routes of vectors", fd >= 0);
        if (fd >= 0 && eventfd_read(fd, &count) == 0)
            vectors |= 1u << i;
    }
    return vectors;
}

// ---- a step of each virtio device ----

static void talk_blk(struct world *w)
{
    const unsigned queue = draw(w, 2), type = DRAW_ONE(w, 0, 0, 1, 1, 4, 8, 99);
    uint8_t *request = next_buffer(w, queue);
    draw_bytes(w, request, 16 + 512);
    bytes_put_u64(request, type);
    bytes_put_u64(request + 8, draw(w, RIG_DISK_SIZE / 512 + 2));
    w->rig.disk.failure = draw(w, 10) ? 0 : -EIO;
    submit(w, queue, type == 1 ? 16 + 512 : 16, type == 0 ? 513 : type == 8 ? 21 : 1);
    fake_machine_settle(&w->rig.machine);
    see(w, "disk", w->rig.disk.bytes, RIG_DISK_SIZE);
}

static void submit_net_command(struct world *w, unsigned queue)
{
    static const uint8_t commands[][3] = {
        {VIRTIO_NET_CTRL_MAC, VIRTIO_NET_CTRL_MAC_ADDR_SET, 6},
        {VIRTIO_NET_CTRL_ANNOUNCE, VIRTIO_NET_CTRL_ANNOUNCE_ACK, 0},
        {VIRTIO_NET_CTRL_MQ, VIRTIO_NET_CTRL_MQ_VQ_PAIRS_SET, 2}};
    const uint8_t *command = commands[draw(w, COUNT(commands))];
    uint8_t *request = next_buffer(w, queue);
    memcpy(request, command, 2);
    bytes_put_u64(request + 2, 1 + draw(w, 2));
    submit(w, queue, 2u + command[2], 1);
}

static void talk_net(struct world *w)
{
    struct fake_net *net = &w->rig.net;
    const bool has_pairs = w->driver.features & VIRTIO_FEATURE(VIRTIO_NET_F_MQ);
    const unsigned pair = has_pairs ? draw(w, RIG_NET_PAIRS) : 0;
    uint8_t frame[200] = {0};
    draw_bytes(w, frame + NET_HEADER_SIZE, sizeof(frame) - NET_HEADER_SIZE);
    switch (draw(w, 7)) {
    case 0:
        submit(w, 2 * pair, 0, BUFFER_SIZE);
        break;
    case 1:
        send(net->network_fds[pair], frame, sizeof(frame), MSG_DONTWAIT);
        break;
    case 2:
        memcpy(next_buffer(w, 2 * pair + 1), frame, sizeof(frame));
        submit(w, 2 * pair + 1, sizeof(frame), 0);
        break;
    case 3:
    case 4:
        submit_net_command(w, has_pairs ? 2 * RIG_NET_PAIRS : 2);
        break;
    case 5:
        virtio_net_set_link(w->rig.device, draw(w, 4));
        // Frames that wait for buffers are dropped at the next notification, or pause.
        for (unsigned i = 0; i < RIG_NET_PAIRS; i++)
            fake_machine_write(&w->rig.machine, w->driver.queues[2 * i].notify_address, 2, 2 * i);
        break;
    case 6:
        see_number(w, "announcement", virtio_net_announce(w->rig.device));
        virtio_net_announce_for_guest(w->rig.device);
        break;
    }
    fake_machine_settle(&w->rig.machine);
    for (unsigned i = 0; i < RIG_NET_PAIRS; i++)
        for (ssize_t n; (n = recv(net->network_fds[i], frame, sizeof(frame), MSG_DONTWAIT)) > 0;)
            see(w, "sent frame", frame, (size_t)n);
    see(w, "backend's queues", net->enabled, sizeof(net->enabled));
    see_number(w, "backend's offloads", net->receive_offloads);
    see_number(w, "link", virtio_net_link_is_up(w->rig.device));
}

static void talk_console(struct world *w)
{
    uint8_t input[3000];
    const uint32_t length = DRAW_ONE(w, 1, 7, 300, BUFFER_SIZE);
    switch (draw(w, 6)) {
    case 0:
        submit_random(w, 1, length);
        break;
    case 1:
        w->rig.output_capacity = draw(w, 1000);
        virtio_console_output_ready(w->rig.device);
        break;
    case 2:
        draw_bytes(w, input, sizeof(input));
        see_number(w, "accepted input",
                   (int64_t)virtio_console_input(w->rig.device, input,
                                                 draw(w, 8) ? length : sizeof(input)));
        break;
    default:
        submit(w, 0, 0, length);
    }
}

static void talk_port(struct world *w)
{
    struct device *port = w->rig.device;
    uint8_t bytes[BUFFER_SIZE], *message = next_buffer(w, 3);
    const uint32_t length = DRAW_ONE(w, 1, 7, 300, BUFFER_SIZE);
    switch (draw(w, 7)) {
    case 0:
        submit(w, 2, 0, 100);
        break;
    case 1:
        bytes_put_u32(message, 1);
        bytes_put_u16(message + 4,
                      (uint16_t)DRAW_ONE(w, VIRTIO_CONSOLE_DEVICE_READY, VIRTIO_CONSOLE_PORT_READY,
                                         VIRTIO_CONSOLE_PORT_OPEN));
        bytes_put_u16(message + 6, draw(w, 4) != 0);
        submit(w, 3, 8, 0);
        break;
    case 2:
        submit(w, 4, 0, length);
        break;
    case 3:
        submit_random(w, 5, length);
        break;
    case 4:
        draw_bytes(w, bytes, length);
        see_number(w, "accepted input", virtio_serial_send(port, bytes, length));
        break;
    case 5:
        see(w, "output", bytes, virtio_serial_receive(port, bytes, length));
        break;
    case 6:
        virtio_serial_set_note(port, draw(w, 4));
        break;
    }
    fake_machine_settle(&w->rig.machine);
    see_number(w, "note", virtio_serial_note(port));
    see_number(w, "port is open", virtio_serial_is_open(port));
}

static void talk_rng(struct world *w)
{
    submit(w, 0, 0, 1 + draw(w, BUFFER_SIZE));
}

static void talk_balloon(struct world *w)
{
    struct virtio_balloon_status status;
    switch (draw(w, 5)) {
    case 0:
        virtio_balloon_set_target(w->rig.device, (uint64_t)draw(w, 100) << GUEST_PAGE_SHIFT);
        break;
    case 1:
        fake_machine_write(&w->rig.machine, w->driver.device + 4, 4, draw(w, 100));
        break;
    case 2:
        see_number(w, "request for statistics", virtio_balloon_request_statistics(w->rig.device));
        break;
    default: // statistics, or numbers of pages that don't exist
        submit_random(w, draw(w, 3), 20);
    }
    fake_machine_settle(&w->rig.machine);
    virtio_balloon_status(w->rig.device, &status);
    see_number(w, "target", (int64_t)status.target);
    see_number(w, "size", (int64_t)status.actual);
    see_number(w, "statistics", (int64_t)status.statistics_count);
}

static void talk_mem(struct world *w)
{
    uint64_t request[3] = {draw(w, 4)};
    request[1] = FAKE_BLOCKS_GPA + draw(w, FAKE_BLOCKS) * MEMORY_BLOCK_SIZE;
    request[2] = 1 + draw(w, 2);
    if (draw(w, 4) == 0) {
        virtio_mem_request(w->rig.device, draw(w, FAKE_BLOCKS) * MEMORY_BLOCK_SIZE);
    } else {
        memcpy(next_buffer(w, 0), request, sizeof(request));
        submit(w, 0, sizeof(request), 10);
    }
    fake_machine_settle(&w->rig.machine);
    if (draw(w, 4)) // otherwise the request migrates in the ring
        virtio_mem_serve(w->rig.device);
    see_number(w, "requested", (int64_t)virtio_mem_requested(w->rig.device));
    see_number(w, "plugged", (int64_t)guest_memory_plugged_size(&w->rig.machine.memory));
}

// A packet for no connection is answered with a reset.
static void talk_vsock(struct world *w)
{
    const uint32_t packet[11] = {5, 0, 2, 0, draw(w, 9), draw(w, 9), 0, 1 | 5 << 16};
    submit(w, 0, 0, 100);
    memcpy(next_buffer(w, 1), packet, sizeof(packet));
    submit(w, 1, sizeof(packet), 0);
}

static void talk_gpu(struct world *w)
{
    enum { PIXELS = BUFFERS + 2 * QUEUE_SIZE * BUFFER_SIZE, SIDE = 64 };
    const uint32_t id = 1 + draw(w, 2), x = draw(w, 9), y = draw(w, 9), format = 1 + draw(w, 4);
    const uint32_t commands[][14] = {
        {VIRTIO_GPU_CMD_GET_DISPLAY_INFO},
        {VIRTIO_GPU_CMD_RESOURCE_CREATE_2D, [6] = id, format, SIDE + x, SIDE + y},
        {VIRTIO_GPU_CMD_RESOURCE_ATTACH_BACKING, [6] = id, 1, PIXELS + 4 * x, 0, 4000},
        {VIRTIO_GPU_CMD_SET_SCANOUT, [6] = x, y, 40 + y, 40 + x, 0, id},
        {VIRTIO_GPU_CMD_UPDATE_CURSOR, [7] = x, y, 0, id},
        {VIRTIO_GPU_CMD_MOVE_CURSOR, [7] = x, y},
        {x ? VIRTIO_GPU_CMD_RESOURCE_DETACH_BACKING : VIRTIO_GPU_CMD_RESOURCE_UNREF, [6] = id}};
    draw_bytes(w, w->rig.machine.ram + PIXELS + draw(w, 4000), 200);
    memcpy(next_buffer(w, 0), commands[draw(w, COUNT(commands))], sizeof(commands[0]));
    submit(w, 0, sizeof(commands[0]), 500);
    fake_machine_settle(&w->rig.machine);
    if (x == 1)
        virtio_gpu_prefer_size(w->rig.device, (struct picture_size){640 + y, 480 + id});
    if (x == 2)
        fake_machine_write(&w->rig.machine, w->driver.device + 4, 4, 1); // clears the event
    struct picture_size size;
    uint32_t row[SIDE];
    virtio_gpu_size(w->rig.device, &size);
    see(w, "size of the picture", &size, sizeof(size));
    for (uint32_t i = 0; i < 10; i++) {
        virtio_gpu_read_row(w->rig.device, i, SIDE, row);
        see(w, "picture", row, sizeof(row));
    }
}

static struct key_event draw_key(struct world *w)
{
    const uint16_t key = (uint16_t)DRAW_ONE(w, KEY_A, KEY_LEFTSHIFT, KEY_UP);
    return (struct key_event){key, draw(w, 3)};
}

static void talk_input(struct world *w)
{
    struct device *input = w->rig.device;
    const struct key_event key = draw_key(w);
    const unsigned value = draw(w, 32);
    switch (draw(w, 5)) {
    case 0:
        fake_machine_write(&w->rig.machine, w->driver.device + (value & 1), 1,
                           DRAW_ONE(w, 0, 1, 0x11, 0x12));
        break;
    case 1:
        see_number(w, "release", virtio_input_release(input, NULL));
        break;
    case 2:
        see_number(w, "accepted events",
                   w->rig.kind == RIG_TABLET ? virtio_input_send_pointer(input, 1, 2, value)
                                             : virtio_input_send_keys(input, &key, 1));
        break;
    default:
        for (unsigned i = 0; i < value % QUEUE_SIZE; i++)
            submit(w, 0, 0, 8);
    }
    see_number(w, "events are taken", virtio_input_check_taken(input));
}

// ---- a step of each other device ----

static void port_write(struct world *w, unsigned port, unsigned length, uint32_t value)
{
    bus_write(&w->rig.machine.ports, port, &value, length);
}

static void port_read(struct world *w, unsigned port, unsigned length)
{
    uint32_t value = 0;
    bus_read(&w->rig.machine.ports, port, &value, length);
    see_number(w, "port", value);
}

static void port_use(struct world *w, unsigned port, unsigned length, uint32_t value)
{
    if (draw(w, 2))
        port_write(w, port, length, value);
    else
        port_read(w, port, length);
}

static void talk_serial(struct world *w)
{
    uint8_t bytes[5];
    draw_bytes(w, bytes, sizeof(bytes));
    const unsigned what = draw(w, 12), offset = draw(w, 3) ? draw(w, 8) : 0;
    if (what == 0) {
        w->rig.output_capacity = bytes[0] % 3;
        serial_drain(w->rig.serial);
    } else if (what == 1) {
        see_number(w, "accepted input", (int64_t)serial_input(w->rig.serial, bytes, sizeof(bytes)));
    } else {
        port_use(w, 0x3f8 + offset, 1, bytes[0]);
        port_read(w, 0x3f8 + draw(w, 8), 1);
    }
}

static void talk_rtc(struct world *w)
{
    if (draw(w, 2))
        port_write(w, 0x70, 1, DRAW_ONE(w, 0, 1, 2, 3, 4, 5, 9, 10, 11, 11, 12, 12, 0x32, 0x40));
    port_use(w, 0x71, 1, DRAW_ONE(w, 0x02, 0x12, 0x22, 0x26, 0x2f, 0x42, 0x82, 0xff));
}

static void talk_acpi(struct world *w)
{
    const unsigned what = draw(w, 16), value = draw(w, 256);
    if (what == 0)
        acpi_pm_power_button(w->rig.pm);
    else if (what == 1)
        acpi_pm_wake(w->rig.pm);
    else if (what == 2)
        acpi_pm_raise_gpe(w->rig.pm, value % ACPI_GPE0_EVENTS);
    else
        port_write(w, what % 2 ? RIG_PM_PORT + draw(w, 6) : RIG_GPE_PORT + draw(w, 4), 1, value);
    for (unsigned offset = 0; offset < ACPI_PM_LENGTH; offset += 4)
        port_read(w, RIG_PM_PORT + offset, 4);
    port_read(w, RIG_GPE_PORT, 4);
}

static void talk_hotplug(struct world *w)
{
    const unsigned slot = RIG_SLOT + draw(w, 2), what = draw(w, 20);
    if (what == 0)
        pci_hotplug_insert(w->rig.hotplug, slot);
    else if (what == 1)
        pci_hotplug_request_removal(w->rig.hotplug, slot);
    else if (what == 2)
        pci_hotplug_forget(w->rig.hotplug, slot);
    else if (what == 3)
        see_number(w, "ejected", pci_hotplug_take_ejected(w->rig.hotplug, slot & 1));
    else if (what < 7)
        port_write(w, RIG_GPE_PORT + 2 * draw(w, 2), 1, slot);
    else if (what < 15)
        port_use(w, RIG_HOTPLUG_PORT + 4 * draw(w, 3), 4, 1u << slot);
    for (unsigned i = 0; what >= 15 && i < 50; i++) { // the guest wants to keep its devices
        port_write(w, RIG_HOTPLUG_PORT + PCI_HOTPLUG_REMOVAL, 4, UINT32_MAX);
        port_read(w, RIG_HOTPLUG_PORT + PCI_HOTPLUG_PRESENT, 4);
    }
    port_read(w, RIG_HOTPLUG_PORT + PCI_HOTPLUG_REMOVAL, 4);
    port_read(w, RIG_GPE_PORT, 4);
}

static void talk_cpu_hotplug(struct world *w)
{
    const uint32_t present = cpu_hotplug_get(w->rig.device).present, what = draw(w, 10);
    const uint32_t wanted = RIG_CPUS - draw(w, 6), port = RIG_HOTPLUG_PORT + draw(w, 3);
    if (what == 0)
        cpu_hotplug_set(w->rig.device,
                        (struct cpu_hotplug_counts){wanted > present ? wanted : present, wanted});
    else if (what == 1)
        port_write(w, RIG_GPE_PORT + 2, 1, draw(w, 2) << CPU_HOTPLUG_GPE);
    else
        port_use(w, port, 1, present - draw(w, 3));
    port_read(w, RIG_GPE_PORT, 4);
}

static void talk_small_ports(struct world *w)
{
    const unsigned port = DRAW_ONE(w, 0x505, 0x64, 0x92);
    port_use(w, port, 1, DRAW_ONE(w, 0, 1, 2, 0xfe));
}

// Through both ports: the registers of the host bridge and of the LPC bridge.
static void talk_bridges(struct world *w)
{
    const uint32_t slot = DRAW_ONE(w, 0, 31), value = draw(w, 256);
    const uint32_t offset = DRAW_ONE(w, 0x04, 0x3c, 0x40, 0x44, 0x60, 0x90);
    if (draw(w, 3) == 0)
        port_write(w, 0xcf8, 4, 0x80000000 | slot << 11 | offset);
    else if (draw(w, 5) == 0)
        port_use(w, 0xcf9, 1, value);
    else
        port_use(w, 0xcfc, 4, offset == 0x60 ? 0xb0000000 | (value & 1) : value);
    port_read(w, 0xcf8, 4);
    see_number(w, "second ECAM", (int64_t)fake_machine_read(&w->rig.machine, 0xb0000000, 4));
}

static void talk_flash(struct world *w)
{
    const uint64_t address = RIG_MMIO + draw(w, RIG_FLASH_BLOCKS) * FLASH_BLOCK_SIZE;
    fake_machine_write(&w->rig.machine, address, 1,
                       DRAW_ONE(w, 0xff, 0xff, 0x10, 0x10, 0x20, 0xd0, 0x50, 0x70, 0x5a));
    see_number(w, "flash", (int64_t)fake_machine_read(&w->rig.machine, address, 1));
}

// The plain framebuffer has no other state than its file.
static void talk_fw_cfg(struct world *w)
{
    enum { FIRST_FILE = 0x20, DIRECTORY = 0x19, DMA_READ = 2, DMA_WRITE = 16 };
    uint8_t file[RAMFB_FILE_SIZE], *request = w->rig.machine.ram + BUFFERS;
    const unsigned what = draw(w, 12);
    draw_bytes(w, file, sizeof(file));
    if (what == 0) {
        fw_cfg_clear(w->rig.fw_cfg);
        ck_assert_int_eq(fw_cfg_add(w->rig.fw_cfg, FW_CFG_CPUS, file, 2), 0);
        ck_assert_int_eq(fw_cfg_add_file(w->rig.fw_cfg, RAMFB_FILE, file, sizeof(file)), 0);
    } else if (what < 4) {
        port_write(w, 0x510, 2, DRAW_ONE(w, 0, FW_CFG_CPUS, DIRECTORY, FIRST_FILE, FIRST_FILE));
    } else if (what == 4) {
        port_write(w, 0x514, 4, htobe32(draw(w, 2)));
    } else if (what < 8) {
        bytes_put_u32(request, htobe32(DRAW_ONE(w, DMA_READ, DMA_WRITE)));
        bytes_put_u32(request + 4, htobe32(4));
        bytes_put_u64(request + 8, htobe64(BUFFERS + 16));
        memcpy(request + 16, file, 4);
        port_write(w, 0x518, 4, htobe32(BUFFERS));
        see(w, "DMA", request, 20);
    }
    port_read(w, 0x511, 1);
    if (fw_cfg_read_file(w->rig.fw_cfg, RAMFB_FILE, file, sizeof(file)))
        see(w, "framebuffer", file, sizeof(file));
}

static void talk_ps2(struct world *w)
{
    const struct key_event key = draw_key(w);
    const unsigned what = draw(w, 12);
    if (what < 2)
        see_number(w, "accepted keys", ps2_keyboard_send(w->rig.device, &key, 1));
    else if (what == 2)
        see_number(w, "release", ps2_keyboard_release(w->rig.device, &(struct key_set){0}));
    else if (what == 3)
        port_write(w, 0x64, 1, DRAW_ONE(w, 0x20, 0x60, 0xaa, 0xab, 0xad, 0xae, 0xae, 0xd1, 0xd2));
    else if (what < 6)
        port_write(w, 0x60, 1,
                   DRAW_ONE(w, 0, 1, 2, 0x41, 0xed, 0xf0, 0xf0, 0xf2, 0xf4, 0xf5, 0xff));
    else
        port_read(w, 0x60, 1);
    port_read(w, 0x64, 1);
}

static void talk_vga_text(struct world *w)
{
    enum { BIOS_MODE = 0x449, BIOS_CURSOR = 0x450 };
    struct vga_text text;
    const unsigned what = draw(w, 8), value = draw(w, 16);
    w->rig.machine.ram[BIOS_MODE] = 3;
    if (what == 0)
        w->rig.machine.ram[BIOS_CURSOR] = (uint8_t)value;
    else
        port_use(w, 0x3d4 + what % 2, 1, value);
    if (vga_text_find(w->rig.device, &text))
        see_number(w, "text", (int64_t)text.start << 32 | text.cursor << 16 | text.cursor_top);
}

static void talk_test_devices(struct world *w)
{
    const unsigned offset = draw(w, 4), value = draw(w, 3);
    port_use(w, DRAW_ONE(w, 0xe0, 0x2000) + offset, 1, value);
    see_number(w, "memory", (int64_t)fake_machine_read(&w->rig.machine, RIG_MMIO + offset, 1));
    fake_machine_write(&w->rig.machine, RIG_MMIO + offset, 1, value);
}

static void (*const talks[RIG_KINDS])(struct world *w) = {
    [RIG_BLK] = talk_blk,
    [RIG_NET] = talk_net,
    [RIG_CONSOLE] = talk_console,
    [RIG_AGENT_PORT] = talk_port,
    [RIG_GUEST_PORT] = talk_port,
    [RIG_RNG] = talk_rng,
    [RIG_BALLOON] = talk_balloon,
    [RIG_MEM] = talk_mem,
    [RIG_VSOCK] = talk_vsock,
    [RIG_GPU] = talk_gpu,
    [RIG_KEYBOARD] = talk_input,
    [RIG_TABLET] = talk_input,
    [RIG_SERIAL] = talk_serial,
    [RIG_RTC] = talk_rtc,
    [RIG_ACPI] = talk_acpi,
    [RIG_HOTPLUG] = talk_hotplug,
    [RIG_CPU_HOTPLUG] = talk_cpu_hotplug,
    [RIG_PANIC] = talk_small_ports,
    [RIG_RESET_PORTS] = talk_small_ports,
    [RIG_CHIPSET] = talk_bridges,
    [RIG_FLASH] = talk_flash,
    [RIG_FW_CFG] = talk_fw_cfg,
    [RIG_PS2] = talk_ps2,
    [RIG_VGA_TEXT] = talk_vga_text,
    [RIG_TEST_DEVICES] = talk_test_devices,
    [RIG_HOST_BRIDGE] = talk_bridges,
};

// ---- the conversation ----

// Serving one queue can make the device serve another.
static void settle(struct world *w)
{
    fake_machine_settle(&w->rig.machine);
    fake_machine_settle(&w->rig.machine);
}

static void step_virtio(struct world *w)
{
    if (!driver_is_ready(w))
        continue_driver_start(w);
    else if (draw(w, 4) == 0)
        use_transport(w);
    else
        talks[w->rig.kind](w);
    settle(w);
    w->interrupts |= take_interrupts(w);
    if (w == &migrating) {
        device_rig_migrate(&w->rig);
        settle(w);
    }
    see_number(w, "further interrupts", (int64_t)take_interrupts(w));
    see_transport(w);
}

static void step_platform(struct world *w)
{
    fire_timer(w);
    talks[w->rig.kind](w);
    if (w == &migrating)
        device_rig_migrate(&w->rig);
}

static void step(struct world *w, uint64_t seed)
{
    current = w;
    w->random = seed;
    w->interrupts = w->seen.length = w->rig.output.length = 0;
    if (virtio_device_is(w->rig.device))
        step_virtio(w);
    else
        step_platform(w);
    see_number(w, "interrupt lines", w->rig.lines);
    see(w, "output and requests", w->rig.output.data, w->rig.output.length);
}

// Returns the label of the first thing that the two machines have seen differently, or NULL.
static const char *find_difference(void)
{
    static char label[LABEL_SIZE];
    struct byte_reader reader;
    byte_reader_init(&reader, straight.seen.data, straight.seen.length);
    while (byte_reader_left(&reader)) {
        const size_t start = reader.offset;
        size_t length;
        byte_reader_string(&reader, label, sizeof(label));
        byte_reader_blob(&reader, RAM_SIZE, &length);
        if (reader.failed || reader.offset > migrating.seen.length ||
            memcmp(straight.seen.data + start, migrating.seen.data + start, reader.offset - start))
            return label;
    }
    return straight.interrupts & ~migrating.interrupts ? "a lost interrupt" : NULL;
}

static void world_init(struct world *w, enum rig_kind kind)
{
    current = w;
    device_rig_init(&w->rig, kind, kind == RIG_VGA_TEXT ? VGA_RAM_SIZE : RAM_SIZE);
    byte_writer_init(&w->seen);
    if (virtio_device_is(w->rig.device))
        driver_open(&w->driver, &w->rig.machine, RIG_SLOT);
}

static void world_destroy(struct world *w)
{
    current = w;
    device_rig_destroy(&w->rig);
    byte_writer_free(&w->seen);
}

// FIRST_SEED in the environment chooses other conversations.
START_TEST(migrations_change_no_conversation)
{
    const char *first_seed = getenv("FIRST_SEED");
    struct world seeds = {.random = first_seed ? strtoull(first_seed, NULL, 10) : 1};
    ck_assert_msg(talks[_i], "%s has no conversation", rig_kinds[_i].name);
    simulated_ns = _i == RIG_RTC || _i == RIG_ACPI ? 1700000000 * NSEC_PER_SEC : 0;
    world_init(&straight, _i);
    world_init(&migrating, _i);
    // A step of a virtio device costs far more, because it waits for the I/O thread.
    const unsigned steps = virtio_device_is(straight.rig.device) ? STEPS : 2 * STEPS;
    for (unsigned i = 0; i < steps; i++) {
        if (simulated_ns)
            simulated_ns += DRAW_ONE(&seeds, 0, 1, 300, 1100, 100000) * NSEC_PER_MSEC;
        const uint64_t seed = draw(&seeds, INT32_MAX);
        step(&straight, seed);
        step(&migrating, seed);
        const char *difference = find_difference();
        ck_assert_msg(!difference, "%s, step %u: a difference after a migration: %s",
                      rig_kinds[_i].name, i, difference);
    }
    world_destroy(&straight);
    world_destroy(&migrating);
    simulated_ns = 0;
}
END_TEST

// A guest that sleeps until the alarm would otherwise never wake up.
START_TEST(alarm_during_the_downtime_rings)
{
    enum { SECONDS_ALARM = 1, MINUTES_ALARM = 3, HOURS_ALARM = 5, B = 11, ANY = 0xff };
    static const uint16_t registers[] = {SECONDS_ALARM | 2 << 8, MINUTES_ALARM | ANY << 8,
                                         HOURS_ALARM | ANY << 8, B | 0x22 << 8};
    simulated_ns = 60 * NSEC_PER_SEC;
    world_init(&migrating, RIG_RTC);
    for (size_t i = 0; i < COUNT(registers); i++)
        port_write(&migrating, 0x70, 2, registers[i]);
    struct device *rtc = migrating.rig.device;
    struct byte_writer state;
    struct byte_reader reader;
    byte_writer_init(&state);
    rtc->ops->quiesce(rtc);
    rtc->ops->save(rtc, &state);
    simulated_ns += 5 * NSEC_PER_SEC;
    byte_reader_init(&reader, state.data, state.length);
    ck_assert_int_eq(rtc->ops->load(rtc, &reader, NULL), 0);
    rtc->ops->resume(rtc);
    ck_assert_uint_eq(migrating.rig.lines, 1 << 8);
    byte_writer_free(&state);
    world_destroy(&migrating);
    simulated_ns = 0;
}
END_TEST

static void ignore_frame(struct net_backend *backend, const uint8_t *frame, size_t length)
{
}

// The new host's bridge has another MAC address. Its answer to an ARP request tells the guest so.
START_TEST(gateway_behind_a_tap_is_asked)
{
    enum { TYPE = NET_HEADER_SIZE + 12 };
    struct device_rig *rig = &migrating.rig;
    struct connection_state connection;
    uint8_t frame[100];
    world_init(&migrating, RIG_NET);
    struct net_backend_ops tap = *rig->net.backend.ops;
    tap.inject = ignore_frame;
    rig->net.backend.ops = &tap;
    rig->net.backend.connection = &connection;
    rig->addressing = net_addressing_of_user;
    device_rig_migrate(rig);
    virtio_net_announce_for_guest(rig->device);
    for (unsigned i = 0; i < 2; i++) {
        ck_assert_int_gt(recv(rig->net.network_fds[0], frame, sizeof(frame), 0), TYPE);
        ck_assert_mem_eq(frame + TYPE, i ? "\x08\x06" : "\x80\x35", 2);
    }
    world_destroy(&migrating);
}
END_TEST

// Looks for the kinds of devices in the sources.
START_TEST(each_device_has_a_conversation)
{
    char tested[RIG_KINDS * LABEL_SIZE] = " ", line[200], kind[LABEL_SIZE], word[LABEL_SIZE + 2];
    for (unsigned i = 0; i < RIG_KINDS; i++) {
        device_rig_init(&straight.rig, i, VGA_RAM_SIZE);
        sprintf(tested + strlen(tested), "%s ", straight.rig.device->ops->kind);
        device_rig_destroy(&straight.rig);
    }
    glob_t sources;
    ck_assert_int_eq(glob("devices/{,*/,*/*/}*.c", GLOB_BRACE, NULL, &sources), 0);
    for (size_t i = 0; i < sources.gl_pathc; i++) {
        FILE *file = fopen(sources.gl_pathv[i], "re");
        ck_assert_ptr_nonnull(file);
        while (fgets(line, sizeof(line), file)) {
            const char *at = strstr(line, ".kind = \"");
            if (!at || sscanf(at, ".kind = \"%31[^\"]", kind) != 1)
                continue;
            snprintf(word, sizeof(word), " %s ", kind);
            ck_assert_msg(strstr(tested, word) || may_differ(kind, "everything"),
                          "add %s to device_rig.c, and give it a conversation", kind);
        }
        fclose(file);
    }
    globfree(&sources);
}
END_TEST

int main(void)
{
    log_open(-1, LOG_LEVEL_ERROR);
    Suite *suite = suite_create("device-migration");
    TCase *tests = tcase_create("migration");
    tcase_add_loop_test(tests, migrations_change_no_conversation, 0, RIG_KINDS);
    tcase_add_test(tests, alarm_during_the_downtime_rings);
    tcase_add_test(tests, gateway_behind_a_tap_is_asked);
    tcase_add_test(tests, each_device_has_a_conversation);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
