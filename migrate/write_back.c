#include "migrate/write_back.h"

#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/filter/thread_filter.h"
#include "base/retry.h"
#include "base/wait_ready.h"
#include "vmm/machine_migration.h"

// A request that takes longer waits for space or for a server. The pause reports that.
enum { REQUEST_LIMIT_MS = 5000, REQUEST_POLL_MS = 1 };

struct written_disk {
    unsigned index;               // of the machine's disk
    struct block_changes changes; // since the start of the last pass
};

struct write_back {
    struct machine *machine;
    struct written_disk disks[MACHINE_DISKS_LIMIT];
    unsigned count;
    pthread_t thread;
    bool has_thread, has_begun;
    atomic_bool is_ending;

    pthread_mutex_t lock; // guards `is_busy`. While that is true, the rest belongs to the pass
    pthread_cond_t finished;
    bool is_busy;
    struct convergence_storage last; // without `remaining`
    uint64_t total_bytes, total_ns;  // of all passes but the first
    struct error err;
};

int write_back_create(struct write_back **write_back, struct machine *machine, unsigned unflushed,
                      struct error *err)
{
    const struct machine_config *config = machine_config(machine);
    struct write_back *w = calloc(1, sizeof(*w));
    if (!w)
        return error_set_errno(err, ENOMEM, "cannot set up disk flushing");
    w->machine = machine;
    pthread_mutex_init(&w->lock, NULL);
    pthread_cond_init(&w->finished, NULL);
    for (unsigned i = 0; i < config->disk_count && unflushed != WRITE_BACK_NOTHING; i++) {
        const struct disk_config *disk = &config->disks[i];
        const bool is_always_flushed = disk->base || disk_config_is_served(disk);
        if (disk->read_only || (unflushed & 1u << i && !is_always_flushed))
            continue;
        if (block_changes_init(&w->disks[w->count].changes, machine_disk_size(machine, i)) != 0) {
            write_back_free(w);
            return error_set_errno(err, ENOMEM, "cannot set up disk flushing");
        }
        w->disks[w->count++].index = i;
    }
    write_back_limit(w, 0);
    *write_back = w;
    return 0;
}

void write_back_limit(struct write_back *w, uint64_t bytes_per_second)
{
    for (struct written_disk *disk = w->disks; disk < w->disks + w->count; disk++)
        machine_disk_track_cache(w->machine, disk->index, &disk->changes, bytes_per_second);
}

// ---- a pass ----

// Without the host's cache, this is all that the pause would wait for.
static void write_back_await_requests(struct write_back *w, unsigned index)
{
    const uint64_t start = clock_monotonic_ns();
    uint64_t oldest = machine_disk_oldest_request(w->machine, index);
    struct retry retry = retry_begin(REQUEST_LIMIT_MS, REQUEST_POLL_MS);
    while (oldest < start && !atomic_load(&w->is_ending) && retry_pause(&retry)) {
        const uint64_t before = oldest;
        oldest = machine_disk_oldest_request(w->machine, index);
        if (oldest != before)
            retry = retry_begin(REQUEST_LIMIT_MS, REQUEST_POLL_MS);
    }
}

static uint64_t write_back_rate(uint64_t bytes, uint64_t ns)
{
    return (uint64_t)((unsigned __int128)bytes * NSEC_PER_SEC / (ns | 1));
}

// A pass looks too fast if the guest, the kernel or the pass before has flushed some of its blocks.
// The average looks too fast if the storage has become slower. So the lower rate counts.
static void write_back_measure(struct write_back *w, uint64_t ns)
{
    w->last.pass_ns = ns;
    if (!w->last.written)
        return;
    w->total_bytes += w->last.written;
    w->total_ns += ns;
    w->last.bandwidth =
        MIN(write_back_rate(w->last.written, ns), write_back_rate(w->total_bytes, w->total_ns));
}

static void *write_back_main(void *opaque)
{
    struct write_back *w = opaque;
    pthread_setname_np(pthread_self(), "write-back");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    const uint64_t start = clock_monotonic_ns();
    for (unsigned i = 0; i < w->count && !w->err.code && !atomic_load(&w->is_ending); i++) {
        write_back_await_requests(w, w->disks[i].index);
        machine_disk_sync(w->machine, w->disks[i].index, &w->err);
    }
    write_back_measure(w, clock_monotonic_ns() - start);
    pthread_mutex_lock(&w->lock);
    w->is_busy = false;
    pthread_cond_signal(&w->finished);
    pthread_mutex_unlock(&w->lock);
    return NULL;
}

// Clears the dirty bits, and returns how many bytes had one.
static uint64_t write_back_take(struct block_changes *changes)
{
    uint64_t blocks = 0;
    for (uint64_t word = 0; (word = block_changes_next(changes, word)) < changes->word_count;
         word++)
        blocks += (uint64_t)__builtin_popcountll(block_changes_take(changes, word));
    return blocks * DIRTY_BLOCK_SIZE;
}

int write_back_begin(struct write_back *w, struct error *err)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < w->count; i++)
        bytes += write_back_take(&w->disks[i].changes);
    if (w->count == 0 || (w->has_begun && bytes == 0))
        return 0;
    // Nobody has counted what the first pass writes, so it measures no rate.
    w->last.written = w->has_begun ? bytes : 0;
    w->has_begun = w->is_busy = true;
    const int code = pthread_create(&w->thread, NULL, write_back_main, w);
    w->has_thread = code == 0;
    return code ? error_set_errno(err, code, "cannot start the disk flush thread") : 0;
}

int write_back_wait(struct write_back *w, uint64_t ns, struct error *err)
{
    const uint64_t deadline = clock_monotonic_ns() + ns;
    if (!w->has_thread)
        return 1;
    pthread_mutex_lock(&w->lock);
    while (w->is_busy && wait_condition(&w->finished, &w->lock, deadline))
        continue;
    const bool is_busy = w->is_busy;
    pthread_mutex_unlock(&w->lock);
    if (is_busy)
        return 0;
    pthread_join(w->thread, NULL);
    w->has_thread = false;
    if (!w->err.code)
        return 1;
    *err = w->err;
    return -err->code;
}

struct convergence_storage write_back_sample(const struct write_back *w)
{
    struct convergence_storage sample = w->last;
    for (unsigned i = 0; i < w->count; i++)
        sample.remaining += block_changes_bytes(&w->disks[i].changes);
    return sample;
}

void write_back_free(struct write_back *w)
{
    if (!w)
        return;
    atomic_store(&w->is_ending, true);
    for (struct written_disk *disk = w->disks; disk < w->disks + w->count; disk++) {
        machine_disk_track_cache(w->machine, disk->index, NULL, 0);
        block_changes_free(&disk->changes);
    }
    if (w->has_thread)
        pthread_join(w->thread, NULL);
    pthread_cond_destroy(&w->finished);
    pthread_mutex_destroy(&w->lock);
    free(w);
}
