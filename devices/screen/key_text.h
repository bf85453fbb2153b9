// Text that stands for keys, as `ferry type` takes it: "root{Enter}", "{Ctrl+Alt+F2}".
//
// A character is its key in the US layout. Braces name a key, or up to four that are pressed
// together. Case doesn't matter there. "{{" is a brace itself.
#pragma once

#include "base/error.h"
#include "devices/screen/keys.h"

enum { KEY_STROKE_KEYS = 4 };

// Presses its keys in order, and releases them in the opposite order.
struct key_stroke {
    struct key_event events[2 * KEY_STROKE_KEYS];
    unsigned count;
};

// Parses the first stroke of a text that isn't empty. Returns its length in bytes, or -EINVAL with
// a message.
int key_text_next(const char *text, struct key_stroke *stroke, struct error *err);
// Checks a whole text. Returns 0, or -EINVAL with a message.
int key_text_check(const char *text, struct error *err);
