#include "devices/screen/vga_text.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/bytes.h"
#include "base/state.h"

enum {
    GLYPH_WIDTH = 8,
    GLYPH_HEIGHT = 16,
    FONT_SIZE = 256 * GLYPH_HEIGHT,
    COLUMNS = VGA_TEXT_WIDTH / GLYPH_WIDTH,
    CELLS_GPA = 0xb8000, // u8 character, u8 colors
    CELLS = 0x4000,
    // What the BIOS keeps in RAM.
    BIOS_FONT_GPA = 4 * 0x43, // u16 offset, u16 segment
    BIOS_MODE_GPA = 0x449,
    BIOS_CURSOR_GPA = 0x450, // u8 column, u8 row
    BIOS_MODE_TEXT = 3,
    // Registers. Addresses have two, with the high byte first.
    CRTC_CURSOR_TOP = 0x0a, // bit 5 hides the cursor
    CRTC_CURSOR_BOTTOM = 0x0b,
    CRTC_START = 0x0c,
    CRTC_CURSOR = 0x0e,
    CRTC_REGISTERS = 0x19,
};

struct vga_crtc {
    struct device device; // first
    struct bus *ports;
    uint16_t port;
    const struct guest_memory *memory;
    pthread_mutex_t lock; // guards the rest
    uint8_t index, registers[CRTC_REGISTERS];
    bool is_used;         // the guest has set the cursor or the start
    uint16_t bios_cursor; // at that time
};

static struct vga_crtc *vga_from(struct device *device)
{
    return (struct vga_crtc *)device;
}

static uint16_t vga_bios_word(const struct vga_crtc *c, uint64_t gpa)
{
    uint8_t bytes[2] = {0, 0};
    guest_memory_read(c->memory, gpa, bytes, sizeof(bytes));
    return bytes_get_u16(bytes);
}

// ---- ports: the number of a register, and its value ----

static uint64_t vga_port_read(void *opaque, uint64_t offset, unsigned length)
{
    struct vga_crtc *c = opaque;
    pthread_mutex_lock(&c->lock);
    unsigned both = c->index | (c->index < CRTC_REGISTERS ? c->registers[c->index] : 0xff) << 8;
    pthread_mutex_unlock(&c->lock);
    return both >> 8 * offset;
}

static void vga_port_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    struct vga_crtc *c = opaque;
    pthread_mutex_lock(&c->lock);
    if (offset == 0)
        c->index = (uint8_t)value;
    if (offset + length == 2 && c->index < CRTC_REGISTERS) {
        c->registers[c->index] = (uint8_t)(value >> 8 * (length - 1));
        if (c->index >= CRTC_CURSOR_TOP && c->index <= CRTC_CURSOR + 1) {
            c->is_used = true;
            c->bios_cursor = vga_bios_word(c, BIOS_CURSOR_GPA);
        }
    }
    pthread_mutex_unlock(&c->lock);
}

static const struct bus_handler handler = {.read = vga_port_read, .write = vga_port_write};

// ---- the picture ----

bool vga_text_find(struct device *device, struct vga_text *text)
{
    struct vga_crtc *c = vga_from(device);
    const uint8_t *r = c->registers;
    uint64_t font = 16u * vga_bios_word(c, BIOS_FONT_GPA + 2) + vga_bios_word(c, BIOS_FONT_GPA);
    pthread_mutex_lock(&c->lock);
    bool is_last = c->is_used && c->bios_cursor == vga_bios_word(c, BIOS_CURSOR_GPA);
    *text = (struct vga_text){.cells = guest_memory_slice(c->memory, CELLS_GPA, 2 * CELLS),
                              .font = guest_memory_slice(c->memory, font, FONT_SIZE),
                              .start = r[CRTC_START] << 8 | r[CRTC_START + 1],
                              .cursor = r[CRTC_CURSOR] << 8 | r[CRTC_CURSOR + 1],
                              .cursor_top = r[CRTC_CURSOR_TOP] & 0x3f,
                              .cursor_bottom = r[CRTC_CURSOR_BOTTOM] & 0x1f};
    pthread_mutex_unlock(&c->lock);
    return is_last && text->cells && text->font &&
           (uint8_t)vga_bios_word(c, BIOS_MODE_GPA) == BIOS_MODE_TEXT;
}

// Nothing blinks, so an idle screen stays the same.
void vga_text_read_row(const struct vga_text *text, uint32_t y, uint32_t *row)
{
    static const uint32_t colours[16] = {0x000000, 0x0000aa, 0x00aa00, 0x00aaaa, 0xaa0000, 0xaa00aa,
                                         0xaa5500, 0xaaaaaa, 0x555555, 0x5555ff, 0x55ff55, 0x55ffff,
                                         0xff5555, 0xff55ff, 0xffff55, 0xffffff};
    unsigned line = y % GLYPH_HEIGHT, first = text->start + y / GLYPH_HEIGHT * COLUMNS;
    bool has_cursor = line >= text->cursor_top && line <= text->cursor_bottom;
    for (unsigned n = first; n < first + COLUMNS; n++) {
        unsigned cell = bytes_get_u16(text->cells + 2 * (size_t)(n % CELLS));
        unsigned bits = has_cursor && n == text->cursor
                            ? 0xff
                            : text->font[(cell & 0xff) * GLYPH_HEIGHT + line];
        for (unsigned bit = 1 << (GLYPH_WIDTH - 1); bit; bit >>= 1)
            *row++ = colours[bits & bit ? cell >> 8 & 15 : cell >> 12 & 7];
    }
}

// ---- life and state ----

static void vga_reset(struct device *device)
{
    struct vga_crtc *c = vga_from(device);
    pthread_mutex_lock(&c->lock);
    memset(c->registers, 0, sizeof(c->registers));
    c->registers[CRTC_CURSOR_TOP] = GLYPH_HEIGHT - 3;
    c->registers[CRTC_CURSOR_BOTTOM] = GLYPH_HEIGHT - 2;
    c->index = c->bios_cursor = 0;
    c->is_used = false;
    pthread_mutex_unlock(&c->lock);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U8, struct vga_crtc, index),
    STATE_ARRAY(STATE_U8, struct vga_crtc, registers),
    STATE_FIELD(STATE_BOOL, struct vga_crtc, is_used),
    STATE_FIELD(STATE_U16, struct vga_crtc, bios_cursor),
    {0},
};
static const struct state_section section = {.name = "vga-text", .version = 1, .fields = fields};

static void vga_save(struct device *device, struct byte_writer *writer)
{
    state_section_save(&section, device, writer);
}

// All values are valid.
static int vga_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    return state_section_load(&section, device, reader, err);
}

static void vga_destroy(struct device *device)
{
    struct vga_crtc *c = vga_from(device);
    bus_remove(c->ports, c->port);
    pthread_mutex_destroy(&c->lock);
    free(c);
}

static const struct device_ops ops = {.kind = "vga-text",
                                      .reset = vga_reset,
                                      .save = vga_save,
                                      .load = vga_load,
                                      .destroy = vga_destroy};

int vga_text_create(struct device **device, struct bus *ports, const char *id, uint16_t port,
                    const struct guest_memory *memory, struct error *err)
{
    struct vga_crtc *c = malloc(sizeof(*c));
    if (!c)
        return error_set(err, ENOMEM, "text mode: out of memory");
    *c = (struct vga_crtc){.device.ops = &ops,
                           .ports = ports,
                           .port = port,
                           .memory = memory,
                           .lock = PTHREAD_MUTEX_INITIALIZER};
    snprintf(c->device.id, sizeof(c->device.id), "%s", id);
    vga_reset(&c->device);
    int r = bus_add(ports, &(struct bus_range){port, 2, &handler, c, c->device.id});
    if (r < 0) {
        free(c);
        return error_set_errno(err, -r, "cannot register VGA text port 0x%x", port);
    }
    *device = &c->device;
    return 0;
}
