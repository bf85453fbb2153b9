#include "devices/guest_memory.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

void guest_memory_init(struct guest_memory *mem)
{
    memset(mem, 0, sizeof(*mem));
}

void guest_memory_destroy(struct guest_memory *mem)
{
    for (unsigned i = 0; i < mem->count; i++)
        free((void *)mem->regions[i].log);
    if (mem->pluggable)
        free((void *)mem->pluggable->plugged);
    guest_memory_init(mem);
}

static bool is_page_aligned(uint64_t v)
{
    return (v & (GUEST_PAGE_SIZE - 1)) == 0;
}

int guest_memory_add(struct guest_memory *mem, uint64_t gpa, void *hva, uint64_t size)
{
    if (size == 0 || gpa + size < gpa || !is_page_aligned(gpa) || !is_page_aligned(size) ||
        !is_page_aligned((uintptr_t)hva))
        return -EINVAL;
    if (mem->count == GUEST_MEMORY_REGIONS)
        return -ENOSPC;
    unsigned at = 0;
    while (at < mem->count && mem->regions[at].gpa < gpa)
        at++;
    if (at > 0 && mem->regions[at - 1].gpa + mem->regions[at - 1].size > gpa)
        return -EINVAL;
    if (at < mem->count && gpa + size > mem->regions[at].gpa)
        return -EINVAL;
    struct guest_memory_region region = {.gpa = gpa, .size = size, .hva = hva};
    region.log = calloc(guest_memory_log_words(&region), sizeof(*region.log));
    if (!region.log)
        return -ENOMEM;
    memmove(&mem->regions[at + 1], &mem->regions[at], (mem->count - at) * sizeof(region));
    mem->regions[at] = region;
    mem->count++;
    return 0;
}

uint64_t guest_memory_size(const struct guest_memory *mem)
{
    uint64_t total = 0;
    for (unsigned i = 0; i < mem->count; i++)
        total += mem->regions[i].blocks ? 0 : mem->regions[i].size;
    return total;
}

int guest_memory_add_pluggable(struct guest_memory *mem, uint64_t gpa, uint64_t blocks)
{
    if (blocks == 0 || blocks > MEMORY_BLOCKS_LIMIT)
        return -EINVAL;
    atomic_bool *plugged = calloc(blocks, sizeof(*plugged));
    int r = plugged ? guest_memory_add(mem, gpa, NULL, blocks * MEMORY_BLOCK_SIZE) : -ENOMEM;
    if (r) {
        free((void *)plugged);
        return r;
    }
    mem->pluggable = &mem->regions[mem->count - 1];
    mem->pluggable->size = 0;
    mem->pluggable->blocks = (unsigned)blocks;
    mem->pluggable->plugged = plugged;
    return 0;
}

void guest_memory_set_plugged(struct guest_memory *mem, unsigned block, bool is_plugged)
{
    struct guest_memory_region *r = mem->pluggable;
    uint64_t end = MAX(r->size / MEMORY_BLOCK_SIZE, block + 1);
    r->plugged[block] = is_plugged;
    while (end && !r->plugged[end - 1])
        end--;
    r->size = end * MEMORY_BLOCK_SIZE;
}

uint64_t guest_memory_plugged_size(const struct guest_memory *mem)
{
    uint64_t count = 0;
    for (unsigned i = 0; mem->pluggable && i < mem->pluggable->blocks; i++)
        count += mem->pluggable->plugged[i];
    return count * MEMORY_BLOCK_SIZE;
}

void guest_memory_get_plugged(const struct guest_memory *mem, struct memory_blocks *blocks)
{
    memset(blocks, 0, sizeof(*blocks));
    for (unsigned i = 0; mem->pluggable && i < mem->pluggable->blocks; i++)
        blocks->is_plugged[i] = mem->pluggable->plugged[i];
}

uint64_t guest_memory_next_extent(const struct guest_memory_region *r, uint64_t *offset)
{
    if (*offset >= r->size)
        return 0;
    if (!r->blocks)
        return r->size - *offset;
    while (!r->plugged[*offset / MEMORY_BLOCK_SIZE]) // the last block is always plugged
        *offset = roundup(*offset + 1, MEMORY_BLOCK_SIZE);
    return MEMORY_BLOCK_SIZE - *offset % MEMORY_BLOCK_SIZE;
}

static bool guest_memory_is_plugged(const struct guest_memory_region *r, uint64_t offset,
                                    uint64_t length)
{
    for (uint64_t i = offset / MEMORY_BLOCK_SIZE; i * MEMORY_BLOCK_SIZE < offset + length; i++)
        if (!r->plugged[i])
            return false;
    return true;
}

// Returns the region that contains all of [gpa, gpa + length), or NULL.
static const struct guest_memory_region *find_region(const struct guest_memory *mem, uint64_t gpa,
                                                     uint64_t length)
{
    for (unsigned i = 0; i < mem->count; i++) {
        const struct guest_memory_region *r = &mem->regions[i];
        const uint64_t size = r->size;
        // Compares differences instead of sums, because a sum could wrap.
        if (gpa >= r->gpa && gpa - r->gpa < size && length <= size - (gpa - r->gpa))
            return !r->blocks || guest_memory_is_plugged(r, gpa - r->gpa, length) ? r : NULL;
    }
    return NULL;
}

void *guest_memory_slice(const struct guest_memory *mem, uint64_t gpa, uint64_t length)
{
    const struct guest_memory_region *r = find_region(mem, gpa, length);
    return r ? r->hva + (gpa - r->gpa) : NULL;
}

void guest_memory_written(struct guest_memory *mem, uint64_t gpa, uint64_t length)
{
    // Full barrier between the caller's stores and this load. Without it, the load could read that
    // logging is off while the stores are still in the store buffer. guest_memory_log_start() may
    // then have returned already, and its caller reads the old contents. The write would be lost.
    atomic_thread_fence(memory_order_seq_cst);
    if (!atomic_load_explicit(&mem->logging, memory_order_relaxed) || length == 0)
        return;
    const struct guest_memory_region *r = find_region(mem, gpa, length);
    if (!r)
        return;
    uint64_t first = (gpa - r->gpa) >> GUEST_PAGE_SHIFT;
    uint64_t last = (gpa - r->gpa + length - 1) >> GUEST_PAGE_SHIFT;
    for (uint64_t page = first; page <= last; page++)
        // Release: a thread that takes this bit also sees the bytes that were written.
        atomic_fetch_or_explicit(&r->log[page / 64], UINT64_C(1) << (page % 64),
                                 memory_order_release);
}

uint64_t guest_memory_discard(struct guest_memory *mem, uint64_t gpa, uint64_t length)
{
    if (length == 0 || !is_page_aligned(gpa) || !is_page_aligned(length))
        return 0;
    void *p = guest_memory_slice(mem, gpa, length);
    if (!p || madvise(p, length, MADV_DONTNEED) < 0)
        return 0;
    // This comes after the discard. If the log were taken between the two in the other order, the
    // old contents would be sent, and the discard would never be reported.
    guest_memory_written(mem, gpa, length);
    return length;
}

void guest_memory_keep_hole(struct guest_memory *mem, uint64_t gpa, uint64_t length)
{
    // Each section can become a mapping of its own, and a process may have only 65530 mappings.
    enum { SECTIONS_LIMIT = 4096, HUGE_PAGE = 2 << 20 };
    const struct guest_memory_region *r = find_region(mem, gpa, length);
    if (!r || length == 0)
        return;
    const uint64_t section = roundup(howmany(r->size, SECTIONS_LIMIT), HUGE_PAGE);
    const uint64_t start = (gpa - r->gpa) / section * section;
    const uint64_t end = MIN(roundup(gpa - r->gpa + length, section), r->size);
    atomic_store(&mem->has_holes, true);
    madvise(r->hva + start, end - start, MADV_NOHUGEPAGE);
}

void guest_memory_forget_holes(struct guest_memory *mem)
{
    if (!atomic_exchange(&mem->has_holes, false))
        return;
    for (unsigned i = 0; i < mem->count; i++)
        if (mem->regions[i].size && !mem->regions[i].from_file)
            madvise(mem->regions[i].hva, mem->regions[i].size, MADV_HUGEPAGE);
}

int guest_memory_read(const struct guest_memory *mem, uint64_t gpa, void *out, size_t length)
{
    const void *p = guest_memory_slice(mem, gpa, length);
    if (!p) {
        // Even a validated address can be unplugged later, which must not expose host memory.
        memset(out, 0, length);
        return -EFAULT;
    }
    memcpy(out, p, length);
    return 0;
}

int guest_memory_write(struct guest_memory *mem, uint64_t gpa, const void *bytes, size_t length)
{
    void *p = guest_memory_slice(mem, gpa, length);
    if (!p)
        return -EFAULT;
    memcpy(p, bytes, length);
    guest_memory_written(mem, gpa, length);
    return 0;
}

void guest_memory_log_start(struct guest_memory *mem)
{
    for (unsigned i = 0; i < mem->count; i++)
        for (uint64_t w = 0; w < guest_memory_log_words(&mem->regions[i]); w++)
            atomic_store_explicit(&mem->regions[i].log[w], 0, memory_order_relaxed);
    // Pairs with the barrier in guest_memory_written().
    atomic_store(&mem->logging, true);
    atomic_thread_fence(memory_order_seq_cst);
}

void guest_memory_log_stop(struct guest_memory *mem)
{
    atomic_store(&mem->logging, false);
}

void guest_memory_log_take(struct guest_memory *mem, unsigned index, uint64_t *bitmap)
{
    const struct guest_memory_region *r = &mem->regions[index];
    for (uint64_t w = 0; w < guest_memory_log_words(r); w++) {
        if (atomic_load_explicit(&r->log[w], memory_order_relaxed))
            bitmap[w] |= atomic_exchange_explicit(&r->log[w], 0, memory_order_acq_rel);
    }
}

void guest_memory_log_clear(struct guest_memory *mem, unsigned index, const uint64_t *bitmap,
                            uint64_t first, uint64_t end)
{
    _Atomic uint64_t *log = mem->regions[index].log;
    for (uint64_t w = first; w < end; w++) {
        if (atomic_load_explicit(&log[w], memory_order_relaxed) & bitmap[w])
            atomic_fetch_and_explicit(&log[w], ~bitmap[w], memory_order_acq_rel);
    }
}
