// Migrations between clusters: the changes of both stores, without I/O. The safety argument is in
// docs/internals/between-clusters.md.
//
// In an owner record, the other cluster is a host whose name ends with a colon. Such a host is
// never fenced. So no agent and no manager starts a machine that it owns.
//
//   source's store                           target's store
//   host h1, reserved           -- offer ->  host "berlin:", reserved for h7
//   host h1, incoming           <- address   host "berlin:", incoming
//   host h1, switching: the machine is copied, and is paused at the end
//   host "paris:" (transferred) -- commit -> host h7, done; or aborted
//   deleted; or h1, aborted     <- answer
//
// These rules always hold:
//   - The source's cluster asks for the decision only after it has committed the transfer of
//     ownership.
//   - The target's store decides, once. The target's cluster reports a decision only after
//     committing it.
//   - After the transfer, only that decision or an operator gives the machine back. A record in the
//     target's store that is missing, belongs to another offer, or comes from a backup doesn't
//     count as a decision.
#pragma once

#include "cluster/records/view.h"

enum cross_cluster_decision {
    DECISION_UNKNOWN,
    DECISION_TO_SOURCE,
    DECISION_TO_TARGET,
};

const char *cross_cluster_decision_name(enum cross_cluster_decision decision);
// Extracts the cluster's name from a host name such as "paris:". Returns false if the name is
// invalid.
bool cross_cluster_name(const char *host, char name[NAME_LIMIT + 1]);

// ---- the source's cluster ----

enum outbound_action {
    OUTBOUND_WAIT,     // the agent or the machine has the next step
    OUTBOUND_OFFER,    // offer the machine, and wait until the target listens
    OUTBOUND_ASK,      // ask for the decision, and call outbound_settle()
    OUTBOUND_WITHDRAW, // the machine stays here, so the target may remove its copy
    OUTBOUND_OVER,
};

// Returns the next action for the migration `id`. `entry` may be NULL.
enum outbound_action outbound_step(const struct machine_entry *entry, const char *id);

// Starts a migration to the cluster `to`. This function and the following ones add to *change.
void outbound_begin(const struct record_view *view, const struct machine_entry *entry,
                    const char *to, const char *id, struct change *change);
// After OUTBOUND_OFFER: the target has given a ticket, and its host at `address` listens.
void outbound_accept(const struct machine_entry *entry, const char *ticket, const char *address,
                     const char *token, struct change *change);
// After OUTBOUND_OFFER: the target won't receive the machine.
void outbound_abort(const struct machine_entry *entry, const char *reason, struct change *change);
// Transfers ownership to the other cluster, when the paused machine asks whether the target may
// take over. Returns false if the owner record isn't at that stage of such a migration. Then
// arbiter_step() answers the machine.
bool outbound_transfer(const struct record_view *view, const struct machine_entry *entry,
                       uint64_t epoch, const char *id, struct change *change);
// After OUTBOUND_ASK: deletes the machine here, or gives it back to its host. Returns false if
// nothing is decided.
bool outbound_settle(const struct machine_entry *entry, enum cross_cluster_decision decision,
                     const char *reason, struct change *change);

// ---- the target's cluster ----

// Quotas don't count read-only disks. So a machine may bring only one small read-only disk, such as
// its seed.
enum { INBOUND_READ_ONLY_LIMIT = 16 << 20 };

struct inbound_offer {
    const char *from;   // the source cluster, such as "berlin:"
    const char *id;     // of the migration
    uint64_t epoch;     // at the source
    const char *target; // a host that is alive
};

// Adds the owner record of a machine that is offered. The caller adds its other records, with a new
// ticket, and with the revision of the source's owner record as `migrate_revision`.
void inbound_begin(const struct record_view *view, const char *uuid,
                   const struct inbound_offer *offer, struct change *change);
// Whether a new offer replaces the same cluster's offer in these records. A cluster makes a new
// offer only after abandoning its previous offer. `revision` is as in
// machine_record.migrate_revision.
bool inbound_is_replaced(const struct machine_entry *entry, uint64_t revision);
// Whether these are the records of the offer that got this ticket. `entry` may be NULL.
bool inbound_has_ticket(const struct machine_entry *entry, const char *ticket);
// Decides which cluster owns the machine. If *change isn't empty afterwards, the result counts only
// when the change is committed. `agreed`: the administrator still accepts machines from the source
// cluster.
enum cross_cluster_decision inbound_decide(const struct record_view *view,
                                           const struct machine_entry *entry, const char *ticket,
                                           bool agreed, struct change *change);
