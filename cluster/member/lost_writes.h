// Detects members whose disks have lost data. If a disk was restored from an older copy, or lost
// its last writes, its member has forgotten votes and acknowledgments that others rely on. If it
// continued, acknowledged writes could be lost, and two leaders could be elected.
//
// The leader's heartbeats detect some of these cases (APP7 in cluster/store/raft/raft.h). For the
// others, each running member remembers two values of each peer: the highest term that the peer has
// sent, and the last committed entry that it has acknowledged. The peer had both on its disk before
// it sent them, and neither ever decreases, because committed entries are never replaced. A leader
// acknowledges nothing, so its followers remember what it has reported as applied, and what was
// committed while no majority was possible without it.
//
// When a peer has restarted (its hello has another run id), this member sends it a reminder with
// the two values of its earlier processes. The peer compares them with what its disk held at
// startup, not with its current state, because it may have received the lost entries again since
// then.
//
// A member that detects a loss stops for good, and writes the reason to a file in its directory.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

struct member;
struct raft_message;

// State that was on a member's disk, and must stay there for as long as it is a member.
struct durable_state {
    uint64_t term;
    uint64_t index; // of a committed entry
};

// What this member remembers of a peer.
struct lost_writes {
    struct durable_state all;    // the maximum over all of the peer's processes
    struct durable_state before; // the maximum over the processes before runs[0]
    uint64_t runs[4];            // ids of its last processes, newest first
};

enum { LOST_WRITES_FRAME = 24 };

// Returns 0, or an error if this directory must no longer be used.
int lost_writes_check(const char *directory, struct error *err);
// Remembers the state that a message from the peer `id` relies on.
void lost_writes_note(struct lost_writes *lost_writes, const struct member *member, uint64_t id,
                      const struct raft_message *message);
// Remembers that the peer has all entries up to this committed one on its disk.
void lost_writes_note_durable(struct lost_writes *lost_writes, uint64_t index);
// Notes the run id of the peer's connected process (0: the peer sent none). Returns whether the
// reminder in `frame` must be sent to the peer once the outgoing connection is up.
bool lost_writes_peer_connected(struct lost_writes *lost_writes, const struct member *member,
                                uint64_t id, uint64_t run, uint8_t frame[LOST_WRITES_FRAME]);
// Handles a reminder from another member. Returns false if it is malformed.
bool lost_writes_take_frame(struct member *member, uint64_t from, const uint8_t *payload,
                            size_t length);
// Stops the member for good. `what` says what its disk has lost.
void lost_writes_stop_member(struct member *member, const char *what);
