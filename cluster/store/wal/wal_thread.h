// The threads of a log. One makes batches durable. The other does work that can take longer: spare
// segments, recycling, and snapshots of the state machine. So a slow disk never blocks the member's
// loop, and a snapshot never delays a commit.
//
// One batch is in flight at a time, as the Raft core requires. This gives group commit: entries
// that arrive during a write go into the next batch. If the disk supports writes that do not block
// (wal_batch_commit_begin()), most batches go to the disk directly, without the thread.
//
// Locks: `mutex` guards the queues. It is never held during I/O or together with the pool's mutex
// (wal.h).
#pragma once

#include "cluster/store/wal/wal.h"

struct wal_thread;

enum wal_event_kind {
    WAL_EVENT_BATCH = 1,   // the batch is durable; with `error`, the member must stop
    WAL_EVENT_SNAPSHOT = 2 // a snapshot is complete; with `error`, only the snapshot failed
};

struct wal_event {
    enum wal_event_kind kind;
    int error;
    struct wal_batch *batch;
    struct raft_snapshot snapshot;
};

// The threads call `notify` when wal_thread_next_event() has an event.
int wal_thread_start(struct wal_thread **thread, struct wal *wal, void (*notify)(void *context),
                     void *context);
// Waits for the write in flight, and drops everything else. Does not close the wal.
void wal_thread_stop(struct wal_thread *thread);

// Returns a descriptor that the caller's loop must also watch, or -1. When it becomes readable,
// wal_thread_next_event() may have an event.
int wal_thread_descriptor(const struct wal_thread *thread);
// Takes ownership of the batch, and returns it in an event. Returns -EBUSY while another batch is
// in flight.
int wal_thread_submit(struct wal_thread *thread, struct wal_batch *batch);
// Returns false if there is no event.
bool wal_thread_next_event(struct wal_thread *thread, struct wal_event *event);
// Requests maintenance. Call it after wal_compact().
void wal_thread_maintain(struct wal_thread *thread);
// Returns whether the disk is full: the last batch waits for space, or no spare segment could be
// created.
bool wal_thread_is_full(struct wal_thread *thread);

// Writes a snapshot of the state machine: begin, pieces, end. A piece passes ownership of its
// bytes; NULL means that the caller ran out of memory. An event reports the result. Only one
// snapshot at a time is possible (-EBUSY).
int wal_thread_snapshot_begin(struct wal_thread *thread, const struct raft_snapshot *snapshot);
void wal_thread_snapshot_piece(struct wal_thread *thread, uint8_t *bytes, size_t length);
void wal_thread_snapshot_end(struct wal_thread *thread, bool complete);
// Returns the number of pieces that are not yet written. The caller should pause while there are
// many.
size_t wal_thread_snapshot_backlog(struct wal_thread *thread);
