// The numbers are those of IBM's PS/2 Hardware Interface Technical Reference, "Keyboard and
// Auxiliary Device Controller" and "Keyboards (101- and 102-Key)".
#include "devices/screen/ps2_keyboard.h"

#include <errno.h>
#include <stdlib.h>

#include "base/state.h"

enum {
    STATUS_OUTPUT_FULL = 1 << 0,
    STATUS_SYSTEM = 1 << 2,
    STATUS_UNLOCKED = 1 << 4,

    MODE_INTERRUPT = 1 << 0,
    MODE_SYSTEM = 1 << 2,
    MODE_KEYBOARD_OFF = 1 << 4,
    MODE_MOUSE_OFF = 1 << 5,
    MODE_TRANSLATE = 1 << 6, // the guest gets scancode set 1

    // Commands of the controller.
    READ_MODE = 0x20,
    WRITE_MODE = 0x60,
    MOUSE_OFF = 0xa7,
    MOUSE_ON = 0xa8,
    TEST_MOUSE = 0xa9,
    TEST_SELF = 0xaa,
    TEST_KEYBOARD = 0xab,
    KEYBOARD_OFF = 0xad,
    KEYBOARD_ON = 0xae,
    READ_LINES = 0xd0,
    WRITE_LINES = 0xd1,
    ECHO_AS_KEYBOARD = 0xd2,
    ECHO_AS_MOUSE = 0xd3,
    WRITE_MOUSE = 0xd4,
    PULSE_LINES = 0xf0, // those whose bits are 0
    LINE_NOT_RESET = 1 << 0,
    LINE_A20 = 1 << 1,
    SELF_PASSED = 0x55,
    LINE_STUCK = 0x01,

    // Commands of the keyboard, and its answers.
    SET_LIGHTS = 0xed,
    ECHO = 0xee,
    SET_SCANCODES = 0xf0,
    IDENTIFY = 0xf2,
    SET_REPEAT = 0xf3,
    SCAN = 0xf4,
    STOP_SCANNING = 0xf5,
    SET_DEFAULTS = 0xf6,
    RESET = 0xff,
    ACKNOWLEDGE = 0xfa,
    RESEND = 0xfe,
    RESET_PASSED = 0xaa,

    PREFIX_EXTENDED = 0xe0,
    SET_1_RELEASED = 0x80,
    SET_2_RELEASED = 0xf0,
    EVENT_SIZE_LIMIT = 3,
    QUEUE_SIZE = 64,
};

struct ps2_keyboard {
    struct device device; // first
    struct machine_bus *machine;
    struct bus *ports;
    struct ps2_keyboard_config config;

    pthread_mutex_t lock; // guards everything below
    uint8_t mode;
    uint8_t controller_command, keyboard_command; // that waits for its parameter; 0 for none
    uint8_t output;                               // what the data port reads as
    bool output_full;
    bool has_answer; // of the controller; it comes before the keyboard's bytes
    uint8_t answer;
    bool has_driver; // the guest has set up the controller or the keyboard since the reset
    bool scanning;
    uint8_t scancode_set;
    uint8_t queue[QUEUE_SIZE]; // from the keyboard
    uint8_t queued;
    struct key_set held;
};

// Scancode set 2, by the code of set 1.
static const uint8_t set_2[0x80] = {
    0x00, 0x76, 0x16, 0x1e, 0x26, 0x25, 0x2e, 0x36, 0x3d, 0x3e, 0x46, 0x45, 0x4e, 0x55, 0x66, 0x0d,
    0x15, 0x1d, 0x24, 0x2d, 0x2c, 0x35, 0x3c, 0x43, 0x44, 0x4d, 0x54, 0x5b, 0x5a, 0x14, 0x1c, 0x1b,
    0x23, 0x2b, 0x34, 0x33, 0x3b, 0x42, 0x4b, 0x4c, 0x52, 0x0e, 0x12, 0x5d, 0x1a, 0x22, 0x21, 0x2a,
    0x32, 0x31, 0x3a, 0x41, 0x49, 0x4a, 0x59, 0x7c, 0x11, 0x29, 0x58, 0x05, 0x06, 0x04, 0x0c, 0x03,
    0x0b, 0x83, 0x0a, 0x01, 0x09, 0x77, 0x7e, 0x6c, 0x75, 0x7d, 0x7b, 0x6b, 0x73, 0x74, 0x79, 0x69,
    0x72, 0x7a, 0x70, 0x71, 0x84, 0x60, 0x61, 0x78, 0x07, 0x0f, 0x17, 0x1f, 0x27, 0x2f, 0x37, 0x3f,
    0x47, 0x4f, 0x56, 0x5e, 0x08, 0x10, 0x18, 0x20, 0x28, 0x30, 0x38, 0x40, 0x48, 0x50, 0x57, 0x6f,
    0x13, 0x19, 0x39, 0x51, 0x53, 0x5c, 0x5f, 0x62, 0x63, 0x64, 0x65, 0x67, 0x68, 0x6a, 0x6d, 0x6e,
};

static struct ps2_keyboard *ps2_from_device(struct device *device)
{
    return (struct ps2_keyboard *)device; // its first member
}

// ---- bytes for the guest; under the lock ----

static void ps2_set_line(struct ps2_keyboard *k)
{
    k->machine->ops->irq_line(k->machine->machine, k->config.gsi,
                              k->output_full && (k->mode & MODE_INTERRUPT));
}

// Moves the next byte to the data port, if that is free.
static void ps2_deliver(struct ps2_keyboard *k)
{
    if (!k->output_full && k->has_answer) {
        k->output = k->answer;
        k->output_full = true;
        k->has_answer = false;
    } else if (!k->output_full && k->queued && !(k->mode & MODE_KEYBOARD_OFF)) {
        k->output = k->queue[0];
        k->output_full = true;
        memmove(k->queue, k->queue + 1, --k->queued);
    }
    ps2_set_line(k);
}

static void ps2_answer(struct ps2_keyboard *k, uint8_t byte)
{
    k->answer = byte;
    k->has_answer = true;
}

static void ps2_queue(struct ps2_keyboard *k, uint8_t byte)
{
    if (k->queued < QUEUE_SIZE)
        k->queue[k->queued++] = byte;
}

static void ps2_queue_event(struct ps2_keyboard *k, const struct key_event *event)
{
    uint8_t scancode = keys_to_scancode(event->key), code = scancode & ~KEYS_EXTENDED;
    bool released = event->action == KEY_RELEASED;
    key_set_update(&k->held, event);
    if (!scancode)
        return;
    // The two Korean keys send one byte, which is the same in both sets, and have no release.
    if (event->key == KEY_HANGEUL || event->key == KEY_HANJA) {
        if (event->action == KEY_PRESSED)
            ps2_queue(k, code | SET_1_RELEASED);
        return;
    }
    if (scancode & KEYS_EXTENDED)
        ps2_queue(k, PREFIX_EXTENDED);
    if ((k->mode & MODE_TRANSLATE) || k->scancode_set == 1) {
        ps2_queue(k, released ? code | SET_1_RELEASED : code);
        return;
    }
    if (released)
        ps2_queue(k, SET_2_RELEASED);
    ps2_queue(k, set_2[code]);
}

// ---- commands; under the lock ----

static void ps2_keyboard_parameter(struct ps2_keyboard *k, uint8_t command, uint8_t value)
{
    static const uint8_t translated_sets[] = {[1] = 0x43, [2] = 0x41};
    if (command == SET_SCANCODES && value > 2) {
        ps2_queue(k, RESEND);
        return;
    }
    ps2_queue(k, ACKNOWLEDGE);
    if (command == SET_SCANCODES && value)
        k->scancode_set = value;
    else if (command == SET_SCANCODES)
        ps2_queue(k, k->mode & MODE_TRANSLATE ? translated_sets[k->scancode_set] : k->scancode_set);
}

static void ps2_keyboard_command(struct ps2_keyboard *k, uint8_t command)
{
    switch (command) {
    case SET_LIGHTS:
    case SET_SCANCODES:
    case SET_REPEAT:
        k->keyboard_command = command;
        ps2_queue(k, ACKNOWLEDGE);
        break;
    case IDENTIFY:
        ps2_queue(k, ACKNOWLEDGE);
        ps2_queue(k, 0xab);
        ps2_queue(k, k->mode & MODE_TRANSLATE ? 0x41 : 0x83);
        break;
    case SCAN:
    case STOP_SCANNING:
    case SET_DEFAULTS:
    case RESET:
        k->queued = 0;
        k->scanning = command != STOP_SCANNING;
        ps2_queue(k, ACKNOWLEDGE);
        if (command == RESET) {
            k->scancode_set = 2;
            ps2_queue(k, RESET_PASSED);
        }
        break;
    default:
        ps2_queue(k, command == ECHO ? ECHO : RESEND);
        break;
    }
}

static void ps2_write_lines(struct ps2_keyboard *k, uint8_t lines)
{
    if (!(lines & LINE_NOT_RESET))
        k->machine->ops->request(k->machine->machine, MACHINE_REQUEST_RESET, 0);
}

static void ps2_write_data(struct ps2_keyboard *k, uint8_t value)
{
    uint8_t command = k->controller_command, keyboard_command = k->keyboard_command;
    k->controller_command = 0;
    if (command == WRITE_MODE) {
        k->mode = value;
        k->has_driver = true;
    } else if (command == WRITE_LINES) {
        ps2_write_lines(k, value);
    } else if (command == ECHO_AS_KEYBOARD) {
        ps2_answer(k, value);
    } else if (!command) {
        k->mode &= (uint8_t)~MODE_KEYBOARD_OFF; // so that the answer arrives
        k->has_driver = true;
        k->keyboard_command = 0;
        if (keyboard_command)
            ps2_keyboard_parameter(k, keyboard_command, value);
        else
            ps2_keyboard_command(k, value);
    }
}

static void ps2_write_command(struct ps2_keyboard *k, uint8_t command)
{
    k->controller_command = 0;
    switch (command) {
    case READ_MODE:
        ps2_answer(k, k->mode);
        break;
    case WRITE_MODE:
    case WRITE_LINES:
    case ECHO_AS_KEYBOARD:
    case ECHO_AS_MOUSE:
    case WRITE_MOUSE:
        k->controller_command = command;
        break;
    case MOUSE_OFF:
    case KEYBOARD_OFF:
        k->mode |= command == MOUSE_OFF ? MODE_MOUSE_OFF : MODE_KEYBOARD_OFF;
        break;
    case MOUSE_ON:
    case KEYBOARD_ON:
        k->mode &= (uint8_t)~(command == MOUSE_ON ? MODE_MOUSE_OFF : MODE_KEYBOARD_OFF);
        break;
    case TEST_SELF:
        k->mode |= MODE_SYSTEM;
        ps2_answer(k, SELF_PASSED);
        break;
    case TEST_MOUSE:
    case TEST_KEYBOARD:
        ps2_answer(k, command == TEST_MOUSE ? LINE_STUCK : 0);
        break;
    case READ_LINES:
        ps2_answer(k, LINE_NOT_RESET | LINE_A20);
        break;
    default:
        if (command >= PULSE_LINES)
            ps2_write_lines(k, command);
        break;
    }
}

// ---- ports ----

static uint64_t ps2_data_read(void *opaque, uint64_t offset, unsigned length)
{
    struct ps2_keyboard *k = opaque;
    pthread_mutex_lock(&k->lock);
    uint8_t value = k->output;
    k->output_full = false;
    ps2_set_line(k); // the interrupt is an edge, so the line must fall before the next byte
    ps2_deliver(k);
    pthread_mutex_unlock(&k->lock);
    return value;
}

static uint64_t ps2_status_read(void *opaque, uint64_t offset, unsigned length)
{
    struct ps2_keyboard *k = opaque;
    pthread_mutex_lock(&k->lock);
    uint8_t status = STATUS_UNLOCKED | (k->mode & MODE_SYSTEM ? STATUS_SYSTEM : 0) |
                     (k->output_full ? STATUS_OUTPUT_FULL : 0);
    pthread_mutex_unlock(&k->lock);
    return status;
}

static void ps2_write(struct ps2_keyboard *k, void (*write)(struct ps2_keyboard *, uint8_t),
                      uint64_t value)
{
    pthread_mutex_lock(&k->lock);
    write(k, (uint8_t)value);
    ps2_deliver(k);
    pthread_mutex_unlock(&k->lock);
}

static void ps2_data_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    ps2_write(opaque, ps2_write_data, value);
}

static void ps2_command_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    ps2_write(opaque, ps2_write_command, value);
}

static const struct bus_handler data_handler = {.read = ps2_data_read, .write = ps2_data_write};
static const struct bus_handler command_handler = {.read = ps2_status_read,
                                                   .write = ps2_command_write};

// ---- keys ----

int ps2_keyboard_send(struct device *device, const struct key_event *events, unsigned count)
{
    struct ps2_keyboard *k = ps2_from_device(device);
    pthread_mutex_lock(&k->lock);
    int r = !k->has_driver || !k->scanning                      ? -ENODEV
            : k->queued + count * EVENT_SIZE_LIMIT > QUEUE_SIZE ? -EAGAIN
                                                                : 0;
    for (unsigned i = 0; i < count && r == 0; i++)
        ps2_queue_event(k, &events[i]);
    ps2_deliver(k);
    pthread_mutex_unlock(&k->lock);
    return r;
}

int ps2_keyboard_release(struct device *device, const struct key_set *keep)
{
    struct ps2_keyboard *k = ps2_from_device(device);
    int r = 0;
    pthread_mutex_lock(&k->lock);
    const struct key_set held = k->held;
    pthread_mutex_unlock(&k->lock);
    for (unsigned key = 0; key < KEYS_LIMIT && r == 0; key++)
        if (held.has[key] && !keep->has[key])
            r = ps2_keyboard_send(device, &(struct key_event){(uint16_t)key, KEY_RELEASED}, 1);
    return r;
}

bool ps2_keyboard_is_idle(struct device *device)
{
    struct ps2_keyboard *k = ps2_from_device(device);
    pthread_mutex_lock(&k->lock);
    bool idle = !k->queued && !k->output_full && !k->keyboard_command;
    pthread_mutex_unlock(&k->lock);
    return idle;
}

// ---- life and state ----

static void ps2_reset(struct device *device)
{
    struct ps2_keyboard *k = ps2_from_device(device);
    pthread_mutex_lock(&k->lock);
    k->mode = MODE_INTERRUPT | MODE_TRANSLATE; // as a BIOS leaves it, for kernels without one
    k->controller_command = k->keyboard_command = k->output = k->answer = k->queued = 0;
    memset(k->queue, 0, sizeof(k->queue));
    k->output_full = k->has_answer = k->has_driver = false;
    k->held = (struct key_set){0};
    k->scanning = true;
    k->scancode_set = 2;
    ps2_set_line(k);
    pthread_mutex_unlock(&k->lock);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U8, struct ps2_keyboard, mode),
    STATE_FIELD(STATE_U8, struct ps2_keyboard, controller_command),
    STATE_FIELD(STATE_U8, struct ps2_keyboard, keyboard_command),
    STATE_FIELD(STATE_U8, struct ps2_keyboard, output),
    STATE_FIELD(STATE_BOOL, struct ps2_keyboard, output_full),
    STATE_FIELD(STATE_BOOL, struct ps2_keyboard, has_answer),
    STATE_FIELD(STATE_U8, struct ps2_keyboard, answer),
    STATE_FIELD(STATE_BOOL, struct ps2_keyboard, has_driver),
    STATE_FIELD(STATE_BOOL, struct ps2_keyboard, scanning),
    STATE_FIELD(STATE_U8, struct ps2_keyboard, scancode_set),
    KEYS_HELD_FIELD(struct ps2_keyboard),
    STATE_ARRAY(STATE_U8, struct ps2_keyboard, queue),
    STATE_FIELD(STATE_U8, struct ps2_keyboard, queued),
    {0},
};
static const struct state_section section = {.name = "ps2", .version = 1, .fields = fields};

static void ps2_save(struct device *device, struct byte_writer *writer)
{
    state_section_save(&section, device, writer);
}

// The level of the interrupt line is part of the interrupt controllers' state.
static int ps2_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    struct ps2_keyboard *k = ps2_from_device(device);
    int r = state_section_load(&section, k, reader, err);
    if (r == 0 && (k->queued > QUEUE_SIZE || k->scancode_set < 1 || k->scancode_set > 2))
        r = error_set(err, EBADMSG, "invalid keyboard queue length or scancode set");
    if (r < 0)
        ps2_reset(device);
    ps2_set_line(k);
    return r;
}

static void ps2_destroy(struct device *device)
{
    struct ps2_keyboard *k = ps2_from_device(device);
    bus_remove(k->ports, k->config.command_port);
    bus_remove(k->ports, k->config.data_port);
    pthread_mutex_destroy(&k->lock);
    free(k);
}

static const struct device_ops ops = {
    .kind = "ps2", .reset = ps2_reset, .save = ps2_save, .load = ps2_load, .destroy = ps2_destroy};

int ps2_keyboard_create(struct device **device, struct machine_bus *machine, struct bus *ports,
                        const struct ps2_keyboard_config *config, struct error *err)
{
    struct ps2_keyboard *k = malloc(sizeof(*k));
    if (!k)
        return error_set(err, ENOMEM, "keyboard: out of memory");
    *k = (struct ps2_keyboard){.device.ops = &ops,
                               .machine = machine,
                               .ports = ports,
                               .config = *config,
                               .lock = PTHREAD_MUTEX_INITIALIZER};
    snprintf(k->device.id, sizeof(k->device.id), "%s", config->id);
    ps2_reset(&k->device);
    const struct bus_range data = {config->data_port, 1, &data_handler, k, k->device.id};
    const struct bus_range command = {config->command_port, 1, &command_handler, k, k->device.id};
    int r = bus_add(ports, &data);
    if (r == 0) {
        r = bus_add(ports, &command);
        if (r < 0)
            bus_remove(ports, data.start);
    }
    if (r < 0) {
        free(k);
        return error_set_errno(err, -r, "cannot register keyboard ports 0x%x and 0x%x",
                               config->data_port, config->command_port);
    }
    *device = &k->device;
    return 0;
}
