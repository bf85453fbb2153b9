// Copies of the writes that a server has answered, but that no flush has covered yet.
//
// A server may keep such writes in its memory. If it dies, it loses them, and the next server would
// answer the guest's flush as if they were stored. So the client writes them again, in their order,
// before it sends anything else to the next server. After a flush they are stored, and the copies
// are freed.
//
// Not thread-safe: the disk's I/O thread owns the list.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct unflushed_write {
    struct unflushed_write *next;
    void *owner; // for the user's callbacks
    uint64_t offset, length;
    uint64_t number;     // the order of the answers
    bool zeroes;         // writes zeroes: there is no data
    bool may_unmap;      // these zeroes may free the storage
    bool being_repeated; // written again, without an answer yet
    uint8_t data[];
};

struct unflushed {
    struct unflushed_write *first, *last;
    struct unflushed_write *oldest, *next; // while repeating: the first without an answer, and the
                                           // next one to be sent
    unsigned being_repeated;
    uint64_t answered; // number of the last write that was added
    uint64_t bytes;    // memory of all copies, also of those that were not added yet
};

// Allocates the copy of a write. The caller fills in the data. NULL if there is no memory.
struct unflushed_write *unflushed_create(struct unflushed *list, uint64_t offset, uint64_t length,
                                         bool zeroes);
// Frees a copy that was not added.
void unflushed_free(struct unflushed *list, struct unflushed_write *write);
// The server has answered this write.
void unflushed_add(struct unflushed *list, struct unflushed_write *write);
// A flush has covered all writes up to this number. Nothing is being repeated.
void unflushed_drop(struct unflushed *list, uint64_t number);

// Starts to repeat all writes, from the first one.
void unflushed_repeat(struct unflushed *list);
// Returns the next write to send. NULL if there is none now: writes to the same range are never
// under way at the same time, because a server may reorder them.
struct unflushed_write *unflushed_next(struct unflushed *list);
// The server has answered a repeated write.
void unflushed_repeated(struct unflushed *list, struct unflushed_write *write);
// Whether all writes were sent again and answered.
static inline bool unflushed_is_repeated(const struct unflushed *list)
{
    return !list->next && list->being_repeated == 0;
}
