#include "vmm/used_pages.h"

#include <fcntl.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/page_map.h"

enum { BATCH_PAGES = 512 };

static void used_pages_mark_file(const struct guest_memory_region *region, uint64_t *words)
{
    const uint64_t end = region->file_offset + region->size;
    for (uint64_t at = region->file_offset, length;
         (length = file_range_find_data(region->file_fd, &at, end)); at += length) {
        const uint64_t last = (at + length - 1 - region->file_offset) / GUEST_PAGE_SIZE;
        for (uint64_t page = (at - region->file_offset) / GUEST_PAGE_SIZE; page <= last; page++)
            if (!region->blocks || region->plugged[page * GUEST_PAGE_SIZE / MEMORY_BLOCK_SIZE])
                page_bit_set(words, page);
    }
}

int used_pages_open(struct used_pages *used, const struct guest_memory *memory)
{
    int r = page_bitmap_init(&used->in_file, memory);
    if (r)
        return r;
    used->memory = memory;
    used->page_map = open("/proc/self/pagemap", O_RDONLY | O_CLOEXEC);
    for (unsigned i = 0; i < memory->count; i++)
        if (memory->regions[i].from_file)
            used_pages_mark_file(&memory->regions[i], used->in_file.words[i]);
    return 0;
}

void used_pages_close(struct used_pages *used)
{
    cleanup_close(&used->page_map);
    page_bitmap_free(&used->in_file);
}

// Returns how many of `count` pages at `hva` are known to be neither in memory nor in swap. Since
// Linux 6.7, this takes no time for addresses without page tables. Older kernels give 0.
static uint64_t used_pages_skip_absent(int page_map, const uint8_t *hva, uint64_t count)
{
    struct page_map_range found;
    struct page_map_scan scan = {.size = sizeof(scan),
                                 .start = (uintptr_t)hva,
                                 .end = (uintptr_t)hva + count * GUEST_PAGE_SIZE,
                                 .ranges = (uintptr_t)&found,
                                 .range_count = 1,
                                 .page_limit = 1,
                                 .any_of = PAGE_MAP_SCAN_PRESENT | PAGE_MAP_SCAN_SWAPPED};
    const int ranges = ioctl(page_map, PAGE_MAP_SCAN, &scan);
    if (ranges < 0)
        return 0;
    return ranges ? (found.start - scan.start) / GUEST_PAGE_SIZE : count;
}

void used_pages_find_private(const struct used_pages *used, unsigned region, uint64_t first,
                             uint64_t count, uint64_t *words)
{
    const uint8_t *hva = used->memory->regions[region].hva + first * GUEST_PAGE_SIZE;
    const uint64_t of_file = used->memory->regions[region].from_file ? PAGE_MAP_FILE : 0;
    uint64_t entries[BATCH_PAGES];
    memset(words, 0, howmany(count, 64) * sizeof(*words));
    for (uint64_t page = 0; page < count; page += BATCH_PAGES) {
        page += used_pages_skip_absent(used->page_map, hva + page * GUEST_PAGE_SIZE, count - page);
        const size_t batch = MIN(count - page, BATCH_PAGES);
        const uint64_t offset = ((uintptr_t)hva / GUEST_PAGE_SIZE + page) * sizeof(*entries);
        const bool is_known =
            file_range_read_all(used->page_map, entries, batch * sizeof(*entries), offset) == 0;
        for (size_t i = 0; i < batch; i++)
            if (!is_known || entries[i] & PAGE_MAP_SWAPPED ||
                (entries[i] & (PAGE_MAP_PRESENT | of_file)) == PAGE_MAP_PRESENT)
                page_bit_set(words, page + i);
    }
}

void used_pages_find(const struct used_pages *used, unsigned region, uint64_t first, uint64_t count,
                     uint64_t *words)
{
    used_pages_find_private(used, region, first, count, words);
    for (uint64_t i = 0; i < howmany(count, 64); i++)
        words[i] |= used->in_file.words[region][first / 64 + i];
    if (count % 64)
        words[count / 64] &= (UINT64_C(1) << count % 64) - 1;
}

int used_pages_collect(const struct guest_memory *memory, struct page_bitmap *pages)
{
    struct used_pages used;
    int r = used_pages_open(&used, memory);
    if (r)
        return r;
    for (unsigned i = 0; i < memory->count; i++)
        used_pages_find(&used, i, 0, memory->regions[i].size / GUEST_PAGE_SIZE, pages->words[i]);
    used_pages_close(&used);
    return 0;
}
