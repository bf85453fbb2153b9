// What a machine and a viewer of its screen send each other over a stream socket. The methods
// "screen.watch" and "screenshot" start it (docs/reference/control.md).
//
//   machine: SIZE, ROW ... END, ROW ... END, SIZE, ROW ... END    after a SIZE all rows follow,
//   viewer:  KEY, POINTER, SIZE, in any order                     later only those that changed
//   both:    TEXT, at any time
//
// A message is four u16, little-endian: its kind and three values.
#pragma once

#include "base/error.h"
#include "devices/screen/picture.h"
#include "devices/screen/vdagent.h"

enum screen_message_kind {
    SCREEN_SIZE = 1,    // width, height: of the picture, or the size that a viewer prefers
    SCREEN_ROW = 2,     // y; its pixels follow
    SCREEN_END = 3,     // the picture is complete
    SCREEN_KEY = 4,     // the key, 1 if it is pressed
    SCREEN_POINTER = 5, // x, y in pixels, and the buttons
    SCREEN_TEXT = 6,    // length; so many bytes for the clipboard follow
};

struct screen_message {
    uint16_t kind, values[3];
};

// A viewer's copy of the screen. It starts as zeros.
struct screen_copy {
    struct picture_size size;
    uint32_t *pixels; // the caller frees them
    // The pixels that have changed in the last row: left <= x < right.
    uint32_t left, right;
    char *text; // gets the bytes of a TEXT: CLIPBOARD_LIMIT at most. NULL: none may come
};

// Waits for the machine's next message, and applies it to the copy. Returns 0, or -errno with a
// message: -ECONNRESET at the end of the stream.
int screen_stream_receive(int fd, struct screen_copy *copy, struct screen_message *message,
                          struct error *err);
