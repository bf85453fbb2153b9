#include "cluster/member/membership.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_peers.h"

// How long a member stays without a vote after the last request for its removal.
enum { LEAVING_SECONDS = 5 };

struct membership {
    uint64_t removed_ticks;   // since this member was removed
    uint64_t addresses_again; // don't correct records before this tick
    uint64_t tokens_again;    // don't search for used tokens before this tick
    // Removals that this member has begun as the leader of `term`. They aren't stored, so a removal
    // that is abandoned leaves nothing behind.
    uint64_t term;
    uint64_t leads_since;   // the last tick in which this member wasn't the leader
    uint64_t removal_index; // log index of the last removal that this member has proposed
    struct leaving {
        uint64_t id, until; // the member `id` gets no vote before the tick `until`
    } leaving[RAFT_MEMBERS_MAX];
};

bool membership_create(struct member *member)
{
    member->membership = calloc(1, sizeof(*member->membership));
    return member->membership != NULL;
}

// ---- Records ----

bool member_find_record(struct member *member, uint64_t id, struct member_record *record)
{
    uint8_t key[MEMBER_KEY_SIZE];
    member_key(key, id);
    const struct mvcc_version *version = member_stored(member, key, sizeof(key));
    return version && member_record_decode(record, mvcc_value(version));
}

bool member_was_removed(const struct member *member, uint64_t id)
{
    uint8_t key[MEMBER_GONE_KEY_SIZE];
    member_gone_key(key, id);
    return member_stored(member, key, sizeof(key)) != NULL;
}

const char *member_leader_address(struct member *member, char out[MEMBER_ADDRESS_SIZE])
{
    struct raft_status status;
    struct member_record record;
    member->backend->inspect(member, &status);
    if (status.leader == RAFT_NONE || status.leader == member->id ||
        !member_find_record(member, status.leader, &record))
        return NULL;
    snprintf(out, MEMBER_ADDRESS_SIZE, "%s", member_client_address(member, &record));
    return out;
}

unsigned member_list_records(struct member *member, struct member_record *records, unsigned max)
{
    static const struct store_bytes prefix = {(const uint8_t *)"\0member/", 8};
    struct mvcc_key *key = NULL;
    unsigned count = 0;
    while (count < max && (key = mvcc_next(&member->state_machine->mvcc, prefix, key)))
        count += member_record_decode(&records[count], mvcc_value(mvcc_newest(key)));
    return count;
}

const char *member_client_address(struct member *member, const struct member_record *record)
{
    const char *peer, *client;
    if (record->id == member->id)
        return member->self.client;
    return member_peer_addresses(member, record->id, &peer, &client) ? client : record->client;
}

// ---- Correcting addresses ----

// Proposes to replace a member's record, unless the record changes meanwhile. Returns whether it
// was proposed.
static bool membership_replace_record(struct member *member, const struct member_record *record)
{
    uint8_t key[MEMBER_KEY_SIZE];
    struct byte_writer value = {0};
    member_key(key, record->id);
    const struct mvcc_version *version = member_stored(member, key, sizeof(key));
    if (!version)
        return false;
    member_record_encode(&value, record);
    struct store_compare same = {.target = STORE_MOD,
                                 .relation = STORE_EQUAL,
                                 .key = {key, sizeof(key)},
                                 .number = version->mod};
    struct store_op put = {
        .kind = STORE_PUT, .key = {key, sizeof(key)}, .value = {value.data, value.length}};
    struct store_txn txn = {.compares = &same, .compare_count = 1, .then = &put, .then_count = 1};
    bool proposed = !value.failed && member_propose_txn(member, &txn, NULL) == STORE_OK;
    byte_writer_free(&value);
    return proposed;
}

// Proposes a record with the new addresses. Returns whether it was proposed.
static bool record_addresses(struct member *member, const struct member_record *old,
                             const char *peer, const char *client)
{
    struct member_record record = *old;
    if (strcmp(old->peer, peer) == 0 && strcmp(old->client, client) == 0)
        return false;
    snprintf(record.peer, sizeof(record.peer), "%s", peer);
    snprintf(record.client, sizeof(record.client), "%s", client);
    bool proposed = membership_replace_record(member, &record);
    if (proposed)
        log_info("member '%s' has new addresses: %s (peer), %s (client)", record.name, peer,
                 client);
    return proposed;
}

void membership_correct_own(struct member *member)
{
    struct member_record record;
    if (member->ticks < member->membership->addresses_again ||
        !member_find_record(member, member->id, &record) ||
        !record_addresses(member, &record, member->self.peer, member->self.client))
        return;
    member->membership->addresses_again = member->ticks + member_ticks_of(member, 1);
}

static void correct_addresses(struct member *member)
{
    struct member_record records[RAFT_MEMBERS_MAX];
    const char *peer, *client;
    bool proposed = false;
    if (member->ticks < member->membership->addresses_again)
        return;
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    for (unsigned i = 0; i < count; i++) {
        if (records[i].id == member->id)
            proposed |=
                record_addresses(member, &records[i], member->self.peer, member->self.client);
        else if (member_peer_addresses(member, records[i].id, &peer, &client))
            proposed |= record_addresses(member, &records[i], peer, client);
    }
    // Leaves time to apply the entries. Otherwise, the same ones would be proposed repeatedly.
    if (proposed)
        member->membership->addresses_again = member->ticks + member_ticks_of(member, 1);
}

// Removes the join tokens of members that are up. This runs only once a second, because the search
// also visits all tokens that were deleted since the last compaction.
static void membership_end_used_tokens(struct member *member)
{
    struct member_record records[RAFT_MEMBERS_MAX];
    if (member->ticks < member->membership->tokens_again)
        return;
    member->membership->tokens_again = member->ticks + member_ticks_of(member, 1);
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    for (unsigned i = 0; i < count; i++)
        if (member_peer_is_heard(member, records[i].id))
            member_end_token(member, records[i].id);
}

// ---- Roles ----
//
// The records contain the desired roles, and Raft's configuration follows them step by step. New
// members become learners immediately. All changes of voters are made in one joint change, when the
// future voters have caught up.

// Whether this member leads, and both the records and the configuration that it sees are final.
// Each decision about members waits for that, so it never overlooks an earlier decision.
static bool membership_is_settled(struct member *member, struct raft_status *status)
{
    struct membership *membership = member->membership;
    raft_inspect(member->raft, status);
    if (membership->term != status->hard_state.term) {
        membership->term = status->hard_state.term;
        membership->removal_index = 0;
        memset(membership->leaving, 0, sizeof(membership->leaving));
    }
    if (status->role != RAFT_LEADER)
        membership->leads_since = member->ticks;
    return status->role == RAFT_LEADER && status->transfer_target == RAFT_NONE &&
           raft_log_term(member->raft, status->applied) == membership->term &&
           status->applied >= membership->removal_index &&
           status->configuration_index <= status->commit &&
           !raft_configuration_is_joint(status->configuration);
}

static bool membership_is_leaving(const struct member *member, uint64_t id)
{
    const struct leaving *leaving = member->membership->leaving;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (leaving[i].id == id)
            return member->ticks < leaving[i].until;
    return false;
}

// Keeps the member `id` without a vote for LEAVING_SECONDS. Reuses its entry in `leaving`, or else
// the oldest entry.
static void membership_set_leaving(struct member *member, uint64_t id)
{
    struct leaving *leaving = member->membership->leaving, *entry = leaving;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX && entry->id != id; i++)
        if (leaving[i].id == id || leaving[i].until < entry->until)
            entry = &leaving[i];
    *entry = (struct leaving){id, member->ticks + member_ticks_of(member, LEAVING_SECONDS)};
}

// The decisions about the members of one configuration.
struct plan {
    unsigned count, voters;
    struct member_record records[RAFT_MEMBERS_MAX];
    uint8_t now[RAFT_MEMBERS_MAX]; // current roles
    struct raft_member desired[RAFT_MEMBERS_MAX];
};

// Whether a learner has caught up. A member without contact would delay the whole change.
// Raft counts a member as active for a while after its connection has closed.
static bool has_caught_up(struct member *member, uint64_t id)
{
    struct raft_peer_status peer;
    return raft_inspect_peer(member->raft, id, &peer) == 0 && peer.caught_up && peer.active &&
           member_peer_is_heard(member, id);
}

// Whether a member can become a voter. Voters need the CA's key, so this also sends the key and
// waits for its confirmation.
static bool can_become_voter(struct member *member, uint64_t id)
{
    return has_caught_up(member, id) && member_ca_is_with(member, member_peer_find(member, id));
}

// Whether a future voter isn't ready yet. Until then, voters that should become learners keep their
// votes. Otherwise, a replacement would take two changes, with fewer voters in between.
static bool awaits_voter(struct member *member, const struct plan *plan)
{
    for (unsigned i = 0; i < plan->count; i++)
        if (plan->records[i].desired_role == DESIRED_ROLE_VOTER && !(plan->now[i] & RAFT_VOTER) &&
            !can_become_voter(member, plan->records[i].id))
            return true;
    return false;
}

static void apply_desired_roles(struct member *member, struct plan *plan)
{
    bool hold = awaits_voter(member, plan);
    for (unsigned i = 0; i < plan->count; i++) {
        uint64_t id = plan->records[i].id;
        enum desired_role desired = plan->records[i].desired_role;
        bool voter = plan->now[i] & RAFT_VOTER;
        if (voter && desired == DESIRED_ROLE_LEARNER &&
            (!hold || membership_is_leaving(member, id)))
            voter = false;
        else if (!voter && desired == DESIRED_ROLE_VOTER && plan->now[i])
            voter = can_become_voter(member, id);
        plan->desired[i] = (struct raft_member){id, voter ? RAFT_VOTER : RAFT_LEARNER};
        plan->voters += voter;
    }
}

// Adds voters until their number is odd. An even number tolerates no more failures than the odd
// number below it, but needs one more vote for each decision. This never turns a voter into a
// learner: a voter that is down may come back.
static void fill_to_odd(struct member *member, struct plan *plan)
{
    unsigned able[RAFT_MEMBERS_MAX], free = 0;
    for (unsigned i = 0; i < plan->count; i++)
        if (plan->records[i].desired_role == DESIRED_ROLE_AUTO &&
            plan->desired[i].roles == RAFT_LEARNER && plan->now[i] &&
            has_caught_up(member, plan->records[i].id))
            able[free++] = i;
    unsigned target = plan->voters + free;
    if (target > MEMBER_VOTERS_AUTO)
        target = MEMBER_VOTERS_AUTO;
    if (target > 0 && target % 2 == 0) // it is 0 if the only voter leaves and no other is ready
        target--;
    // Promote all of the chosen learners or none. Promoting only some could leave an even number of
    // voters.
    unsigned more = target > plan->voters ? target - plan->voters : 0;
    bool ready = true;
    for (unsigned i = 0; i < more; i++)
        // `more` is at most `free`.
        // NOLINTNEXTLINE(clang-analyzer-core.uninitialized.ArraySubscript)
        ready = can_become_voter(member, plan->records[able[i]].id) && ready;
    for (unsigned i = 0; ready && i < more; i++, plan->voters++)
        plan->desired[able[i]].roles = RAFT_VOTER;
}

// Lets the only voter and a learner change places (handover.h).
static void plan_hand_vote_over(struct member *member, struct plan *plan)
{
    unsigned voter = 0;
    while (voter < plan->count && plan->desired[voter].roles != RAFT_VOTER)
        voter++;
    if (plan->voters != 1 || plan->records[voter].id != member->id ||
        plan->records[voter].desired_role != DESIRED_ROLE_AUTO)
        return;
    for (unsigned i = 0; i < plan->count; i++) {
        const uint64_t id = plan->records[i].id;
        if (i == voter || plan->records[i].desired_role != DESIRED_ROLE_AUTO || !plan->now[i] ||
            !handover_prefers_learner(member, member->id, id) || !can_become_voter(member, id))
            continue;
        plan->desired[voter].roles = RAFT_LEARNER;
        plan->desired[i].roles = RAFT_VOTER;
        return;
    }
}

// Whether the change can be committed. It needs a majority of the new voters as well as of the old
// ones. Without it, the store would stop until enough of them are back.
static bool majority_is_alive(struct member *member, const struct plan *plan)
{
    unsigned alive = 0;
    for (unsigned i = 0; i < plan->count; i++)
        alive += (plan->desired[i].roles & RAFT_VOTER) &&
                 (plan->records[i].id == member->id ||
                  member_peer_is_heard(member, plan->records[i].id));
    return alive > plan->voters / 2;
}

static void plan_make(struct member *member, const struct raft_status *status, struct plan *plan)
{
    *plan = (struct plan){.voters = 0};
    plan->count = member_list_records(member, plan->records, RAFT_MEMBERS_MAX);
    for (unsigned i = 0; i < plan->count; i++) {
        plan->now[i] = raft_configuration_roles(status->configuration, plan->records[i].id);
        if (membership_is_leaving(member, plan->records[i].id))
            plan->records[i].desired_role = DESIRED_ROLE_LEARNER;
    }
    apply_desired_roles(member, plan);
    fill_to_odd(member, plan);
    plan_hand_vote_over(member, plan);
}

void membership_reconcile(struct member *member)
{
    struct plan plan;
    struct raft_status status;
    bool settled = membership_is_settled(member, &status);
    if (status.role != RAFT_LEADER)
        return;
    correct_addresses(member);
    membership_end_used_tokens(member);
    if (!settled)
        return;
    plan_make(member, &status, &plan);
    bool same = plan.count == status.configuration->count;
    for (unsigned i = 0; i < plan.count; i++)
        same = same && plan.now[i] == plan.desired[i].roles;
    if (same || !majority_is_alive(member, &plan))
        return;
    // If the change is refused (busy, not ready), the next tick tries again.
    struct raft_position position;
    if (raft_propose_configuration(member->raft, plan.desired, plan.count, &position) == 0)
        log_info("changing membership: %u of %u members will vote", plan.voters, plan.count);
}

// Reads one new role from the request, and encodes the member's record with it.
static enum store_status change_role(struct member *member, struct byte_reader *body,
                                     struct byte_writer *value, uint8_t key[MEMBER_KEY_SIZE])
{
    struct member_record record;
    uint64_t id = byte_reader_u64(body);
    uint8_t desired = byte_reader_u8(body);
    if (body->failed || desired > DESIRED_ROLE_LEARNER)
        return STORE_INVALID;
    if (!member_find_record(member, id, &record))
        return STORE_MEMBER_NOT_FOUND;
    record.desired_role = (enum desired_role)desired;
    member_key(key, id);
    member_record_encode(value, &record);
    return value->failed ? STORE_BUSY : STORE_OK;
}

enum store_status member_request_roles(struct member *member, const struct request *request,
                                       struct byte_reader *body)
{
    uint8_t keys[RAFT_MEMBERS_MAX][MEMBER_KEY_SIZE];
    struct byte_writer values[RAFT_MEMBERS_MAX];
    struct store_op ops[RAFT_MEMBERS_MAX];
    enum store_status status = STORE_OK;
    unsigned made = 0, count = byte_reader_u16(body);
    if (count == 0 || count > RAFT_MEMBERS_MAX)
        return STORE_INVALID;
    // The new record must not bring back a member that is being removed.
    if (!member->backend->location && !membership_is_settled(member, &(struct raft_status){0}))
        return STORE_BUSY;
    for (; made < count && status == STORE_OK; made++) {
        byte_writer_init(&values[made]);
        status = change_role(member, body, &values[made], keys[made]);
        ops[made] = (struct store_op){.kind = STORE_PUT,
                                      .key = {keys[made], MEMBER_KEY_SIZE},
                                      .value = {values[made].data, values[made].length}};
    }
    struct store_txn txn = {.then = ops, .then_count = count};
    if (status == STORE_OK)
        status = member_propose_txn(member, &txn, request);
    while (made > 0)
        byte_writer_free(&values[--made]);
    return status;
}

// ---- Removing ----
//
// A removed member is refused immediately, and stops. So it must not be needed for any majority:
// only members without a vote are removed. A voter first becomes a learner, by an ordinary change
// of roles. Until that is committed, the answer is STORE_BUSY, and the client repeats its request.

// Whether this member was removed and has nothing left to do: its removal is committed, and no
// configuration still names it. The configuration alone proves nothing. A new member that
// catches up applies all configurations from before it joined, and they don't name it either.
static bool is_removed(struct member *member)
{
    struct raft_status status;
    raft_inspect(member->raft, &status);
    return status.configuration_index <= status.commit &&
           !raft_configuration_roles(status.configuration, member->id) &&
           member_was_removed(member, member->id);
}

void membership_tick(struct member *member)
{
    // The removal takes effect when the change is committed. This member runs a little longer, so
    // that others learn of the commit from it.
    member->membership->removed_ticks =
        is_removed(member) ? member->membership->removed_ticks + 1 : 0;
    if (member->membership->removed_ticks > 50)
        member_end(member, 0, "this member was removed from the cluster");
}

// Whether a member that stays has a vote, or may get one.
static bool plan_has_candidate(const struct plan *plan)
{
    for (unsigned i = 0; i < plan->count; i++)
        if (plan->records[i].desired_role != DESIRED_ROLE_LEARNER)
            return true;
    return plan->voters > 0;
}

// Whether a plan without a majority may gain a majority in a moment. A new leader hasn't heard from
// all members yet, and a member that is up may get a vote when it has caught up.
static bool plan_may_gain_majority(struct member *member, const struct plan *plan)
{
    for (unsigned i = 0; i < plan->count; i++)
        if (plan->records[i].desired_role != DESIRED_ROLE_LEARNER &&
            plan->desired[i].roles == RAFT_LEARNER &&
            member_peer_is_heard(member, plan->records[i].id))
            return true;
    return (member->ticks - member->membership->leads_since) * member->tick_ns <=
           member->options.election_max_ns;
}

// Demotes these members to learners, if the store can continue without their votes. Returns
// STORE_OK once none of them votes.
static enum store_status membership_take_votes(struct member *member, const uint64_t *ids,
                                               unsigned count)
{
    struct raft_status status = {0};
    struct plan plan;
    bool votes = false;
    if (!member->backend->location && !membership_is_settled(member, &status))
        return STORE_BUSY;
    if (count >= member_list_records(member, plan.records, RAFT_MEMBERS_MAX))
        return STORE_LAST_MEMBER;
    if (member->backend->location)
        return STORE_OK; // with etcd, ferry's members have no votes
    const struct membership before = *member->membership;
    for (unsigned i = 0; i < count; i++) {
        membership_set_leaving(member, ids[i]);
        votes = votes || (raft_configuration_roles(status.configuration, ids[i]) & RAFT_VOTER);
    }
    if (!votes)
        return STORE_OK;
    plan_make(member, &status, &plan);
    if (majority_is_alive(member, &plan))
        return STORE_BUSY;        // membership_reconcile() follows this plan
    *member->membership = before; // undo this request, but keep the removals of other requests
    if (!plan_has_candidate(&plan))
        return STORE_LAST_VOTER;
    return plan_may_gain_majority(member, &plan) ? STORE_BUSY : STORE_TOO_FEW_VOTERS;
}

enum store_status member_request_retire(struct member *member, const struct request *request,
                                        struct byte_reader *body)
{
    uint64_t id = byte_reader_u64(body);
    if (body->failed || !member_find_record(member, id, &(struct member_record){0}))
        return body->failed ? STORE_INVALID : STORE_MEMBER_NOT_FOUND;
    enum store_status status = membership_take_votes(member, &id, 1);
    if (status == STORE_OK)
        member_answer_status(request, STORE_OK);
    return status;
}

enum store_status member_request_remove(struct member *member, const struct request *request,
                                        struct byte_reader *body)
{
    uint8_t keys[RAFT_MEMBERS_MAX][MEMBER_KEY_SIZE];
    uint8_t gone[RAFT_MEMBERS_MAX][MEMBER_GONE_KEY_SIZE];
    struct member_record record;
    struct store_op ops[2 * RAFT_MEMBERS_MAX];
    uint64_t ids[RAFT_MEMBERS_MAX];
    unsigned count = byte_reader_u16(body), members = 0;
    if (count == 0 || count > RAFT_MEMBERS_MAX)
        return STORE_INVALID;
    for (unsigned i = 0; i < count; i++) {
        uint64_t id = byte_reader_u64(body);
        size_t length = MEMBER_KEY_SIZE;
        if (body->failed)
            return STORE_INVALID;
        if (member_find_record(member, id, &record)) {
            member_key(keys[i], id);
            ids[members++] = id;
        } else if (member_find_client_host(member, id, &record)) {
            client_host_key(keys[i], id);
            length = CLIENT_HOST_KEY_SIZE;
        } else {
            return STORE_MEMBER_NOT_FOUND;
        }
        member_gone_key(gone[i], id);
        ops[2 * i] = (struct store_op){.kind = STORE_DELETE, .key = {keys[i], length}};
        ops[2 * i + 1] =
            (struct store_op){.kind = STORE_PUT, .key = {gone[i], MEMBER_GONE_KEY_SIZE}};
    }
    enum store_status status = members ? membership_take_votes(member, ids, members) : STORE_OK;
    if (status != STORE_OK)
        return status;
    const struct store_txn txn = {.then = ops, .then_count = 2 * count};
    status = member_propose_txn(member, &txn, request);
    if (status == STORE_OK && members && !member->backend->location) {
        struct raft_status raft;
        raft_inspect(member->raft, &raft);
        member->membership->removal_index = raft.last.index;
    }
    return status;
}
