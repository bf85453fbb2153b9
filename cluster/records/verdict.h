// The verdict of a machine, a host or a backup schedule: whether what is observed matches what is
// wanted. The status, lists, events, metrics and the web page all show this one verdict.
//
// The functions are pure. cluster/api/verdicts/ adds what only the API knows: the verdicts of
// hosts, which depend on the store's members, and what placement says about a drain.
#pragma once

#include "cluster/records/view.h"

// From the best to the worst.
enum verdict_kind {
    VERDICT_FINE,
    VERDICT_IN_PROGRESS, // the cluster is on its way, and needs no help
    VERDICT_UNKNOWN,     // there is no present observation
    VERDICT_STUCK,       // nothing will improve until an operator acts
};

struct verdict {
    enum verdict_kind kind;
    char reason[VERDICT_REASON_SIZE]; // valid UTF-8; "" if the verdict is fine
};

struct verdict verdict_make(enum verdict_kind kind, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
// Returns "fine", "in-progress", "unknown" or "stuck".
const char *verdict_name(enum verdict_kind kind);
// Any other text counts as fine.
enum verdict_kind verdict_parse(const char *name);

// Whether the verdict makes the cluster degraded.
static inline bool verdict_is_bad(enum verdict_kind kind)
{
    return kind >= VERDICT_UNKNOWN;
}

// The view needs the machine's owner, the holder of its disks, and the hosts that its rules name.
//
// The shared view judges a machine again only when its records change, when those of its owner or
// holder do, or when a host joins or is removed. So nothing else may decide whether it is fine.
struct verdict verdict_of_machine(const struct record_view *view,
                                  const struct machine_entry *entry);
// Whether the agent has stopped the machine after a failure, and no user has started or stopped it
// since.
bool machine_is_given_up(const struct machine_entry *entry);
