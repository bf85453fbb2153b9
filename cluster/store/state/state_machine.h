// The replicated state machine of the store. Each member applies the same committed commands to it.
//
// It is deterministic: it uses no clock, no random numbers, and no order except that of the log.
// The leader makes the decisions that depend on time, and proposes them as commands. For example,
// an expiry names the lease and the number of its renewals, and has no effect if the lease was
// renewed again.
//
// An unknown command stops the member (-EPROTONOSUPPORT). If the member skipped it, its state would
// differ from that of the others. Commands above version 1 may be proposed only when the version of
// the cluster allows them. A command sets that version.
#pragma once

#include "base/error.h"
#include "cluster/store/state/mvcc.h"

enum { STORE_COMMAND_VERSION = 1 }; // the newest version that this program supports

enum store_command_kind {
    STORE_COMMAND_TXN = 1,
    STORE_COMMAND_GRANT = 2,
    STORE_COMMAND_REVOKE = 3,
    STORE_COMMAND_RENEW = 4,
    STORE_COMMAND_EXPIRE = 5,
    STORE_COMMAND_COMPACT = 6,
    STORE_COMMAND_SET_VERSION = 7,
};

struct store_lease {
    RB_ENTRY(store_lease) node;
    uint64_t id;
    uint64_t ttl;      // seconds
    uint64_t renewals; // number of renewals
    struct mvcc_key_list keys;
    // Used only by the leader, and not part of the replicated state.
    uint64_t deadline;
    bool expiring; // an expiry was proposed
};

RB_HEAD(store_lease_tree, store_lease);

struct state_machine {
    struct mvcc mvcc;
    struct store_lease_tree leases;
    uint64_t lease_count;
    uint32_t version;            // of the cluster
    uint32_t newest;             // the newest supported version of commands
    uint64_t applied;            // index of the last entry applied
    uint64_t chain;              // hash of everything applied, in order
    bool pinned;                 // a snapshot is being taken, so pruning must wait
    struct store_lease *touched; // the lease that the last command granted or renewed, else NULL
    bool system_changed;         // one of the cluster's own keys was written; the owner resets it
    struct store_txn_decoded *scratch; // buffer for a decoded transaction
    // The limit for all ranges of one answer, STORE_ANSWER_BYTES_MAX at first. The owner may lower
    // it, because answers are not part of the replicated state.
    size_t answer_bytes;
};

int state_machine_create(struct state_machine **machine);
void state_machine_destroy(struct state_machine *machine);

// Encode commands, for the data of log entries.
void store_command_txn(struct byte_writer *w, const void *txn, size_t length); // already encoded
void store_command_lease(struct byte_writer *w, enum store_command_kind kind, uint64_t lease,
                         uint64_t number); // GRANT: TTL; EXPIRE: renewals; else 0
void store_command_compact(struct byte_writer *w, uint64_t revision);
void store_command_set_version(struct byte_writer *w, uint32_t version);

// Applies the entry at `index`, which must follow the last one applied. `data` is empty for entries
// that are not commands. The result for the client goes to `answer`, which may be NULL. If ranges
// do not fit into the answer, they are shortened and marked with `more`; the transaction's writes
// are still done. After -EPROTONOSUPPORT, -EBADMSG or -ENOMEM the state is incomplete, and the
// member must stop.
int state_machine_apply(struct state_machine *machine, uint64_t index, const void *data,
                        size_t length, struct byte_writer *answer);

// Applies a transaction as the next entry, to edit a state that no log holds yet.
int state_machine_edit(struct state_machine *machine, const struct store_txn *txn);

// Answers a read-only transaction. The status is STORE_TOO_LARGE if it asks for too much at a time.
int state_machine_read(struct state_machine *machine, const struct store_txn *txn,
                       struct byte_writer *answer);

// Encodes an answer for a request that is refused before it gets into the log. It has the same form
// as the answers of state_machine_apply().
void store_answer_status(struct byte_writer *w, enum store_status status, uint64_t revision,
                         uint64_t oldest);

struct store_lease *state_machine_lease(struct state_machine *machine, uint64_t id);
struct store_lease *state_machine_lease_next(struct state_machine *machine, uint64_t after);

// Returns a hash of the whole state. Members that have applied the same entries have the same hash.
// This walks the whole state.
uint64_t state_machine_hash(const struct state_machine *machine);
// Returns a hash of the current keys alone, for copies with different histories. Those with the
// same revision have the same hash.
uint64_t state_machine_hash_keys(const struct state_machine *machine);

// Does work that can be delayed: pruning after a compaction. Returns true if more work is left.
bool state_machine_idle(struct state_machine *machine, size_t budget);

// ---- Snapshots, encoded in pieces while the state machine continues ----

struct store_snapshot; // the state as of one applied index

// Starts a snapshot of the current state. Returns -EBUSY if another one is in progress.
int store_snapshot_begin(struct store_snapshot **snapshot, struct state_machine *machine);
// Leaves out a key, whose bytes must outlive the snapshot.
void store_snapshot_leave_out(struct store_snapshot *snapshot, struct store_bytes key);
// Appends about `bytes` more bytes to the writer. Sets *done with the last ones.
int store_snapshot_encode(struct store_snapshot *snapshot, struct byte_writer *w, size_t bytes,
                          bool *done);
void store_snapshot_end(struct store_snapshot *snapshot);
// Encodes the whole state in one call.
int state_machine_encode(struct state_machine *machine, struct byte_writer *w);

// Creates a state machine from the bytes of a snapshot, which may come in pieces of any size.
struct store_restore;
int store_restore_begin(struct store_restore **restore);
// Sets the state machine's `newest`, if it is not STORE_COMMAND_VERSION. Call it before the first
// bytes.
void store_restore_understand(struct store_restore *restore, uint32_t newest);
int store_restore_feed(struct store_restore *restore, const void *bytes, size_t length);
// Returns the state machine if the snapshot was complete, else -EBADMSG. Always frees `restore`.
int store_restore_finish(struct store_restore *restore, struct state_machine **machine);
