#include "vmm/dirty_log.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>

#include "base/bytes.h"

// The number of pages that one call clears. KVM holds its MMU lock during the call.
enum { CLEAR_STEP = 64 * 1024 };
enum { BLOCK_PAGES = MEMORY_BLOCK_SIZE / GUEST_PAGE_SIZE };

// ---- bitmaps ----

int page_bitmap_init(struct page_bitmap *bitmap, const struct guest_memory *memory)
{
    *bitmap = (struct page_bitmap){0};
    for (unsigned i = 0; i < memory->count; i++) {
        bitmap->word_count[i] = guest_memory_log_words(&memory->regions[i]);
        bitmap->words[i] = calloc(bitmap->word_count[i] ?: 1, sizeof(uint64_t));
        bitmap->regions = i + 1;
        if (!bitmap->words[i]) {
            page_bitmap_free(bitmap);
            return -ENOMEM;
        }
    }
    return 0;
}

void page_bitmap_free(struct page_bitmap *bitmap)
{
    for (unsigned i = 0; i < bitmap->regions; i++)
        free(bitmap->words[i]);
    *bitmap = (struct page_bitmap){0};
}

uint64_t page_bitmap_count(const struct page_bitmap *bitmap)
{
    uint64_t count = 0;
    for (unsigned i = 0; i < bitmap->regions; i++)
        for (uint64_t w = 0; w < bitmap->word_count[i]; w++)
            count += (uint64_t)__builtin_popcountll(bitmap->words[i][w]);
    return count;
}

void page_bitmap_fill(struct page_bitmap *bitmap, const struct guest_memory *memory)
{
    for (unsigned i = 0; i < bitmap->regions; i++) {
        const struct guest_memory_region *r = &memory->regions[i];
        for (uint64_t at = 0, length; (length = guest_memory_next_extent(r, &at)); at += length) {
            uint64_t *words = &bitmap->words[i][at / GUEST_PAGE_SIZE / 64];
            const uint64_t pages = length / GUEST_PAGE_SIZE;
            memset(words, 0xff, pages / 64 * sizeof(uint64_t));
            if (pages % 64)
                words[pages / 64] = (UINT64_C(1) << pages % 64) - 1;
        }
    }
}

void page_bitmap_clear(struct page_bitmap *bitmap)
{
    for (unsigned i = 0; i < bitmap->regions; i++)
        memset(bitmap->words[i], 0, bitmap->word_count[i] * sizeof(uint64_t));
}

// ---- the log ----

// Returns the slot that maps a byte of a region (ram.h).
static uint32_t dirty_log_slot(const struct dirty_log *log, unsigned region, uint64_t offset)
{
    if (!log->memory->regions[region].blocks)
        return region;
    return FIRST_BLOCK_SLOT + (uint32_t)(offset / MEMORY_BLOCK_SIZE);
}

static int set_logging(const struct dirty_log *log, unsigned region, bool on)
{
    const struct guest_memory_region *r = &log->memory->regions[region];
    int rc = 0;
    for (uint64_t at = 0, length; !rc && (length = guest_memory_next_extent(r, &at)); at += length)
        rc = kvm_set_slot(log->kvm, dirty_log_slot(log, region, at),
                          on ? KVM_MEM_LOG_DIRTY_PAGES : 0, r->gpa + at, r->hva + at, length);
    return rc;
}

// With manual clearing, KVM write-protects a page again only just before its contents are read.
// "Initially set" avoids protecting all of RAM at the start. The first call of dirty_log_read()
// then reports every page as dirty, which is correct.
static bool enable_manual(const struct kvm *kvm, bool is_initially_set)
{
    const uint64_t wanted =
        KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE | (is_initially_set ? KVM_DIRTY_LOG_INITIALLY_SET : 0);
    int offered = ioctl(kvm->vm_fd, KVM_CHECK_EXTENSION, KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2);
    if (offered <= 0)
        return false;
    struct kvm_enable_cap cap = {
        .cap = KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2,
        .args = {(uint64_t)offered & wanted},
    };
    return kvm_vm_ioctl(kvm, KVM_ENABLE_CAP, &cap) == 0;
}

int dirty_log_start(struct dirty_log *log, const struct kvm *kvm, struct guest_memory *memory,
                    enum dirty_log_beginning beginning, struct error *err)
{
    *log = (struct dirty_log){.kvm = kvm, .memory = memory};
    int r = page_bitmap_init(&log->scratch, memory);
    if (r < 0)
        return error_set_errno(err, -r, "cannot enable dirty page logging");
    log->manual = enable_manual(kvm, beginning == DIRTY_LOG_GRADUAL);
    guest_memory_log_start(memory);
    for (unsigned i = 0; i < memory->count; i++) {
        r = set_logging(log, i, true);
        if (r < 0) {
            dirty_log_stop(log);
            return error_set_errno(err, -r, "cannot enable KVM dirty page logging");
        }
    }
    return 0;
}

void dirty_log_stop(struct dirty_log *log)
{
    if (!log->memory)
        return;
    for (unsigned i = 0; i < log->memory->count; i++)
        set_logging(log, i, false);
    guest_memory_log_stop(log->memory);
    page_bitmap_free(&log->scratch);
    *log = (struct dirty_log){0};
}

int dirty_log_read(struct dirty_log *log, struct page_bitmap *bitmap, struct error *err)
{
    for (unsigned i = 0; i < log->memory->count; i++) {
        uint64_t *words = log->scratch.words[i];
        memset(words, 0, log->scratch.word_count[i] * sizeof(uint64_t));
        const struct guest_memory_region *region = &log->memory->regions[i];
        for (uint64_t at = 0, size; (size = guest_memory_next_extent(region, &at)); at += size) {
            struct kvm_dirty_log get = {.slot = dirty_log_slot(log, i, at),
                                        .dirty_bitmap = &words[at / GUEST_PAGE_SIZE / 64]};
            int r = kvm_vm_ioctl(log->kvm, KVM_GET_DIRTY_LOG, &get);
            if (r < 0)
                return error_set_errno(err, -r, "cannot read the KVM dirty log");
        }
        for (uint64_t w = 0; w < log->scratch.word_count[i]; w++)
            bitmap->words[i][w] |= words[w];
        guest_memory_log_take(log->memory, i, bitmap->words[i]);
    }
    return 0;
}

int dirty_log_clear(struct dirty_log *log, const struct page_bitmap *bitmap, unsigned region,
                    uint64_t first, uint64_t count)
{
    uint64_t *words = bitmap->words[region];
    const uint64_t end = first + count;
    guest_memory_log_clear(log->memory, region, words, first / 64, howmany(end, 64));
    const bool has_blocks = log->memory->regions[region].blocks;
    for (uint64_t page = first, step; log->manual && page < end; page += step) {
        const uint64_t in_slot = has_blocks ? page % BLOCK_PAGES : page;
        step = MIN(end - page, has_blocks ? BLOCK_PAGES - in_slot : CLEAR_STEP);
        if (bytes_are_zero(&words[page / 64], howmany(step, 64) * 8)) // as in unplugged blocks
            continue;
        struct kvm_clear_dirty_log clear = {
            .slot = dirty_log_slot(log, region, page * GUEST_PAGE_SIZE),
            .first_page = in_slot,
            .num_pages = (uint32_t)step,
            .dirty_bitmap = &words[page / 64],
        };
        int r = kvm_vm_ioctl(log->kvm, KVM_CLEAR_DIRTY_LOG, &clear);
        if (r < 0)
            return r;
    }
    return 0;
}

int dirty_log_take(struct dirty_log *log, struct page_bitmap *bitmap, struct error *err)
{
    int r = dirty_log_read(log, bitmap, err);
    if (r < 0)
        return r;
    for (unsigned i = 0; i < log->memory->count; i++) {
        r = dirty_log_clear(log, bitmap, i, 0, log->memory->regions[i].size / GUEST_PAGE_SIZE);
        if (r < 0)
            return error_set_errno(err, -r, "cannot clear the KVM dirty log");
    }
    return 0;
}
