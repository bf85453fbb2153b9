// Decodes OpenPGP's ASCII armor (RFC 9580, section 6.2), because gpgv reads only binary keys.
#pragma once

#include <stddef.h>
#include <stdint.h>

// Decodes all armored blocks of a text, one after the other, to `out`, which has `length` bytes. A
// text without such blocks is assumed to be a binary key, and is copied. Returns the length of the
// result, or -EINVAL if a block is damaged or does not end.
long armour_decode(const char *text, size_t length, uint8_t *out);
