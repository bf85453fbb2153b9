// The records of a cluster that was restored from a backup. They are old, so they prove nothing
// about what runs where. The cluster is held, and starts nothing, until:
//
//   - each host that the backup names, or that a reporting host names, has reported that its old
//     processes have exited, or was declared dead. A host is known by its identity, not its name;
//   - each other cluster that the restored cluster knows has listed its machines.
//
// This code is pure. cluster/agent/restore_report.h makes the reports.
#pragma once

#include "cluster/records/view.h"

// ---- the restore ----

// Changes an owner record of a backup. `host` is the status of its host in the backup, or all zero.
// `time_ms` is CLOCK_REALTIME.
void restored_edit_owner(struct owner_record *owner, const struct host_status_record *host,
                         uint32_t generation, uint64_t time_ms);
// Changes a host's status record of a backup. `was_held`: the backup is of a held cluster.
void restored_edit_host(struct host_status_record *status, bool was_held);

// ---- hosts ----

// Whether the cluster has neither a report of this host nor a declaration that it is dead.
bool restored_host_is_missing(const struct record_view *view, const struct host_entry *host);
// Whether no host and no other cluster is missing.
bool restored_is_complete(const struct record_view *view);
// Whether a process with this epoch must exit before its host reports. `entry` may be NULL: the
// cluster can't start a second copy of a machine that it doesn't know.
bool restored_process_must_end(const struct record_view *view, const struct machine_entry *entry,
                               uint64_t epoch);
// Fills in the change after which the cluster no longer waits for the host that had this name.
void restored_report(const struct host_entry *host, struct change *change);
// The host `by` is about to report, and remembers that the old cluster had a host with this name
// and identity. Returns false if the restored cluster already knows that host. Otherwise returns
// true, and *change makes the cluster wait for that host, too.
bool restored_name_host(const struct record_view *view, const struct host_entry *by,
                        const char *name, const char *identity, struct change *change);

// ---- other clusters ----

// Adds a cluster to those that have to be asked, or takes it out.
void restored_set_unasked(struct settings_record *settings, const char *cluster, bool unasked);
// Fills in the change that transfers ownership to the cluster `to`, such as "paris:", which has
// reported that it has the machine. The machine isn't deleted here: an operator decides that, as
// after a transfer that got no decision (cross_cluster.h). `host` is the host that asked `to`.
void restored_leave_machine(const struct machine_entry *entry, const char *to, const char *host,
                            struct change *change);
