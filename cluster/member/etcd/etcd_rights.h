// What a change in etcd allows a host to do, in case etcd loses changes
// (docs/internals/leases.md#when-etcd-loses-changes).
#pragma once

#include "base/ids.h"
#include "cluster/records/owner_claim.h"
#include "cluster/store/state/mvcc.h"
#include "cluster/store/state/store.h"

struct etcd_rights {
    bool lasts; // the host may rely on the change after a restart, so it must be saved
    // The change starts a machine or fences a host. That is unsafe after a loss: a lost change may
    // have given the machine to another host, or renewed that host's lease.
    bool takes;
    bool starts; // the change starts a machine
};

// `mvcc` has the state before the transaction.
struct etcd_rights etcd_rights_of(const struct mvcc *mvcc, const struct store_txn *txn);
// Returns how long this host must delay starts and fences after an interruption of the watch, in
// ns. Meanwhile etcd may have lost changes that only other hosts have seen. Those hosts notice the
// loss, and stop renewing their leases. So when the length of a lease has passed, no machine runs
// because of a lost change.
uint64_t etcd_rights_delay(const struct mvcc *mvcc);
// Whether no host delays the starts of this member (host_delays_starts()). That stays true until
// the member's status record changes. *checked_mod caches the revision of that record between
// calls, and is initially 0.
bool etcd_rights_member_is_known(const struct mvcc *mvcc, const char *name, uint64_t *checked_mod);

// Checks that etcd still has the owner records on which other hosts rely. Those hosts have sent
// their claims when this host confirmed them in failsafe mode.
struct etcd_claims {
    const struct mvcc *mvcc;
    bool was_alone; // no other host can have seen a lost change, so unknown claims don't matter
    // The results.
    bool is_in_doubt;          // a machine may run because of a change that the copy doesn't have
    char lost[NAME_LIMIT + 1]; // a host whose owner record etcd has certainly lost, or ""
};
// Checks one claim. The first argument is a struct etcd_claims. A claim that is older than the
// copy's history counts as true.
promise_visitor etcd_claims_take;
