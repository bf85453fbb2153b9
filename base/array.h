// Arrays that grow. The owner keeps three members: a pointer that starts as NULL, the number of
// items, and the capacity. It frees the pointer.
#pragma once

#include <stddef.h>

// Makes sure that the array has the capacity for one more item. The array may move. Returns 0, or
// -ENOMEM and changes nothing.
#define array_reserve(items, count, capacity)                                                      \
    array_reserve_sized(&(items), count, &(capacity), sizeof(__typeof__(*(items))))
// `items` is the address of the pointer, and `size` that of an item.
int array_reserve_sized(void *items, size_t count, size_t *capacity, size_t size);
