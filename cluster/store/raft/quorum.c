// Majorities. A joint configuration has two sets of voters, and each decision needs a majority of
// both (paper, section 6). All questions have the same form: each voter has a number, and the
// answer is the highest number that a majority of voters reaches.
#include "cluster/store/raft/raft_internal.h"

typedef uint64_t (*voter_number)(const struct raft_peer *peer);

// Returns the highest number that more than half of the members with a role in `roles` reach.
// Returns UINT64_MAX if there are no such members: an empty set of voters must not block a
// decision.
static uint64_t majority_number(const struct raft *raft, uint8_t roles, voter_number number)
{
    uint64_t sorted[RAFT_MEMBERS_MAX];
    uint32_t count = 0;

    for (uint32_t i = 0; i < raft->peer_count; i++) {
        const struct raft_peer *peer = &raft->peers[i];

        if (!(peer->roles & roles))
            continue;
        uint64_t value = number(peer);
        uint32_t at = count++;
        for (; at > 0 && sorted[at - 1] < value; at--)
            sorted[at] = sorted[at - 1];
        sorted[at] = value;
    }
    return count ? sorted[count / 2] : UINT64_MAX;
}

static uint64_t quorum_number(const struct raft *raft, voter_number number)
{
    uint64_t new_number = majority_number(raft, RAFT_VOTER, number);
    uint64_t old_number = majority_number(raft, RAFT_VOTER_OLD, number);

    if (new_number == UINT64_MAX)
        return 0;
    return old_number < new_number ? old_number : new_number;
}

static uint64_t vote_granted(const struct raft_peer *peer)
{
    return peer->voted && peer->vote_granted;
}

static uint64_t vote_possible(const struct raft_peer *peer)
{
    return !peer->voted || peer->vote_granted;
}

enum raft_vote_result raft_quorum_votes(const struct raft *raft)
{
    if (quorum_number(raft, vote_granted))
        return RAFT_VOTE_WON;
    return quorum_number(raft, vote_possible) ? RAFT_VOTE_PENDING : RAFT_VOTE_LOST;
}

static uint64_t peer_match(const struct raft_peer *peer)
{
    return peer->match;
}

uint64_t raft_quorum_match(const struct raft *raft)
{
    return quorum_number(raft, peer_match);
}

static uint64_t peer_round(const struct raft_peer *peer)
{
    return peer->round_confirmed;
}

uint64_t raft_quorum_round(const struct raft *raft)
{
    return quorum_number(raft, peer_round);
}

static uint64_t peer_active(const struct raft_peer *peer)
{
    return peer->active;
}

bool raft_quorum_active(const struct raft *raft)
{
    return quorum_number(raft, peer_active) != 0;
}
