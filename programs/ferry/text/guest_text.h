// Prints what a guest has written to its console. A terminal gets only text and colors, because
// other control sequences can change it, or make it type answers into the shell.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

enum guest_text_state {
    GUEST_TEXT_PLAIN,
    GUEST_TEXT_ESCAPE,   // after ESC
    GUEST_TEXT_SEQUENCE, // after ESC [
    GUEST_TEXT_STRING,   // in a title or another string for the terminal
    GUEST_TEXT_C2,       // after the first byte of U+0080 to U+00BF
};

enum {
    GUEST_TEXT_SEQUENCE_SIZE = 32,
    GUEST_TEXT_SPARE = GUEST_TEXT_SEQUENCE_SIZE + 4, // how much longer filtered text can be
};

struct guest_text {
    enum guest_text_state state;
    char sequence[GUEST_TEXT_SEQUENCE_SIZE]; // the parameters so far
    unsigned length;
    bool colours;  // keep color sequences
    bool coloured; // a color was kept, and must be reset
};

// Removes the control sequences of ECMA-48 from `bytes`, including those that are split between
// calls. `out` needs capacity for `length` + GUEST_TEXT_SPARE bytes. Returns the output's length.
// `text` must start zeroed.
size_t guest_text_filter(struct guest_text *text, const void *bytes, size_t length, char *out);

// Prints the bytes, filtered if `stream` is a terminal. Returns 0 or -errno.
int guest_text_print(struct guest_text *text, const void *bytes, size_t length, FILE *stream);
// Ends colors that the guest has left on.
void guest_text_end(struct guest_text *text, FILE *stream);
