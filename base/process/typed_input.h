// The input of a console, until the guest takes it. On a terminal, Ctrl-] opens a menu, which must
// work even if the guest takes nothing. So a terminal is always read, and what exceeds
// TYPED_INPUT_LIMIT is dropped. Other input waits for the guest, and loses nothing.
#pragma once

#include <stdbool.h>

#include "base/bytes.h"

enum { TYPED_INPUT_LIMIT = 1 << 20 };

struct typed_input {
    bool has_menu;
    void (*open_menu)(void *opaque);
    void (*choose)(void *opaque, uint8_t key); // the next key, unless that is Ctrl-] again
    void *opaque;

    // These start as zero.
    bool in_menu;
    struct byte_writer waiting;
    size_t taken; // of `waiting`
};

// Whether the caller should read more input now.
bool typed_input_wants_more(const struct typed_input *input);
// Calls the menu's functions for its keys, and keeps the other bytes for the guest.
void typed_input_add(struct typed_input *input, const uint8_t *bytes, size_t length);
// Returns how many bytes wait for the guest. *bytes is valid until the next call that changes
// `input`.
size_t typed_input_peek(const struct typed_input *input, const uint8_t **bytes);
// Drops the first `length` of them, which the guest has taken.
void typed_input_advance(struct typed_input *input, size_t length);
void typed_input_free(struct typed_input *input);
