// Decides when a pre-copy migration switches over, and what it does about a guest that writes too
// fast. A pure policy over the measurements of the last round. Hosts and clusters both use it.
//
// expected downtime = remaining bytes / measured bandwidth + the cost of a switch without any page,
// which includes the link's round trips, + the time to write back the host's cache of the disks.
//
// 1. It aims at a few milliseconds, and a little more than the round trips.
// 2. If the rounds stop shrinking, it watches them for a moment, and then switches at a low point:
//    when the expected downtime is close to the lowest that it has seen. If no such round comes,
//    the allowed downtime doubles, up to the limit.
// 3. If even the limit isn't enough, the vCPUs that write are slowed, never beyond their limit, so
//    far that by the measurements they write 40 % of what the link transfers. One large step for a
//    short time costs the guest no more than a small step for a long time, because the link must
//    catch up with the same writes. Writes to copied disks are slowed in the same way.
// 4. It gives up if nothing more can be done, and the rounds haven't got smaller for the stall
//    timeout and for five rounds. Unlike the timeout, this suits machines of any size.
//
// These steps look at the slower of the two, the link or the storage. If that is the storage, only
// the writes to disks are slowed.
//
// At the timeout it cancels, or switches anyway if the user asked for that.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"

// The defaults of every migration.
#define CONVERGENCE_DOWNTIME_AIM   (10 * NSEC_PER_MSEC)
#define CONVERGENCE_DOWNTIME_LIMIT NSEC_PER_SEC
#define CONVERGENCE_STALL_TIMEOUT  (20 * NSEC_PER_SEC)
enum {
    // Thousandths. With a hundredth of a CPU, a guest can still write faster than a slow link
    // carries. So there is a further step, but only after that one has failed.
    CONVERGENCE_STRONG_THROTTLE = 990,
    CONVERGENCE_THROTTLE_LIMIT = 999,
};

#define CONVERGENCE_FIXED_COST (2 * NSEC_PER_MSEC) // of a switch: saving and loading the state

enum convergence_decision {
    CONVERGENCE_ROUND,   // send another round
    CONVERGENCE_SWITCH,  // the expected downtime is allowed
    CONVERGENCE_FORCE,   // it isn't, but the timeout has passed and force was requested
    CONVERGENCE_TIMEOUT, // it isn't, and the timeout has passed: cancel
    CONVERGENCE_STALLED, // it isn't, and more rounds won't help: cancel
};

struct convergence {
    // Set by the caller.
    uint64_t downtime_aim_ns;   // without the round trips
    uint64_t downtime_limit_ns; // with them
    uint64_t timeout_ns;        // 0 = none
    uint64_t stall_timeout_ns;  // 0 = none
    bool force_on_timeout;
    unsigned throttle_limit; // thousandths, below 1000
    // What the caller shall apply and show now.
    unsigned throttle;             // thousandths
    uint64_t disk_limit;           // bytes a second by which copied disks may change; 0: any
    uint64_t storage_limit;        // the same for disks that are written back
    uint64_t grown_downtime_ns;    // the allowed downtime; 0 while the aim applies
    uint64_t expected_downtime_ns; // of the last call
    bool is_stuck;                 // the rounds don't get smaller
    bool is_storage_slower;        // the storage needs more of the downtime than the link
    // The policy's internal state.
    unsigned rounds;
    unsigned flat_rounds;        // in a row
    unsigned steps;              // how many times the guest was slowed
    unsigned disk_steps;         // how many times the writes to disks were slowed
    unsigned storage_steps;      // the same for the storage
    uint64_t last_remaining;     // after the last round
    uint64_t least_remaining;    // after the last round that was progress
    uint64_t lowest_downtime_ns; // the lowest expected downtime so far
    uint64_t progress_ns;        // the time of the last progress or step
    unsigned stalled_rounds;     // since then
};

// The write-back of the host's cache (write_back.h).
struct convergence_storage {
    uint64_t remaining; // bytes that the pause would have to write
    uint64_t written;   // bytes of the last pass
    uint64_t pass_ns;   // its duration
    uint64_t bandwidth; // bytes a second; 0 = unknown
};

struct convergence_sample {
    struct convergence_storage storage;
    uint64_t elapsed_ns; // since the start
    uint64_t remaining;  // bytes that are dirty now, after the round
    uint64_t disks;      // the part of `remaining` that is on disks
    uint64_t sent;       // bytes of memory and disks that the round transferred
    // The part of `sent` that the guest wrote during the round. A round sends a disk's blocks that
    // change ahead of its position, so `remaining` has only about half of the writes to disks.
    uint64_t sent_at_once;
    uint64_t round_ns;  // duration of the round, until the target had applied it
    uint64_t bandwidth; // such bytes a second, from the rounds so far; 0 = unknown
    // A lower rate that also holds if the rest is unlike what was sent; 0: `bandwidth` does.
    uint64_t sure_bandwidth;
    uint64_t latency_ns; // the round trips of a switch
    unsigned cpu_share;  // CPU time that each of the writing vCPUs used, thousandths of a CPU; 0 =
                         // unknown
};

enum convergence_decision convergence_decide(struct convergence *c,
                                             const struct convergence_sample *sample);
