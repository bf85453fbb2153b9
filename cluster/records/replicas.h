// What the records say about a machine's replica (docs/internals/replication.md): where it should
// be, and whether the machine may start from it.
//
// One rule always holds: while the owner record says REPLICA_CURRENT, the machine's deadline is at
// most `max_loss_ns` after the last state that the replica confirmed. So every change that starts a
// process, moves the disks or lifts the deadline calls replica_lapse().
//
// This code is pure.
#pragma once

#include "base/clock.h"
#include "cluster/records/verdict.h"
#include "cluster/records/whereabouts.h"
#include "host/disks/disk_evidence.h"

#define REPLICA_AUTO            "auto" // in struct machine_record: the manager chooses the host
#define REPLICA_DEFAULT_LOSS_NS (30 * NSEC_PER_SEC)

// Stops relying on the replica until it's known to be up to date again.
void replica_lapse(struct replica_record *replica);
// Records that the disks now belong to `holder`. If that host had the replica, the two swap roles.
void replica_follow_holder(struct owner_record *owner, const char *holder);

// Whether the replica has all of the machine's writes.
bool replica_is_exact(const struct replica_record *replica);
// Returns the lowest epoch of a replica's state that a failover may use. This is 0 only if a user
// has accepted an unknown loss.
uint64_t replica_least_epoch(const struct owner_record *owner);
// Whether the host that holds the machine's disks is fenced, or was removed or reinstalled.
bool replica_holder_is_lost(const struct record_view *view, const struct owner_record *owner);
// Whether the machine's next start uses its replica. This doesn't prove that the old process has
// stopped, which the manager checks as for any other takeover.
bool replica_takes_over(const struct record_view *view, const struct machine_entry *entry);
// Whether the machine was started from its replica, and hasn't yet been seen running.
bool replica_is_starting(const struct owner_record *owner);
// Returns 0, or -EBUSY with a message if the machine has no replica on a host that is up.
int replica_check_reachable(const struct record_view *view, const struct machine_entry *entry,
                            struct error *err);
// Returns 0, or -EBUSY with a message if the machine's process may still be running.
int replica_check_stopped(const struct record_view *view, const struct machine_entry *entry,
                          struct error *err);
// Accepts the replica for a start that a user requested, whose desired state is in `machine`. Fails
// if either check above fails.
int replica_choose(const struct record_view *view, const struct machine_entry *entry,
                   const struct machine_record *machine, struct change *change, struct error *err);

// Whether the manager may have to assign, move or drop the replica.
bool replica_is_unsettled(const struct record_view *view, const struct machine_entry *entry);
// Returns the host that a user named for the replica, or NULL if the manager chooses. After a
// migration or failover, the named host has the disks themselves, so it doesn't count.
const char *replica_named_host(const struct machine_entry *entry);

// Checks that a machine with the configuration `text` can be replicated as its record asks. The
// view needs all hosts. With `needs_host`, a second host must be able to keep the replica. Returns
// 0, or -EINVAL with the reason.
int replica_check(const struct record_view *view, const struct machine_entry *entry,
                  const char *text, bool needs_host, struct error *err);
// Returns what prevents a failover regardless of the replica's state, or NULL.
const char *replica_find_obstacle(const struct record_view *view, const struct owner_record *owner);
// Judges the protection of a machine that is otherwise fine.
struct verdict replica_verdict(const struct record_view *view, const struct machine_entry *entry);

// Returns a new object with the members of the machine's last failover, or NULL if it had none.
json_t *replica_describe_failover(const struct replica_failover *failover);
// Returns a new job for replica_job.h with the members that describe the disks of the
// configuration `text`, and the files that a failover needs, on the host with these facts.
// `new_disks` has a bit for each disk that doesn't exist yet, and `expected` is from
// own_disks_expect(). Returns NULL with a message.
json_t *replica_describe_job(const struct machine_entry *entry, const char *text,
                             uint32_t new_disks, const json_t *facts,
                             const struct disk_expectation *expected, struct error *err);
// Whether the machine has a replica on a host that is up or may still return.
bool replica_may_exist(const struct record_view *view, const struct machine_entry *entry);
// A restored cluster doesn't know whether the two hosts swapped roles after its backup. If only the
// recorded holder is left, any replica must be there, so this swaps them in `owner` and returns
// true.
bool replica_assume_swap(const struct record_view *view, struct owner_record *owner);
// Whether `host` has the exact replica of a stopped machine, which receives no further updates.
bool replica_is_exact_on(const struct owner_record *owner, const char *host);
