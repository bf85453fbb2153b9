#include "vmm/screen/vnc_keyboard.h"

#include <ctype.h>
#define XK_KOREAN
#include <rfb/keysym.h>
#include <stddef.h>

enum { UNICODE_SYMBOLS = 0x1000000 }; // plus the code point

// Caps Lock and AltGr are left out: the viewer has already applied them to its characters.
static const struct {
    uint16_t symbol, key;
} function_keys[] = {
    {XK_BackSpace, KEY_BACKSPACE},
    {XK_Tab, KEY_TAB},
    {XK_ISO_Left_Tab, KEY_TAB},
    {XK_Return, KEY_ENTER},
    {XK_KP_Enter, KEY_KPENTER},
    {XK_Escape, KEY_ESC},
    {XK_Delete, KEY_DELETE},
    {XK_Insert, KEY_INSERT},
    {XK_Home, KEY_HOME},
    {XK_End, KEY_END},
    {XK_Page_Up, KEY_PAGEUP},
    {XK_Page_Down, KEY_PAGEDOWN},
    {XK_Left, KEY_LEFT},
    {XK_Right, KEY_RIGHT},
    {XK_Up, KEY_UP},
    {XK_Down, KEY_DOWN},
    {XK_F11, KEY_F11},
    {XK_F12, KEY_F12},
    {XK_Shift_L, KEY_LEFTSHIFT},
    {XK_Shift_R, KEY_RIGHTSHIFT},
    {XK_Control_L, KEY_LEFTCTRL},
    {XK_Control_R, KEY_RIGHTCTRL},
    {XK_Alt_L, KEY_LEFTALT},
    {XK_Alt_R, KEY_RIGHTALT},
    {XK_Super_L, KEY_LEFTMETA},
    {XK_Super_R, KEY_RIGHTMETA},
    {XK_Menu, KEY_COMPOSE},
    {XK_Print, KEY_SYSRQ},
    {XK_Meta_L, KEY_LEFTALT},
    {XK_Meta_R, KEY_RIGHTALT},
    {XK_Sys_Req, KEY_SYSRQ},
    {XK_Pause, KEY_PAUSE},
    {XK_Break, KEY_PAUSE},
    {XK_Scroll_Lock, KEY_SCROLLLOCK},
    {XK_Num_Lock, KEY_NUMLOCK},
    {XK_Henkan, KEY_HENKAN},
    {XK_Muhenkan, KEY_MUHENKAN},
    {XK_Hiragana, KEY_HIRAGANA},
    {XK_Katakana, KEY_KATAKANA},
    {XK_Hiragana_Katakana, KEY_KATAKANAHIRAGANA},
    {XK_Zenkaku_Hankaku, KEY_ZENKAKUHANKAKU},
    {XK_Hangul, KEY_HANGEUL},
    {XK_Hangul_Hanja, KEY_HANJA},
    {XK_KP_Add, KEY_KPPLUS},
    {XK_KP_Subtract, KEY_KPMINUS},
    {XK_KP_Multiply, KEY_KPASTERISK},
    {XK_KP_Divide, KEY_KPSLASH},
    {XK_KP_Begin, KEY_KP5},
    // The guest's Num Lock is unknown, so these become keys that don't depend on it.
    {XK_KP_Home, KEY_HOME},
    {XK_KP_End, KEY_END},
    {XK_KP_Page_Up, KEY_PAGEUP},
    {XK_KP_Page_Down, KEY_PAGEDOWN},
    {XK_KP_Left, KEY_LEFT},
    {XK_KP_Right, KEY_RIGHT},
    {XK_KP_Up, KEY_UP},
    {XK_KP_Down, KEY_DOWN},
    {XK_KP_Insert, KEY_INSERT},
    {XK_KP_Delete, KEY_DELETE},
};

static unsigned vnc_keyboard_function_key(uint32_t symbol)
{
    if (symbol >= XK_F1 && symbol <= XK_F10)
        return KEY_F1 + (symbol - XK_F1);
    for (size_t i = 0; i < sizeof(function_keys) / sizeof(function_keys[0]); i++)
        if (function_keys[i].symbol == symbol)
            return function_keys[i].key;
    return 0;
}

static uint32_t vnc_keyboard_character(uint32_t symbol)
{
    if (symbol >= XK_KP_Multiply && symbol <= XK_KP_Equal)
        return symbol - XK_KP_Space; // the keypad's keysyms are in the order of ASCII
    return symbol >= UNICODE_SYMBOLS ? symbol - UNICODE_SYMBOLS : symbol;
}

void vnc_keyboard_take_key(struct vnc_keyboard *keyboard, unsigned key, bool down)
{
    keyboard->held.has[key] = down;
    keyboard->characters.has[key] = false;
    keyboard->send(key, down);
}

static void vnc_keyboard_change(struct vnc_keyboard *keyboard, const struct key_set *from,
                                const struct key_set *to)
{
    for (unsigned key = 0; key < KEYS_LIMIT; key++)
        if (from->has[key] != to->has[key])
            keyboard->send(key, to->has[key]);
}

// The keys that have to be down while the key of this ASCII character is pressed.
static struct key_set vnc_keyboard_modifiers(struct key_set keys, int character, bool shift)
{
    bool *has = keys.has;
    if (has[KEY_LEFTCTRL] && has[KEY_RIGHTALT] && ispunct(character)) // Windows' form of AltGr
        has[KEY_LEFTCTRL] = has[KEY_RIGHTALT] = false;
    bool is_shortcut = has[KEY_LEFTCTRL] || has[KEY_RIGHTCTRL] || has[KEY_LEFTALT] ||
                       has[KEY_RIGHTALT] || has[KEY_LEFTMETA] || has[KEY_RIGHTMETA];
    if (isspace(character) || (is_shortcut && isalpha(character)))
        return keys; // Shift is part of the combination, as in Ctrl+Shift+T
    if (!shift)
        has[KEY_LEFTSHIFT] = has[KEY_RIGHTSHIFT] = false;
    else if (!has[KEY_RIGHTSHIFT])
        has[KEY_LEFTSHIFT] = true;
    return keys;
}

static void vnc_keyboard_take_character(struct vnc_keyboard *keyboard, uint32_t character,
                                        bool down)
{
    bool shift;
    unsigned key = keys_from_character(character, &shift);
    if (down && key) {
        const struct key_set before = keyboard->held;
        const struct key_set needed = vnc_keyboard_modifiers(before, (int)character, shift);
        vnc_keyboard_change(keyboard, &before, &needed);
        vnc_keyboard_take_key(keyboard, key, true);
        vnc_keyboard_change(keyboard, &needed, &before);
        keyboard->characters.has[key] = true;
    } else if (!down && keyboard->held.has[key]) {
        vnc_keyboard_take_key(keyboard, key, false);
    } else if (!down) {
        // If Shift has changed since the press, some viewers release another character than they
        // have pressed: '7' for the '/' of a German keyboard.
        for (key = 0; key < KEYS_LIMIT; key++)
            if (keyboard->characters.has[key])
                vnc_keyboard_take_key(keyboard, key, false);
    }
}

void vnc_keyboard_take_symbol(struct vnc_keyboard *keyboard, uint32_t symbol, bool down)
{
    unsigned key = vnc_keyboard_function_key(symbol);
    if (key)
        vnc_keyboard_take_key(keyboard, key, down);
    else
        vnc_keyboard_take_character(keyboard, vnc_keyboard_character(symbol), down);
}
