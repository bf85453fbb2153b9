// The interface by which the Raft core reads its state from the disk. The core never writes through
// it. The state to make durable is in `struct raft_write` (raft.h), and the owner reports when it
// is durable.
//
// A storage keeps these invariants:
// - It shows exactly the writes that raft_written() has confirmed. It may also show a write in
//   flight: the core never asks for its contents.
// - After a crash it holds every confirmed write. Of an unconfirmed write it holds some prefix in
//   this order: hard state, snapshot, entries one by one. (raft_create() refuses a storage with a
//   gap, or with an entry whose term is higher than that of the hard state.)
// - An append at an existing index first removes the entries from that index on.
// - The installation of a snapshot is atomic and replaces the whole log: `before` becomes the
//   snapshot's last entry, and no entries follow.
// - The owner does the compaction. It records a snapshot of its state machine, then removes entries
//   from the front that the snapshot covers and raft_retain_index() allows, then calls
//   raft_compacted().
#pragma once

#include "cluster/store/raft/raft_types.h"

// The contents of a storage. before.index <= snapshot.last.index <= last_index.
struct raft_stored {
    struct raft_hard_state hard_state;
    struct raft_snapshot snapshot;
    struct raft_position before; // the entry just before the first one kept; {0, 0} at first
    uint64_t last_index;         // the last entry kept; before.index if there are none
};

struct raft_storage {
    void *context;

    // raft_create() calls this, and so does raft_compacted() for the snapshot and `before`.
    int (*load)(void *context, struct raft_stored *stored);

    // Reads entries from index `first` on: at most *count entries, and none after `last`. It stops
    // when one more entry would exceed bytes_max, but always returns at least one. Sets *count. The
    // data is valid until release(). Returns -errno on failure. The core retries after -ENOMEM. Any
    // other error stops the member, because its log can no longer be trusted.
    int (*read)(void *context, uint64_t first, uint64_t last, size_t bytes_max,
                struct raft_entry *entries, size_t *count);

    // Reads a part of the snapshot that ends at `last`, from `offset` on. Reads at most `capacity`
    // bytes, sets *length to their number, and sets *done when they reach the end. Returns -ENOENT
    // if a newer snapshot has replaced that one. A storage should keep a snapshot until its
    // transfer ends, because a new snapshot restarts the transfer.
    int (*read_snapshot)(void *context, struct raft_position last, uint64_t offset, uint8_t *buffer,
                         size_t capacity, size_t *length, bool *done);

    // The core no longer uses any data that read() returned. May be NULL.
    void (*release)(void *context);
};
