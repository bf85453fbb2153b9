// Which parts of a disk were written since they were copied, for a copy that is made while the
// guest uses the disk.
//
// Invariant: a write is marked after it has finished. So a thread that clears a dirty bit and then
// reads the disk either gets the written data, or finds the bit set again later.
//
// Threads: the disk's I/O thread sets bits, and any thread may fetch and clear them. There is no
// lock.
#pragma once

#include <stdbool.h>
#include <stdint.h>

enum {
    DIRTY_BLOCK_SIZE = 4096, // bytes for each dirty bit
    BLOCK_CHANGES_WORD = 64 * DIRTY_BLOCK_SIZE,
};

struct block_changes {
    _Atomic uint64_t *words; // block n is bit n % 64 of word n / 64
    uint64_t word_count;
    _Atomic bool *groups;    // whether a page of words may have dirty bits
    _Atomic uint64_t marked; // blocks
};

// Creates a clean bitmap for a disk of `size` bytes. 0 or -ENOMEM.
int block_changes_init(struct block_changes *changes, uint64_t size);
void block_changes_free(struct block_changes *changes);
// Marks a range of the disk. What lies behind its end is ignored. Returns how many bytes had no
// dirty bit before.
uint64_t block_changes_mark(struct block_changes *changes, uint64_t offset, uint64_t length);
// The same for some blocks of one word.
uint64_t block_changes_mark_word(struct block_changes *changes, uint64_t word, uint64_t blocks);
// The bits of the blocks from `first` to `last`, as far as they are in the word of `first`.
static inline uint64_t block_changes_mask(uint64_t first, uint64_t last)
{
    return UINT64_MAX << first % 64 & UINT64_MAX >> (first / 64 == last / 64 ? 63 - last % 64 : 0);
}
// Returns the first word from `word` on that has dirty bits, or word_count. It skips the parts of
// the disk that weren't written. One thread at a time.
uint64_t block_changes_next(struct block_changes *changes, uint64_t word);
// Returns the dirty bits of one word, and clears them.
uint64_t block_changes_take(struct block_changes *changes, uint64_t word);
// The number of marked bytes.
uint64_t block_changes_bytes(const struct block_changes *changes);
