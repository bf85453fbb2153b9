// What the devices of a screen have in common. A picture is read row by row, directly from the
// guest's RAM. So ferry keeps no copy of it, and a guest that draws costs the host nothing.
//
// A pixel is a uint32_t with the value 0xRRGGBB.
#pragma once

#include <stdbool.h>
#include <stdint.h>

enum { PICTURE_SIDE_LIMIT = 4096, PICTURE_PIXEL_SIZE = 4, PICTURE_COLOURS = 0xffffff };

struct picture_size {
    uint32_t width, height;
};

static inline bool picture_size_is_valid(struct picture_size size)
{
    return size.width > 0 && size.width <= PICTURE_SIDE_LIMIT && size.height > 0 &&
           size.height <= PICTURE_SIDE_LIMIT;
}
