// UTF-8 (RFC 3629) from guests and peers.
#pragma once

#include <stddef.h>
#include <stdint.h>

// Reads the character at `text`, which has `left` bytes, at least one. Returns the number of its
// bytes, or 0 if it is invalid.
size_t utf8_decode(const void *text, size_t left, uint32_t *character);
