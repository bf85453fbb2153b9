// Own disks: a machine's local files and its pinned writable ones (whereabouts.h). Migrations copy
// local disks, so several hosts can have a copy, but only the holder's copy is current
// (docs/internals/inventory.md, "Copies of disks").
//
// This code is pure.
#pragma once

#include "cluster/records/view.h"
#include "host/disks/disk_evidence.h"

// Makes a host the holder. NULL: the machine has no such disks.
void own_disks_set_holder(struct owner_record *owner, const struct host_entry *host);
// Whether the holder was reinstalled. Its pools may have been emptied then.
bool own_disks_holder_is_replaced(const struct record_view *view, const struct owner_record *owner);
// Whether a migration may have left a copy on this host, which can be removed now. While the holder
// is lost, such a copy stays for an operator.
bool own_disks_may_be_left_on(const struct record_view *view, const struct machine_entry *entry,
                              const char *host);
// Whether a machine without an owner waits for an offline migration: an operator has requested one,
// or has drained the holder.
bool own_disks_must_leave(const struct record_view *view, const struct machine_entry *entry);
// Whether an operator has drained the host. A host that drains itself for a reboot keeps the disks
// of stopped machines.
bool own_disks_are_drained(const struct host_entry *host);
// Returns the host that this machine keeps from being empty: its owner, or the host that its disks
// must leave. "" if there is none.
const char *own_disks_occupied_host(const struct record_view *view,
                                    const struct machine_entry *entry);

// Returns what the records say about the machine's disks, for this host.
struct disk_expectation own_disks_expect(const struct record_view *view,
                                         const struct machine_entry *entry, const char *host);
// Whether a start may create the disks that the record lists as never used. Not if the record is
// from a backup, unless the start is forced: the disks may have been created and filled since, on
// any host.
bool own_disks_may_be_created(const struct owner_record *owner);
// Returns what a cluster that is restored from a backup keeps of this record.
struct disk_record own_disks_restore_record(const struct disk_record *saved);
// Whether the machine has run, or has an imported disk: a writable one that ferry didn't name.
bool own_disks_may_have_data(const struct machine_entry *entry);
