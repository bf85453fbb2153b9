// The messages between Raft servers, and their encoding.
//
// They are the RPCs of Figures 2 and 13, split into requests and replies, so that no server blocks
// on a reply. Messages may be lost, duplicated, reordered and delayed without limit.
//
// Wire format, version 1: every field is little-endian, in the order of the table in
// docs/internals/raft.md. A decoder never trusts a length. The transport does the framing, the
// checksums and the authentication.
#pragma once

#include "cluster/store/raft/raft_types.h"

#define RAFT_MESSAGE_VERSION 1

// The maximum number of entries in one append request.
#define RAFT_MESSAGE_ENTRIES_MAX 256

// The maximum data of one entry, and of one chunk of a snapshot.
#define RAFT_ENTRY_BYTES_MAX (16u << 20)
#define RAFT_CHUNK_BYTES_MAX (16u << 20)

enum raft_message_type {
    RAFT_MESSAGE_PRE_VOTE_REQUEST = 1,
    RAFT_MESSAGE_PRE_VOTE_REPLY = 2,
    RAFT_MESSAGE_VOTE_REQUEST = 3,
    RAFT_MESSAGE_VOTE_REPLY = 4,
    RAFT_MESSAGE_APPEND_REQUEST = 5,
    RAFT_MESSAGE_APPEND_REPLY = 6,
    RAFT_MESSAGE_HEARTBEAT_REQUEST = 7,
    RAFT_MESSAGE_HEARTBEAT_REPLY = 8,
    RAFT_MESSAGE_SNAPSHOT_REQUEST = 9,
    RAFT_MESSAGE_SNAPSHOT_REPLY = 10,
    RAFT_MESSAGE_TIMEOUT_NOW = 11,
    RAFT_MESSAGE_TYPE_MAX = 11
};

// RequestVote. A pre-vote request has the term in which its sender would campaign.
struct raft_vote_request {
    struct raft_position last; // lastLogIndex, lastLogTerm
    bool transfer;             // the leader asked for this election, so LEASE1 does not apply
};

// A granted pre-vote has the requested term. A refusal has the voter's own term.
struct raft_vote_reply {
    bool granted;
};

// AppendEntries. Without entries, it asks how much of the log the follower has.
struct raft_append_request {
    struct raft_position previous; // prevLogIndex, prevLogTerm
    uint64_t commit;               // leaderCommit
    uint32_t entry_count;
    const struct raft_entry *entries; // contiguous, from previous.index + 1 on
};

struct raft_append_reply {
    bool success;
    uint64_t match;            // success: the last index that the request covered, now durable
    uint64_t rejected;         // refusal: the previous index that did not match
    struct raft_position hint; // refusal: the last position that can match the leader's log
};

// AppendEntries as a heartbeat. It does not check the log, so its commit never exceeds the known
// match index.
struct raft_heartbeat_request {
    uint64_t commit;
    uint64_t round; // for ReadIndex: a reply to round n confirms the leader for all rounds up to n
};

struct raft_heartbeat_reply {
    uint64_t round;
};

// InstallSnapshot. The leader sends the chunks of the snapshot at `last` in order, and the follower
// answers each one.
struct raft_snapshot_request {
    struct raft_position last;                      // lastIncludedIndex, lastIncludedTerm
    const struct raft_configuration *configuration; // as of `last`
    uint64_t offset;
    const uint8_t *data;
    uint32_t length;
    bool done;
};

struct raft_snapshot_reply {
    struct raft_position last; // the snapshot that this reply is about
    uint64_t offset;           // the next byte that the follower needs; 0: restart
    bool installed;            // the follower's log is durable up to `last`
};

struct raft_message {
    enum raft_message_type type;
    uint64_t from;
    uint64_t to;
    uint64_t term;
    union {
        struct raft_vote_request vote_request; // also for pre-votes
        struct raft_vote_reply vote_reply;     // also for pre-votes
        struct raft_append_request append_request;
        struct raft_append_reply append_reply;
        struct raft_heartbeat_request heartbeat_request;
        struct raft_heartbeat_reply heartbeat_reply;
        struct raft_snapshot_request snapshot_request;
        struct raft_snapshot_reply snapshot_reply;
    };
};

// Returns the exact size of the encoded message in bytes.
size_t raft_message_size(const struct raft_message *message);

// Sets *length. Returns -ENOSPC if capacity < raft_message_size(), and -EINVAL for an invalid
// message.
int raft_message_encode(const struct raft_message *message, uint8_t *buffer, size_t capacity,
                        size_t *length);

// A decoded message with the structures that it points to. Entry data stays in the input bytes.
struct raft_message_decoded {
    struct raft_message message;
    struct raft_configuration configuration;
    struct raft_entry entries[RAFT_MESSAGE_ENTRIES_MAX];
};

// Decodes one message that fills the input exactly. Returns -EPROTONOSUPPORT for another version.
// Returns -EBADMSG for malformed input: an unknown type, a wrong length, gaps or falling terms in
// the entries, ids of 0. `decoded` points into itself and into `data`: do not copy it or free the
// data while it is in use.
int raft_message_decode(struct raft_message_decoded *decoded, const uint8_t *data, size_t length);
