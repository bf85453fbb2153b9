// agent: opens the port of the guest agent (virtio 1.2, 5.3, with several ports), and connects it
// to the serial port. So a program at the other end of the machine's console can be the agent.
// program: the same for ferry-guest, in a machine without the other port, by the faster virtio
// console. With memory=1, it opens the port and then runs the "memory" test instead, like a guest
// whose agent hangs.
// system: stands in for an operating system. It does what "program" does if the machine has that
// port, obeys the power button, and ejects the devices that the host asks for. With login=1,
// it prints a login prompt.
#include "guest/drivers/acpi.h"
#include "guest/drivers/hotplug.h"
#include "guest/drivers/ioapic.h"
#include "guest/drivers/lapic.h"
#include "guest/drivers/serial.h"
#include "guest/drivers/virtio.h"
#include "guest/drivers/virtio_console.h"
#include "guest/layout.h"
#include "guest/lib/console.h"
#include "guest/lib/cpu.h"
#include "guest/lib/memory.h"
#include "guest/lib/options.h"
#include "guest/lib/pages.h"
#include "guest/lib/ports.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum {
    SERIAL_ISA_LINE = 4,
    DEVICE_INDEX = 1, // the first is the console
    F_MULTIPORT = 1 << 1,
    PORT = 1,
    CONTROL_IN = 2,
    CONTROL_OUT = 3,
    PORT_IN = 4,
    PORT_OUT = 5,
    QUEUE = 16,
    BUFFER = 4096,
    POLL_NS = 100000000,
    // Events of control messages.
    DEVICE_READY = 0,
    PORT_ADD = 1,
    PORT_READY = 3,
    PORT_OPEN = 6,
    PORT_NAME = 7,
};

struct message {
    uint32_t port;
    uint16_t event, value;
    char name[56]; // of a received PORT_NAME
};

static struct virtio_device device;
static struct virtqueue control_in, control_out, port_in, port_out;

static void offer(struct virtqueue *queue, void *buffer)
{
    struct virtqueue_buffer one = {buffer, BUFFER, true};
    virtqueue_add(queue, &one, 1, buffer);
    virtqueue_kick(queue);
}

static bool open_input(struct virtqueue *queue, uint16_t index)
{
    if (!virtqueue_open(queue, &device, index, QUEUE))
        return false;
    uint8_t *buffers = pages_allocate((uint64_t)queue->size * BUFFER, BUFFER);
    for (unsigned i = 0; buffers && i < queue->size; i++)
        offer(queue, buffers + i * BUFFER);
    return buffers != NULL;
}

// Sends bytes and waits until the device has taken them.
static void send(struct virtqueue *queue, void *bytes, uint32_t size)
{
    struct virtqueue_buffer one = {bytes, size, false};
    void *token;
    virtqueue_add(queue, &one, 1, bytes);
    virtqueue_kick(queue);
    while (!virtqueue_take(queue, &token, NULL))
        virtqueue_wait(queue, 0);
}

static void tell(uint32_t port, uint16_t event)
{
    static struct message message;
    message = (struct message){.port = port, .event = event, .value = 1};
    send(&control_out, &message, 8);
}

// Waits for a control message, and checks its event.
static bool expect(uint16_t event)
{
    void *token;
    uint32_t size;
    while (!virtqueue_take(&control_in, &token, &size))
        virtqueue_wait(&control_in, 0);
    struct message *message = token;
    bool right = message->port == PORT && message->event == event;
    if (event == PORT_NAME) {
        ((uint8_t *)token)[size] = 0;
        console_line("agent port=%s", message->name);
    }
    if (!right)
        console_line("agent event=%u instead of %u", message->event, event);
    offer(&control_in, token);
    return right;
}

static bool open_port(void)
{
    if (!virtio_open(&device, VIRTIO_CONSOLE, DEVICE_INDEX, F_MULTIPORT) ||
        !open_input(&control_in, CONTROL_IN) || !open_input(&port_in, PORT_IN) ||
        !virtqueue_open(&control_out, &device, CONTROL_OUT, QUEUE) ||
        !virtqueue_open(&port_out, &device, PORT_OUT, QUEUE))
        return false;
    virtio_ready(&device);
    tell(UINT32_MAX, DEVICE_READY);
    if (!expect(PORT_ADD))
        return false;
    tell(PORT, PORT_READY);
    if (!expect(PORT_NAME) || !expect(PORT_OPEN))
        return false;
    tell(PORT, PORT_OPEN);
    return true;
}

bool test_agent(void)
{
    static uint8_t bytes[BUFFER];
    cpu_start_all();
    ioapic_route_isa(SERIAL_ISA_LINE, lapic_id(), VECTOR_FIRST_FREE);
    serial_interrupt_on_input();
    if (!open_port())
        return false;
    console_line("agent ready");
    for (;;) {
        void *token;
        uint32_t size = 0;
        bool from_host = virtqueue_take(&port_in, &token, &size);
        if (from_host) {
            serial_write(token, size);
            offer(&port_in, token);
        }
        size_t typed = serial_read(bytes, sizeof(bytes));
        if (typed)
            send(&port_out, bytes, (uint32_t)typed);
        else if (!from_host)
            // Limited, because a byte may arrive at the serial port just before it sleeps.
            virtqueue_wait(&port_in, time_tsc() + time_ns_to_tsc(20000000));
    }
}

// Passes on what has arrived at the port and at the console. Waits up to 10 ms for the console.
static void relay(void)
{
    static uint8_t bytes[BUFFER];
    void *token;
    uint32_t size = 0;
    while (virtqueue_take(&port_in, &token, &size)) {
        virtio_console_write(token, size);
        offer(&port_in, token);
    }
    size =
        (uint32_t)virtio_console_read(bytes, sizeof(bytes), time_tsc() + time_ns_to_tsc(10000000));
    if (size)
        send(&port_out, bytes, size);
}

bool test_program(void)
{
    cpu_start_all();
    if (option_number("memory", 0))
        return open_port() && test_memory();
    if (!virtio_console_take_output() || !open_port())
        return false;
    for (;;)
        relay();
}

bool test_system(void)
{
    cpu_start_all();
    if (!acpi_power_button_enable(this_cpu()->apic_id) || !virtio_console_take_output())
        return false;
    const bool has_port = open_port();
    console_line("system ready");
    if (option_number("login", 0))
        console_line("system login: ");
    uint64_t next_poll = 0;
    for (;;) {
        if (has_port)
            relay();
        else
            time_sleep_ns(POLL_NS);
        if (time_tsc() < next_poll)
            continue;
        next_poll = time_tsc() + time_ns_to_tsc(POLL_NS);
        if (acpi_power_button_take())
            return true;
        const uint32_t slots = port_read32(HOTPLUG_REMOVAL);
        if (slots) {
            port_write32(HOTPLUG_REMOVAL, slots);
            port_write32(HOTPLUG_PRESENT, slots);
        }
    }
}
