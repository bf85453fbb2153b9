// What the records prove about the members that a host asks for confirmations in failsafe mode, and
// so which members may fence that host (docs/internals/failsafe.md). This code is pure.
#pragma once

#include "cluster/records/view.h"

// Whether the failsafe mode is on, or the host with this last renewal may not know that the mode is
// off.
bool renewal_relies_on_failsafe(const struct renewal_record *last,
                                const struct settings_record *settings);
// Whether the renewal names no revision of the settings. Its host has no heartbeat, and reports
// neither confirmations nor boots. The record of a host that is powered off can be that old.
bool renewal_is_of_old_version(const struct renewal_record *last);
// Whether the host has registered in this boot, and with this very data directory.
bool host_status_is_local(const struct host_status_record *status, const char *boot_id,
                          const char *lock_id);
// The revision since which the host has been registered without a fence, also in earlier boots.
uint64_t host_status_unfenced_since(const struct host_status_record *status);

// Whether `peer` is another unfenced member whose confirmations `host` needs in failsafe mode.
// `host` may still be asking an earlier incarnation of `peer`, which can run on another computer if
// the disk was copied.
bool host_knows_member(const struct host_entry *host, const struct host_entry *peer);
// Like host_knows_member(), but `host` is known to ask the current incarnation of `peer`.
bool host_knows_incarnation(const struct host_entry *host, const struct host_entry *peer);

// The value of `booted_after` with which the host announces a boot.
uint64_t host_last_sign_of_life(const struct host_entry *host);
// Whether the host has announced a boot, and waits to register.
bool host_is_booting(const struct host_entry *host);
// Whether `peer` has registered after a boot, and later than the last renewal of `host`.
bool host_has_missed_boot(const struct host_entry *host, const struct host_entry *peer);

// Whether `by` may fence `host` if `host` is unresponsive. With the failsafe mode, `host` must know
// `by`, or most members must have booted since its last renewal. The change must compare the
// settings, the renewal and both status records of the view. `by` may be NULL: a host that isn't
// registered.
bool record_view_may_fence(const struct record_view *view, const struct host_entry *by,
                           const struct host_entry *host);

// With etcd: whether `host` suspends failsafe mode for the whole cluster, because it is a fenced
// member. No host asks it for confirmations, but etcd may lose the fence, and then the member could
// start the other hosts' machines.
bool host_suspends_failsafe(const struct host_entry *host);
// With etcd: whether `member` must not start machines yet, because `host` may not know it. `host`
// could then run on confirmations without asking `member`, with machines whose starts etcd has
// lost.
bool host_delays_starts(const struct host_entry *host, const struct host_entry *member,
                        const struct settings_record *settings);
