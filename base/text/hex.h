// Hexadecimal digits of bytes, such as digests and tokens, and of 64-bit IDs.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define HEX_DIGITS "0123456789abcdef"

// Writes 2 * length digits in lower case and a terminating zero to `text`. Returns `text`.
char *hex_format(const void *bytes, size_t length, char *text);
// Reads `length` bytes from the first 2 * length characters of `text`, in either case. Returns
// false if one of them is no digit. Text may follow, because it is often the next field.
bool hex_parse(const char *text, void *bytes, size_t length);
// Reads an ID from the first 16 characters, as printf's "%016" PRIx64 writes it. Returns 0, which
// is no valid ID, if one of them is no digit.
uint64_t hex_parse_id(const char *text);
// Copies `length` characters of a URL to the `size` bytes of `out`, with %XX decoded (RFC 3986,
// section 2.1). Other percent signs and %00 stay, and a longer text is cut off. Returns `out`.
char *hex_unescape(const char *text, size_t length, char *out, size_t size);
