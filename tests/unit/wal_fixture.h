// A write-ahead log on a disk in memory, for its unit tests.
#pragma once

#include <check.h>

#include "cluster/store/wal/wal.h"
#include "tests/unit/model_disk.h"

enum { SEGMENT = 8 * WAL_BLOCK, ENTRIES_MAX = 400 };

// What a log must hold, kept beside it.
struct expected {
    struct raft_hard_state hard_state;
    struct raft_position snapshot;
    uint64_t last;
    uint64_t term[ENTRIES_MAX];
    uint32_t length[ENTRIES_MAX];
};

static struct model_disk disk;
static struct files files;

// Writes without a waiting thread: they happen when their outcome is requested.
static bool writes_are_begun; // commits go by them, where the log lets them
static struct {
    int file;
    uint64_t offset;
    const uint8_t *bytes;
    size_t length;
    unsigned polls;
    int outcome; // of the next one, if not 0: nothing is written
} begun;

static inline int model_write_descriptor(void *context)
{
    return 0; // no thread waits for it here
}

static inline int model_write_begin(void *context, int file, uint64_t offset, const void *bytes,
                                    size_t length)
{
    begun.file = file;
    begun.offset = offset;
    begun.bytes = bytes;
    begun.length = length;
    begun.polls = 0;
    return 0;
}

static inline int model_write_poll(void *context, bool wait)
{
    int outcome = begun.outcome;
    if (begun.polls++ == 0 && !wait)
        return 1;
    begun.outcome = 0;
    return outcome ? outcome
                   : files.write(context, begun.file, begun.offset, begun.bytes, begun.length);
}

static inline void fresh_disk(uint64_t seed)
{
    model_disk_init(&disk, &files, seed);
    if (!writes_are_begun)
        return;
    files.write_descriptor = model_write_descriptor;
    files.write_begin = model_write_begin;
    files.write_poll = model_write_poll;
}

static inline int test_random(void *context, void *bytes, size_t length)
{
    static uint64_t state = 88172645463325252u;
    for (size_t i = 0; i < length; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        ((uint8_t *)bytes)[i] = (uint8_t)(state >> 56);
    }
    return 0;
}

static inline struct wal_options test_options(void)
{
    struct wal_options options;
    wal_options_default(&options, &files);
    options.segment_bytes = SEGMENT;
    options.cache_bytes = 4096;
    options.random = test_random;
    options.write_through = options.direct = writes_are_begun;
    return options;
}

static const struct wal_identity identity = {.cluster = {1, 2, 3}, .member = 77};

static inline struct raft_snapshot snapshot_at(uint64_t index, uint64_t term)
{
    return (struct raft_snapshot){
        .last = {index, term},
        .configuration = {.count = 1, .members = {{.id = 77, .roles = RAFT_VOTER}}},
    };
}

// The data of an entry is a function of its place, so that any mix-up shows.
static inline uint8_t data_byte(uint64_t index, uint64_t term, size_t at)
{
    return (uint8_t)(index * 31 + term * 17 + at * 7 + (at >> 8));
}

static inline int create(const struct wal_options *options)
{
    struct raft_snapshot first = snapshot_at(0, 0);
    return wal_create(options, &identity, &first, "first", 5, NULL);
}

static inline struct wal *open_log(const struct wal_options *options)
{
    struct wal *wal = NULL;
    struct error err = {0};
    int error = wal_open(&wal, options, &err);
    ck_assert_msg(error == 0, "%s", err.message);
    return wal;
}

static inline struct wal *create_and_open(const struct wal_options *options)
{
    fresh_disk(1);
    ck_assert_int_eq(create(options), 0);
    return open_log(options);
}

static inline struct raft_stored load(struct wal *wal)
{
    struct raft_stored stored;
    ck_assert_int_eq(wal_storage(wal)->load(wal_storage(wal)->context, &stored), 0);
    return stored;
}

static unsigned begun_commits;

static inline int commit_batch(struct wal *wal, struct wal_batch *batch)
{
    if (wal_commit_descriptor(wal) < 0 || wal_batch_commit_begin(batch))
        return wal_batch_commit(batch);
    begun_commits++;
    int state = 1;
    while (state == 1)
        state = wal_batch_commit_poll(batch, false);
    return state == -EAGAIN ? wal_batch_commit(batch) : state;
}

static inline int commit(struct wal *wal, const struct raft_write *write)
{
    struct wal_batch *batch;
    int error = wal_batch_prepare(wal, write, &batch);
    ck_assert_int_ne(error, -EINVAL);
    if (error)
        return error;
    error = commit_batch(wal, batch);
    if (error) {
        wal_batch_abandon(batch);
        return error;
    }
    return wal_batch_finish(batch);
}

static inline int take_snapshot(struct wal *wal, struct expected *now)
{
    struct wal_snapshot_writer *writer;
    struct raft_snapshot snapshot = snapshot_at(now->last, now->term[now->last]);
    if (now->last == now->snapshot.index)
        return 0;
    int error = wal_snapshot_begin(wal, &snapshot, &writer);
    if (error)
        return error;
    error = wal_snapshot_append(writer, "state", 5);
    if (!error)
        error = wal_snapshot_finish(writer);
    wal_snapshot_writer_free(writer);
    if (!error)
        error = wal_snapshot_adopt(wal, &snapshot);
    if (error)
        return error;
    now->snapshot = snapshot.last;
    wal_compact(wal, now->last > 3 ? now->last - 3 : 0);
    return wal_maintain(wal);
}
