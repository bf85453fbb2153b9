// Spare and retired segments. Spare segments are files filled with zeroes, so that a write into one
// changes no metadata. Retired segments become spare ones. The pool's mutex guards all data that
// threads share.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/store/wal/wal_internal.h"

void wal_segment_name(char name[FILES_NAME_SIZE], uint64_t sequence)
{
    snprintf(name, FILES_NAME_SIZE, "wal-%016" PRIx64, sequence);
}

void wal_spare_name(char name[FILES_NAME_SIZE], uint32_t number)
{
    snprintf(name, FILES_NAME_SIZE, "spare-%08" PRIx32, number);
}

int wal_pool_take(struct wal *wal, uint32_t *spare)
{
    struct wal_pool *pool = &wal->pool;
    int r = -ENOSPC;
    pthread_mutex_lock(&pool->mutex);
    if (pool->spare_count) {
        // The oldest one, so that none keeps the entries of its last use for ever.
        *spare = pool->spares[0];
        memmove(pool->spares, pool->spares + 1, --pool->spare_count * sizeof(*pool->spares));
        r = 0;
    }
    pthread_mutex_unlock(&pool->mutex);
    return r;
}

void wal_pool_retire(struct wal *wal, uint64_t end)
{
    struct wal_pool *pool = &wal->pool;
    pthread_mutex_lock(&pool->mutex);
    if (end > pool->retired_end)
        pool->retired_end = end;
    pthread_mutex_unlock(&pool->mutex);
}

int wal_pool_fill(struct wal *wal, const char *temporary, const char *name)
{
    const struct files *files = wal->options.files;
    int file;
    int r = files->remove(files->context, temporary);
    // The page cache would keep the zeroes in large pages. Linux counts each later write of one
    // block as a write of the whole page, and some file systems also write all of it.
    if (r == 0 || r == -ENOENT)
        r = files->open(files->context, temporary, FILES_CREATE | FILES_DIRECT, &file);
    if (r)
        return r;
    size_t piece = wal->options.segment_bytes;
    if (piece > WAL_FILL_BYTES)
        piece = WAL_FILL_BYTES;
    uint8_t *zeroes = aligned_alloc(FILES_ALIGNMENT, piece);
    if (zeroes)
        memset(zeroes, 0, piece);
    else
        r = -ENOMEM;
    for (size_t done = 0; !r && done < wal->options.segment_bytes; done += piece) {
        if (piece > wal->options.segment_bytes - done)
            piece = wal->options.segment_bytes - done;
        r = files->write(files->context, file, done, zeroes, piece);
    }
    free(zeroes);
    // This file contains no data yet. Even a failed sync of it loses nothing, and only means that
    // there is no spare segment.
    if (!r)
        r = files->sync(files->context, file);
    files->close(files->context, file);
    if (!r)
        r = files->rename(files->context, temporary, name);
    if (r)
        files->remove(files->context, temporary);
    return r;
}

static uint32_t next_number(struct wal *wal)
{
    pthread_mutex_lock(&wal->pool.mutex);
    uint32_t number = wal->pool.next_spare++;
    pthread_mutex_unlock(&wal->pool.mutex);
    return number;
}

int wal_pool_hurry(struct wal *wal, uint32_t *spare)
{
    char name[FILES_NAME_SIZE];
    *spare = next_number(wal);
    wal_spare_name(name, *spare);
    return wal_pool_fill(wal, WAL_HURRYING, name);
}

static bool add_spare(struct wal *wal, uint32_t number)
{
    struct wal_pool *pool = &wal->pool;
    pthread_mutex_lock(&pool->mutex);
    bool wanted = pool->spare_count < WAL_SPARES_MAX;
    if (wanted)
        pool->spares[pool->spare_count++] = number;
    pthread_mutex_unlock(&pool->mutex);
    return wanted;
}

bool wal_pool_fits(const struct wal *wal, const char *name)
{
    const struct files *files = wal->options.files;
    uint64_t size = 0;
    int file;
    if (files->open(files->context, name, 0, &file))
        return false;
    files->size(files->context, file, &size);
    files->close(files->context, file);
    return size == wal->options.segment_bytes;
}

static bool wal_pool_has_capacity(struct wal *wal)
{
    pthread_mutex_lock(&wal->pool.mutex);
    bool has = wal->pool.spare_count < WAL_SPARES_MAX;
    pthread_mutex_unlock(&wal->pool.mutex);
    return has;
}

static unsigned spares_missing(struct wal *wal)
{
    struct wal_pool *pool = &wal->pool;
    pthread_mutex_lock(&pool->mutex);
    unsigned wanted = wal->options.spares < WAL_SPARES_MAX ? wal->options.spares : WAL_SPARES_MAX;
    unsigned missing = pool->spare_count < wanted ? wanted - pool->spare_count : 0;
    pthread_mutex_unlock(&pool->mutex);
    return missing;
}

static bool next_retired(struct wal *wal, uint64_t *sequence)
{
    struct wal_pool *pool = &wal->pool;
    pthread_mutex_lock(&pool->mutex);
    *sequence = pool->retired_first;
    bool found = pool->retired_first < pool->retired_end;
    pthread_mutex_unlock(&pool->mutex);
    return found;
}

// Recycles the oldest segment first, and makes each step durable before the next one. So a crash
// never leaves a gap between segments. More are kept than must be ready: the log will need them
// before the next snapshot, and would write each new one twice, first with zeroes.
static int recycle(struct wal *wal, uint64_t sequence)
{
    const struct files *files = wal->options.files;
    char name[FILES_NAME_SIZE], spare[FILES_NAME_SIZE];
    wal_segment_name(name, sequence);
    bool keep = wal->options.spares && wal_pool_has_capacity(wal) && wal_pool_fits(wal, name);
    uint32_t number = keep ? next_number(wal) : 0;

    wal_spare_name(spare, number);
    int r = keep ? files->rename(files->context, name, spare) : files->remove(files->context, name);
    if (!r)
        r = files->sync_directory(files->context);
    if (r)
        return r;
    pthread_mutex_lock(&wal->pool.mutex);
    wal->pool.retired_first = sequence + 1;
    pthread_mutex_unlock(&wal->pool.mutex);
    if (keep)
        add_spare(wal, number);
    return 0;
}

void wal_pool_keep_snapshots(struct wal *wal, struct raft_position oldest)
{
    pthread_mutex_lock(&wal->pool.mutex);
    wal->pool.oldest_snapshot = oldest.index;
    wal->pool.snapshots_to_remove = true;
    pthread_mutex_unlock(&wal->pool.mutex);
}

struct old_snapshot {
    uint64_t below;
    bool found;
    char name[FILES_NAME_SIZE];
};

static void find_old_snapshot(void *opaque, const char *name)
{
    struct old_snapshot *old = opaque;
    struct raft_position last;
    if (!old->found && wal_snapshot_name_parse(name, &last) && last.index < old->below) {
        old->found = true;
        wal_snapshot_name(old->name, last);
    }
}

static int remove_old_snapshots(struct wal *wal)
{
    const struct files *files = wal->options.files;
    struct old_snapshot old;
    pthread_mutex_lock(&wal->pool.mutex);
    bool wanted = wal->pool.snapshots_to_remove;
    old.below = wal->pool.oldest_snapshot;
    wal->pool.snapshots_to_remove = false;
    pthread_mutex_unlock(&wal->pool.mutex);
    while (wanted) {
        old.found = false;
        int r = files->list(files->context, find_old_snapshot, &old);
        if (!r && old.found)
            r = files->remove(files->context, old.name);
        if (r || !old.found)
            return r;
    }
    return 0;
}

bool wal_needs_maintenance(struct wal *wal)
{
    uint64_t sequence;
    pthread_mutex_lock(&wal->pool.mutex);
    bool snapshots = wal->pool.snapshots_to_remove;
    pthread_mutex_unlock(&wal->pool.mutex);
    return snapshots || next_retired(wal, &sequence) || spares_missing(wal) > 0;
}

int wal_maintain(struct wal *wal)
{
    uint64_t sequence;
    int removed = remove_old_snapshots(wal);
    if (removed)
        return removed;
    while (next_retired(wal, &sequence)) {
        int r = recycle(wal, sequence);
        if (r)
            return r;
    }
    while (spares_missing(wal)) {
        char name[FILES_NAME_SIZE];
        uint32_t number = next_number(wal);
        wal_spare_name(name, number);
        int r = wal_pool_fill(wal, WAL_FILLING, name);
        if (r)
            return r;
        add_spare(wal, number);
    }
    return 0;
}

bool wal_is_full(struct wal *wal, size_t bytes)
{
    struct wal_pool *pool = &wal->pool;
    pthread_mutex_lock(&pool->mutex);
    bool full = pool->spare_count == 0 && pool->active_left < bytes;
    pthread_mutex_unlock(&pool->mutex);
    return full;
}
