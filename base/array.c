#include "base/array.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

int array_reserve_sized(void *items, size_t count, size_t *capacity, size_t size)
{
    if (count < *capacity)
        return 0;
    size_t larger = *capacity ? 2 * *capacity : 16;
    void *array;
    memcpy(&array, items, sizeof(array)); // the caller's pointer has another type
    array = reallocarray(array, larger, size);
    if (!array)
        return -ENOMEM;
    memcpy(items, &array, sizeof(array));
    *capacity = larger;
    return 0;
}
