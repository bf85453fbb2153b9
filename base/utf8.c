#include "base/utf8.h"

#include <stdbool.h>

size_t utf8_decode(const void *text, size_t left, uint32_t *character)
{
    static const uint32_t smallest[] = {0, 0, 0x80, 0x800, 0x10000};
    const uint8_t *bytes = text;
    size_t length = bytes[0] < 0x80   ? 1
                    : bytes[0] < 0xc0 ? 0
                    : bytes[0] < 0xe0 ? 2
                    : bytes[0] < 0xf0 ? 3
                    : bytes[0] < 0xf8 ? 4
                                      : 0;
    *character = bytes[0];
    if (length < 2 || length > left)
        return length > left ? 0 : length;
    uint32_t value = bytes[0] & (0x7fu >> length);
    for (size_t i = 1; i < length; i++) {
        if ((bytes[i] & 0xc0) != 0x80)
            return 0;
        value = value << 6 | (bytes[i] & 0x3f);
    }
    *character = value;
    bool valid = value >= smallest[length] && value <= 0x10ffff && (value & ~0x7ffu) != 0xd800;
    return valid ? length : 0;
}
