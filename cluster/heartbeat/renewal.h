// The renewals of a host's lease, and the deadline for its machines that follows from them.
//
// The deadline is s + D on this host's CLOCK_BOOTTIME. D is the cluster's deadline, and s is the
// time just before the first attempt to send a renewal that was then committed. The deadline only
// grows. A renewal whose outcome is unknown doesn't change it. If a renewal is refused, this
// incarnation is over, and never gets another deadline.
//
// While the store doesn't answer, confirmations of other hosts may substitute for a renewal
// (failsafe.h).
//
// This code has no clock and no I/O. The caller passes times and outcomes.
#pragma once

#include "cluster/records/known_hosts.h"

// What renewals need of the cluster's settings.
struct lease_times {
    uint64_t settings_mod;
    uint64_t lease_ns, deadline_ns; // L and D in the documents
    uint64_t renew_ns, pace_ns, timeout_ns;
};
struct lease_times lease_times_of(const struct settings_record *settings);

struct renewal {
    char host[NAME_LIMIT + 1];
    uint64_t incarnation, status_mod;
    struct lease_times times;
    uint64_t deadline; // absolute; 0: none yet
    uint64_t began;    // start time (s above) of the current attempt
    uint64_t renewed;  // start time of the last committed attempt
    uint64_t count;
    uint64_t record_mod;  // revision of the last renewal; 0: its outcome isn't known
    uint64_t renewed_mod; // revision of the last renewal that is known to be committed
    uint64_t start;       // see struct registration
    // The highest renewal_record.seen that this host has sent, also from earlier processes.
    uint64_t seen;
    bool is_confirmed; // the deadline is from the confirmations of other hosts
    bool over;
    // The caller sets these for the next renewal_record.
    bool unattended, stalled, disk_full;
    char unreached[NAME_LIMIT + 1];
    uint64_t promised_at; // when a heartbeat of this host may last have confirmed another host
};

struct registration;
// Starts with the incarnation in `status`, the host's status record.
void renewal_init(struct renewal *renewal, struct registration *registration,
                  const struct host_status_record *status, const struct settings_record *settings);
// Passes the result of a registration to a heartbeat. If the heartbeat already has this lease, it
// carries on. Otherwise this returns true, and the caller must drop the outcome of any attempt in
// flight.
bool renewal_take_grant(struct renewal *renewal, const struct renewal *grant);
// Adopts the lease times if they are newer. No attempt may be in flight.
void renewal_take_times(struct renewal *renewal, const struct lease_times *times);
// Fills in the transaction to send. Before the call, read `now` first and then the timestamps for
// the renewal_record. `seen` is from failsafe_seen().
void renewal_attempt(struct renewal *renewal, uint64_t now, uint64_t time_ms, uint64_t common_ms,
                     uint64_t seen, struct change *change);
// Whether a renewal was refused only because one of this host's earlier attempts, whose outcome was
// unknown, was committed late. The records are from after the refusal, which then counts as
// CHANGE_UNKNOWN.
bool renewal_was_overtaken(const struct renewal *renewal, const struct host_status_record *status,
                           const struct renewal_record *last);
// `revision` is the commit revision, if the renewal was committed.
void renewal_outcome(struct renewal *renewal, enum change_outcome outcome, uint64_t revision);

// Returns when to renew next, after an attempt that began at `began`. That is after `renew_ns`, or
// up to a tenth of it earlier, so that the time of day is a multiple of that tenth. Then the
// renewals of many hosts reach the leader together, and it wakes less often. `time_of_day_ns` is
// CLOCK_REALTIME at `began`.
uint64_t renewal_next_at(uint64_t began, uint64_t time_of_day_ns, uint64_t renew_ns);

// After this time without another renewal, renewals count as failing.
uint64_t renewal_overdue_at(const struct renewal *renewal, uint64_t renew_ns);
// Whether to ask the other hosts: renewals fail, and the deadline hasn't passed. A passed deadline
// is final until the next renewal, because another host may have sent a fence by now. Further
// questions would also delay that fence.
bool renewal_needs_confirmation(const struct renewal *renewal, uint64_t now, uint64_t renew_ns);
// All hosts that could fence this host have confirmed it since `since`. Returns true if the
// deadline was extended.
bool renewal_confirmed(struct renewal *renewal, uint64_t since, uint64_t now);

// What a host knows when it registers. The caller sets the first fields, and keeps the struct for
// as long as its process runs.
struct registration {
    const char *host, *identity, *boot_id;
    char lock_id[HOST_LOCK_ID_SIZE]; // see struct host_status_record
    bool client_host;
    // Numbers of this host's last starts, from its disk (cluster/records/host_copy.h).
    const uint64_t *starts;
    unsigned start_count;
    uint64_t start;    // this process's start number, once assigned
    bool start_is_old; // the disk was full, so an earlier process used the same `start`
    uint64_t sent;     // number of renewals that this process has sent
    // No other computer can reach the store, so no copy could renew this host's lease.
    bool alone;
    bool is_stalled; // the agent is stuck, so the host doesn't come back from a revocation or fence
    // With renewal_needs_peers(): the records of the hosts that have a manager, and the time before
    // their renewals were read. NULL: the records aren't known yet.
    const struct record_view *peers;
    uint64_t peers_read_at;
    // State that renewal_register() keeps between calls.
    uint64_t incarnation; // this process's last incarnation; 0: none
    uint64_t renewal_mod; // revision of the host's last renewal
    uint64_t renewed_at;  // when that renewal was first seen
    uint64_t began_at;    // when the wait for the last incarnation's lease began
    uint64_t read_at;     // when the records were last read
    unsigned late_renewals;
    uint64_t peers_mod;     // revision of the newest renewal of any peer
    uint64_t survivors_mod; // the same, among peers that haven't rebooted
    bool most_have_booted;  // at the last read, most members had rebooted
    uint64_t booted_ns; // for how long most_have_booted has held, with `survivors_mod` unchanged
    uint64_t lease_end_mod; // `peers_mod` when the last incarnation's lease had expired; 0: not yet
};

// Whether the host has booted, and its last incarnation could still run on confirmations.
bool renewal_needs_peers(const struct registration *registration,
                         const struct host_status_record *status, const struct renewal_record *last,
                         const struct settings_record *settings);

// While a member waits with renewal_needs_peers(), it announces its boot to the others. `self` has
// its records. Returns true if *change should be committed, which borrows the strings of `self`.
bool renewal_announce_boot(const struct host_entry *self, struct change *change);

// Decides how this host registers. `last` is the host's last renewal, and `now` is read after it.
// Returns 1 if *change must be committed first: at the first registration, after a boot, a fence or
// a revocation. Returns 0 if `status` is still valid. Errors:
//   -EEXIST    The name belongs to another host, which isn't fenced. The name is free once that
//              host is fenced.
//   -EAGAIN    After a boot, the lease of the last incarnation isn't over yet. The disk may be a
//              copy, and the other computer may still run. So only a fence, or the time of a lease
//              without a renewal or a confirmation, is a proof that the incarnation is over.
//              A copy of the data directory in the same boot waits in the same way.
//   -ENOTUNIQ  Another computer runs, or has run, with the data of this host.
int renewal_register(struct registration *registration, const struct host_status_record *status,
                     const struct renewal_record *last, const struct settings_record *settings,
                     uint64_t now, struct change *change, struct error *err);
