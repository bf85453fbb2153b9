#include "vmm/screen/machine_screen.h"

#include "devices/firmware/fw_cfg.h"
#include "devices/screen/ps2_keyboard.h"
#include "devices/screen/vdagent.h"
#include "devices/virtio/virtio_gpu.h"
#include "devices/virtio/virtio_input.h"
#include "devices/virtio/virtio_serial.h"
#include "vmm/config/machine_slots.h"
#include "vmm/layout.h"
#include "vmm/machine_internal.h"

enum { BIOS_KEYS_GPA = 0x41a }; // u16 head and u16 tail of the keyboard buffer

static const struct picture_size empty_size = {640, 480};

static void machine_screen_report(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->screen.changed, true);
    machine_wake(m);
}

static void machine_screen_on_changed(void *opaque)
{
    struct machine *m = opaque;
    if (atomic_exchange(&m->screen.is_watched, false))
        machine_screen_report(m);
}

static const struct virtio_environment *machine_screen_place(const struct machine *m,
                                                             struct virtio_environment *env,
                                                             enum builtin_device device)
{
    env->id = machine_builtin_ids[device];
    env->slot = (uint8_t)m->config.builtin_slots[device];
    return env;
}

int machine_screen_create_devices(struct machine *m, struct virtio_environment *env,
                                  struct error *err)
{
    struct machine_screen *s = &m->screen;
    const struct ps2_keyboard_config ps2 = {.id = "ps2",
                                            .data_port = LAYOUT_PORT_KEYBOARD_DATA,
                                            .command_port = LAYOUT_PORT_KEYBOARD,
                                            .gsi = LAYOUT_GSI_KEYBOARD};
    const struct virtio_gpu_options gpu = {.changed = machine_screen_on_changed, .opaque = m};
    const struct virtio_serial_options clipboard = {
        .port = VDAGENT_PORT, .changed = machine_screen_report, .keeps_output = true, .opaque = m};
    int r = ps2_keyboard_create(&s->ps2, &m->bus, &m->ports, &ps2, err);
    if (r == 0)
        r = virtio_gpu_create(&s->gpu, machine_screen_place(m, env, BUILTIN_SCREEN), &gpu, err);
    if (r == 0)
        r = virtio_input_create(&s->keyboard, machine_screen_place(m, env, BUILTIN_KEYBOARD),
                                VIRTIO_INPUT_KEYBOARD, err);
    if (r == 0)
        r = virtio_input_create(&s->tablet, machine_screen_place(m, env, BUILTIN_TABLET),
                                VIRTIO_INPUT_TABLET, err);
    if (r == 0)
        r = virtio_serial_create(&s->clipboard, machine_screen_place(m, env, BUILTIN_CLIPBOARD),
                                 &clipboard, err);
    if (r == 0 && m->config.firmware == FIRMWARE_BIOS)
        r = vga_text_create(&s->text, &m->ports, "vga-text", LAYOUT_PORT_VGA_CRTC, &m->ram.memory,
                            err);
    return r;
}

// ---- the picture ----

void machine_screen_picture(struct machine *m, struct machine_picture *picture)
{
    uint8_t file[RAMFB_FILE_SIZE];
    struct ramfb ramfb;
    *picture = (struct machine_picture){0};
    picture->from_card = virtio_gpu_size(m->screen.gpu, &picture->size);
    if (picture->from_card)
        return;
    picture->is_text = m->screen.text && vga_text_find(m->screen.text, &picture->text);
    if (picture->is_text) {
        picture->size = (struct picture_size){VGA_TEXT_WIDTH, VGA_TEXT_HEIGHT};
        return;
    }
    if (m->firmware.settings &&
        fw_cfg_read_file(m->firmware.settings, RAMFB_FILE, file, sizeof(file)) &&
        ramfb_parse(&ramfb, file, &m->ram.memory))
        picture->ramfb = ramfb;
    picture->size = picture->ramfb.pixels ? picture->ramfb.size : empty_size;
}

void machine_screen_read_row(struct machine *m, const struct machine_picture *picture, uint32_t y,
                             uint32_t *row)
{
    if (picture->from_card)
        virtio_gpu_read_row(m->screen.gpu, y, picture->size.width, row);
    else if (picture->is_text)
        vga_text_read_row(&picture->text, y, row);
    else
        ramfb_read_row(&picture->ramfb, y, picture->size.width, row);
}

void machine_screen_watch(struct machine *m)
{
    atomic_store(&m->screen.is_watched, true);
}

// ---- input ----

// A frozen machine's state may be saved already, and its RAM copied.
static bool machine_screen_takes_input(const struct machine *m)
{
    return m->state == MACHINE_RUNNING && !m->frozen;
}

struct device *machine_screen_clipboard_port(struct machine *m)
{
    return machine_screen_takes_input(m) ? m->screen.clipboard : NULL;
}

void machine_screen_resize(struct machine *m, struct picture_size size)
{
    if (machine_screen_takes_input(m))
        virtio_gpu_prefer_size(m->screen.gpu, size);
}

int machine_screen_send_keys(struct machine *m, const struct key_event *events, unsigned count)
{
    if (!machine_screen_takes_input(m))
        return -ENODEV;
    int r = virtio_input_send_keys(m->screen.keyboard, events, count);
    return r == -ENODEV ? ps2_keyboard_send(m->screen.ps2, events, count) : r;
}

int machine_screen_send_pointer(struct machine *m, uint16_t x, uint16_t y, unsigned buttons)
{
    return machine_screen_takes_input(m)
               ? virtio_input_send_pointer(m->screen.tablet, x, y, buttons)
               : -ENODEV;
}

void machine_screen_notify(struct machine *m)
{
    machine_screen_report(m);
}

bool machine_screen_release(struct machine *m, const struct key_set *keep, bool keep_buttons)
{
    if (!machine_screen_takes_input(m))
        return !m->frozen; // no event reports the end of that state
    int ps2 = ps2_keyboard_release(m->screen.ps2, keep);
    int keyboard = virtio_input_release(m->screen.keyboard, keep);
    int tablet = keep_buttons ? 0 : virtio_input_release(m->screen.tablet, NULL);
    return ps2 != -EAGAIN && keyboard != -EAGAIN && tablet != -EAGAIN;
}

bool machine_screen_keys_are_taken(struct machine *m)
{
    int r = virtio_input_check_taken(m->screen.keyboard);
    return r == -ENODEV ? ps2_keyboard_is_idle(m->screen.ps2) : r == 0;
}

unsigned machine_screen_bios_keys(struct machine *m)
{
    uint16_t ends[2] = {0, 0};
    if (m->config.firmware == FIRMWARE_BIOS)
        guest_memory_read(&m->ram.memory, BIOS_KEYS_GPA, ends, sizeof(ends));
    return ends[0] == ends[1] ? 0 : ends[1];
}
