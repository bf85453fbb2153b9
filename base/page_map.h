// The interface of /proc/PID/pagemap (Linux, Documentation/admin-guide/mm/pagemap.rst). Debian 12's
// headers don't have it.
#pragma once

#include <linux/ioctl.h>
#include <stdint.h>

// Bits of the 64-bit entry that the file has for each page.
#define PAGE_MAP_PRESENT (UINT64_C(1) << 63)
#define PAGE_MAP_SWAPPED (UINT64_C(1) << 62)
#define PAGE_MAP_FILE    (UINT64_C(1) << 61) // a page of the page cache, and not a private copy

// The ioctl PAGEMAP_SCAN of Linux 6.7 returns the number of ranges that it has stored.
struct page_map_range {
    uint64_t start, end, categories;
};

struct page_map_scan {
    uint64_t size, flags;
    uint64_t start, end, walk_end;
    uint64_t ranges, range_count, page_limit;
    uint64_t inverted, all_of, any_of, reported; // categories
};

enum { PAGE_MAP_SCAN_PRESENT = 1 << 3, PAGE_MAP_SCAN_SWAPPED = 1 << 4 };
#define PAGE_MAP_SCAN _IOWR('f', 16, struct page_map_scan)
