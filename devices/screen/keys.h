// The keys of a PC keyboard. A key is a place on the keyboard, and has the number that Linux and
// virtio give it (KEY_A). The guest's layout decides which character it makes.
#pragma once

#include <linux/input-event-codes.h>
#include <stdbool.h>
#include <stdint.h>

enum {
    KEYS_LIMIT = 128,    // all keys have smaller numbers
    KEYS_EXTENDED = 0x80 // in a scancode: the keyboard sends 0xe0 before it
};

enum key_action { KEY_RELEASED, KEY_PRESSED, KEY_REPEATED }; // the values of Linux's events

struct key_event {
    uint16_t key;
    enum key_action action;
};

// Keys that are held down.
struct key_set {
    bool has[KEYS_LIMIT];
};

// The state field (base/state.h) of a keyboard's `struct key_set held`. Old snapshots don't have
// it.
#define KEYS_HELD_FIELD(structure)                                                                 \
    {.name = "held",                                                                               \
     .type = STATE_BOOL,                                                                           \
     .offset = offsetof(structure, held),                                                          \
     .count = KEYS_LIMIT,                                                                          \
     .optional = true}

// Adds the event's key to the set, or removes a released key.
void key_set_update(struct key_set *set, const struct key_event *event);

// The key's scancode in set 1 of the PC/AT, or 0 if there is no such key.
uint8_t keys_to_scancode(unsigned key);
// The opposite. 0 for none.
unsigned keys_from_scancode(unsigned scancode);
// The key that makes a character in the US layout, or 0. *shift says whether it needs Shift.
unsigned keys_from_character(uint32_t character, bool *shift);
