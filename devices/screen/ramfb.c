#include "devices/screen/ramfb.h"

#include <endian.h>

#include "base/bytes.h"

enum { FORMAT_XRGB8888 = 0x34325258 }; // "XR24", the only format that firmware uses

bool ramfb_parse(struct ramfb *ramfb, const uint8_t file[RAMFB_FILE_SIZE],
                 const struct guest_memory *memory)
{
    const struct picture_size size = {be32toh(bytes_get_u32(file + 16)),
                                      be32toh(bytes_get_u32(file + 20))};
    if (be32toh(bytes_get_u32(file + 8)) != FORMAT_XRGB8888 || !picture_size_is_valid(size))
        return false;
    uint32_t row_size = size.width * PICTURE_PIXEL_SIZE, stride = be32toh(bytes_get_u32(file + 24));
    stride = stride ? stride : row_size;
    const uint8_t *pixels = guest_memory_slice(memory, be64toh(bytes_get_u64(file)),
                                               (uint64_t)stride * (size.height - 1) + row_size);
    *ramfb = (struct ramfb){.size = size, .pixels = pixels, .stride = stride};
    return pixels != NULL;
}

void ramfb_read_row(const struct ramfb *ramfb, uint32_t y, uint32_t width, uint32_t *row)
{
    uint32_t inside = y >= ramfb->size.height ? 0 : ramfb->size.width;
    inside = inside < width ? inside : width;
    for (size_t x = 0; x < inside; x++)
        row[x] = bytes_get_u32(ramfb->pixels + (size_t)y * ramfb->stride + x * PICTURE_PIXEL_SIZE) &
                 PICTURE_COLOURS;
    memset(row + inside, 0, (size_t)(width - inside) * PICTURE_PIXEL_SIZE);
}
