// Base64 (RFC 4648, 4).
#pragma once

#include <jansson.h>
#include <stddef.h>
#include <stdint.h>

// The number of characters for `length` bytes, without a terminating zero.
#define BASE64_SIZE(length) (((length) + 2) / 3 * 4)

// Writes BASE64_SIZE(length) characters and a zero.
void base64_encode(const uint8_t *bytes, size_t length, char *out);
// Returns the encoding as a JSON string, which the caller owns, or NULL if memory runs out.
json_t *base64_to_json(const void *bytes, size_t length);
// Decodes in place: the bytes replace the text. *length is the number of characters, and then that
// of the bytes. Returns 0, or -EINVAL if the text is not Base64.
int base64_decode(uint8_t *text, size_t *length);
