// Tracks which pages of RAM were written. Combines KVM's log of writes by vCPUs with the log of
// ferry's own writes (devices/guest_memory.h).
//
// Invariant: a page's dirty bits are cleared before the page is read. If the page is written again,
// the next dirty_log_read() reports it. If the caller fails to send pages, nothing is lost: it
// keeps its bitmap, and the next call adds to it.
//
// Threads: only one thread at a time may call these functions. vCPUs and I/O threads may run
// meanwhile.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "vmm/cpu/kvm.h"
#include "vmm/ram.h"

// One bit for each page, and one array for each RAM region, in whole 64-bit words.
struct page_bitmap {
    uint64_t *words[GUEST_MEMORY_REGIONS];
    uint64_t word_count[GUEST_MEMORY_REGIONS];
    unsigned regions;
};

static inline bool page_bit(const uint64_t *words, uint64_t page)
{
    return words[page / 64] >> page % 64 & 1;
}

static inline void page_bit_set(uint64_t *words, uint64_t page)
{
    words[page / 64] |= UINT64_C(1) << page % 64;
}

int page_bitmap_init(struct page_bitmap *bitmap, const struct guest_memory *memory);
void page_bitmap_free(struct page_bitmap *bitmap);
uint64_t page_bitmap_count(const struct page_bitmap *bitmap);
// Sets the bits of all pages, except those in unplugged blocks.
void page_bitmap_fill(struct page_bitmap *bitmap, const struct guest_memory *memory);
void page_bitmap_clear(struct page_bitmap *bitmap);

struct dirty_log {
    const struct kvm *kvm;
    struct guest_memory *memory;
    struct page_bitmap scratch; // receives KVM's log
    bool manual;                // KVM clears only the pages that KVM_CLEAR_DIRTY_LOG names
};

enum dirty_log_beginning {
    // All pages may start as dirty, and each is tracked from its first clearing on. The guest runs
    // at full speed until then, but the clearing takes time for unused pages, too.
    DIRTY_LOG_GRADUAL,
    DIRTY_LOG_AT_ONCE, // no page starts as dirty
};

// Starts both logs. No write is missed after it has returned. Returns 0, or -errno with a message;
// then both logs are off.
int dirty_log_start(struct dirty_log *log, const struct kvm *kvm, struct guest_memory *memory,
                    enum dirty_log_beginning beginning, struct error *err);
// Adds the pages that were written since they were last cleared to `bitmap`. Where KVM has no
// manual clearing, this also clears KVM's log. Returns 0, or -errno with a message.
int dirty_log_read(struct dirty_log *log, struct page_bitmap *bitmap, struct error *err);
// Clears the dirty bits of those pages in a range that `bitmap` has, and of no others. The caller
// must read these pages afterwards, and also find out afterwards whether they were ever used.
// `first` and `count` are pages of the region, and multiples of 64, except at the region's end.
// Returns 0 or -errno.
int dirty_log_clear(struct dirty_log *log, const struct page_bitmap *bitmap, unsigned region,
                    uint64_t first, uint64_t count);
// Reads the log, and clears all pages of `bitmap` together.
int dirty_log_take(struct dirty_log *log, struct page_bitmap *bitmap, struct error *err);
void dirty_log_stop(struct dirty_log *log);
