// The cluster's key-value store, as its clients see it: requests and answers.
//
// It has only features that etcd 3.4 has too, so that etcd could replace it. Keys and values are
// bytes. Every change has a revision. This is one number for the whole store, and each transaction
// that changes something increases it by one.
//
// Guarantees:
// - A write is either committed, refused or unknown. A refused write has no effect, now or later.
//   To resolve an unknown write, put a unique key into the same transaction, with a comparison that
//   the key does not exist. Then read that key.
// - Reads are linearizable, except with STORE_STALE.
// - A transaction writes no key twice. It has at most STORE_OPS_MAX operations and comparisons in
//   each list, and at most STORE_TXN_BYTES_MAX bytes. If it writes, it can't read the past.
// - Ranges are in ascending order of keys. Keys compare as unsigned bytes, and a prefix comes
//   before longer keys.
// - A watch delivers every change in its range once, in order of revision, and all changes of a
//   revision together. If its start revision is compacted, the watch ends with STORE_COMPACTED and
//   the oldest available revision. The store ends the watch of a client that reads too slowly.
// - Keys that start with a zero byte belong to the cluster (members, tokens). Clients cannot read
//   or write them.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/bytes.h"

enum {
    STORE_OPS_MAX = 128,
    STORE_TXN_BYTES_MAX = 1 << 20,
    STORE_KEY_MAX = 4096,
    STORE_RANGE_BYTES_MAX = 1 << 20,  // of one range in an answer; `more` is set if it is exceeded
    STORE_ANSWER_BYTES_MAX = 4 << 20, // of all ranges of a transaction
    STORE_TTL_MAX = 1000000000,       // seconds
};

struct store_bytes {
    const uint8_t *data;
    size_t length;
};

static inline struct store_bytes store_string(const char *s)
{
    return (struct store_bytes){(const uint8_t *)s, __builtin_strlen(s)};
}

// Compares two keys. Returns -1, 0 or 1.
int store_bytes_compare(struct store_bytes a, struct store_bytes b);
static inline bool store_bytes_equal(struct store_bytes a, struct store_bytes b)
{
    return a.length == b.length && store_bytes_compare(a, b) == 0;
}

struct store_key_value {
    struct store_bytes key, value;
    uint64_t create_revision; // when the key was created, since its last deletion
    uint64_t mod_revision;    // of its last change
    uint64_t version;         // number of changes since its creation; 1 at first
    uint64_t lease;           // 0: no lease
};

enum store_target { STORE_VERSION, STORE_CREATE, STORE_MOD, STORE_VALUE, STORE_LEASE };
enum store_relation { STORE_EQUAL, STORE_NOT_EQUAL, STORE_GREATER, STORE_LESS };

// Compares the `target` of a key with a number or a value. For a key that does not exist, all
// numbers are zero, and a comparison of its value is false.
struct store_compare {
    enum store_target target;
    enum store_relation relation;
    struct store_bytes key;
    uint64_t number;          // for all targets except the value
    struct store_bytes value; // for STORE_VALUE
};

enum store_span {
    STORE_ONE = 0,   // only `key`
    STORE_UNTIL = 1, // from `key` up to, but not including, `end`
    STORE_REST = 2   // from `key` to the last key
};

enum store_op_kind { STORE_RANGE = 1, STORE_PUT = 2, STORE_DELETE = 3 };

enum store_range_flag { STORE_KEYS_ONLY = 1, STORE_COUNT_ONLY = 2 };

struct store_op {
    enum store_op_kind kind;
    struct store_bytes key;
    enum store_span span;     // for STORE_RANGE and STORE_DELETE
    struct store_bytes end;   // for STORE_UNTIL
    uint64_t limit;           // STORE_RANGE: maximum number of keys; 0: no limit
    uint64_t revision;        // STORE_RANGE: read as of this revision; 0: the latest
    uint8_t flags;            // for STORE_RANGE
    struct store_bytes value; // for STORE_PUT
    uint64_t lease;           // STORE_PUT; 0: no lease
};

// If all comparisons are true, the store executes `then`, else `otherwise`. It does all of the list
// in one revision, or nothing.
struct store_txn {
    const struct store_compare *compares;
    size_t compare_count;
    const struct store_op *then;
    size_t then_count;
    const struct store_op *otherwise;
    size_t otherwise_count;
};

// The result of a request, or the reason for a refusal. The numbers are part of the protocol.
enum store_status {
    STORE_OK = 0,            // committed (for a read: done)
    STORE_UNKNOWN = 1,       // the write may have been committed, or may still be
    STORE_INVALID = 2,       // an invalid request
    STORE_TOO_LARGE = 3,     // the request or its answer exceeds a limit such as STORE_OPS_MAX
    STORE_DUPLICATE_KEY = 4, // a transaction writes a key twice
    STORE_COMPACTED = 5,     // that revision is no longer available; `oldest` is
    STORE_FUTURE = 6,        // that revision does not exist yet
    STORE_LEASE_NOT_FOUND = 7,
    STORE_LEASE_EXISTS = 8,
    STORE_FULL = 9, // memory limit reached: only deletions and compaction are possible
    STORE_DISK_FULL = 10,
    STORE_NOT_LEADER = 11, // ask another member; the answer may have a hint
    STORE_BUSY = 12,       // try again later
    STORE_SLOW = 13,       // the client read too slowly, so this watch has closed
    STORE_MEMBER_NOT_FOUND = 14,
    STORE_CHANGE_PENDING = 15, // another membership change is in progress
    STORE_DENIED = 16,
    STORE_NO_LEADER = 17, // the cluster has no leader now
    STORE_NO_CA = 18,     // the cluster does not create its own certificates
    STORE_MEMBERS_ENOUGH = 19,
    STORE_NAME_TAKEN = 20,
    STORE_NO_VOTERS = 21,      // the cluster keeps its data in etcd, whose own members vote
    STORE_LAST_VOTER = 22,     // no member that stays may vote
    STORE_TOO_FEW_VOTERS = 23, // the voters that stay have no majority now
    STORE_LAST_MEMBER = 24,    // no member would stay
    STORE_STATUS_LAST = STORE_LAST_MEMBER
};

// Returns a one-line description.
const char *store_status_text(enum store_status status);

// The result of one operation. `key_values` point into the bytes that were decoded.
struct store_op_result {
    enum store_op_kind kind;
    uint64_t count; // STORE_RANGE: keys in the range, ignoring `limit`. STORE_DELETE: deleted keys
    bool more;      // STORE_RANGE: the range has more keys than were returned
    struct store_key_value *key_values; // key_value_count elements
    size_t key_value_count;
};

struct store_result {
    enum store_status status;
    uint64_t revision; // of the store; for a write that changed something, its own
    uint64_t oldest;   // for STORE_COMPACTED
    bool succeeded;    // all comparisons were true
    struct store_op_result *ops;
    size_t op_count;
};

// Checks everything that can be checked without the state. `system` allows the cluster's own keys.
enum store_status store_txn_check(const struct store_txn *txn, bool system);
// Returns whether the transaction contains no writes.
bool store_txn_is_read_only(const struct store_txn *txn);

void store_txn_encode(struct byte_writer *w, const struct store_txn *txn);
// A decoded transaction. Its keys and values point into the input bytes.
struct store_txn_decoded {
    struct store_txn txn;
    struct store_compare compares[STORE_OPS_MAX];
    struct store_op ops[2 * STORE_OPS_MAX];
};
// Returns STORE_OK, STORE_INVALID or STORE_TOO_LARGE. Reads up to the end of the transaction.
enum store_status store_txn_decode(struct store_txn_decoded *decoded, struct byte_reader *r);

enum { STORE_KEY_VALUE_BYTES_MIN = 40 }; // minimum encoded size
void store_key_value_encode(struct byte_writer *w, const struct store_key_value *kv);
bool store_key_value_decode(struct byte_reader *r, struct store_key_value *kv);

// Decodes the answer to a transaction. Returns 0, -EBADMSG or -ENOMEM. Free the result with
// store_result_free().
int store_result_decode(struct store_result *result, const void *data, size_t length);
// Returns whether the answer has exactly one matching result for each operation. Callers then
// access the results by number.
bool store_result_fits(const struct store_result *result, const struct store_txn *txn);
void store_result_free(struct store_result *result);

// Writes the first key after all keys with `prefix` to `end`, which must have prefix.length bytes.
// Returns its length, or 0 if there is no such key.
size_t store_prefix_end(struct store_bytes prefix, uint8_t *end);
