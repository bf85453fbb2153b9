// The text mode of a VGA card, for systems that write to its memory at 0xb8000 instead of calling
// the BIOS: 80 x 25 characters in 16 colors. That memory is plain RAM, so writing to it costs the
// host nothing. The device is only the VGA card's registers for the cursor and for scrolling
// (CRTC).
//
// The VGA BIOS draws its text into the plain framebuffer, and never uses these registers. So there
// are two texts. The screen belongs to the one whose cursor was set last.
#pragma once

#include "devices/bus.h"
#include "devices/device.h"
#include "devices/guest_memory.h"
#include "devices/screen/picture.h"

enum { VGA_TEXT_WIDTH = 640, VGA_TEXT_HEIGHT = 400 };

// What is shown at one moment. The pointers are into the guest's RAM.
struct vga_text {
    const uint8_t *cells, *font;
    unsigned start, cursor;             // numbers of cells
    unsigned cursor_top, cursor_bottom; // lines of its cell; none if the top is below the bottom
};

// The device has `port` and the next one.
int vga_text_create(struct device **device, struct bus *ports, const char *id, uint16_t port,
                    const struct guest_memory *memory, struct error *err);
// False if the screen belongs to the BIOS, or is in a graphical mode.
bool vga_text_find(struct device *device, struct vga_text *text);
// Draws VGA_TEXT_WIDTH pixels.
void vga_text_read_row(const struct vga_text *text, uint32_t y, uint32_t *row);
