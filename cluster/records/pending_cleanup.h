// Pending cleanup: hosts that may still have a process or memory of a machine. Such a host was lost
// while it ran the machine, or took part in a migration, and its agent hasn't confirmed since that
// nothing is left. A host is also listed if it was assigned a machine that never ran, because it
// may have created the machine's disks.
//
// The owner record lists a host from the moment when the record no longer names that host as owner,
// source or target. When the machine is deleted, its tombstone takes over the list. The tombstone
// is removed when each host has confirmed the cleanup, was declared dead, or was removed from the
// cluster.
#pragma once

#include "cluster/records/view.h"

// Adds a host. If it is listed already, the later incarnation counts. A full list first drops a
// host that is alive, because its agent checks its machines all the time anyway, or else the oldest
// entry.
void cleanup_hosts_add(const struct record_view *view, struct cleanup_hosts *hosts,
                       const char *host, uint64_t incarnation);
// Adds the other side of a migration that the owner record is about to forget.
void cleanup_hosts_add_migration(const struct record_view *view, struct cleanup_hosts *hosts,
                                 const struct migration_record *migration);
// Adds all hosts of an owner record that is about to be replaced: those that it lists, its host if
// the machine was started there or may have got its first disks there, and the other side of a
// migration.
void cleanup_hosts_add_owner(const struct record_view *view, struct cleanup_hosts *hosts,
                             const struct owner_record *owner);
// Whether the host is listed with this incarnation or an earlier one.
bool cleanup_hosts_has(const struct cleanup_hosts *hosts, const char *host, uint64_t incarnation);
// Removes the host if it is listed with this incarnation or an earlier one.
void cleanup_hosts_remove(struct cleanup_hosts *hosts, const char *host, uint64_t incarnation);

// Returns why a host no longer needs to confirm its cleanup, such as "was declared dead", or NULL
// if it still must.
const char *cleanup_host_excuse(const struct record_view *view, const struct cleanup_host *host);
// Removes the hosts that no longer need to confirm.
void cleanup_hosts_remove_excused(const struct record_view *view, struct cleanup_hosts *hosts);

// Deletes a machine's records as part of a change. If `hosts` isn't empty, the tombstone stays and
// waits for them. The change compares the owner record and the tombstone.
void change_delete_machine(struct change *change, const struct machine_entry *entry,
                           const struct cleanup_hosts *hosts);
