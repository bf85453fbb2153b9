// Which members a host asks for confirmations in the failsafe mode, as far as its records prove
// that, and what others may conclude (docs/internals/failsafe.md). This code is pure.
#pragma once

#include "cluster/records/view.h"

// Whether the failsafe mode is on, or the host with this last renewal may not know that the mode is
// off.
bool renewal_relies_on_failsafe(const struct renewal_record *last,
                                const struct settings_record *settings);
// Whether a host of version 0.2.0 has sent the renewal. Such hosts report neither confirmations nor
// boots.
bool renewal_is_of_old_version(const struct renewal_record *last);
// Whether the host has registered in this boot, and with this very data directory.
bool host_status_is_local(const struct host_status_record *status, const char *boot_id,
                          const char *lock_id);
// The revision since which the host has been registered without a fence, also in earlier boots.
uint64_t host_status_unfenced_since(const struct host_status_record *status);

// Whether `peer` is another member, isn't fenced, and `host` can't run on confirmations without
// asking it. `host` may ask an earlier boot of it, which can be on another computer.
bool host_knows_member(const struct host_entry *host, const struct host_entry *peer);
// The same, but `host` asks the present incarnation of `peer`.
bool host_knows_incarnation(const struct host_entry *host, const struct host_entry *peer);

// The value of `booted_after` with which the host announces a boot.
uint64_t host_last_sign_of_life(const struct host_entry *host);
// Whether the host has announced a boot, and waits to register.
bool host_is_booting(const struct host_entry *host);
// Whether `peer` has registered after a boot, and later than the last renewal of `host`.
bool host_has_missed_boot(const struct host_entry *host, const struct host_entry *peer);

// Whether `by` may fence `host` if `host` is silent. With the failsafe mode, `host` must know `by`,
// or most members must have booted since its last renewal. The change must compare the settings,
// the renewal and both status records of the view. `by` may be NULL: a host that isn't registered.
bool record_view_may_fence(const struct record_view *view, const struct host_entry *by,
                           const struct host_entry *host);

// With etcd: whether this host keeps all others from running on confirmations. etcd may lose the
// fence of a member, which could then start their machines.
bool host_suspends_failsafe(const struct host_entry *host);
// With etcd: whether `member` must start no machine, because `host` may run machines whose starts
// etcd has lost, without asking `member`.
bool host_delays_starts(const struct host_entry *host, const struct host_entry *member,
                        const struct settings_record *settings);
