// A guest that does anything to the PS/2 keyboard, to the text mode and to the DMA of the firmware
// configuration device, while the host types and reads the pictures. The input is also the guest's
// RAM, and a text for `ferry type`.
#include <stdlib.h>

#include "devices/firmware/fw_cfg.h"
#include "devices/screen/key_text.h"
#include "devices/screen/ps2_keyboard.h"
#include "devices/screen/ramfb.h"
#include "devices/screen/vga_text.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { RAM_SIZE = 8192, DATA = 0x60, COMMAND = 0x64, FW_CFG = 0x510, OPERATIONS = 300 };
enum { CRTC = 0x3d4, CELLS_GPA = 0xb8000, CELLS_SIZE = 0x8000, BIOS_MODE_GPA = 0x449 };

static _Alignas(4096) uint8_t ram[RAM_SIZE], cells[CELLS_SIZE];
static struct guest_memory memory;
static struct bus ports;
static struct device *keyboard, *text_mode;
static struct fw_cfg *settings;

static void irq_line(void *machine, uint32_t gsi, bool level)
{
}

static void request(void *machine, enum machine_request what, int value)
{
}

static void read_picture(uint8_t y)
{
    uint8_t file[RAMFB_FILE_SIZE];
    uint32_t row[PICTURE_SIDE_LIMIT];
    struct ramfb ramfb;
    struct vga_text text;
    if (vga_text_find(text_mode, &text))
        vga_text_read_row(&text, y * (VGA_TEXT_HEIGHT - 1) / UINT8_MAX, row);
    if (fw_cfg_read_file(settings, RAMFB_FILE, file, sizeof(file)) &&
        ramfb_parse(&ramfb, file, &memory))
        ramfb_read_row(&ramfb, y, ramfb.size.width, row);
}

static void move_state(struct device *device, uint8_t where, uint8_t change)
{
    struct byte_writer w;
    struct byte_reader r;
    struct error err;
    byte_writer_init(&w);
    device->ops->save(device, &w);
    w.data[w.length - 1 - where % w.length] ^= change;
    byte_reader_init(&r, w.data, w.length);
    if (device->ops->load(device, &r, &err) < 0 && !change)
        abort(); // what was saved can be loaded
    byte_writer_free(&w);
}

static void operate(struct byte_reader *input)
{
    uint8_t what = byte_reader_u8(input), value = byte_reader_u8(input);
    uint8_t gpa[4] = {[3] = value};
    uint16_t port = what & 8 ? COMMAND : DATA;
    switch (what % 8) {
    case 0:
        bus_write(&ports, CRTC + (what >> 3 & 1), (uint8_t[]){value, what}, 1 + (what >> 4 & 1));
        bus_read(&ports, CRTC + (what >> 5 & 1), gpa, 1 + (what >> 6 & 1));
        break;
    case 1:
        bus_write(&ports, port, &value, 1);
        break;
    case 2:
        bus_read(&ports, port, &value, 1);
        break;
    case 3:
        ps2_keyboard_send(keyboard, &(struct key_event){value, what / 8 % 3}, 1);
        break;
    case 4:
    case 5:
        bus_write(&ports, FW_CFG + (what & 8 ? 4 : 8), gpa, sizeof(gpa));
        break;
    case 6:
        read_picture(value);
        break;
    default:
        move_state(what & 16  ? text_mode
                   : what & 8 ? keyboard
                              : fw_cfg_device(settings),
                   value, byte_reader_u8(input));
        break;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct machine_ops ops = {.irq_line = irq_line, .request = request};
    const struct ps2_keyboard_config config = {"ps2", DATA, COMMAND, 1};
    struct machine_bus machine = {.ops = &ops};
    struct byte_reader input;
    struct error err;
    memset(ram, 0, sizeof(ram));
    memcpy(ram, data, size < RAM_SIZE ? size : RAM_SIZE - 1);
    key_text_check((const char *)ram, &err);
    ram[BIOS_MODE_GPA] ^= 3; // short inputs are in text mode
    guest_memory_init(&memory);
    if (guest_memory_add(&memory, 0, ram, RAM_SIZE) || bus_init(&ports) ||
        guest_memory_add(&memory, CELLS_GPA, cells, CELLS_SIZE) ||
        vga_text_create(&text_mode, &ports, "text", CRTC, &memory, NULL) ||
        ps2_keyboard_create(&keyboard, &machine, &ports, &config, NULL) ||
        fw_cfg_create(&settings, &ports, "fw", FW_CFG, NULL) ||
        fw_cfg_enable_dma(settings, &memory, RAMFB_FILE, NULL) ||
        fw_cfg_add_file(settings, RAMFB_FILE, ram, RAMFB_FILE_SIZE))
        abort();
    byte_reader_init(&input, data, size);
    for (unsigned n = 0; n < OPERATIONS && byte_reader_left(&input); n++)
        operate(&input);
    keyboard->ops->destroy(keyboard);
    text_mode->ops->destroy(text_mode);
    fw_cfg_device(settings)->ops->destroy(fw_cfg_device(settings));
    bus_destroy(&ports);
    guest_memory_destroy(&memory);
    return 0;
}
