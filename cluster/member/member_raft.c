// Connects the Raft core with the rest of the member: writes, sends, applies and answers what the
// core reports as ready.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "base/log.h"
#include "cluster/member/member_clients.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/member_snapshot.h"
#include "cluster/member/membership.h"
#include "cluster/records/records.h"

enum {
    LEASE_CHECK_TICKS = 10,
    HISTORY_LEAST = 1000, // events that automatic compaction keeps in any case
    HASH_TICKS = 100,
    CHAINS = 4096, // recent hashes that are kept for comparison
};

// A proposal that isn't committed yet.
struct pending {
    TAILQ_ENTRY(pending) link;
    struct raft_position position;
    struct request request;
    struct byte_writer command; // only set in driver.held and driver.passed_on
    uint64_t give_up;           // in driver.passed_on: the tick at which the outcome is unknown
};

struct driver {
    TAILQ_HEAD(pending_list, pending) pending;
    struct pending_list held; // renewals that wait until the tick `hold_end`
    uint64_t hold_end;
    struct pending_list passed_on; // renewals that this follower has passed on to the leader
    struct {
        uint64_t index, chain;
    } chains[CHAINS];
    uint64_t lease_term;    // the term in which this member keeps deadlines of key leases
    uint64_t compact_asked; // last revision that automatic compaction proposed
    uint32_t version_asked; // command version that this leader proposed in its term
    uint64_t write_number;
    bool in_pump;
};

void member_raft_free(struct member *member)
{
    struct driver *driver = member->driver;
    struct pending *pending, *next;
    raft_destroy(member->raft);
    if (!driver)
        return;
    TAILQ_CONCAT(&driver->pending, &driver->held, link);
    TAILQ_CONCAT(&driver->pending, &driver->passed_on, link);
    TAILQ_FOREACH_SAFE(pending, &driver->pending, link, next)
    {
        byte_writer_free(&pending->command);
        free(pending);
    }
    free(driver);
}

static uint64_t draw_random(void *context)
{
    uint64_t value = 0;
    // Without randomness, election timeouts may collide. Elections then take longer, but stay
    // correct.
    if (random_bytes(&value, sizeof(value)))
        value = clock_monotonic_ns() * 0x9e3779b97f4a7c15u;
    return value;
}

int member_raft_create(struct member *member, struct error *err)
{
    struct raft_options options;
    struct driver *driver = member->driver = calloc(1, sizeof(*driver));
    if (!driver)
        return error_set(err, ENOMEM, "out of memory");
    TAILQ_INIT(&driver->pending);
    TAILQ_INIT(&driver->held);
    TAILQ_INIT(&driver->passed_on);
    raft_options_default(&options);
    options.id = member->id;
    options.storage = wal_storage(member->wal);
    options.random = draw_random;
    options.heartbeat_ticks = MEMBER_TICK_DIVIDER;
    options.election_ticks_min = (uint32_t)(member->options.election_min_ns / member->tick_ns);
    options.election_ticks_max = (uint32_t)(member->options.election_max_ns / member->tick_ns);
    options.entry_bytes_max = STORE_TXN_BYTES_MAX + (256 << 10); // an encoded transaction
    options.message_bytes_max = 1 << 20;
    int r = raft_create(&member->raft, &options);
    if (r)
        return error_set(err, EINVAL, "raft: %s", raft_strerror(r));
    return 0;
}

enum store_status member_status_of(int raft_error)
{
    switch (raft_error) {
    case 0:
        return STORE_OK;
    case RAFT_ERROR_NOT_LEADER:
        return STORE_NOT_LEADER;
    case RAFT_ERROR_TOO_LARGE:
        return STORE_TOO_LARGE;
    case RAFT_ERROR_CHANGE_PENDING:
    case RAFT_ERROR_NOT_CAUGHT_UP:
        return STORE_CHANGE_PENDING;
    case RAFT_ERROR_NOT_VOTER:
        return STORE_MEMBER_NOT_FOUND;
    default:
        return STORE_BUSY;
    }
}

// ---- Proposals ----

// Takes ownership of the command. Returns NULL if there is no memory.
static struct pending *pending_create(struct byte_writer *command, const struct request *request)
{
    struct pending *pending = command->failed ? NULL : calloc(1, sizeof(*pending));
    if (!pending) {
        byte_writer_free(command);
        return NULL;
    }
    pending->command = *command;
    if (request) {
        pending->request = *request;
        member_client_begin(request->client, 0);
    }
    return pending;
}

static enum store_status pending_propose(struct member *member, struct pending *pending)
{
    struct byte_writer *command = &pending->command;
    enum store_status status = member_status_of(
        raft_propose(member->raft, command->data, command->length, &pending->position));
    byte_writer_free(command);
    if (status == STORE_OK)
        TAILQ_INSERT_TAIL(&member->driver->pending, pending, link);
    return status;
}

static void propose_held(struct member *member)
{
    struct pending *pending;
    while ((pending = TAILQ_FIRST(&member->driver->held))) {
        TAILQ_REMOVE(&member->driver->held, pending, link);
        enum store_status status = pending_propose(member, pending);
        if (status == STORE_OK)
            continue;
        member_answer_write(member, &pending->request, status, NULL);
        free(pending);
    }
}

enum store_status member_propose(struct member *member, struct byte_writer *command,
                                 const struct request *request)
{
    struct pending *pending = pending_create(command, request);
    if (!pending)
        return STORE_BUSY;
    propose_held(member); // held renewals share this proposal's disk write
    enum store_status status = pending_propose(member, pending);
    if (status == STORE_OK)
        return STORE_OK;
    if (request)
        member_client_end(request->client, 0);
    free(pending);
    return status;
}

// For how many ticks renewals are gathered: a tenth of their interval, in whole heartbeats, and a
// second at most. The delay must be short, because it reduces the time left until the machine
// deadline that the renewal grants.
static uint64_t member_raft_hold_ticks(const struct member *member)
{
    const char *key = record_kind_prefix(RECORD_SETTINGS);
    const struct mvcc_version *stored = member_stored(member, key, strlen(key));
    union record_value value;
    if (!stored || record_decode(RECORD_SETTINGS, mvcc_value(stored), &value, NULL))
        return MEMBER_TICK_DIVIDER;
    uint64_t ns = value.settings.renew_ns / 10;
    uint64_t beats = (ns < NSEC_PER_SEC ? ns : NSEC_PER_SEC) / member->options.heartbeat_ns;
    return (beats ? beats : 1) * MEMBER_TICK_DIVIDER;
}

enum store_status member_propose_later(struct member *member, struct byte_writer *command,
                                       const struct request *request)
{
    struct raft_status status;
    raft_inspect(member->raft, &status);
    if (status.role != RAFT_LEADER || member->ticks > member->driver->hold_end) {
        member->driver->hold_end = member->ticks + member_raft_hold_ticks(member);
        return member_propose(member, command, request);
    }
    struct pending *pending = pending_create(command, request);
    if (!pending)
        return STORE_BUSY;
    TAILQ_INSERT_TAIL(&member->driver->held, pending, link);
    return STORE_OK;
}

void member_forget_client(struct member *member, const struct client *client)
{
    struct driver *driver = member->driver;
    // NOLINTNEXTLINE(clang-analyzer-deadcode.DeadStores): its TAILQ_FIRST() ignores the list
    struct pending_list *const lists[] = {&driver->pending, &driver->held, &driver->passed_on};
    struct pending *pending;
    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++)
        TAILQ_FOREACH (pending, lists[i], link)
            if (pending->request.client == client)
                pending->request.client = NULL;
}

// ---- Renewals that are passed on ----
//
// The leader doesn't answer. The follower recognizes the renewal in the log by its bytes, which
// differ from those of all other renewals, and computes the outcome as every member does.

enum store_status member_pass_on(struct member *member, const struct byte_writer *txn,
                                 struct byte_writer *command, const struct request *request)
{
    enum { HEARTBEATS = 3 }; // a leader that is unresponsive for longer may be dead
    struct raft_status status;
    raft_inspect(member->raft, &status);
    if (command->failed ||
        !member_peer_was_heard_within(member, status.leader, HEARTBEATS * MEMBER_TICK_DIVIDER) ||
        !member_peer_send_frame(member_peer_find(member, status.leader), 0, PROTOCOL_PASSED_ON,
                                txn->data, txn->length)) {
        byte_writer_free(command);
        return STORE_NOT_LEADER;
    }
    struct pending *pending = pending_create(command, request);
    if (!pending)
        return STORE_UNKNOWN;
    pending->give_up = member->ticks + member->options.election_max_ns / member->tick_ns +
                       member_raft_hold_ticks(member);
    TAILQ_INSERT_TAIL(&member->driver->passed_on, pending, link);
    return STORE_OK;
}

// Returns the passed-on renewal that became this entry, as the first of the proposals; or NULL.
static struct pending *member_raft_take_passed_on(struct driver *driver,
                                                  const struct raft_entry *entry)
{
    struct pending *pending;
    TAILQ_FOREACH (pending, &driver->passed_on, link) {
        if (entry->type != RAFT_ENTRY_COMMAND || pending->command.length != entry->length ||
            memcmp(pending->command.data, entry->data, entry->length) != 0)
            continue;
        TAILQ_REMOVE(&driver->passed_on, pending, link);
        TAILQ_INSERT_HEAD(&driver->pending, pending, link);
        byte_writer_free(&pending->command);
        return pending;
    }
    return NULL;
}

static void member_raft_give_up_passed_on(struct member *member)
{
    struct pending *pending = TAILQ_FIRST(&member->driver->passed_on);
    while (pending && member->ticks >= pending->give_up) {
        struct pending *next = TAILQ_NEXT(pending, link);
        TAILQ_REMOVE(&member->driver->passed_on, pending, link);
        member_answer_write(member, &pending->request, STORE_UNKNOWN, NULL);
        byte_writer_free(&pending->command);
        free(pending);
        pending = next;
    }
}

// ---- Applying ----

static void finish_pending(struct member *member, struct pending *pending,
                           const struct byte_writer *answer, enum store_status status)
{
    TAILQ_REMOVE(&member->driver->pending, pending, link);
    member_answer_write(member, &pending->request, status, answer);
    free(pending);
}

// Answers the proposals whose outcome follows from `committed`, the newest entry that is known to
// be committed. If `skipped` is set, this member may not have seen the entries before it.
//
// The proposals are ordered by term, and within a term by index. Across terms, an index may be
// lower than the one before: a member can lose its leadership and the entries that it had appended,
// and then lead again.
static void settle_pending(struct member *member, struct raft_position committed, bool skipped)
{
    struct pending *pending;
    while ((pending = TAILQ_FIRST(&member->driver->pending))) {
        // Terms never decrease along a log. So a proposal with a lower term than `committed` is
        // either before it in the log or will never be committed.
        bool before = pending->position.index < committed.index;
        if (pending->position.term > committed.term ||
            (pending->position.term == committed.term && !before))
            return;
        finish_pending(member, pending, NULL, before && skipped ? STORE_UNKNOWN : STORE_NOT_LEADER);
    }
}

// Returns the proposal that became this entry, or NULL.
static struct pending *pending_of(struct member *member, const struct raft_entry *entry)
{
    settle_pending(member, (struct raft_position){entry->index, entry->term}, false);
    struct pending *pending = TAILQ_FIRST(&member->driver->pending);
    bool found =
        pending && pending->position.index == entry->index && pending->position.term == entry->term;
    return found ? pending : member_raft_take_passed_on(member->driver, entry);
}

void member_pending_give_up(struct member *member)
{
    struct pending *pending;
    while ((pending = TAILQ_FIRST(&member->driver->pending)))
        finish_pending(member, pending, NULL, STORE_UNKNOWN);
}

void member_pending_skipped(struct member *member, struct raft_position last)
{
    settle_pending(member, (struct raft_position){last.index + 1, last.term}, true);
}

static uint64_t next_lease_deadline(const struct store_lease *lease)
{
    return clock_boottime_ns() + lease->ttl * NSEC_PER_SEC;
}

static void note_lease(struct member *member)
{
    struct store_lease *lease = member->state_machine->touched;
    if (!lease)
        return;
    lease->deadline = next_lease_deadline(lease);
    lease->expiring = false;
}

// Restarts the TTL of all key leases. The previous leader may have granted or renewed each of them
// just before it failed.
static void take_over_leases(struct member *member, uint64_t term)
{
    struct store_lease *lease;
    member->driver->lease_term = term;
    member->driver->version_asked = 0;
    for (lease = state_machine_lease_next(member->state_machine, 0); lease;
         lease = state_machine_lease_next(member->state_machine, lease->id)) {
        lease->deadline = next_lease_deadline(lease) + member->options.election_max_ns;
        lease->expiring = false;
    }
}

static bool member_raft_apply_entry(struct member *member, const struct raft_entry *entry)
{
    struct pending *pending = pending_of(member, entry);
    struct state_machine *machine = member->state_machine;
    struct byte_writer *answer = pending && pending->request.client ? &member->answer : NULL;
    bool command = entry->type == RAFT_ENTRY_COMMAND;

    byte_writer_reset(&member->answer);
    // A write must be answered even if the client doesn't read its answers. But then the results of
    // reads in the same transaction are cut off.
    machine->answer_bytes =
        answer && !member_client_has_capacity(pending->request.client) ? 0 : STORE_ANSWER_BYTES_MAX;
    int r = state_machine_apply(machine, entry->index, entry->data, command ? entry->length : 0,
                                answer);
    machine->answer_bytes = STORE_ANSWER_BYTES_MAX; // restore the limit for later reads
    if (r) {
        member_end(member, -r,
                   r == -EPROTONOSUPPORT
                       ? "entry %lu contains a command that this version of ferry doesn't support. "
                         "Install the same version as the other members"
                       : "cannot apply entry %lu",
                   entry->index);
        return false;
    }
    member_snapshot_count(member, entry->length);
    note_lease(member);
    member->driver->chains[entry->index % CHAINS].index = entry->index;
    member->driver->chains[entry->index % CHAINS].chain = machine->chain;
    if (pending) {
        if (answer && answer->failed)
            finish_pending(member, pending, NULL, STORE_UNKNOWN);
        else
            finish_pending(member, pending, answer, STORE_OK);
    }
    return true;
}

// ---- Reads ----

enum store_status member_raft_confirm(struct member *member, uint64_t number)
{
    int r = raft_read_index(member->raft, number);
    // RAFT_ERROR_NOT_READY: the leader hasn't committed an entry of its own term yet, but will
    // soon.
    return r == RAFT_ERROR_NOT_READY ? STORE_BUSY : member_status_of(r);
}

// Only the leader knows the deadlines of key leases.
static bool keeps_leases(const struct member *member)
{
    struct raft_status status;
    raft_inspect(member->raft, &status);
    return status.role == RAFT_LEADER && member->driver->lease_term == status.hard_state.term;
}

enum store_status member_renew_lease(struct member *member, const struct request *request,
                                     const void *body, size_t length)
{
    struct store_lease *lease = state_machine_lease(member->state_machine, bytes_get_u64(body));
    if (!keeps_leases(member))
        return STORE_NOT_LEADER;
    if (!lease)
        return STORE_LEASE_NOT_FOUND;
    if (lease->expiring)
        return STORE_BUSY; // the lease's expiry was proposed, and may still be committed
    uint64_t deadline = next_lease_deadline(lease);
    if (deadline > lease->deadline)
        lease->deadline = deadline;
    struct byte_writer *w = member_begin_answer(member);
    byte_writer_u64(w, lease->id);
    byte_writer_u64(w, lease->ttl);
    return member_answer(request, w);
}

// ---- Output of the Raft core ----

static bool begin_write(struct member *member, const struct raft_write *write)
{
    struct wal_batch *batch;
    int r = wal_batch_prepare(member->wal, write, &batch);
    if (!r)
        r = wal_thread_submit(member->wal_thread, batch);
    if (r) {
        member_end(member, -r, "cannot append to the write-ahead log");
        return false;
    }
    member->driver->write_number = write->number;
    return true;
}

static bool handle_ready(struct member *member, const struct raft_ready *ready)
{
    if (ready->write && !begin_write(member, ready->write))
        return false;
    for (size_t i = 0; i < ready->message_count; i++)
        member_peer_send(member, &ready->messages[i]);
    for (size_t i = 0; i < ready->committed_count; i++)
        if (!member_raft_apply_entry(member, &ready->committed[i]))
            return false;
    for (size_t i = 0; i < ready->read_count; i++)
        member_reads_confirm(member, ready->reads[i].context,
                             ready->reads[i].result ? 0 : ready->reads[i].index);
    return true;
}

static void check_leadership(struct member *member)
{
    struct raft_status status;
    raft_inspect(member->raft, &status);
    if (status.failure)
        member_raft_failed(member, status.failure);
    if (status.role == RAFT_LEADER && member->driver->lease_term != status.hard_state.term &&
        raft_log_term(member->raft, status.applied) == status.hard_state.term)
        take_over_leases(member, status.hard_state.term);
}

void member_raft_failed(struct member *member, int error)
{
    if (error == RAFT_ERROR_FORGOTTEN)
        lost_writes_stop_member(member, "entries that it had acknowledged to the leader");
    else
        member_end(member, EIO, "raft: %s", raft_strerror(error));
}

bool member_hash_matches(const struct member *member, uint64_t index, uint64_t chain)
{
    const struct driver *driver = member->driver;
    return driver->chains[index % CHAINS].index != index ||
           driver->chains[index % CHAINS].chain == chain;
}

void member_pump(struct member *member)
{
    struct raft_ready ready;
    if (member->driver->in_pump || member->stopping || member->stopped)
        return;
    member->driver->in_pump = true;
    while (!member->stopped && raft_ready(member->raft, &ready)) {
        bool fine = handle_ready(member, &ready);
        raft_advance(member->raft);
        if (!fine)
            break;
    }
    if (!member->stopped) {
        check_leadership(member);
        if (!member_reads_answer(member, member->state_machine->applied))
            uv_async_send(&member->wal_event); // continues after other events of the loop
        if (member->state_machine->system_changed) {
            member->state_machine->system_changed = false;
            member_peers_refresh(member);
        }
        member_serve_watches(member);
    }
    member->driver->in_pump = false;
}

void member_written(struct member *member, struct wal_batch *batch)
{
    int r = wal_batch_finish(batch);
    if (!r)
        r = raft_written(member->raft, member->driver->write_number);
    if (r)
        member_raft_failed(member, r);
}

void member_wal_events(struct member *member)
{
    struct wal_event event;
    struct raft_position last;
    while (!member->stopped && wal_thread_next_event(member->wal_thread, &event)) {
        if (event.kind == WAL_EVENT_SNAPSHOT) {
            member_snapshot_written(member, &event);
        } else if (event.error) {
            wal_batch_abandon(event.batch);
            member_end(member, -event.error,
                       "cannot write to the log: %s. The on-disk state is unknown, so it isn't "
                       "safe to continue",
                       strerror(-event.error));
        } else if (wal_batch_installs(event.batch, &last)) {
            member_snapshot_install(member, event.batch, last);
        } else {
            member_written(member, event.batch);
        }
    }
}

// ---- Time ----

static void expire_leases(struct member *member)
{
    uint64_t now = clock_boottime_ns();
    if (!keeps_leases(member))
        return;
    struct store_lease *lease;
    for (lease = state_machine_lease_next(member->state_machine, 0); lease;
         lease = state_machine_lease_next(member->state_machine, lease->id)) {
        if (lease->expiring || lease->deadline > now)
            continue;
        struct byte_writer command;
        byte_writer_init(&command);
        store_command_lease(&command, STORE_COMMAND_EXPIRE, lease->id, lease->renewals);
        lease->expiring = member_propose(member, &command, NULL) == STORE_OK;
        if (!lease->expiring)
            break;
    }
}

// Returns how many events to keep, or 0 for all. If they have large values, they can use up the
// memory long before there are many.
static uint64_t history_to_keep(const struct member *member)
{
    const struct mvcc *mvcc = &member->state_machine->mvcc;
    uint64_t keep = member->options.history, half = mvcc->event_count / 2;
    if (keep <= HISTORY_LEAST || mvcc->bytes <= member->options.memory_limit / 2)
        return keep;
    half = half > HISTORY_LEAST ? half : HISTORY_LEAST;
    return half < keep ? half : keep;
}

static void compact_automatically(struct member *member)
{
    struct mvcc *mvcc = &member->state_machine->mvcc;
    uint64_t keep = history_to_keep(member);
    struct raft_status status;
    raft_inspect(member->raft, &status);
    // Compacts in steps of a tenth. Otherwise, each write would cause another log entry for
    // compaction.
    if (!keep || status.role != RAFT_LEADER || mvcc->event_count < keep + keep / 10)
        return;
    uint64_t target = mvcc_event_at(mvcc, mvcc->event_count - keep)->revision;
    if (target <= mvcc->compacted || target <= member->driver->compact_asked)
        return;
    struct byte_writer command;
    byte_writer_init(&command);
    store_command_compact(&command, target);
    if (member_propose(member, &command, NULL) == STORE_OK)
        member->driver->compact_asked = target;
}

// Proposes a newer command version once every member understands it. Members use newer commands
// after they have applied that entry.
static void raise_version(struct member *member)
{
    struct raft_status status;
    struct byte_writer command;
    raft_inspect(member->raft, &status);
    uint32_t version = status.role == RAFT_LEADER ? member_peers_understand(member) : 0;
    if (version <= member->state_machine->version || version <= member->driver->version_asked ||
        status.configuration_index > status.commit)
        return;
    byte_writer_init(&command);
    store_command_set_version(&command, version);
    if (member_propose(member, &command, NULL) == STORE_OK) {
        member->driver->version_asked = version;
        log_info("switching to store command version %u, which all members now support", version);
    }
}

void member_raft_tick(struct member *member)
{
    int r = raft_tick(member->raft);
    if (r && r != -ENOMEM) {
        member_raft_failed(member, r);
        return;
    }
    if (member->ticks >= member->driver->hold_end && !TAILQ_EMPTY(&member->driver->held)) {
        member->driver->hold_end = member->ticks + member_raft_hold_ticks(member);
        propose_held(member);
    }
    if (member->ticks % LEASE_CHECK_TICKS == 0) {
        expire_leases(member);
        compact_automatically(member);
        raise_version(member);
        membership_reconcile(member);
        handover_tick(member);
        member_raft_give_up_passed_on(member);
    }
    if (member->ticks % HASH_TICKS == 0)
        member_peers_send_hash(member);
    state_machine_idle(member->state_machine, 2000);
}
