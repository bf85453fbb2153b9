// Turns the keysyms of a VNC viewer into the keys of a guest with the US layout (RFC 6143, 7.5.4).
//
// A keysym names a character, whichever modifiers the viewer's own layout needs for it. So Shift is
// pressed or lifted around each character as the US layout requires.
#pragma once

#include "devices/screen/keys.h"

struct vnc_keyboard {
    void (*send)(unsigned key, bool down); // to the guest
    struct key_set held;
    struct key_set characters; // the held keys that were pressed for a character
};

// Ignores a keysym that the US layout doesn't have.
void vnc_keyboard_take_symbol(struct vnc_keyboard *keyboard, uint32_t symbol, bool down);
// Passes on a key, below KEYS_LIMIT, of a viewer that sends scancodes.
void vnc_keyboard_take_key(struct vnc_keyboard *keyboard, unsigned key, bool down);
