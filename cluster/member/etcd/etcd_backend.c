// Members whose cluster keeps its data in etcd. They have no log and no Raft core.
//
// The member copies all keys into its own state machine, and follows their changes by one watch. So
// it serves reads, watches and certificates with the same code as other members. A read first asks
// etcd for the last change, and is answered when the copy has that change: reads stay linearizable.
// etcd alone decides about writes. Compaction and key leases are left to etcd's own tools.

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "base/log.h"
#include "cluster/member/backend.h"
#include "cluster/member/etcd/etcd_copy.h"
#include "cluster/member/etcd/etcd_create.h"
#include "cluster/member/etcd/etcd_file.h"
#include "cluster/member/etcd/etcd_loss.h"
#include "cluster/member/etcd/etcd_members.h"
#include "cluster/member/etcd/etcd_memory.h"
#include "cluster/member/etcd/etcd_rights.h"
#include "cluster/member/membership.h"
#include "cluster/store/etcd/etcd_txn.h"

enum {
    CONTACT_SECONDS = 3,   // time without an answer until etcd counts as lost
    REFUSAL_SECONDS = 60,  // between two reports of a refused change
    SAVE_SECONDS = 10,     // between two saves of the last revision
    DESCRIBE_SECONDS = 5,  // between two checks of etcd's members
    CHECKS_PER_QUOTA = 60, // the metrics are large, and the quota only changes when etcd restarts
    // Limit of concurrent writes to etcd, each of which needs a connection. With the writes of
    // 1,000 hosts at the same time, a busy etcd wouldn't answer any in time.
    WRITES_AT_ONCE = 32,
};
#define ASK_NS   (2 * NSEC_PER_SEC)
#define WRITE_NS (5 * NSEC_PER_SEC)

// A pending write to etcd.
struct writing {
    LIST_ENTRY(writing) link;
    struct member *member;
    struct request request;
    TAILQ_ENTRY(writing) waiting;
    json_t *unsent; // the request; NULL once it is sent
    uint64_t since; // the tick in which the write arrived
    struct byte_writer answer;
    uint64_t tag, had; // the write's random tag, and the copy's last change when it was sent
    struct etcd_change change; // the resulting change, once etcd has answered; else 0
    bool wrote;                // the branch that etcd has executed contains a write
    struct etcd_rights rights;
    size_t length;
    uint8_t txn[];
};

// A request for the state of one of etcd's own members.
struct description {
    struct member *member;
    unsigned endpoint;
    unsigned responses; // since the last failed check
};

struct etcd_store {
    struct etcd_file file;
    struct etcd *etcd;
    struct etcd_copy copy;
    uint64_t answered; // the tick of etcd's last answer
    bool in_contact, asking;
    uint64_t last_read, asked_read; // the newest read, and the newest one for which etcd was asked
    uint64_t had;                   // the copy's last change when etcd was asked
    uint64_t old_since;             // the tick since which etcd has returned stale revisions, or 0
    char fault[300];                // why the last call has failed
    LIST_HEAD(, writing) writings;
    TAILQ_HEAD(, writing) unsent;
    unsigned sent; // writes in flight
    struct etcd_memory memory;
    struct etcd_change saving; // stays the same while it is being saved
    struct error save_fault;
    uv_work_t save;
    bool saves;
    uint64_t watches;    // the copy's watch count when it was last compared with etcd
    uint64_t takes_from; // no starts or fences before this time (CLOCK_BOOTTIME)
    uint64_t known_mod;  // for etcd_rights_member_is_known()
    bool was_alone;      // the cluster had no other host when the watch began
    bool loss_noted;     // a host has recorded in etcd that changes were lost
    struct description descriptions[ETCD_ENDPOINTS_MAX];
    struct etcd_member members[ETCD_ENDPOINTS_MAX];
};

// ---- contact ----

static uint64_t ticks_of(const struct member *member, unsigned seconds)
{
    return member_ticks_of(member, seconds) + 1;
}

static void take_contact(struct member *member, const struct etcd_result *result)
{
    struct etcd_store *store = member->etcd;
    if (result->outcome == ETCD_DONE)
        store->answered = member->ticks;
    else
        snprintf(store->fault, sizeof(store->fault), "%s", result->message);
    bool in_contact = member->ticks - store->answered < ticks_of(member, CONTACT_SECONDS);
    if (in_contact && !store->in_contact)
        log_info("connected to etcd");
    else if (!in_contact && store->in_contact)
        log_warning("lost contact with etcd: %s", store->fault);
    store->in_contact = in_contact;
}

// Whether etcd and the copy can answer requests.
static bool etcd_backend_is_usable(const struct etcd_store *store)
{
    return store->in_contact && store->copy.loaded && !store->old_since;
}

static const struct raft_configuration no_members;
static const struct raft_counters no_counters;

// The member is a cluster of one, which it leads while etcd answers.
static void etcd_backend_inspect(const struct member *member, struct raft_status *status)
{
    const struct etcd_store *store = member->etcd;
    bool leads = etcd_backend_is_usable(store);
    *status = (struct raft_status){
        .id = member->id,
        .role = leads ? RAFT_LEADER : RAFT_FOLLOWER,
        .leader = leads ? member->id : RAFT_NONE,
        .configuration = &no_members,
        .counters = &no_counters,
    };
}

// Why the store can't be used now, or "".
static const char *describe_fault(const struct etcd_store *store)
{
    if (!store->in_contact)
        return store->fault;
    if (store->old_since)
        return "the etcd revision went backward";
    if (store->copy.fault[0])
        return store->copy.fault;
    return store->copy.loaded ? "" : "still loading keys";
}

static const json_t *etcd_backend_location(const struct member *member)
{
    return member->etcd->file.json;
}

// ---- reads ----

static void answer_reads(struct member *member)
{
    // If there isn't enough time, the next tick continues.
    (void)member_reads_answer(member, member->state_machine->mvcc.revision);
}

static void etcd_backend_ask(struct member *member);

// Whether etcd's answer is older than the copy was when the request was sent, or conflicts with a
// change in the copy. One of etcd's members may answer with an old state after a pause. If this
// continues, etcd may have been restored while this host ran. Then the keys are read again, and
// check_copy() decides.
static bool is_old(struct member *member, struct etcd_change change)
{
    struct etcd_store *store = member->etcd;
    const struct mvcc *mvcc = &member->state_machine->mvcc;
    bool other = change.revision <= mvcc->revision && !etcd_copy_follows(mvcc, change);
    if (!store->copy.loaded || (change.revision >= store->had && !other)) {
        store->old_since = 0;
        return false;
    }
    etcd_leave_endpoint(store->etcd);
    if (!store->old_since)
        store->old_since = member->ticks;
    if (member->ticks - store->old_since > ticks_of(member, CONTACT_SECONDS))
        etcd_copy_again(&store->copy, "the etcd revision went backward");
    return true;
}

static void asked(void *context, const struct etcd_result *result)
{
    struct member *member = context;
    struct etcd_store *store = member->etcd;
    const struct etcd_change change = etcd_copy_change_in(store->file.prefix, result->answer);
    uint64_t revision = change.revision;
    store->asking = false;
    take_contact(member, result);
    if (result->outcome == ETCD_DONE && is_old(member, change))
        revision = 0;
    member_reads_confirm(member, store->asked_read, revision);
    if (revision)
        etcd_copy_expect(&store->copy, revision);
    answer_reads(member);
    if (store->last_read > store->asked_read)
        etcd_backend_ask(member);
}

// Asks etcd for the last change, for all reads that have arrived by now.
static void etcd_backend_ask(struct member *member)
{
    struct etcd_store *store = member->etcd;
    json_t *request = etcd_change_request(store->file.prefix);
    store->had = etcd_copy_last_change(&member->state_machine->mvcc).revision;
    store->asking = etcd_call(store->etcd, "kv/range", request, ASK_NS, asked, member) == 0;
    store->asked_read = store->last_read;
}

static enum store_status etcd_backend_confirm(struct member *member, uint64_t number)
{
    struct etcd_store *store = member->etcd;
    if (!etcd_backend_is_usable(store))
        return STORE_NO_LEADER;
    store->last_read = number;
    if (!store->asking)
        etcd_backend_ask(member);
    return STORE_OK;
}

// ---- writes ----

static void writing_free(struct writing *writing)
{
    LIST_REMOVE(writing, link);
    if (writing->unsent)
        TAILQ_REMOVE(&writing->member->etcd->unsent, writing, waiting);
    json_decref(writing->unsent);
    byte_writer_free(&writing->answer);
    free(writing);
}

static enum store_status etcd_backend_status_of(const struct etcd_result *result)
{
    if (result->outcome == ETCD_UNKNOWN)
        return STORE_UNKNOWN;
    switch (result->code) {
    case ETCD_UNAVAILABLE:
        return STORE_NO_LEADER;
    case ETCD_NOT_FOUND:
        return STORE_LEASE_NOT_FOUND;
    case ETCD_INVALID:
        return STORE_INVALID;
    case ETCD_TOO_LARGE:
        return STORE_TOO_LARGE;
    case ETCD_OUT_OF_RANGE:
        return STORE_COMPACTED;
    default:
        return STORE_BUSY; // the log has the reason
    }
}

static void save_revision(struct member *member);

static struct etcd_claims etcd_backend_check_claims(const struct member *member)
{
    struct etcd_claims claims = {.mvcc = &member->state_machine->mvcc,
                                 .was_alone = member->etcd->was_alone};
    const uint64_t now = clock_boottime_ns(), lease = etcd_rights_delay(claims.mvcc);
    if (member->options.promises && lease)
        member->options.promises(member->options.context, now > lease ? now - lease : 0,
                                 etcd_claims_take, &claims);
    return claims;
}

// Whether this host may make a change that starts a machine or fences a host.
static bool may_take(const struct member *member, struct etcd_rights rights)
{
    struct etcd_store *store = member->etcd;
    if (store->loss_noted || clock_boottime_ns() < store->takes_from ||
        etcd_backend_check_claims(member).is_in_doubt)
        return false;
    return !rights.starts || etcd_rights_member_is_known(&member->state_machine->mvcc,
                                                         member->self.name, &store->known_mod);
}

static void finish_writing(struct writing *writing, enum store_status status)
{
    member_answer_write(writing->member, &writing->request, status, &writing->answer);
    writing_free(writing);
}

// Answers a write as soon as it is safe to rely on:
//   - The copy has received the write through the watch, which continues from what this host has
//     seen. So etcd hasn't lost changes in between.
//   - If the write grants a right, its revision is saved on this host's disk.
//   - If the write starts a machine or fences a host, no machine can be running elsewhere because
//     of a lost change. The copy has all loss reports that preceded the write.
static void answer_writing(struct writing *writing)
{
    struct member *member = writing->member;
    struct etcd_store *store = member->etcd;
    const struct mvcc *mvcc = &member->state_machine->mvcc;
    const struct etcd_change change = writing->change;
    // The answer to an administrative request is built from the copy, which must be up to date.
    bool has_data = writing->request.kind >= REQUEST_STATUS;
    if ((writing->wrote || has_data) && (!store->copy.loaded || change.revision > mvcc->revision))
        return;
    if (writing->wrote && !etcd_copy_follows(mvcc, change)) {
        finish_writing(writing, STORE_UNKNOWN);
        return;
    }
    if (writing->wrote && writing->rights.lasts &&
        etcd_memory_saved(&store->memory).revision < change.revision) {
        save_revision(member);
        return;
    }
    bool refused = writing->wrote && writing->rights.takes && !may_take(member, writing->rights);
    finish_writing(writing, refused ? STORE_UNKNOWN : STORE_OK);
}

// Rate-limited, because hosts retry constantly.
static void etcd_backend_log_refusal(struct member *member, const char *what, const char *message)
{
    if (member->ticks < member->refusal_logged)
        return;
    log_warning("%s: %s", what, message);
    member->refusal_logged = member->ticks + ticks_of(member, REFUSAL_SECONDS);
}

// Counts the operations in the transaction's branch for this outcome.
static size_t count_ops(const struct store_txn *txn, bool succeeded, const struct store_op **ops)
{
    *ops = succeeded ? txn->then : txn->otherwise;
    return succeeded ? txn->then_count : txn->otherwise_count;
}

// Handles etcd's answer to a write. If its revision is older than what this host had already seen,
// the outcome counts as unknown.
static void etcd_backend_take_answer(struct writing *writing, const struct etcd_result *result)
{
    struct member *member = writing->member;
    const struct store_op *ops;
    struct byte_reader r;
    byte_reader_init(&r, writing->txn, writing->length);
    if (store_txn_decode(member->txn, &r) != STORE_OK ||
        etcd_txn_answer(member->etcd->file.prefix, &member->txn->txn, result->answer,
                        &writing->answer)) {
        finish_writing(writing, STORE_UNKNOWN);
        return;
    }
    uint64_t revision = bytes_get_u64(writing->answer.data + 1);
    size_t count = count_ops(&member->txn->txn, writing->answer.data[9] != 0, &ops);
    for (size_t i = 0; i < count; i++)
        writing->wrote = writing->wrote || ops[i].kind != STORE_RANGE;
    if (revision < writing->had || (writing->wrote && revision == writing->had)) {
        etcd_leave_endpoint(member->etcd->etcd);
        finish_writing(writing, STORE_UNKNOWN);
        return;
    }
    writing->change = (struct etcd_change){revision, writing->tag};
    etcd_copy_expect(&member->etcd->copy, revision);
    answer_writing(writing);
}

static void take_outcome(struct writing *writing, const struct etcd_result *result)
{
    struct member *member = writing->member;
    take_contact(member, result);
    if (result->outcome == ETCD_DONE) {
        etcd_backend_take_answer(writing, result);
        return;
    }
    if (result->code == ETCD_EXHAUSTED ||
        (result->outcome == ETCD_REFUSED && result->code != ETCD_UNAVAILABLE))
        etcd_backend_log_refusal(member, "etcd rejected a change", result->message);
    finish_writing(writing, etcd_backend_status_of(result));
}

static void etcd_backend_written(void *context, const struct etcd_result *result);

static void send_writings(struct member *member)
{
    struct etcd_store *store = member->etcd;
    struct writing *writing;
    while (store->sent < WRITES_AT_ONCE && (writing = TAILQ_FIRST(&store->unsent))) {
        json_t *request = writing->unsent;
        TAILQ_REMOVE(&store->unsent, writing, waiting);
        writing->unsent = NULL;
        writing->had = etcd_copy_last_change(&member->state_machine->mvcc).revision;
        store->sent++;
        if (etcd_call(store->etcd, "kv/txn", request, WRITE_NS, etcd_backend_written, writing)) {
            store->sent--;
            finish_writing(writing, STORE_BUSY);
        }
    }
}

static void etcd_backend_written(void *context, const struct etcd_result *result)
{
    struct writing *writing = context;
    struct member *member = writing->member;
    member->etcd->sent--;
    take_outcome(writing, result);
    send_writings(member);
}

// Ends writes that have waited for too long. Their clients may have given up.
static void give_up_writings(struct member *member)
{
    struct writing *writing, *next;
    uint64_t limit = ticks_of(member, CONTACT_SECONDS);
    while ((writing = TAILQ_FIRST(&member->etcd->unsent)) && member->ticks - writing->since > limit)
        finish_writing(writing, STORE_BUSY);
    LIST_FOREACH_SAFE (writing, &member->etcd->writings, link, next) {
        if (writing->change.revision && member->ticks - writing->since > 2 * limit)
            finish_writing(writing, STORE_UNKNOWN);
    }
}

static void answer_writings(struct member *member)
{
    struct writing *writing, *next;
    LIST_FOREACH_SAFE (writing, &member->etcd->writings, link, next) {
        if (writing->change.revision)
            answer_writing(writing);
    }
}

static enum store_status etcd_backend_write(struct member *member, const struct store_txn *txn,
                                            const struct request *request)
{
    struct etcd_store *store = member->etcd;
    struct byte_writer bytes = {0};
    uint64_t tag;
    if (!etcd_backend_is_usable(store))
        return STORE_NO_LEADER;
    if (random_bytes(&tag, sizeof(tag)))
        return STORE_BUSY;
    store_txn_encode(&bytes, txn);
    struct writing *writing = bytes.failed ? NULL : calloc(1, sizeof(*writing) + bytes.length);
    if (writing) {
        memcpy(writing->txn, bytes.data, bytes.length);
        writing->length = bytes.length;
        writing->member = member;
        writing->since = member->ticks;
        writing->tag = tag;
        writing->unsent = etcd_txn_request(store->file.prefix, txn, tag);
        writing->rights = etcd_rights_of(&member->state_machine->mvcc, txn);
        byte_writer_init(&writing->answer);
    }
    byte_writer_free(&bytes);
    if (!writing || !writing->unsent) {
        free(writing);
        return STORE_BUSY;
    }
    if (writing->rights.takes && !may_take(member, writing->rights)) {
        json_decref(writing->unsent);
        free(writing);
        return STORE_UNKNOWN; // a plain refusal would make clients retry immediately
    }
    LIST_INSERT_HEAD(&store->writings, writing, link);
    TAILQ_INSERT_TAIL(&store->unsent, writing, waiting);
    if (request) {
        writing->request = *request;
        member_client_begin(request->client, 0);
    }
    send_writings(member);
    return STORE_OK;
}

static void etcd_backend_forget_client(struct member *member, const struct client *client)
{
    struct writing *writing;
    LIST_FOREACH (writing, &member->etcd->writings, link)
        if (writing->request.client == client)
            writing->request.client = NULL;
}

// ---- the copy ----

static void delay_takeovers(struct member *member)
{
    struct etcd_store *store = member->etcd;
    if (store->watches == store->copy.watches)
        return;
    store->watches = store->copy.watches;
    uint64_t delay = etcd_rights_delay(&member->state_machine->mvcc);
    store->takes_from = clock_boottime_ns() + delay;
    store->was_alone = !delay;
    if (delay)
        log_info("etcd may have lost changes while it was unreachable, so this host won't start "
                 "machines or fence hosts for %.1f s",
                 (double)delay / 1e9);
}

// Another host may have noticed a loss that this host can't see.
static void find_loss(struct member *member)
{
    struct etcd_store *store = member->etcd;
    char host[NAME_LIMIT + 1];
    bool noted = etcd_loss_find(&member->state_machine->mvcc, host);
    if (noted && !store->loss_noted)
        log_error("host '%s' detected data loss in etcd. Machine starts and fencing are suspended "
                  "to prevent machines from running twice. See docs/guide/etcd.md, \"After etcd "
                  "has lost changes\"",
                  host);
    store->loss_noted = noted;
}

// Writes the loss report for another host whose owner record etcd has lost. That host runs in
// failsafe mode and reaches no member, so it can't report the loss itself.
static void etcd_backend_note_lost_claim(struct member *member)
{
    struct error err = {0};
    if (member->etcd->loss_noted || !etcd_backend_is_usable(member->etcd))
        return;
    const struct etcd_claims claims = etcd_backend_check_claims(member);
    if (claims.lost[0] && etcd_loss_note(&member->etcd->file, claims.lost, &err))
        etcd_backend_log_refusal(member, "cannot record the data loss in etcd", err.message);
}

static void copy_changed(void *context)
{
    struct member *member = context;
    delay_takeovers(member);
    find_loss(member);
    member_serve_watches(member);
    answer_writings(member);
    answer_reads(member);
}

// Whether a key has an older version than before. Only a loss of data can cause that.
static bool has_older_key(const struct mvcc *mvcc, const struct mvcc *before)
{
    struct mvcc_key *key = mvcc_lower_bound(before, (struct store_bytes){0});
    for (; key; key = mvcc_following(key)) {
        const struct mvcc_version *then = mvcc_newest(key);
        const struct mvcc_version *now = then ? mvcc_newest(mvcc_find(mvcc, key->key)) : NULL;
        if (now && now->mod < then->mod)
            return true;
    }
    return false;
}

// Records the loss before stopping, so that this host remembers it after a restart, and no other
// host takes over its machines.
static void end_after_loss(struct member *member, uint64_t revision)
{
    struct error err = {0};
    if (etcd_memory_note_loss(&member->etcd->memory, &err))
        log_error("%s", err.message);
    if (etcd_loss_note(&member->etcd->file, member->self.name, &err))
        log_error("cannot notify the other hosts that etcd lost changes: %s", err.message);
    member_end(
        member, EUCLEAN,
        "etcd lost changes under '%s' that this host had already seen (up to revision %lu). Either "
        "etcd was restored from a backup or its disk dropped writes. Stopping to prevent machines "
        "from running twice. See docs/guide/etcd.md, \"After etcd has lost changes\"",
        member->etcd->file.prefix, revision);
}

// Whether etcd has what this member expects. If it was restored from a backup, it has lost changes,
// and machines could run twice. The revision alone proves nothing, because other hosts may have
// written as many new changes since.
static bool check_copy(struct member *member, const struct state_machine *machine)
{
    struct etcd_store *store = member->etcd;
    const struct mvcc *mvcc = &machine->mvcc, *before = &member->state_machine->mvcc;
    const struct etcd_change had = etcd_copy_last_change(before);
    const struct etcd_change seen = etcd_memory_saved(&store->memory);
    const struct mvcc_version *cluster = mvcc_newest(mvcc_find(mvcc, etcd_cluster_key()));
    const char *prefix = store->file.prefix;
    if (!cluster)
        member_end(member, ENOENT,
                   "no cluster found under etcd prefix '%s'. If the data was lost, restore a "
                   "backup with `ferry cluster restore`",
                   prefix);
    else if (cluster->length != sizeof(member->identity.cluster) ||
             memcmp(cluster->value, member->identity.cluster, cluster->length) != 0)
        member_end(member, EPROTO, "etcd prefix '%s' belongs to another cluster", prefix);
    else if (!etcd_copy_follows(mvcc, seen) || !etcd_copy_follows(mvcc, had) ||
             has_older_key(mvcc, before))
        end_after_loss(member, had.revision > seen.revision ? had.revision : seen.revision);
    return !member->stopped;
}

static bool copy_replaced(void *context, struct state_machine *machine)
{
    struct member *member = context;
    if (!check_copy(member, machine))
        return false;
    member_clients_stop_snapshots(member);
    filter_index_clear(&member->filter_index);
    state_machine_destroy(member->state_machine);
    member->state_machine = machine;
    copy_changed(member);
    return true;
}

static void save_work(uv_work_t *work)
{
    struct etcd_store *store = ((struct member *)work->data)->etcd;
    store->save_fault = (struct error){0};
    (void)etcd_memory_save(&store->memory, store->saving, &store->save_fault); // see saved()
}

static void saved(uv_work_t *work, int status)
{
    struct member *member = work->data;
    const struct error *fault = &member->etcd->save_fault;
    member->etcd->saves = false;
    if (fault->code)
        etcd_backend_log_refusal(
            member, "cannot save the etcd revision to disk, so machines won't start on this host",
            fault->message);
    else if (!member->stopping && !member->stopped)
        answer_writings(member);
}

static void save_revision(struct member *member)
{
    struct etcd_store *store = member->etcd;
    struct etcd_change last = etcd_copy_last_change(&member->state_machine->mvcc);
    if (store->saves || !store->copy.loaded ||
        last.revision == etcd_memory_saved(&store->memory).revision)
        return;
    store->saving = last;
    store->save.data = member;
    store->saves = uv_queue_work(member->loop, &store->save, save_work, saved) == 0;
}

// ---- etcd's own members ----

static void etcd_backend_take_metrics(void *context, const struct etcd_result *result)
{
    const struct description *one = context;
    etcd_member_take_metrics(&one->member->etcd->members[one->endpoint], result);
}

static void described(void *context, const struct etcd_result *result)
{
    struct description *one = context;
    struct etcd_store *store = one->member->etcd;
    if (!result->answer)
        one->responses = 0;
    else if (one->responses++ % CHECKS_PER_QUOTA == 0 || !store->members[one->endpoint].quota)
        (void)etcd_call_at(store->etcd, one->endpoint, ETCD_METRICS, json_object(), WRITE_NS,
                           etcd_backend_take_metrics, one);
    etcd_member_take(&store->members[one->endpoint], store->file.options.endpoints[one->endpoint],
                     result);
}

static void describe_members(struct member *member)
{
    struct etcd_store *store = member->etcd;
    for (unsigned i = 0; i < store->file.options.endpoint_count; i++) {
        struct description *one = &store->descriptions[i];
        one->member = member;
        one->endpoint = i;
        // If the request can't be sent, the next check retries.
        (void)etcd_call_at(store->etcd, i, "maintenance/status", json_object(), ASK_NS, described,
                           one);
    }
}

static json_t *etcd_backend_describe(struct member *member)
{
    const struct etcd_store *store = member->etcd;
    char host[NAME_LIMIT + 1];
    bool lost = etcd_loss_find(&member->state_machine->mvcc, host);
    return json_pack("{s:s, s:o, s:o, s:s?, s:s}", "role", "member", "client_hosts",
                     member_client_hosts_json(member), "etcd",
                     etcd_members_list(store->members, store->file.options.endpoint_count),
                     "etcd_lost", lost ? host : NULL, "fault", describe_fault(store));
}

// With etcd, members have no connections with each other, so all of them are shown as alive.
static json_t *etcd_backend_describe_member(struct member *member,
                                            const struct member_record *record)
{
    return json_pack("{s:s, s:n, s:b}", "role", "member", "match", "alive", true);
}

// Hashes only the current keys. The members' copies have no log, and their histories start at
// different revisions.
static enum store_status answer_hash(struct member *member, const struct request *request,
                                     struct byte_reader *body)
{
    const struct state_machine *machine = member->state_machine;
    return member_answer_hash(member, request, machine->mvcc.revision,
                              state_machine_hash_keys(machine));
}

// ---- life ----

static int etcd_backend_open(struct member *member, struct error *err)
{
    struct etcd_store *store = member->etcd = calloc(1, sizeof(*store));
    if (!store || state_machine_create(&member->state_machine))
        return error_set(err, ENOMEM, "out of memory");
    LIST_INIT(&store->writings);
    TAILQ_INIT(&store->unsent);
    int r = etcd_file_load(&store->file, member->options.directory, err);
    if (r)
        return r;
    member->id = member->self.id = member->identity.member = store->file.id;
    memcpy(member->identity.cluster, store->file.cluster, sizeof(member->identity.cluster));
    r = etcd_memory_open(&store->memory, member->options.directory, err);
    if (r == -EUCLEAN)
        etcd_loss_report(&store->file, member->self.name);
    return r;
}

static int etcd_backend_start(struct member *member, struct error *err)
{
    struct etcd_store *store = member->etcd;
    int r = etcd_open(&store->etcd, member->loop, &store->file.options, err);
    if (r)
        return r;
    store->copy = (struct etcd_copy){
        .etcd = store->etcd,
        .prefix = store->file.prefix,
        .history = member->options.history,
        .machine = &member->state_machine,
        .changed = copy_changed,
        .replaced = copy_replaced,
        .context = member,
    };
    store->in_contact = true; // so that the log reports it if etcd doesn't answer
    describe_members(member);
    return 0;
}

static void etcd_backend_tick(struct member *member)
{
    struct etcd_store *store = member->etcd;
    struct mvcc *mvcc = &member->state_machine->mvcc;
    uint64_t keep = member->options.history;
    etcd_copy_tick(&store->copy, member->ticks, ticks_of(member, 1));
    answer_reads(member);
    give_up_writings(member);
    if (!store->copy.loaded)
        member_reads_give_up(member, mvcc->revision); // for now, the copy gets no changes
    if (keep && mvcc->event_count > keep + keep / 10)
        mvcc->compacted = mvcc_event_at(mvcc, mvcc->event_count - keep)->revision;
    state_machine_idle(member->state_machine, 2000);
    if (member->ticks % ticks_of(member, SAVE_SECONDS) == 0)
        save_revision(member);
    if (member->ticks % ticks_of(member, DESCRIBE_SECONDS) == 0)
        describe_members(member);
    if (member->ticks % ticks_of(member, 1) != 0)
        return;
    if (!store->asking)
        etcd_backend_ask(member); // detects a loss of contact even without client requests
    if (!store->copy.loaded)
        return;
    etcd_backend_note_lost_claim(member);
    membership_correct_own(member);
    member_end_token(member, member->id);
    if (member_was_removed(member, member->id))
        member_end(member, 0, "this member was removed from the cluster");
}

static void etcd_backend_stop(struct member *member)
{
    save_revision(member);
    etcd_close(member->etcd->etcd);
}

static void etcd_backend_free(struct member *member)
{
    struct etcd_store *store = member->etcd;
    struct writing *writing, *next;
    if (!store)
        return;
    LIST_FOREACH_SAFE (writing, &store->writings, link, next)
        writing_free(writing);
    for (unsigned i = 0; i < ETCD_ENDPOINTS_MAX; i++)
        json_decref(store->members[i].text);
    etcd_copy_free(&store->copy);
    etcd_memory_close(&store->memory);
    etcd_free(store->etcd);
    etcd_file_free(&store->file);
    free(store);
}

const struct member_backend etcd_backend = {
    .open = etcd_backend_open,
    .start = etcd_backend_start,
    .tick = etcd_backend_tick,
    .stop = etcd_backend_stop,
    .free = etcd_backend_free,
    .inspect = etcd_backend_inspect,
    .confirm = etcd_backend_confirm,
    .write = etcd_backend_write,
    .forget_client = etcd_backend_forget_client,
    .handlers = {[REQUEST_HASH] = answer_hash},
    .describe = etcd_backend_describe,
    .describe_member = etcd_backend_describe_member,
    .location = etcd_backend_location,
};
