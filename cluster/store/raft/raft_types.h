// The parts of a replicated log: entries, positions, configurations, and the state that a server
// needs after a crash. The core, its messages and the storages use these types.
//
// "Paper" is Ongaro and Ousterhout, In Search of an Understandable Consensus Algorithm (extended
// version, 2014). "Dissertation" is Ongaro, Consensus: Bridging Theory and Practice (2014).
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// Means no server, no vote or no leader. Real server ids are random and never 0.
#define RAFT_NONE 0

// The limit for one configuration, including learners and both sides of a joint configuration.
#define RAFT_MEMBERS_MAX 32

// A position in a log. Two logs that contain the same position are identical up to it (Log
// Matching).
struct raft_position {
    uint64_t index; // the first entry has index 1; 0 is the position before it
    uint64_t term;
};

enum raft_entry_type {
    RAFT_ENTRY_NOOP = 0,         // the first entry of each leader's term; has no data
    RAFT_ENTRY_COMMAND = 1,      // for the state machine; the caller defines the data
    RAFT_ENTRY_CONFIGURATION = 2 // an encoded struct raft_configuration
};

struct raft_entry {
    uint64_t index;
    uint64_t term;
    enum raft_entry_type type;
    uint32_t length;
    const uint8_t *data; // `length` bytes; NULL if length is 0
};

// The roles of a member, as bits. A joint configuration (paper, section 6) is one list in which the
// two sets of voters overlap:
//
//   VOTER|VOTER_OLD    votes in both majorities and stays a voter
//   VOTER              is being added: votes in the majority of C_new
//   VOTER_OLD          is being removed: votes in the majority of C_old, and is not a member after
//                      the joint phase
//   VOTER_OLD|LEARNER  is being demoted: a learner after the joint phase
//   LEARNER            receives the log and counts in no majority
//
// A configuration is joint if and only if some member has VOTER_OLD.
enum raft_role_bits { RAFT_VOTER = 1, RAFT_VOTER_OLD = 2, RAFT_LEARNER = 4 };

struct raft_member {
    uint64_t id;
    uint8_t roles; // enum raft_role_bits, never 0; LEARNER excludes VOTER
};

struct raft_configuration {
    uint32_t count;
    struct raft_member members[RAFT_MEMBERS_MAX]; // in ascending order of id, without duplicates
};

// The persistent state of Figure 2, without the log. A server must never lose it.
struct raft_hard_state {
    uint64_t term;      // currentTerm
    uint64_t voted_for; // votedFor in that term, or RAFT_NONE
};

// The prefix of the log that a snapshot replaces, and the configuration as of its last entry, joint
// or not (paper, section 7). The snapshot at index 0 is the empty state machine. Its configuration
// is the first one of the cluster. On a server that will be added later, it has no members.
struct raft_snapshot {
    struct raft_position last; // lastIncludedIndex, lastIncludedTerm
    struct raft_configuration configuration;
};

bool raft_configuration_is_joint(const struct raft_configuration *configuration);

// Returns the roles of `id`, or 0 if it is not a member.
uint8_t raft_configuration_roles(const struct raft_configuration *configuration, uint64_t id);

// The largest encoded configuration.
#define RAFT_CONFIGURATION_BYTES_MAX (2 + 4 + RAFT_MEMBERS_MAX * 9)

// Returns the encoded length. `buffer` has RAFT_CONFIGURATION_BYTES_MAX bytes.
size_t raft_configuration_encode(const struct raft_configuration *configuration, uint8_t *buffer);

// Decodes untrusted input. Returns -EBADMSG unless the bytes are exactly one valid configuration.
// This checks the version, the order of ids, the roles, and that each set has at least one voter. A
// configuration without members is valid.
int raft_configuration_decode(struct raft_configuration *configuration, const uint8_t *data,
                              size_t length);
