#include "devices/block/unflushed.h"

#include <stdlib.h>

enum { REPEATED_LIMIT = 64 }; // writes under way at the same time

static uint64_t unflushed_memory_of(const struct unflushed_write *write)
{
    return sizeof(*write) + (write->zeroes ? 0 : write->length);
}

struct unflushed_write *unflushed_create(struct unflushed *list, uint64_t offset, uint64_t length,
                                         bool zeroes)
{
    struct unflushed_write *write = malloc(sizeof(*write) + (zeroes ? 0 : length));
    if (!write)
        return NULL;
    *write = (struct unflushed_write){.offset = offset, .length = length, .zeroes = zeroes};
    list->bytes += unflushed_memory_of(write);
    return write;
}

void unflushed_free(struct unflushed *list, struct unflushed_write *write)
{
    if (!write)
        return;
    list->bytes -= unflushed_memory_of(write);
    free(write);
}

void unflushed_add(struct unflushed *list, struct unflushed_write *write)
{
    write->next = NULL;
    write->number = ++list->answered;
    if (list->last)
        list->last->next = write;
    else
        list->first = write;
    list->last = write;
}

void unflushed_drop(struct unflushed *list, uint64_t number)
{
    while (list->first && list->first->number <= number) {
        struct unflushed_write *write = list->first;
        list->first = write->next;
        unflushed_free(list, write);
    }
    if (!list->first)
        list->last = NULL;
}

void unflushed_repeat(struct unflushed *list)
{
    for (struct unflushed_write *write = list->first; write; write = write->next)
        write->being_repeated = false;
    list->oldest = list->next = list->first;
    list->being_repeated = 0;
}

static bool unflushed_overlap(const struct unflushed_write *a, const struct unflushed_write *b)
{
    return a->offset < b->offset + b->length && b->offset < a->offset + a->length;
}

struct unflushed_write *unflushed_next(struct unflushed *list)
{
    struct unflushed_write *write = list->next;
    if (!write || list->being_repeated == REPEATED_LIMIT)
        return NULL;
    while (list->oldest != write && !list->oldest->being_repeated)
        list->oldest = list->oldest->next;
    for (struct unflushed_write *other = list->oldest; other != write; other = other->next)
        if (other->being_repeated && unflushed_overlap(other, write))
            return NULL;
    write->being_repeated = true;
    list->being_repeated++;
    list->next = write->next;
    return write;
}

void unflushed_repeated(struct unflushed *list, struct unflushed_write *write)
{
    write->being_repeated = false;
    list->being_repeated--;
}
