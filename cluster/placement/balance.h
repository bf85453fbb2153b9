// Balancing decides which running machines should migrate. This is pure code.
//
// A machine migrates only if its host is overloaded (load.h), and only to a host on which
// neither it nor the guests there will. Hosts with equal load are no goal. Each move passes the
// filters of placement, and leaves no more machines without capacity for a failure (capacity.h)
// than before. docs/internals/placement.md has the reasons for the limits.
#pragma once

#include "cluster/placement/capacity.h"
#include "cluster/placement/load.h"

enum {
    BALANCE_MOVES_LIMIT = 64,      // in one plan
    BALANCE_OVERLOADS_LIMIT = 16,  // hosts in one plan, those that have been overloaded longest
    BALANCE_REST_MS = 3600 * 1000, // before a machine migrates for its host's load again
    BALANCE_TEXT_SIZE = 160,
};

struct balance_report {
    const char *host;
    struct load_host load;
};

struct balance_question {
    // Recent loads. A host without one is neither the source nor the target of a move for load.
    const struct balance_report *reports;
    unsigned report_count;
    uint64_t now_ms;      // on the clock of placement_traits.balanced_ms
    uint64_t patience_ms; // how long a host must have been overloaded
    const char *refill;   // a host that gets machines until it is as full as the others; or NULL
};

// All pointers belong to the placement.
struct balance_plan {
    struct balance_move {
        const char *id, *name, *from, *to;
        uint64_t disk_bytes; // of local disks that the migration copies
        char reason[BALANCE_TEXT_SIZE];
    } moves[BALANCE_MOVES_LIMIT];
    unsigned move_count;
    struct balance_overload {
        const char *host;
        char symptom[BALANCE_TEXT_SIZE];
        char obstacle[2 * BALANCE_TEXT_SIZE]; // why no machine leaves the host, or ""
    } overloads[BALANCE_OVERLOADS_LIMIT];
    unsigned overload_count;
    char refill_obstacle[2 * BALANCE_TEXT_SIZE]; // why that host gets no machine, or ""
};

// Makes a plan, and carries it out in the placement, which should be a placement_copy() after
// capacity_anticipate(). Returns 0, -ENOMEM, or -ENOENT if there is no host `refill`.
int balance_plan(struct placement *placement, const struct balance_question *question,
                 struct balance_plan *plan);
