// The write-ahead log of one member: its term, vote, entries and snapshots, on a disk.
//
// Invariants:
// - A write survives any crash after wal_batch_commit() reported success. If a crash interrupts a
//   batch, a prefix of its frames survives.
// - Only one batch exists at a time: prepare it, commit it, then finish it. If it is abandoned
//   instead, the member must stop. The struct raft_storage shows finished batches only.
// - A failed sync is final: every later commit fails, because it is unknown what the kernel kept of
//   the write. A full disk is not final: commit returns -ENOSPC without damage, and the same batch
//   can be committed again when there is space.
// - Recovery removes a bad frame as an interrupted write only if it is in the last segment and no
//   valid frame of that segment follows. This rule is exact, because a frame is written only after
//   the one before it is durable. All other bad frames are damage: the log is not opened, and the
//   error names the file and the offset. Damage to the very last frame cannot be distinguished from
//   an interrupted write, so that frame is removed too.
// - wal_open() writes the last frame again before it uses it. After a process died between write
//   and sync, or after a failed sync, that frame may be only in the page cache.
//
// Threads: commits may run on a second thread. wal_maintain() and the writer of a snapshot may run
// on a third one. `mutex` guards the pool of spare and retired segments, which all threads share.
// It is the only lock, and is never held during I/O.
#pragma once

#include <pthread.h>

#include "base/error.h"
#include "cluster/store/raft/raft.h"
#include "cluster/store/wal/files.h"
#include "cluster/store/wal/wal_format.h"
#include "cluster/store/wal/wal_snapshot.h"

struct wal;
struct wal_batch;

struct wal_options {
    const struct files *files; // must outlive the wal
    size_t segment_bytes;      // a multiple of WAL_BLOCK, at least 4 blocks; fits any entry
    size_t cache_bytes;        // limit for the data of recent entries in memory
    unsigned spares;           // number of segments to keep ready; retired ones add to them
    bool write_through;        // use synchronous writes instead of a write and a sync,
    bool direct;               // and bypass the page cache
    bool read_only;            // do not repair, remove or write anything
    // Returns random bytes for salts. NULL: the kernel's.
    int (*random)(void *context, void *bytes, size_t length);
    void *random_context;
};

// Sets segments of 16 MiB, a cache of 16 MiB, one spare segment, and a sync after each write.
void wal_options_default(struct wal_options *options, const struct files *files);

// Measures which way to write is fastest on this disk: a write and a sync, a synchronous write, or
// a synchronous write that bypasses the page cache. Uses a temporary file. Sets
// options->write_through and options->direct. On a full disk they keep their values.
int wal_options_measure(struct wal_options *options, struct error *err);

// Creates the log of a new member in an empty directory, with the member's identity and first
// snapshot. That snapshot is at index 0 for a new cluster, or for a server that will be added
// later. If the directory has snapshots and spare files but no segment, they come from an
// interrupted creation and are replaced. Returns -EEXIST if the directory already contains a log.
int wal_create(const struct wal_options *options, const struct wal_identity *identity,
               const struct raft_snapshot *snapshot, const void *payload, size_t length,
               struct error *err);

// Returns 0 if the directory has a log, -ENOENT if there is none, or -EBADMSG if it was removed.
int wal_find(const struct files *files, struct error *err);

// Opens and recovers a log. Returns -ENOENT if there is no log, -EBADMSG if it is damaged, and
// -EPROTONOSUPPORT for files of another version.
int wal_open(struct wal **wal, const struct wal_options *options, struct error *err);
void wal_close(struct wal *wal);

const struct wal_identity *wal_identity(const struct wal *wal);
// Returns the storage for raft_create(). It is valid until wal_close().
const struct raft_storage *wal_storage(const struct wal *wal);

// Copies the write of a ready into a new batch. Returns -ENOMEM, or -EINVAL if the write does not
// continue the log.
int wal_batch_prepare(struct wal *wal, const struct raft_write *write, struct wal_batch **batch);
// Makes the batch durable. After -ENOSPC or -ENOMEM, try again later. After any other error, the
// member must stop.
int wal_batch_commit(struct wal_batch *batch);
// Starts to commit a batch without blocking. This works for batches of a single frame, which most
// are, and is called from the thread that also does everything else. After an error nothing has
// started: use wal_batch_commit() instead.
//
// wal_batch_commit_poll() reports the end: 0 means committed, 1 means in flight, and -EAGAIN means
// that the batch must be committed again. After any other error, the member must stop. Both need
// wal_commit_descriptor(), which becomes readable at the end.
int wal_batch_commit_begin(struct wal_batch *batch);
int wal_batch_commit_poll(struct wal_batch *batch, bool wait);
// Returns -errno if the host does not support this, or if another way to write is faster
// (wal_options_measure()).
int wal_commit_descriptor(const struct wal *wal);
// Makes a committed batch visible in the storage, and frees it. The memory was allocated before, so
// an error (-EBADMSG) is a defect in this module, and the member must stop.
int wal_batch_finish(struct wal_batch *batch);
// Frees a batch that will not be finished. `batch` may be NULL.
void wal_batch_abandon(struct wal_batch *batch);
// Returns whether the batch installs a snapshot. After the commit, wal_snapshot_load() can open it.
bool wal_batch_installs(const struct wal_batch *batch, struct raft_position *last);

// Recycles retired segments and creates spare ones. -ENOSPC means that the disk is full: try again
// later.
int wal_maintain(struct wal *wal);
bool wal_needs_maintenance(struct wal *wal);
// Returns whether there is no spare segment and fewer than `bytes` bytes are free in the current
// one.
bool wal_is_full(struct wal *wal, size_t bytes);

// Starts a snapshot of the state machine. Any thread may fill and finish the writer.
int wal_snapshot_begin(struct wal *wal, const struct raft_snapshot *snapshot,
                       struct wal_snapshot_writer **writer);
// Makes a finished snapshot the current one. Keeps the previous snapshot for its readers. Call
// raft_compacted() afterwards.
int wal_snapshot_adopt(struct wal *wal, const struct raft_snapshot *snapshot);
// Opens the payload of the snapshot at `last`, which must be the current or the previous one.
int wal_snapshot_load(const struct wal *wal, struct raft_position last,
                      struct wal_snapshot_reader **reader, struct error *err);

// Removes entries up to `index`, in whole segments. The snapshot must cover `index`, and
// raft_retain_index() must allow it.
void wal_compact(struct wal *wal, uint64_t index);

struct wal_status {
    uint64_t first_segment, last_segment;
    uint64_t entries;   // number of entries in the log
    uint64_t frames;    // frames written since wal_open()
    uint64_t bytes;     // size of these frames
    uint64_t cut_bytes; // removed by wal_open() as an interrupted write
    unsigned spares;
    bool write_through, direct;
};
void wal_inspect(struct wal *wal, struct wal_status *status);
