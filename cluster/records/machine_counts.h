// How many machines of a view are in which state. The shared view adjusts the numbers with each
// change of a machine, so that `cluster status` needn't visit all of them.
#pragma once

#include "cluster/records/view.h"

struct machine_counts {
    long machines, running, pending, deleted;
    long migrating, waiting; // as in struct migration_queue
    json_t *doubtful;        // the set of UUIDs of machines whose verdict may not be fine
};

// Returns the state of a machine, as docs/reference/cluster.md lists them: "running", "pending",
// ...
const char *machine_state_of(const struct record_view *view, const struct machine_entry *entry);
// Whether the machine runs and should, on a host of this cluster, and isn't migrating.
bool machine_may_migrate_live(const struct record_view *view, const struct machine_entry *entry);
// Whether an operator has requested a migration of this machine that can still start. It starts
// when both hosts have a free migration slot, so a later request between other hosts may come
// first.
bool migration_is_waiting(const struct record_view *view, const struct machine_entry *entry);
// Whether the machine's migration is under way, and counts for the limits.
bool migration_takes_a_slot(const struct machine_entry *entry);
// Returns the host from which the machine would migrate. Without an owner, that is where its own
// disks are.
const char *migration_source_of(const struct owner_record *owner);
// Returns how many migrations of the machine have failed since its host's drain was last requested.
uint32_t migration_failed_tries(const struct record_view *view, const struct owner_record *owner);
// Whether the host has or may get a process of the machine: as its owner, as the target of a
// migration, or as a source whose memory is still needed.
bool machine_involves_host(const struct record_view *view, const struct machine_entry *entry,
                           const char *host);
// Whether this machine keeps the host from being empty. On a drained host, migrations to the host
// and the only disks of stopped machines count, too.
bool machine_occupies_host(const struct record_view *view, const struct machine_entry *entry,
                           const char *host);
// Whether the manager may have something to do for the machine, or has to count it for the queue of
// migrations. Beside the machine's records, this depends on those of its owner and of the holder of
// its disks. Most machines are settled, and steps of the manager don't visit them.
bool machine_is_unsettled(const struct record_view *view, const struct machine_entry *entry);
// Visits all machines, and returns the unsettled ones, as record_view_select() does.
const struct machine_entry **machines_unsettled(const struct record_view *view);

// Adds a machine to the counts, or takes it out if `sign` is -1. `entry` may be NULL. The counts
// also depend on the records of hosts.
void machine_counts_add(struct machine_counts *counts, const struct record_view *view,
                        const struct machine_entry *entry, int sign);
// The caller releases `doubtful`.
struct machine_counts machine_counts_of(const struct record_view *view);
