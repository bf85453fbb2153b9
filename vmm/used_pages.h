// Finds the pages of RAM that a guest has used: those in memory or swap, and those with data in the
// file from which the machine was restored or cloned. All other pages are zero. Migrations and
// snapshots don't read them, because that would take time, and would map them.
//
// The answer may include unused pages, and has all pages if the kernel offers no page map. To miss
// no page of a running guest, clear the dirty log of the pages first, and ask then.
//
// Threads: any number of threads may ask at the same time.
#pragma once

#include <stdint.h>

#include "vmm/dirty_log.h"

struct used_pages {
    const struct guest_memory *memory;
    int page_map;               // /proc/self/pagemap, or -1
    struct page_bitmap in_file; // pages with data in the file behind them
};

// `memory` must outlive `used`. Returns 0 or -ENOMEM. Close `used` only after a success.
int used_pages_open(struct used_pages *used, const struct guest_memory *memory);
void used_pages_close(struct used_pages *used);

// Stores one bit for each of `count` pages of a region in `words`, and clears the rest of the last
// word. `first` is a multiple of 64.
void used_pages_find(const struct used_pages *used, unsigned region, uint64_t first, uint64_t count,
                     uint64_t *words);
// The same for only those pages that have memory of their own, and so may differ from the file.
void used_pages_find_private(const struct used_pages *used, unsigned region, uint64_t first,
                             uint64_t count, uint64_t *words);
// Replaces `pages` by all used pages. Returns 0 or -ENOMEM.
int used_pages_collect(const struct guest_memory *memory, struct page_bitmap *pages);
