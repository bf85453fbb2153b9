// Lists for people, such as "a, b, c", in a buffer of the caller.
#pragma once

#include <stdbool.h>
#include <stddef.h>

// Appends an item to the string in `list`, after `separator` unless the string is empty. What
// doesn't fit into `size` bytes is cut off.
void text_list_add(char *list, size_t size, const char *separator, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
// Whether `item` is one of the items of `list`, which may be NULL.
bool text_list_has(const char *list, char separator, const char *item);
