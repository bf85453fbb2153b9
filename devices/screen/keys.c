#include "devices/screen/keys.h"

#include <string.h>

#define EXTENDED(code) (KEYS_EXTENDED | (code))

// Up to KEY_KPDOT, Linux's numbers are the scancodes. These keys came later.
static const uint8_t later_scancodes[KEYS_LIMIT] = {
    [KEY_102ND] = 0x56,
    [KEY_F11] = 0x57,
    [KEY_F12] = 0x58,
    [KEY_KPEQUAL] = 0x59,
    [KEY_KPJPCOMMA] = 0x5c,
    [KEY_KATAKANAHIRAGANA] = 0x70,
    [KEY_HANJA] = 0x71,
    [KEY_HANGEUL] = 0x72,
    [KEY_RO] = 0x73,
    [KEY_ZENKAKUHANKAKU] = 0x76,
    [KEY_HIRAGANA] = 0x77,
    [KEY_KATAKANA] = 0x78,
    [KEY_HENKAN] = 0x79,
    [KEY_MUHENKAN] = 0x7b,
    [KEY_YEN] = 0x7d,
    [KEY_KPCOMMA] = 0x7e,
    [KEY_KPENTER] = EXTENDED(0x1c),
    [KEY_RIGHTCTRL] = EXTENDED(0x1d),
    [KEY_MUTE] = EXTENDED(0x20),
    [KEY_VOLUMEDOWN] = EXTENDED(0x2e),
    [KEY_VOLUMEUP] = EXTENDED(0x30),
    [KEY_KPSLASH] = EXTENDED(0x35),
    [KEY_SYSRQ] = EXTENDED(0x37),
    [KEY_RIGHTALT] = EXTENDED(0x38),
    [KEY_PAUSE] = EXTENDED(0x46),
    [KEY_HOME] = EXTENDED(0x47),
    [KEY_UP] = EXTENDED(0x48),
    [KEY_PAGEUP] = EXTENDED(0x49),
    [KEY_LEFT] = EXTENDED(0x4b),
    [KEY_RIGHT] = EXTENDED(0x4d),
    [KEY_END] = EXTENDED(0x4f),
    [KEY_DOWN] = EXTENDED(0x50),
    [KEY_PAGEDOWN] = EXTENDED(0x51),
    [KEY_INSERT] = EXTENDED(0x52),
    [KEY_DELETE] = EXTENDED(0x53),
    [KEY_LEFTMETA] = EXTENDED(0x5b),
    [KEY_RIGHTMETA] = EXTENDED(0x5c),
    [KEY_COMPOSE] = EXTENDED(0x5d),
};

uint8_t keys_to_scancode(unsigned key)
{
    if (key <= KEY_KPDOT)
        return (uint8_t)key;
    return key < KEYS_LIMIT ? later_scancodes[key] : 0;
}

unsigned keys_from_scancode(unsigned scancode)
{
    // Viewers differ in the codes that they use for these keys.
    static const uint8_t aliases[][2] = {{0x54, KEY_SYSRQ}, {0xf1, KEY_HANJA}, {0xf2, KEY_HANGEUL}};
    for (size_t i = 0; i < sizeof(aliases) / sizeof(aliases[0]); i++)
        if (aliases[i][0] == scancode)
            return aliases[i][1];
    for (unsigned key = 1; scancode && key < KEYS_LIMIT; key++)
        if (keys_to_scancode(key) == scancode)
            return key;
    return 0;
}

unsigned keys_from_character(uint32_t character, bool *shift)
{
    // Neighbors on the keyboard have consecutive numbers.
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

void key_set_update(struct key_set *set, const struct key_event *event)
{
    if (event->key < KEYS_LIMIT)
        set->has[event->key] = event->action != KEY_RELEASED;
}
