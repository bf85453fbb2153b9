// Decides when a pre-copy migration switches over. A pure policy over the measurements of the last
// round.
//
// expected downtime = remaining bytes / measured bandwidth + fixed cost of a switch.
//
// It switches when the expected downtime is within the target. If rounds stop getting smaller, the
// guest writes faster than the link transfers. Then its vCPUs are slowed, never beyond the limit,
// so far that by the measurements they write 40 % of what the link transfers. One large step for a
// short time costs the guest no more than a small step for a long time, because the link must catch
// up with the same writes.
//
// Writes to copied disks are slowed in the same way, without a limit: a disk can change by 40 % of
// what the link transfers, and by half of that if it isn't enough. So disks never keep a migration
// from finishing.
//
// If the caller allows a longer downtime than its target, the target doubles whenever the rounds
// haven't got smaller for five seconds. Then the vCPUs are slowed only if even the longest downtime
// isn't enough, because one short pause hurts less than many seconds without CPU time.
//
// It gives up if the target can't grow any more, and the rounds haven't got smaller for the stall
// timeout and for ten rounds. Unlike the timeout, this suits machines of any size.
//
// At the timeout it cancels, or switches anyway if the user asked for that.
#pragma once

#include <stdbool.h>
#include <stdint.h>

enum convergence_decision {
    CONVERGENCE_ROUND,   // send another round
    CONVERGENCE_SWITCH,  // the expected downtime is within the target
    CONVERGENCE_FORCE,   // it isn't, but the timeout has passed and force was requested
    CONVERGENCE_TIMEOUT, // it isn't, and the timeout has passed: cancel
    CONVERGENCE_STALLED, // it isn't, and more rounds won't help: cancel
};

struct convergence {
    // Set by the caller.
    uint64_t downtime_ns;       // the target
    uint64_t downtime_limit_ns; // the target may grow up to this
    uint64_t timeout_ns;        // 0 = none
    uint64_t stall_timeout_ns;  // 0 = none
    bool force_on_timeout;
    unsigned throttle_limit; // thousandths, below 1000
    uint64_t fixed_cost_ns;  // of a switch without any page
    // The policy's internal state.
    unsigned flat_rounds;          // in a row
    unsigned steps;                // how many times the guest was slowed
    unsigned throttle;             // thousandths that the caller shall apply now
    unsigned disk_steps;           // how many times the writes to disks were slowed
    uint64_t disk_limit;           // bytes a second by which copied disks may change; 0: any
    uint64_t least_remaining;      // after the last round that was progress; 0 before the first
    uint64_t progress_ns;          // when that was, or when the target last grew
    unsigned stalled_rounds;       // since the last round that was progress
    uint64_t expected_downtime_ns; // of the last call
};

struct convergence_sample {
    uint64_t elapsed_ns; // since the start
    uint64_t remaining;  // bytes that are dirty now, after the round
    uint64_t disks;      // the part of `remaining` that is on disks
    uint64_t sent;       // bytes that the round transferred
    uint64_t round_ns;   // duration of the round, until the target had applied it
    uint64_t bandwidth;  // bytes a second, from the rounds so far; 0 = unknown
    unsigned cpu_share;  // CPU time that each of the writing vCPUs used, thousandths of a CPU; 0 =
                         // unknown
};

enum convergence_decision convergence_decide(struct convergence *c,
                                             const struct convergence_sample *sample);
