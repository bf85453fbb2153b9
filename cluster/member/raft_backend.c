// Members that keep the cluster's data themselves: each has a copy of the log on its disk, and the
// Raft core decides what is in it. member_raft.c connects the core with the rest.
#include <inttypes.h>

#include "base/ids.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/member/backend.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/member_snapshot.h"
#include "cluster/member/membership.h"
#include "cluster/records/records.h"

enum { DISK_RESERVE = 1 << 20, SMALL_VALUE = 4096 };

// ---- life ----

static int raft_backend_open(struct member *member, struct error *err)
{
    struct wal_options options;
    struct raft_stored stored;
    if (!member_snapshots_create(member))
        return error_set(err, ENOMEM, "out of memory");
    wal_options_default(&options, &member->files);
    options.segment_bytes = member->options.segment_bytes;
    int r = wal_options_measure(&options, err);
    if (!r)
        r = wal_open(&member->wal, &options, err);
    if (r)
        return r;
    const struct raft_storage *storage = wal_storage(member->wal);
    storage->load(storage->context, &stored);
    member->identity = *wal_identity(member->wal);
    member->id = member->self.id = member->identity.member;
    member->loaded =
        (struct durable_state){.term = stored.hard_state.term, .index = stored.last_index};
    r = random_bytes(&member->run, sizeof(member->run));
    if (r)
        return error_set_errno(err, -r, "getrandom() failed");
    r = member_snapshot_load(member->wal, stored.snapshot.last, member->options.newest_command,
                             &member->state_machine, err);
    return r ? r : member_raft_create(member, err);
}

static void wal_event_arrived(uv_async_t *async)
{
    struct member *member = async->data;
    if (!member->stopping)
        member_wal_events(member);
}

static void wal_became_readable(uv_poll_t *poll, int status, int events)
{
    struct member *member = poll->data;
    // Once the member has stopped, nothing consumes the outcome of the write, so the descriptor
    // would stay readable and the loop would spin.
    if (member->stopping || member->stopped)
        uv_poll_stop(poll);
    else
        member_wal_events(member);
}

// Runs on the log's threads.
static void notify_of_wal_event(void *context)
{
    struct member *member = context;
    uv_async_send(&member->wal_event);
}

static void pump_before_flush(void *context)
{
    member_pump(context);
}

static int start_wal_thread(struct member *member, struct error *err)
{
    int code = uv_async_init(member->loop, &member->wal_event, wal_event_arrived);
    member->async_open = code == 0;
    member->wal_event.data = member;
    int r =
        code ? 0 : wal_thread_start(&member->wal_thread, member->wal, notify_of_wal_event, member);
    if (r)
        return error_set_errno(err, -r, "cannot start the write-ahead log threads");
    int descriptor = code ? -1 : wal_thread_descriptor(member->wal_thread);
    if (descriptor >= 0) {
        code = uv_poll_init(member->loop, &member->wal_poll, descriptor);
        member->poll_open = code == 0;
        member->wal_poll.data = member;
        if (!code)
            code = uv_poll_start(&member->wal_poll, UV_READABLE, wal_became_readable);
    }
    return code ? error_set(err, -code, "cannot set up the event loop: %s", uv_strerror(code)) : 0;
}

static void raft_backend_find_in_entry(struct member *member, const struct raft_entry *entry)
{
    struct byte_reader r;
    byte_reader_init(&r, entry->data, entry->length);
    byte_reader_u16(&r); // the command's version
    if (entry->type != RAFT_ENTRY_COMMAND || byte_reader_u8(&r) != STORE_COMMAND_TXN ||
        store_txn_decode(member->txn, &r) != STORE_OK)
        return;
    for (size_t i = 0; i < member->txn->txn.then_count; i++) {
        const struct store_op *op = &member->txn->txn.then[i];
        struct member_record record;
        uint8_t key[MEMBER_KEY_SIZE];
        if (op->kind != STORE_PUT || op->key.length != sizeof(key) ||
            !member_record_decode(&record, op->value))
            continue;
        member_key(key, record.id);
        if (memcmp(op->key.data, key, sizeof(key)) == 0)
            member_peers_expect(member, record.id, record.peer);
    }
}

// A member that starts has only the records of its last snapshot until there is a leader. The
// voters that it needs to elect one may have joined or moved since then, so it looks in its log.
static int raft_backend_find_peers(struct member *member, struct error *err)
{
    enum { BATCH_ENTRIES = 64, BATCH_BYTES = 1 << 20 };
    const struct raft_storage *storage = wal_storage(member->wal);
    struct raft_stored stored;
    int r = storage->load(storage->context, &stored);
    for (uint64_t next = member->state_machine->applied + 1; !r && next <= stored.last_index;) {
        struct raft_entry entries[BATCH_ENTRIES];
        size_t count = BATCH_ENTRIES;
        r = storage->read(storage->context, next, stored.last_index, BATCH_BYTES, entries, &count);
        for (size_t i = 0; !r && i < count; i++)
            raft_backend_find_in_entry(member, &entries[i]);
        if (storage->release)
            storage->release(storage->context);
        next += count;
    }
    return r ? error_set_errno(err, -r, "cannot read the store's log") : 0;
}

static int raft_backend_start(struct member *member, struct error *err)
{
    const char *address = member->options.listen_peer;
    int r = start_wal_thread(member, err);
    if (!r)
        r = connection_listen(member->loop, address, member_peer_accept, member,
                              &member->peer_listener, err);
    if (r)
        return r;
    member->connections.before_flush = pump_before_flush;
    member->connections.context = member;
    member_peers_refresh(member);
    r = raft_backend_find_peers(member, err);
    if (r)
        return r;
    member_peers_try_given(member);
    log_info("member %016" PRIx64 " '%s': listening for peers on %s", member->id, member->self.name,
             address);
    return 0;
}

static void raft_backend_tick(struct member *member)
{
    member_raft_tick(member);
    if (member_lacks_leader(member))
        member_pending_give_up(member);
    member_peers_tick(member);
    member_snapshot_tick(member);
    member_ca_tick(member);
    if (!member->stopped)
        membership_tick(member);
}

static void raft_backend_stop(struct member *member)
{
    connection_unlisten(member->peer_listener);
    if (member->wal_thread)
        member_snapshot_cancel(member);
    if (member->poll_open)
        uv_close((uv_handle_t *)&member->wal_poll, NULL);
    wal_thread_stop(member->wal_thread);
    member->wal_thread = NULL;
    if (member->async_open)
        uv_close((uv_handle_t *)&member->wal_event, NULL);
}

static void raft_backend_free(struct member *member)
{
    member_raft_free(member);
    wal_close(member->wal);
    free(member->snapshots);
}

// ---- requests ----

static void raft_backend_inspect(const struct member *member, struct raft_status *status)
{
    raft_inspect(member->raft, status);
}

// Whether the operations add a key or write a large value. A full store refuses those, but still
// replaces small values, because hosts would otherwise lose their leases.
static bool writes_more(const struct member *member, const struct store_op *ops, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (ops[i].kind != STORE_PUT)
            continue;
        const struct mvcc_key *key = mvcc_find(&member->state_machine->mvcc, ops[i].key);
        if (ops[i].value.length > SMALL_VALUE || !key || !mvcc_newest(key))
            return true;
    }
    return false;
}

static bool txn_writes_more(const struct member *member, const struct store_txn *txn)
{
    return writes_more(member, txn->then, txn->then_count) ||
           writes_more(member, txn->otherwise, txn->otherwise_count);
}

static bool raft_backend_refuses_writes(struct member *member)
{
    return wal_is_full(member->wal, DISK_RESERVE) && wal_thread_is_full(member->wal_thread);
}

// `txn` is NULL for a change that always needs memory.
static enum store_status raft_backend_check_capacity(struct member *member,
                                                     const struct store_txn *txn)
{
    if (raft_backend_refuses_writes(member))
        return STORE_DISK_FULL;
    if (member->state_machine->mvcc.bytes > member->options.memory_limit &&
        (!txn || txn_writes_more(member, txn)))
        return STORE_FULL;
    return STORE_OK;
}

// Whether the transaction is only a lease renewal, which may be delayed a little.
static bool raft_backend_is_renewal(const struct store_txn *txn)
{
    struct record_key key;
    const struct store_op *op = txn->then;
    return txn->then_count == 1 && !txn->otherwise_count && op->kind == STORE_PUT &&
           !record_key_parse(op->key, &key) && key.kind == RECORD_RENEWAL;
}

static enum store_status raft_backend_write(struct member *member, const struct store_txn *txn,
                                            const struct request *request)
{
    struct byte_writer bytes, command;
    struct raft_status raft;
    enum store_status status = STORE_OK;
    raft_inspect(member->raft, &raft);
    // The members' own changes must get through, even when the store is full. A follower refers the
    // client to the leader, whose disk may have space.
    if (request && request->kind == REQUEST_TXN && raft.role == RAFT_LEADER)
        status = raft_backend_check_capacity(member, txn);
    if (status != STORE_OK)
        return status;
    byte_writer_init(&bytes);
    byte_writer_init(&command);
    store_txn_encode(&bytes, txn);
    store_command_txn(&command, bytes.data, bytes.length);
    command.failed = command.failed || bytes.failed;
    if (!raft_backend_is_renewal(txn))
        status = member_propose(member, &command, request);
    else if (request && request->may_pass_on && raft.role != RAFT_LEADER)
        status = member_pass_on(member, &bytes, &command, request);
    else
        status = member_propose_later(member, &command, request);
    byte_writer_free(&bytes);
    return status;
}

bool raft_backend_take_passed_on(struct member *member, const uint8_t *payload, size_t length)
{
    const struct store_txn *txn = &member->txn->txn;
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    if (store_txn_decode(member->txn, &r) != STORE_OK || byte_reader_left(&r) ||
        store_txn_check(txn, false) != STORE_OK || !raft_backend_is_renewal(txn))
        return false;
    // The follower gives up if the renewal doesn't appear in the log.
    if (raft_backend_check_capacity(member, txn) == STORE_OK)
        raft_backend_write(member, txn, NULL);
    return true;
}

static enum store_status request_lease(struct member *member, const struct request *request,
                                       struct byte_reader *body)
{
    enum protocol_request kind = request->kind;
    const uint8_t *bytes = body->data + body->offset;
    uint64_t id = byte_reader_u64(body);
    uint64_t ttl = kind == REQUEST_GRANT ? byte_reader_u64(body) : 0;
    if (body->failed || byte_reader_left(body))
        return STORE_INVALID;
    if (kind == REQUEST_RENEW)
        return member_read(member, request, member_renew_lease, bytes, sizeof(id));
    if (kind == REQUEST_GRANT) {
        if (id == 0 && random_bytes(&id, sizeof(id)))
            return STORE_BUSY;
        id &= (UINT64_C(1) << 53) - 1; // JSON tools represent integers only up to 53 bits exactly
        enum store_status status = raft_backend_check_capacity(member, NULL);
        if (status != STORE_OK)
            return status;
    }
    struct byte_writer command;
    byte_writer_init(&command);
    store_command_lease(
        &command, kind == REQUEST_GRANT ? STORE_COMMAND_GRANT : STORE_COMMAND_REVOKE, id, ttl);
    return member_propose(member, &command, request);
}

static enum store_status request_compact(struct member *member, const struct request *request,
                                         struct byte_reader *body)
{
    struct byte_writer command;
    uint64_t revision = byte_reader_u64(body);
    if (body->failed || byte_reader_left(body))
        return STORE_INVALID;
    byte_writer_init(&command);
    store_command_compact(&command, revision);
    return member_propose(member, &command, request);
}

static enum store_status request_move_leader(struct member *member, const struct request *request,
                                             struct byte_reader *body)
{
    int r = raft_transfer_leadership(member->raft, byte_reader_u64(body));
    if (!r)
        member_answer_status(request, STORE_OK);
    return member_status_of(r);
}

static enum store_status request_hash(struct member *member, const struct request *request,
                                      struct byte_reader *body)
{
    const struct state_machine *machine = member->state_machine;
    return member_answer_hash(member, request, machine->applied, state_machine_hash(machine));
}

// ---- what `ferry cluster store` shows ----

// The other voters that this member doesn't hear from: their names, with the cause if it is known.
static json_t *silent_voters(struct member *member, const struct raft_status *status)
{
    struct member_record records[RAFT_MEMBERS_MAX];
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    json_t *names = json_array();
    for (unsigned i = 0; i < count; i++) {
        if (!(raft_configuration_roles(status->configuration, records[i].id) & RAFT_VOTER) ||
            records[i].id == member->id || member_peer_is_heard(member, records[i].id))
            continue;
        json_auto_t *failure = member_peer_describe_failure(member, &records[i]);
        json_array_append_new(
            names, failure ? json_sprintf("%s (%s)", records[i].name, json_string_value(failure))
                           : json_string(records[i].name));
    }
    return names;
}

static json_t *raft_backend_describe(struct member *member)
{
    struct raft_status status;
    struct wal_status wal;
    struct member_record leader = {.name = ""};
    raft_inspect(member->raft, &status);
    wal_inspect(member->wal, &wal);
    if (status.leader)
        member_find_record(member, status.leader, &leader);
    return json_from_fields((struct json_field[]){
        {"role", json_string(raft_role_name(status.role))},
        {"term", json_integer(status.hard_state.term)},
        {"leader_name", json_string(leader.name)},
        {"silent_voters", silent_voters(member, &status)},
        {"changing", json_boolean(raft_configuration_is_joint(status.configuration) ||
                                  status.configuration_index > status.commit)},
        {"commit", json_integer(status.commit)},
        {"applied", json_integer(status.applied)},
        {"durable", json_integer(status.durable)},
        {"snapshot", json_integer(status.snapshot.index)},
        {"log_first", json_integer(status.before.index + 1)},
        {"bytes_limit", json_integer(member->options.memory_limit)},
        {"copied_at", json_integer(member->copied_at)},
        {"leases", json_integer(member->state_machine->lease_count)},
        {"log_segments", json_integer(wal.last_segment - wal.first_segment + 1)},
        {"log_frames", json_integer(wal.frames)},
        {"elections", json_integer(status.counters->elections)},
        {"disk_full", json_boolean(wal_thread_is_full(member->wal_thread))},
        {"refuses_writes", json_boolean(raft_backend_refuses_writes(member))},
        {"write_through", json_boolean(wal.write_through)},
        {"direct", json_boolean(wal.direct)},
        {"cluster_version", json_integer(member->state_machine->version)},
        {NULL, NULL},
    });
}

static json_t *raft_backend_describe_member(struct member *member,
                                            const struct member_record *record)
{
    struct raft_status status;
    struct raft_peer_status peer;
    raft_inspect(member->raft, &status);
    uint8_t roles = raft_configuration_roles(status.configuration, record->id);
    bool is_self = record->id == member->id;
    json_t *match = json_null();
    const char *role = "joining";
    if (roles & RAFT_VOTER)
        role = record->id == status.leader ? "leader" : "voter";
    else if (roles & RAFT_VOTER_OLD)
        role = "leaving";
    else if (roles & RAFT_LEARNER)
        role = "learner";
    if (is_self)
        match = json_integer((json_int_t)status.durable);
    else if (raft_inspect_peer(member->raft, record->id, &peer) == 0)
        match = json_integer((json_int_t)peer.match);
    json_t *problems = json_array();
    if (handover_disk_is_full(member, record->id))
        json_array_append_new(problems, json_string("its data directory is out of disk space"));
    json_array_append_new(problems, member_peer_describe_failure(member, record));
    return json_pack("{s:s, s:o, s:b, s:o}", "role", role, "match", match, "alive",
                     is_self || member_peer_is_heard(member, record->id), "problems", problems);
}

const struct member_backend raft_backend = {
    .open = raft_backend_open,
    .start = raft_backend_start,
    .tick = raft_backend_tick,
    .stop = raft_backend_stop,
    .free = raft_backend_free,
    .inspect = raft_backend_inspect,
    .confirm = member_raft_confirm,
    .write = raft_backend_write,
    .forget_client = member_forget_client,
    .handlers = {[REQUEST_GRANT] = request_lease,
                 [REQUEST_REVOKE] = request_lease,
                 [REQUEST_RENEW] = request_lease,
                 [REQUEST_COMPACT] = request_compact,
                 [REQUEST_HASH] = request_hash,
                 [REQUEST_MOVE_LEADER] = request_move_leader},
    .describe = raft_backend_describe,
    .describe_member = raft_backend_describe_member,
};
