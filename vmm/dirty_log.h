// Tracks which pages of RAM were written. Combines KVM's log of writes by vCPUs with the log of
// ferry's own writes (devices/guest_memory.h).
//
// Invariant: dirty_log_take() clears both logs before it returns. If a page is read afterwards and
// then written again, the next call reports it. If the caller fails to send pages, nothing is lost:
// it keeps its bitmap, and the next call adds to it.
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
// Sets the bits of all pages.
void page_bitmap_fill(struct page_bitmap *bitmap, const struct guest_memory *memory);
void page_bitmap_clear(struct page_bitmap *bitmap);

struct dirty_log {
    const struct kvm *kvm;
    struct guest_memory *memory;
    struct page_bitmap scratch; // receives KVM's log
    bool manual;                // KVM clears only the pages that KVM_CLEAR_DIRTY_LOG names
};

// Starts both logs. No write is missed after it has returned. Returns 0, or -errno with a message;
// then both logs are off.
int dirty_log_start(struct dirty_log *log, const struct kvm *kvm, struct guest_memory *memory,
                    struct error *err);
// Adds the pages that were written since the last call, or since the start, to `bitmap`.
int dirty_log_take(struct dirty_log *log, struct page_bitmap *bitmap, struct error *err);
void dirty_log_stop(struct dirty_log *log);
