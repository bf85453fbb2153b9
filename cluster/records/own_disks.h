// Own disks: the disks of a machine in a `local` pool, which only one host reaches. Migrations copy
// them, so several hosts can have a copy. Only that of the holder counts (docs/internals/leases.md,
// "Copies of disks").
//
// This code is pure.
#pragma once

#include <jansson.h>

#include "cluster/records/view.h"

// Whether the description (JSON text, or NULL) has such disks on the host with these facts.
bool own_disks_exist(const json_t *facts, const char *description);
// Returns the name of the holder. If the record names none, it is the machine's last host.
const char *own_disks_holder(const struct owner_record *owner);
// Makes a host the holder. NULL: the machine has no such disks.
void own_disks_set_holder(struct owner_record *owner, const struct host_entry *host);
// Whether the holder was installed anew. Its pools may have been emptied then.
bool own_disks_holder_is_replaced(const struct record_view *view, const struct owner_record *owner);
// Whether this host has the only disks of the machine. The view must have the host's facts.
bool own_disks_are_on(const struct record_view *view, const struct machine_entry *entry,
                      const struct host_entry *host);
// Whether a migration may have left a copy on this host, and that can be removed now. While the
// holder is lost, such a copy stays for an operator.
bool own_disks_may_be_left_on(const struct record_view *view, const struct machine_entry *entry,
                              const char *host);
// Whether a machine without an owner waits for an offline migration: an operator has requested one,
// or has drained the holder.
bool own_disks_must_leave(const struct record_view *view, const struct machine_entry *entry);
// Whether an operator has drained the host. One that drains itself for a boot keeps the disks of
// stopped machines.
bool own_disks_are_drained(const struct host_entry *host);
// Returns the host that isn't empty because of this machine: its owner, or the one that its disks
// must leave. "" if there is none.
const char *own_disks_occupied_host(const struct record_view *view,
                                    const struct machine_entry *entry);
