// Elections: timeouts, pre-votes, votes, and the changes of role that follow.
#include <errno.h>
#include <string.h>

#include "cluster/store/raft/raft_internal.h"

// CAND4. A new random timeout each time resolves split votes (section 5.2).
void raft_election_timer_restart(struct raft *raft)
{
    const struct raft_options *o = &raft->options;
    uint32_t spread = o->election_ticks_max - o->election_ticks_min + 1;

    raft->election_elapsed = 0;
    raft->election_timeout =
        o->election_ticks_min + (uint32_t)(o->random(o->random_context) % spread);
}

// LEASE1. A leader counts as its own current leader. If its followers no longer hear it,
// check-quorum (QUORUM1) makes it step down.
bool raft_election_lease_holds(const struct raft *raft)
{
    if (raft->role == RAFT_LEADER)
        return true;
    return raft->leader != RAFT_NONE && raft->election_elapsed < raft->options.election_ticks_min;
}

// CONF7. This server may be outside the latest configuration of its log. Until that entry is
// committed, it may be the only server that has both the entry and an up-to-date log, so the others
// may need it as leader (dissertation 4.2.2). It counts the votes of that configuration, and
// therefore never its own.
static bool votes_somewhere(const struct raft *raft)
{
    const struct raft_log *log = &raft->log;
    uint8_t roles = raft_configuration_roles(&raft->configuration, raft->options.id);

    if (raft->configuration_index > log->commit && log->configuration_count > 1)
        roles |= raft_configuration_roles(
            &log->configurations[log->configuration_count - 2].configuration, raft->options.id);
    return (roles & (RAFT_VOTER | RAFT_VOTER_OLD)) != 0;
}

// CONF7 and LEAD7. It also cannot campaign while a snapshot replaces its log.
bool raft_election_may_campaign(const struct raft *raft)
{
    if (raft_disk_hangs(raft))
        return false;
    if (raft->install_number != 0 || raft->hard_state.term >= RAFT_NUMBER_MAX)
        return false;
    return votes_somewhere(raft) || raft->vote_missed;
}

void raft_become_follower(struct raft *raft, uint64_t term, uint64_t leader)
{
    if (raft->role == RAFT_LEADER) {
        raft_read_fail_all(raft);
        raft->transfer_target = RAFT_NONE;
        // A leader uses this timer for QUORUM1, so its value does not count for an election.
        raft_election_timer_restart(raft);
    }
    if (term > raft->hard_state.term)
        raft->hard_state = (struct raft_hard_state){.term = term, .voted_for = RAFT_NONE};
    raft->role = RAFT_FOLLOWER;
    raft->leader = leader;
    raft->own_vote_number = 0;
}

static void become_leader(struct raft *raft)
{
    raft->role = RAFT_LEADER;
    raft->leader = raft->options.id;
    raft->vote_missed = false;
    raft->own_vote_number = 0;
    raft->election_elapsed = 0;
    raft->heartbeat_elapsed = 0;
    raft->unapplied_bytes = 0;
    raft->transfer_target = RAFT_NONE;
    raft->round = 0;
    raft->counters.elections_won++;
    for (uint32_t i = 0; i < raft->peer_count; i++)
        raft_peer_reset(raft, &raft->peers[i]);
    // LEAD1. The campaign has already reserved memory for this entry. Until it is committed, no
    // entry of an earlier term can be committed (LEAD5) and no read can be answered (READ2).
    raft->term_start = raft->log.last + 1;
    raft_leader_append(raft, RAFT_ENTRY_NOOP, NULL, 0);
    raft_heartbeat_all(raft);
}

static void votes_clear(struct raft *raft)
{
    for (uint32_t i = 0; i < raft->peer_count; i++)
        raft->peers[i].voted = raft->peers[i].vote_granted = false;
}

static void vote_note(struct raft *raft, uint64_t voter, bool granted)
{
    struct raft_peer *peer = raft_peer_find(raft, voter);

    if (!peer || peer->voted)
        return;
    peer->voted = true;
    peer->vote_granted = granted;
}

static void ask_for_votes(struct raft *raft, enum raft_message_type type, uint64_t number,
                          bool transfer)
{
    for (uint32_t i = 0; i < raft->peer_count; i++) {
        const struct raft_peer *peer = &raft->peers[i];

        if (peer->id == raft->options.id || !(peer->roles & (RAFT_VOTER | RAFT_VOTER_OLD)))
            continue;
        struct raft_message request = raft_message_new(raft, type, peer->id);
        if (type == RAFT_MESSAGE_PRE_VOTE_REQUEST)
            request.term++;
        request.vote_request.last = raft_log_last(&raft->log);
        request.vote_request.transfer = transfer;
        raft_send_after(raft, number, &request);
    }
}

// CAND1. The requests wait until this server's own vote is durable. If it lost that vote in a
// crash, it could campaign again in the same term with a shorter log, and count the votes that it
// got for the longer one.
static void campaign(struct raft *raft, bool transfer)
{
    raft->role = RAFT_CANDIDATE;
    raft->leader = RAFT_NONE;
    raft->hard_state =
        (struct raft_hard_state){.term = raft->hard_state.term + 1, .voted_for = raft->options.id};
    raft->counters.elections++;
    votes_clear(raft);
    raft_election_timer_restart(raft);
    raft->own_vote_number = raft_number_of_hard_state(raft);
    ask_for_votes(raft, RAFT_MESSAGE_VOTE_REQUEST, raft->own_vote_number, transfer);
}

static void election_decide(struct raft *raft)
{
    switch (raft_quorum_votes(raft)) {
    case RAFT_VOTE_PENDING:
        return;
    case RAFT_VOTE_LOST:
        // The timer is not restarted: a lost election must not change the time until the next one.
        raft_become_follower(raft, raft->hard_state.term, RAFT_NONE);
        return;
    case RAFT_VOTE_WON:
        if (raft->role == RAFT_PRE_CANDIDATE)
            campaign(raft, false);
        else
            become_leader(raft);
        return;
    }
}

void raft_election_own_vote(struct raft *raft)
{
    raft->own_vote_number = 0;
    vote_note(raft, raft->options.id, true);
    election_decide(raft);
}

// PRE1.
int raft_election_start(struct raft *raft)
{
    // Reserves memory for the no-op that this server appends if it wins.
    int r = raft_log_reserve(&raft->log, 1, 0);

    if (r)
        return r;
    raft->own_vote_number = 0;
    raft->role = RAFT_PRE_CANDIDATE;
    raft->leader = RAFT_NONE;
    raft->counters.pre_elections++;
    votes_clear(raft);
    raft_election_timer_restart(raft);
    vote_note(raft, raft->options.id, true);
    ask_for_votes(raft, RAFT_MESSAGE_PRE_VOTE_REQUEST, 0, false);
    election_decide(raft);
    return 0;
}

int raft_campaign(struct raft *raft)
{
    int r = raft_check_usable(raft);

    if (r)
        return r;
    if (raft->role == RAFT_LEADER)
        return 0;
    if (!raft_election_may_campaign(raft))
        return RAFT_ERROR_NOT_VOTER;
    return raft_election_start(raft);
}

// TRANS1: the current leader asked for this election, so no pre-vote is needed.
int raft_step_timeout_now(struct raft *raft)
{
    if (raft->role == RAFT_LEADER || !raft_election_may_campaign(raft))
        return 0;
    int r = raft_log_reserve(&raft->log, 1, 0);
    if (r)
        return r;
    campaign(raft, true);
    return 0;
}

// VOTE3 (section 5.4.1).
static bool is_up_to_date(const struct raft *raft, struct raft_position theirs)
{
    struct raft_position ours = raft_log_last(&raft->log);

    if (theirs.term != ours.term)
        return theirs.term > ours.term;
    return theirs.index >= ours.index;
}

// CONF7. A candidate may ask a server that is not a voter in its own configuration: an uncommitted
// entry in the candidate's log can make it one. This server cannot vote for a log that is behind
// its own. If the candidate needs this vote and no other up-to-date log exists, the cluster has no
// leader until this server campaigns. That is safe, because it counts the votes of its own
// configuration.
static bool note_candidate(struct raft *raft, struct raft_position theirs)
{
    bool up_to_date = is_up_to_date(raft, theirs);

    raft->vote_missed |= !up_to_date && !raft_election_lease_holds(raft);
    return up_to_date;
}

static int step_pre_vote_request(struct raft *raft, const struct raft_message *message)
{
    struct raft_message reply = raft_message_new(raft, RAFT_MESSAGE_PRE_VOTE_REPLY, message->from);
    bool up_to_date = note_candidate(raft, message->vote_request.last);

    // PRE2. A candidate cannot win a term that is not higher: this server may have given its vote
    // in that term already.
    reply.vote_reply.granted = message->term > raft->hard_state.term && up_to_date;
    // A grant uses the candidate's term, so that the candidate does not discard it as stale. A
    // refusal uses this server's own term, so that it does not raise anyone to a term that has not
    // begun.
    if (reply.vote_reply.granted)
        reply.term = message->term;
    raft_send_after(raft, raft_number_of_hard_state(raft), &reply);
    return 0;
}

int raft_step_vote_request(struct raft *raft, const struct raft_message *message)
{
    struct raft_message reply = raft_message_new(raft, RAFT_MESSAGE_VOTE_REPLY, message->from);
    bool free_to_vote = raft->hard_state.voted_for == message->from ||
                        (raft->hard_state.voted_for == RAFT_NONE && raft->leader == RAFT_NONE);

    if (message->type == RAFT_MESSAGE_PRE_VOTE_REQUEST)
        return step_pre_vote_request(raft, message);
    reply.vote_reply.granted = free_to_vote && note_candidate(raft, message->vote_request.last);
    if (reply.vote_reply.granted) {
        raft->hard_state.voted_for = message->from;
        raft->election_elapsed = 0; // FOL1
    }
    raft_send_after(raft, raft_number_of_hard_state(raft), &reply);
    return 0;
}

int raft_step_vote_reply(struct raft *raft, const struct raft_message *message)
{
    bool pre = message->type == RAFT_MESSAGE_PRE_VOTE_REPLY;
    bool granted = message->vote_reply.granted;

    if (raft->role != (pre ? RAFT_PRE_CANDIDATE : RAFT_CANDIDATE))
        return 0;
    // A granted pre-vote names the term for which it is valid.
    if (pre && granted && message->term != raft->hard_state.term + 1)
        return 0;
    vote_note(raft, message->from, granted);
    election_decide(raft);
    return 0;
}
