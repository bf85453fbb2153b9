// Brakes delay fences when silence is more likely a fault of the network or of the store than of
// the hosts. A fence reboots machines that could have resumed. A later fence is always safe.
//
//   BRAKE_OUTAGE    The store was down for longer than a deadline: no fence for the brake time.
//   BRAKE_MANY      More than two hosts are unresponsive together: each gets the brake time.
//   BRAKE_MAJORITY  Over half of the unfenced hosts are unresponsive: no fence while that lasts.
//                   Its end counts as the end of an outage.
//
// This code is pure. Times are the manager's CLOCK_BOOTTIME in nanoseconds.
#pragma once

#include "cluster/records/view.h"

enum { BRAKE_LEASES = 6 }; // the brake time: a minute with the default lease

struct brakes {
    unsigned leases;            // the brake time, in lease periods; 0: no brakes
    uint64_t until;             // no host is fenced before this time
    struct manager_record last; // the manager record of the last view
    // Numbers of hosts in the last view. A quiet host has been unresponsive for half a lease, an
    // overdue one for longer than a deadline.
    unsigned unfenced, quiet, overdue;
};

// Starts with a new view. `gap` is the time since the manager last saw a change of the store, or 0
// for its first view.
void brakes_begin_view(struct brakes *brakes, const struct record_view *view, uint64_t gap,
                       uint64_t now);
// Counts an unfenced host of that view, which has been unresponsive for `silence`.
void brakes_count_host(struct brakes *brakes, const struct settings_record *settings,
                       uint64_t silence);
// Ends the view, after all hosts were counted.
void brakes_end_view(struct brakes *brakes, const struct settings_record *settings, uint64_t now);
// Whether BRAKE_MANY applies to a host with this silence. The caller remembers the result until the
// host renews its lease, so that the last hosts to return get as much time as the first.
bool brakes_is_one_of_many(const struct brakes *brakes, const struct settings_record *settings,
                           uint64_t silence);
// Whether the fence of a host whose lease is over has to wait.
bool brakes_delay_fence(const struct brakes *brakes, const struct settings_record *settings,
                        uint64_t silence, bool is_one_of_many, uint64_t now);
// Writes the brakes into the manager's record, for operators and for the next manager. `delayed` is
// the number of hosts whose fence waits.
void brakes_publish(const struct brakes *brakes, unsigned delayed, uint64_t now,
                    struct manager_record *record);
