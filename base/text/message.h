// Formats messages for people, which often contain other messages and must fit a fixed buffer.
//
// Only the first operation says "cannot": "cannot A: cannot B: why" becomes "cannot A: failed to B:
// why", and "cannot A: cannot A: why" becomes "cannot A: why".
//
// The cause and the suggested command come last, so a message that is too long loses the middle of
// its long paths, and then its own middle. UTF-8 characters are never split.
#pragma once

#include <stdarg.h>
#include <stddef.h>

#define MESSAGE_GAP "..."               // replaces the omitted text
enum { MESSAGE_DRAFT_SIZE = 16 << 10 }; // enough for a message with a few long paths

// Like snprintf(), except that `out` may also be an argument. `size` must be at least 16.
void message_format(char *out, size_t size, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
void message_vformat(char *out, size_t size, const char *format, va_list args)
    __attribute__((format(printf, 3, 0)));
// Like fprintf() to stderr, for warnings and notes that contain an error's message.
void message_print(const char *format, ...) __attribute__((format(printf, 1, 2)));
// Prepares another host's message for display here, where "this host" would mean the wrong one.
void message_from_peer(char *text);
// Applies the rules in place to a buffer of `capacity` bytes, so that the text fits `size` bytes.
void message_fit(char *text, size_t capacity, size_t size);
