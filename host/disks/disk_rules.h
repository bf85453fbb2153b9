// Decides whether a copy of a disk may be deleted. There is no I/O here: a single host takes the
// facts from its inventory, and a cluster from its records and epoch files.
#pragma once

#include <stdbool.h>

#include "vmm/config/disk_identity.h"
#include "vmm/disks/disk_stamp.h"

enum disk_state {
    DISK_STATE_UNKNOWN,    // the evidence is missing or damaged, or a migration is undecided
    DISK_STATE_CURRENT,    // the disk of its machine
    DISK_STATE_SHARED,     // current, and the machine uses this same file on another host
    DISK_STATE_DETACHED,   // its machine no longer uses the disk; perhaps the only copy
    DISK_STATE_OLD,        // a migration has copied it, and it hasn't changed since
    DISK_STATE_DIVERGED,   // a migration has copied it, and it has changed since
    DISK_STATE_INCOMPLETE, // it is still being made, so no guest has written to it
    DISK_STATE_REPLICA,    // a cluster keeps it up to date, for a failover
};
// The names by value. The list ends with NULL.
extern const char *const disk_state_names[];
// Returns the state of a file that a migration has copied, based on what has happened to the file
// since.
enum disk_state disk_rules_state_of_copy(enum disk_change change);

// With all members zero, nothing may be deleted.
struct disk_facts {
    enum disk_state state;
    bool made_by_ferry; // rather than named by a user
    bool is_needed;     // a machine, snapshot or overlay that stays needs it, or might
    bool is_requested;  // a user has asked to delete this disk, or its machine
    // The relation of this copy to a complete copy that is known to exist. DISK_UNRELATED if no
    // such copy is known.
    enum disk_relation relation;
};

// Returns why the copy must stay, as the end of a sentence, or NULL if it may be deleted.
const char *disk_rules_refuse_deletion(const struct disk_facts *facts);
// Like disk_rules_refuse_deletion(), for overwriting this copy with the other copy. That is also
// allowed for a file that a user has named.
const char *disk_rules_refuse_replacement(const struct disk_facts *facts);
