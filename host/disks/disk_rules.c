#include "host/disks/disk_rules.h"

const char *const disk_state_names[] = {
    [DISK_STATE_UNKNOWN] = "unknown",
    [DISK_STATE_CURRENT] = "current",
    [DISK_STATE_SHARED] = "shared",
    [DISK_STATE_DETACHED] = "detached",
    [DISK_STATE_OLD] = "old",
    [DISK_STATE_DIVERGED] = "diverged",
    [DISK_STATE_INCOMPLETE] = "incomplete",
    [DISK_STATE_REPLICA] = "replica",
    NULL,
};

enum disk_state disk_rules_state_of_copy(enum disk_change change)
{
    return change == DISK_UNCHANGED ? DISK_STATE_OLD
           : change == DISK_TOUCHED ? DISK_STATE_UNKNOWN
                                    : DISK_STATE_DIVERGED;
}

const char *disk_rules_refuse_replacement(const struct disk_facts *facts)
{
    if (facts->is_needed)
        return "a machine or snapshot depends on it";
    if (facts->is_requested || facts->state == DISK_STATE_INCOMPLETE)
        return NULL;
    if (facts->state == DISK_STATE_DIVERGED || facts->relation == DISK_DIVERGED)
        return "that file may contain changes that aren't saved anywhere else";
    if (facts->relation == DISK_NEWER)
        return "the file is newer than the disk's other copy";
    if (facts->state != DISK_STATE_OLD)
        return "that file may contain data that you still need";
    return facts->relation == DISK_UNRELATED ? "no newer copy is known to exist" : NULL;
}

const char *disk_rules_refuse_deletion(const struct disk_facts *facts)
{
    return facts->made_by_ferry ? disk_rules_refuse_replacement(facts)
                                : "the file wasn't created by ferry";
}
