// A member that is about to fail hands its duties over while it still can: its disk is full, or its
// host is drained, and will probably reboot.
//
//   - As the leader, it passes the leadership to a voter that is better off.
//   - As the only voter, which two hosts have, it passes the vote to the other member. The vote
//     returns to the older member when that is well again, so operators know where to expect it.
//     Roles that an operator has chosen stay as they are.
//
// A member whose disk is full tells its peers so once a second.
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct member;

struct handover {
    bool is_full;            // this member's disk, at the last tick
    uint64_t report_again;   // the tick for the next report of a full disk
    uint64_t transfer_again; // the earliest tick for the next transfer of the leadership
};

// Call it several times a second.
void handover_tick(struct member *member);
// Whether the disk of this member or of a peer has no space for the log to grow.
bool handover_disk_is_full(struct member *member, uint64_t id);
// Whether the only voter should give its vote to this learner.
bool handover_prefers_learner(struct member *member, uint64_t voter, uint64_t learner);
