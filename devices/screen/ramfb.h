// The plain framebuffer of firmware and boot loaders ("ramfb"). Firmware reserves a piece of RAM,
// and writes its address and size to a file of the firmware configuration device. That file is all
// the state there is. Operating systems know the framebuffer from UEFI or from the VESA BIOS.
#pragma once

#include "devices/guest_memory.h"
#include "devices/screen/picture.h"

#define RAMFB_FILE "etc/ramfb"
// Big-endian: u64 address, u32 format, u32 flags, u32 width, u32 height, u32 bytes of a row.
enum { RAMFB_FILE_SIZE = 28 };

struct ramfb {
    struct picture_size size;
    const uint8_t *pixels;
    uint32_t stride; // bytes from one row to the next
};

// False if the file describes no picture that lies in RAM.
bool ramfb_parse(struct ramfb *ramfb, const uint8_t file[RAMFB_FILE_SIZE],
                 const struct guest_memory *memory);
// Copies the first `width` pixels of a row. What is outside the picture is black.
void ramfb_read_row(const struct ramfb *ramfb, uint32_t y, uint32_t width, uint32_t *row);
