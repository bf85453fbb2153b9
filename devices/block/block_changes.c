#include "devices/block/block_changes.h"

#include <errno.h>
#include <stdatomic.h>
#include <stdlib.h>

enum { GROUP = 512 }; // words

int block_changes_init(struct block_changes *changes, uint64_t size)
{
    *changes = (struct block_changes){.word_count = size / BLOCK_CHANGES_WORD + 1};
    changes->words = calloc(changes->word_count, sizeof(*changes->words));
    changes->groups = calloc(changes->word_count / GROUP + 1, sizeof(*changes->groups));
    if (changes->words && changes->groups)
        return 0;
    block_changes_free(changes);
    return -ENOMEM;
}

void block_changes_free(struct block_changes *changes)
{
    free(changes->words);
    free(changes->groups);
    *changes = (struct block_changes){0};
}

uint64_t block_changes_mark_word(struct block_changes *changes, uint64_t word, uint64_t blocks)
{
    if (word >= changes->word_count)
        return 0;
    uint64_t before = atomic_fetch_or(&changes->words[word], blocks);
    uint64_t fresh = (uint64_t)__builtin_popcountll(blocks & ~before);
    if (!atomic_load(&changes->groups[word / GROUP]))
        atomic_store(&changes->groups[word / GROUP], true);
    atomic_fetch_add(&changes->marked, fresh);
    return fresh * DIRTY_BLOCK_SIZE;
}

uint64_t block_changes_mark(struct block_changes *changes, uint64_t offset, uint64_t length)
{
    uint64_t first = offset / DIRTY_BLOCK_SIZE, fresh = 0;
    uint64_t last = length ? (offset + length - 1) / DIRTY_BLOCK_SIZE : 0;
    for (uint64_t at = first; length && at <= last && at / 64 < changes->word_count;
         at = (at / 64 + 1) * 64)
        fresh += block_changes_mark_word(changes, at / 64, block_changes_mask(at, last));
    return fresh;
}

uint64_t block_changes_next(struct block_changes *changes, uint64_t word)
{
    for (uint64_t end; word < changes->word_count; word = end) {
        _Atomic bool *group = &changes->groups[word / GROUP];
        end = (word / GROUP + 1) * GROUP;
        if (!atomic_load(group))
            continue;
        // Before the search: a write that the search misses sets the flag again.
        if (word % GROUP == 0)
            atomic_store(group, false);
        for (; word < end && word < changes->word_count; word++)
            if (atomic_load(&changes->words[word])) {
                atomic_store(group, true);
                return word;
            }
    }
    return changes->word_count;
}

uint64_t block_changes_take(struct block_changes *changes, uint64_t word)
{
    // Most words are empty, and reading them costs less.
    uint64_t dirty =
        atomic_load(&changes->words[word]) ? atomic_exchange(&changes->words[word], 0) : 0;
    atomic_fetch_sub(&changes->marked, (uint64_t)__builtin_popcountll(dirty));
    return dirty;
}

uint64_t block_changes_bytes(const struct block_changes *changes)
{
    // A dirty bit may be taken before it is counted.
    int64_t marked = (int64_t)atomic_load(&changes->marked);
    return marked > 0 ? (uint64_t)marked * DIRTY_BLOCK_SIZE : 0;
}
