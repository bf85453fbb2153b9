#include "cluster/member/handover.h"

#include "base/log.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/membership.h"
#include "cluster/records/records.h"

// From the best to the worst.
enum outlook { OUTLOOK_WELL, OUTLOOK_DRAINED, OUTLOOK_DISK_FULL };

bool handover_disk_is_full(struct member *member, uint64_t id)
{
    return id == member->id ? member->handover.is_full : member_peer_disk_is_full(member, id);
}

static bool handover_host_is_drained(struct member *member, uint64_t id)
{
    static const char drained[] = "\"draining\":true";
    struct member_record record;
    char key[RECORD_KEY_SIZE];
    union record_value value;
    if (!member_find_record(member, id, &record))
        return false;
    const struct record_key host = record_key_of(RECORD_HOST, record.name);
    record_key_format(&host, key);
    const struct mvcc_version *stored = member_stored(member, key, strlen(key));
    // The search spares an idle leader the decoding of the host's facts.
    if (!stored || !memmem(stored->value, stored->length, drained, sizeof(drained) - 1) ||
        record_decode(RECORD_HOST, mvcc_value(stored), &value, NULL))
        return false;
    record_free(RECORD_HOST, &value);
    return value.host.draining;
}

static enum outlook handover_outlook(struct member *member, uint64_t id)
{
    if (handover_disk_is_full(member, id))
        return OUTLOOK_DISK_FULL;
    return handover_host_is_drained(member, id) ? OUTLOOK_DRAINED : OUTLOOK_WELL;
}

// Returns the revision at which the member has joined.
static uint64_t handover_joined_at(const struct member *member, uint64_t id)
{
    uint8_t key[MEMBER_KEY_SIZE];
    member_key(key, id);
    const struct mvcc_version *stored = member_stored(member, key, sizeof(key));
    return stored ? stored->create : UINT64_MAX;
}

bool handover_prefers_learner(struct member *member, uint64_t voter, uint64_t learner)
{
    const enum outlook own = handover_outlook(member, voter);
    const bool is_older = handover_joined_at(member, learner) < handover_joined_at(member, voter);
    if (own == OUTLOOK_WELL)
        return is_older && handover_outlook(member, learner) == OUTLOOK_WELL;
    return handover_outlook(member, learner) < own;
}

// Returns the voter with the best outlook if that is better than `limit`, or RAFT_NONE.
static uint64_t handover_find_leader(struct member *member, const struct raft_status *status,
                                     enum outlook limit)
{
    uint64_t best = RAFT_NONE;
    for (unsigned i = 0; i < status->configuration->count && limit != OUTLOOK_WELL; i++) {
        const struct raft_member *other = &status->configuration->members[i];
        struct raft_peer_status peer;
        // No write is accepted during a transfer, so a voter that lags would stop the store.
        if (other->id == member->id || !(other->roles & RAFT_VOTER) ||
            !member_peer_was_heard_within(member, other->id, 2 * MEMBER_TICK_DIVIDER) ||
            raft_inspect_peer(member->raft, other->id, &peer) || peer.match < status->commit)
            continue;
        const enum outlook outlook = handover_outlook(member, other->id);
        if (outlook < limit) {
            best = other->id;
            limit = outlook;
        }
    }
    return best;
}

static void handover_pass_leadership(struct member *member)
{
    enum { RETRY_SECONDS = 5 };
    struct raft_status status;
    raft_inspect(member->raft, &status);
    if (status.role != RAFT_LEADER || member->ticks < member->handover.transfer_again)
        return;
    const enum outlook own = handover_outlook(member, member->id);
    const uint64_t successor = handover_find_leader(member, &status, own);
    if (successor == RAFT_NONE || raft_transfer_leadership(member->raft, successor))
        return;
    member->handover.transfer_again = member->ticks + member_ticks_of(member, RETRY_SECONDS);
    log_info("transferring leadership to member %016lx because %s", successor,
             own == OUTLOOK_DISK_FULL ? "the disk is full" : "this host is drained");
}

void handover_tick(struct member *member)
{
    struct handover *handover = &member->handover;
    handover->is_full = wal_thread_is_full(member->wal_thread);
    if (member->options.disk_state)
        member->options.disk_state(member->options.context, handover->is_full);
    if (handover->is_full && member->ticks >= handover->report_again) {
        handover->report_again = member->ticks + member_ticks_of(member, 1);
        member_peers_send_frame(member, 0, PROTOCOL_DISK_FULL, "", 0);
    }
    handover_pass_leadership(member);
}
