#include "vmm/ram_loader.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/wait_ready.h"
#include "vmm/ram.h"
#include "vmm/used_pages.h"

enum {
    BLOCK_PAGES = HUGE_PAGE_SIZE / GUEST_PAGE_SIZE,
    // These two limit the halt: a step has 32 MiB of used blocks, within 1 GiB of addresses.
    STEP_BLOCKS = 16,
    STEP_PAGES = 512 * BLOCK_PAGES,
    // The guest runs at least this many times as long as it was halted. A halt also waits for
    // disks.
    REST_FACTOR = 9,
};

struct ram_loader {
    struct guest_memory *memory;
    struct host_memory *host;
    uv_async_t *wake_up;
    pthread_t thread;
    struct used_pages used;

    // The step. It belongs to the main thread while `is_ready` is set, and else to the loader's.
    unsigned region;
    uint8_t *fresh;        // the step's new memory
    uint64_t first, count; // pages of the region
    uint64_t words[STEP_PAGES / 64];
    uint64_t next_step_ns;
    int result; // of ram_loader_apply()

    pthread_mutex_t lock; // guards changes of the flags
    pthread_cond_t changed;
    atomic_bool is_ready, is_ending, is_finished;
};

// Advances `*page` to the next set bit before `end`, and returns how many are set from there on.
static uint64_t ram_loader_find_run(const uint64_t *words, uint64_t *page, uint64_t end)
{
    uint64_t run = 0;
    while (*page < end && !page_bit(words, *page))
        *page += words[*page / 64] ? 1 : 64 - *page % 64;
    while (*page + run < end && page_bit(words, *page + run))
        run++;
    return run;
}

// ---- the loader's thread ----

// Chooses the pages of the step, and marks the used ones in `words`.
static void ram_loader_choose_step(struct ram_loader *l, uint64_t pages_left)
{
    const uint64_t limit = MIN(pages_left, STEP_PAGES);
    l->count = 0;
    for (unsigned blocks = 0; l->count < limit && blocks < STEP_BLOCKS;) {
        uint64_t page = l->count;
        const uint64_t pages = MIN(limit - page, BLOCK_PAGES);
        used_pages_find(&l->used, l->region, l->first + page, pages, &l->words[page / 64]);
        l->count += pages;
        blocks += ram_loader_find_run(l->words, &page, l->count) > 0;
    }
}

// Allocates the used pages of the step, and reads those that the file has.
static int ram_loader_read_step(struct ram_loader *l, struct error *err)
{
    const struct guest_memory_region *region = &l->memory->regions[l->region];
    const uint64_t *in_file = &l->used.in_file.words[l->region][l->first / 64];
    const uint64_t offset = region->file_offset + l->first * GUEST_PAGE_SIZE;
    uint8_t *fresh = l->fresh;
    if (atomic_load(&l->memory->has_holes)) // huge pages would fill the holes of the balloon
        madvise(fresh, l->count * GUEST_PAGE_SIZE, MADV_NOHUGEPAGE);
    for (uint64_t page = 0, run; (run = ram_loader_find_run(l->words, &page, l->count));
         page += run) {
        int r =
            host_memory_fill(l->host, fresh + page * GUEST_PAGE_SIZE, run * GUEST_PAGE_SIZE, err);
        if (r)
            return r;
    }
    for (uint64_t page = 0, run; (run = ram_loader_find_run(in_file, &page, l->count));
         page += run) {
        const uint64_t at = page * GUEST_PAGE_SIZE;
        int r =
            file_range_read_all(region->file_fd, fresh + at, run * GUEST_PAGE_SIZE, offset + at);
        if (r)
            return error_set_errno(err, -r, "cannot read the snapshot");
    }
    return 0;
}

// Passes the step to the main thread, and waits until that has applied it.
static int ram_loader_submit_step(struct ram_loader *l, struct error *err)
{
    pthread_mutex_lock(&l->lock);
    while (!l->is_ending && clock_monotonic_ns() < l->next_step_ns)
        wait_condition(&l->changed, &l->lock, l->next_step_ns);
    l->is_ready = true;
    while (!l->is_ending && l->is_ready) {
        uv_async_send(l->wake_up);
        wait_condition(&l->changed, &l->lock, clock_monotonic_ns() + NSEC_PER_SEC);
    }
    const int r = l->is_ready ? -ECANCELED : l->result;
    pthread_mutex_unlock(&l->lock);
    return r ? error_set_errno(err, -r, "cannot replace the snapshot mapping") : 0;
}

// Maps new memory for the whole extent, so that its steps merge into one mapping.
static int ram_loader_load_extent(struct ram_loader *l, uint64_t offset, uint64_t size,
                                  struct error *err)
{
    const uint64_t end = (offset + size) / GUEST_PAGE_SIZE;
    l->fresh = ram_map_region(size, err);
    if (!l->fresh)
        return -err->code;
    for (l->first = offset / GUEST_PAGE_SIZE; l->first < end; l->first += l->count) {
        ram_loader_choose_step(l, end - l->first);
        int r = ram_loader_read_step(l, err);
        if (!r)
            r = ram_loader_submit_step(l, err);
        if (r) {
            munmap(l->fresh, (end - l->first) * GUEST_PAGE_SIZE);
            return r;
        }
        l->fresh += l->count * GUEST_PAGE_SIZE;
    }
    return 0;
}

static int ram_loader_load(struct ram_loader *l, struct error *err)
{
    int r = used_pages_open(&l->used, l->memory);
    if (r)
        return error_set(err, -r, "out of memory");
    for (l->region = 0; l->region < l->memory->count && !r; l->region++) {
        const struct guest_memory_region *region = &l->memory->regions[l->region];
        for (uint64_t at = 0, size; !r && (size = guest_memory_next_extent(region, &at));
             at += size)
            r = ram_loader_load_extent(l, at, size, err);
    }
    used_pages_close(&l->used);
    return r;
}

static void *ram_loader_main(void *opaque)
{
    struct ram_loader *l = opaque;
    struct error err = {0};
    pthread_setname_np(pthread_self(), "ram-loader");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    const int r = ram_loader_load(l, &err);
    host_memory_close(l->host);
    if (r == 0)
        log_info("finished loading snapshot memory");
    else if (r != -ECANCELED)
        log_warning("some RAM remains mapped from the snapshot file and won't use huge pages: %s",
                    err.message);
    l->is_finished = true;
    uv_async_send(l->wake_up);
    return NULL;
}

// ---- the main thread ----

struct ram_loader *ram_loader_start(struct guest_memory *memory, struct host_memory *host,
                                    uv_async_t *wake_up)
{
    struct ram_loader *l = calloc(1, sizeof(*l));
    if (!l)
        return NULL;
    l->memory = memory;
    l->host = host;
    l->wake_up = wake_up;
    pthread_mutex_init(&l->lock, NULL);
    pthread_cond_init(&l->changed, NULL);
    if (pthread_create(&l->thread, NULL, ram_loader_main, l) == 0)
        return l;
    free(l);
    return NULL;
}

bool ram_loader_is_ready(const struct ram_loader *l)
{
    return l && l->is_ready;
}

bool ram_loader_is_loading(const struct ram_loader *l)
{
    return l && !l->is_finished;
}

int ram_loader_apply(struct ram_loader *l, uint64_t halted_ns)
{
    struct guest_memory_region *region = &l->memory->regions[l->region];
    const uint64_t start = l->first * GUEST_PAGE_SIZE, length = l->count * GUEST_PAGE_SIZE;
    uint8_t *mapped = region->hva + start, *fresh = l->fresh;
    used_pages_find_private(&l->used, l->region, l->first, l->count, l->words);
    for (uint64_t page = 0, run; (run = ram_loader_find_run(l->words, &page, l->count));
         page += run)
        memcpy(fresh + page * GUEST_PAGE_SIZE, mapped + page * GUEST_PAGE_SIZE,
               run * GUEST_PAGE_SIZE);
    const bool is_replaced =
        mremap(fresh, length, length, MREMAP_MAYMOVE | MREMAP_FIXED, mapped) != MAP_FAILED;
    const int r = is_replaced ? 0 : -errno;
    if (is_replaced && start + length == region->size) {
        region->from_file = false;
        if (!atomic_load(&l->memory->has_holes)) // the balloon may have been emptied meanwhile
            madvise(region->hva, region->size, MADV_HUGEPAGE);
    }
    const uint64_t now = clock_monotonic_ns();
    pthread_mutex_lock(&l->lock);
    l->result = r;
    l->next_step_ns = now + REST_FACTOR * (now - halted_ns);
    l->is_ready = false;
    pthread_cond_signal(&l->changed);
    pthread_mutex_unlock(&l->lock);
    // mremap() unmaps its target first, and can fail after that.
    return is_replaced || msync(mapped, length, MS_ASYNC) == 0 ? 0 : r;
}

void ram_loader_stop(struct ram_loader *l)
{
    if (!l)
        return;
    pthread_mutex_lock(&l->lock);
    l->is_ending = true;
    pthread_cond_signal(&l->changed);
    pthread_mutex_unlock(&l->lock);
    pthread_join(l->thread, NULL);
    pthread_mutex_destroy(&l->lock);
    pthread_cond_destroy(&l->changed);
    free(l);
}
