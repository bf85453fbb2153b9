#include "devices/screen/keys.h"

#include <string.h>

// Up to F12, Linux's numbers are the scancodes. These keys came later, with the prefix 0xe0.
static const uint8_t extended_scancodes[KEYS_LIMIT] = {
    [KEY_KPENTER] = 0x1c,  [KEY_RIGHTCTRL] = 0x1d, [KEY_KPSLASH] = 0x35, [KEY_SYSRQ] = 0x37,
    [KEY_RIGHTALT] = 0x38, [KEY_PAUSE] = 0x46,     [KEY_HOME] = 0x47,    [KEY_UP] = 0x48,
    [KEY_PAGEUP] = 0x49,   [KEY_LEFT] = 0x4b,      [KEY_RIGHT] = 0x4d,   [KEY_END] = 0x4f,
    [KEY_DOWN] = 0x50,     [KEY_PAGEDOWN] = 0x51,  [KEY_INSERT] = 0x52,  [KEY_DELETE] = 0x53,
    [KEY_LEFTMETA] = 0x5b, [KEY_RIGHTMETA] = 0x5c, [KEY_COMPOSE] = 0x5d,
};

uint8_t keys_to_scancode(unsigned key)
{
    if (key <= KEY_F12)
        return (uint8_t)key;
    return key < KEYS_LIMIT && extended_scancodes[key] ? KEYS_EXTENDED | extended_scancodes[key]
                                                       : 0;
}

unsigned keys_from_scancode(unsigned scancode)
{
    for (unsigned key = 1; scancode && key < KEYS_LIMIT; key++)
        if (keys_to_scancode(key) == scancode)
            return key;
    return 0;
}

unsigned keys_from_character(uint32_t character, bool *shift)
{
    // Neighbours on the keyboard have consecutive numbers.
    static const struct {
        unsigned first;
        const char *plain, *shifted;
    } rows[] = {
        {KEY_1, "1234567890-=", "!@#$%^&*()_+"},
        {KEY_TAB, "\tqwertyuiop[]\n", "\tQWERTYUIOP{}\n"},
        {KEY_A, "asdfghjkl;'`", "ASDFGHJKL:\"~"},
        {KEY_BACKSLASH, "\\zxcvbnm,./", "|ZXCVBNM<>?"},
        {KEY_SPACE, " ", " "},
    };
    *shift = false;
    if (character == 0 || character > '~')
        return 0;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        const char *plain = strchr(rows[i].plain, (int)character);
        const char *shifted = strchr(rows[i].shifted, (int)character);
        *shift = !plain && shifted;
        if (plain || shifted)
            return rows[i].first +
                   (unsigned)(plain ? plain - rows[i].plain : shifted - rows[i].shifted);
    }
    return 0;
}
