// The index of the store: all keys with their earlier versions (multi-version concurrency control).
// It is in memory only and for one thread.
//
// Each key has its versions in ascending order of revision. A deletion is a version without a
// value. Each version that is newer than the last compaction is also an event, in a list in order
// of revision. Watches read this list. Compaction walks it too, so the cost of pruning depends on
// the number of changes, not on the number of keys.
//
// The tree is libbsd's intrusive red-black tree. It is ordered and deterministic, and allocates
// only the keys themselves. So a lack of memory is reported as an error, while glib's trees abort
// the process.
#pragma once

#include <bsd/sys/queue.h>
#include <bsd/sys/tree.h>

#include "cluster/store/state/store.h"

struct mvcc_version {
    uint64_t create; // revision in which the key was created
    uint64_t mod;    // revision of this change
    uint64_t version;
    uint64_t lease;
    uint32_t sub; // number of this change within its revision
    uint32_t length;
    uint8_t *value; // NULL: the key was deleted. An empty value is not NULL.
};

static inline struct store_bytes mvcc_value(const struct mvcc_version *version)
{
    return (struct store_bytes){version->value, version->length};
}

struct mvcc_key {
    RB_ENTRY(mvcc_key) node;
    LIST_ENTRY(mvcc_key) of_lease; // linked while the newest version has a lease
    uint32_t count, capacity;
    struct mvcc_version *versions;
    struct store_bytes key; // points to the memory after this struct
};

RB_HEAD(mvcc_tree, mvcc_key);
LIST_HEAD(mvcc_key_list, mvcc_key);

struct mvcc_event {
    uint64_t revision;
    struct mvcc_key *key;
};

struct mvcc {
    struct mvcc_tree tree;
    uint64_t revision;         // of the last change; 1 in an empty store
    uint64_t compacted;        // reads below this revision are not possible; 0 at first
    struct mvcc_event *events; // a ring buffer of the events that are not pruned yet
    size_t event_capacity, event_head, event_count;
    uint64_t bytes; // of keys and values, with their overhead
    uint64_t keys;  // in the tree
    uint64_t live;  // keys that are not deleted
};

void mvcc_init(struct mvcc *mvcc);
void mvcc_free(struct mvcc *mvcc);

// Returns the newest version of a key, or NULL if the key does not exist or is deleted.
const struct mvcc_version *mvcc_newest(const struct mvcc_key *key);
// Returns the version as of `revision`, or NULL if the key did not exist then. `revision` must not
// be compacted.
const struct mvcc_version *mvcc_at(const struct mvcc_key *key, uint64_t revision);
// Returns the version that the event at `revision` has created.
const struct mvcc_version *mvcc_version_of(const struct mvcc_key *key, uint64_t revision);

struct mvcc_key *mvcc_find(const struct mvcc *mvcc, struct store_bytes key);
// Returns the first key that is not less than `key`.
struct mvcc_key *mvcc_lower_bound(const struct mvcc *mvcc, struct store_bytes key);
struct mvcc_key *mvcc_following(const struct mvcc_key *key);
// Returns the next existing key that starts with `prefix`. Start with `after` = NULL. Returns NULL
// after the last one.
struct mvcc_key *mvcc_next(const struct mvcc *mvcc, struct store_bytes prefix,
                           const struct mvcc_key *after);

// Changes a key at `revision`, as change number `sub` of that revision. `revision` must be greater
// than mvcc->revision, which the caller updates when its transaction is complete. After -ENOMEM
// nothing has changed. `changed` may be NULL.
int mvcc_put(struct mvcc *mvcc, uint64_t revision, uint32_t sub, struct store_bytes key,
             struct store_bytes value, uint64_t lease, struct mvcc_key **changed);
int mvcc_delete(struct mvcc *mvcc, uint64_t revision, uint32_t sub, struct mvcc_key *key);

// Restores a version from a snapshot. The versions of each key must come in ascending order. Call
// mvcc_restored() once after the last one.
int mvcc_restore(struct mvcc *mvcc, struct store_bytes key, const struct mvcc_version *version);
int mvcc_restored(struct mvcc *mvcc);

// Prunes versions as mvcc->compacted allows, for at most `budget` events. Returns true when it is
// complete.
bool mvcc_prune(struct mvcc *mvcc, size_t budget);

// Returns the number of the first event with a revision of at least `revision`, for
// mvcc_event_at(). Numbers are from 0 to event_count.
size_t mvcc_event_find(const struct mvcc *mvcc, uint64_t revision);
static inline const struct mvcc_event *mvcc_event_at(const struct mvcc *mvcc, size_t number)
{
    return &mvcc->events[(mvcc->event_head + number) & (mvcc->event_capacity - 1)];
}
