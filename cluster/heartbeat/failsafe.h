// The failsafe mode: while the store doesn't answer, a host's machines continue as long as every
// host that could fence it confirms it. docs/internals/failsafe.md explains why that is safe.
//
// A confirmation counts from the moment before its question was sent. The host that answers with a
// confirmation has then promised not to fence the asking host for the length of a lease
// (manager_confirm()).
//
// This code has no clock and no I/O. The caller passes times and answers.
#pragma once

#include "cluster/heartbeat/renewal.h"
#include "cluster/records/view.h"

// A host that could fence this host.
struct failsafe_peer {
    char host[NAME_LIMIT + 1];
    uint64_t confirmed; // send time of the last question that the peer confirmed; 0: none
};

enum { STORE_ID_SIZE = UUID_TEXT_SIZE + 12 };

struct failsafe {
    bool in_etcd; // the caller sets this for failsafe_learn()
    bool on;
    // "CLUSTER/GENERATION" of the view. Hosts confirm only hosts with the same value, because a
    // cluster that was restored from a backup doesn't wait for hosts of the old cluster.
    char store[STORE_ID_SIZE];
    uint64_t incarnation; // of this host
    uint64_t seen;        // revision of the view that `peers` is from
    uint64_t members_mod; // revision of the last change of another member's status record
    struct failsafe_peer *peers;
    size_t count;
};

void failsafe_free(struct failsafe *failsafe);
// Takes the list of peers from a view. The view must be unmodified: a view to which the caller has
// applied its own changes has a later revision, but may be missing earlier changes by other hosts.
// Returns 0, or -ENOMEM, after which the mode is off until the next call.
int failsafe_learn(struct failsafe *failsafe, const struct record_view *view, const char *host,
                   uint64_t incarnation);
// Whether confirmations of these peers can extend this lease: the peer list belongs to the lease's
// incarnation, no renewal has claimed a later view, and the members haven't changed since the last
// renewal.
bool failsafe_covers(const struct failsafe *failsafe, const struct renewal *renewal);
// Returns `seen` for the next renewal: the revision of the view's last change of the members or the
// settings. The view's own revision would claim too much: etcd may lose recent revisions, and reuse
// one for the registration of a member that this host doesn't know.
uint64_t failsafe_seen(const struct failsafe *failsafe, const struct renewal *renewal);
// The first incarnation of another host that may be confirmed: it is neither over nor revoked.
uint64_t failsafe_least_incarnation(const struct host_status_record *status);
// A peer has confirmed the question that was sent after `asked_at`.
void failsafe_confirmed(struct failsafe *failsafe, const char *host, uint64_t asked_at);
// The confirmations so far no longer count.
void failsafe_forget_confirmations(struct failsafe *failsafe);
// Returns the time since which all peers have confirmed this host, or 0. That is `now` if there are
// no peers.
uint64_t failsafe_since(const struct failsafe *failsafe, uint64_t now);
