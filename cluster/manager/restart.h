// After `ferry cluster stop`, the hosts come back one after the other. If the manager placed
// machines immediately, they would all start on the first host. So it waits for the other hosts,
// but only for a limited time after the first one is back.
//
// That time doesn't run while a stopped host is still on. A host that boots then was only late for
// the stop, and is about to be powered off, too.
//
// This code has no clock and no I/O.
#pragma once

#include "cluster/records/view.h"

enum { RESTART_LEASES = 6 }; // the limit

// Initialize with zeros.
struct restart {
    uint64_t began_at; // when the limited time began; 0: it hasn't
    bool waits;        // no machine may be placed yet
    bool is_overdue;   // the time is over, and the missing hosts' `stops_with_cluster` must go
};

// Updates *restart from a view. `now` is CLOCK_BOOTTIME.
void restart_observe(struct restart *restart, const struct record_view *view, uint64_t now);
// Returns the host on which the machine should start again, or NULL: its last host, if the machine
// has stopped with the cluster or with that host, and the host is back. All machines had capacity
// there. If they were placed anew, one could take the capacity that another one needs.
const char *restart_former_host(const struct record_view *view, const struct machine_entry *entry);
// Whether the host has stopped with the cluster, and hasn't come back.
bool restart_misses_host(const struct host_entry *host);
