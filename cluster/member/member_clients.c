#include "cluster/member/member_clients.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "base/share.h"
#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_clients_internal.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/member_snapshot.h"
#include "cluster/member/membership.h"
#include "cluster/member/subject.h"

enum {
    STALLED_TICKS = 1000, // until a client that doesn't read its answers is cut off
    REQUESTS_MAX = 1024,  // requests of one client in progress
    CLIENTS_MAX = 1024,   // connections, besides those of client hosts
    HOST_CLIENTS = 8,     // extra connections per client host; an idle host has four
    PASSES_MAX = 32,      // handshakes per second that may skip the queue
    // Unread answers of all clients together, in bytes.
    QUEUED_MAX = 128 << 20,
    WAITING_BYTES_MAX = 64 << 20, // memory of all watches and waiting reads
    READING_BYTES = 4 << 20,      // waiting reads of one client
    JOIN_SECONDS = 60,            // time for a joining host to finish
    // A client host sends its own keepalive probes. A member's probes only free the connection
    // slots of dead hosts.
    HOST_PROBE_SECONDS = 180,
    ANSWER_ID = 8,
};

bool member_clients_create(struct member *member)
{
    member->clients = calloc(1, sizeof(*member->clients));
    return member->clients != NULL;
}

// ---- For the other parts ----

bool member_client_has_capacity(const struct client *client)
{
    size_t queued = connection_queued(client->connection);
    // Clients that read their answers don't have to wait for those that don't.
    return queued < MEMBER_CLIENT_QUEUE &&
           client->member->clients->queued_bytes < (queued ? 1u : 2u) * QUEUED_MAX;
}

bool member_clients_keep_up(const struct member *member)
{
    return member->clients->queued_bytes < QUEUED_MAX;
}

static bool has_same_certificate(const struct client *one, const struct client *other)
{
    return one->has_subject && other->has_subject &&
           subject_is_same_party(&one->subject, &other->subject);
}

void member_client_attend(struct client *client)
{
    if (!client->attended)
        LIST_INSERT_HEAD(&client->member->clients->attended, client, attended_link);
    client->attended = true;
}

bool member_client_may_wait(const struct client *client, size_t bytes)
{
    const struct clients *clients = client->member->clients;
    const struct client *other;
    size_t own = 0;
    if (clients->waiting_bytes + bytes <= WAITING_BYTES_MAX / 4)
        return true; // within the share, even if this certificate had all waiting bytes
    LIST_FOREACH (other, &clients->list, link)
        if (other == client || has_same_certificate(other, client))
            own += other->reading_bytes + other->watch_bytes;
    return share_allows(WAITING_BYTES_MAX, clients->waiting_bytes, own, bytes);
}

bool member_client_begin(struct client *client, size_t bytes)
{
    if (bytes && client->reading_bytes && client->reading_bytes + bytes > READING_BYTES)
        return false;
    if (bytes && !member_client_may_wait(client, bytes))
        return false;
    client->requests++;
    client->reading_bytes += bytes;
    client->member->clients->waiting_bytes += bytes;
    return true;
}

void member_client_end(struct client *client, size_t bytes)
{
    client->requests--;
    client->reading_bytes -= bytes;
    client->member->clients->waiting_bytes -= bytes;
}

const struct tls_subject *member_client_subject(const struct client *client)
{
    return client->has_subject ? &client->subject : NULL;
}

bool member_client_may_renew(struct client *client)
{
    if (client->member->ticks < client->renewal_again)
        return false;
    client->renewal_again = client->member->ticks + member_ticks_of(client->member, 1);
    return true;
}

void member_client_end_token(struct client *client, uint64_t id)
{
    if (client->without_token != id && !member_end_token(client->member, id))
        client->without_token = id;
}

uint32_t member_clients_access_sum(struct member *member)
{
    const struct clients *clients = member->clients;
    bool is_current = clients->led && !member_access_has_changed(member, clients->access_revision);
    return is_current ? clients->access_sum : member_access_sum(member);
}

struct byte_writer *member_begin_answer(struct member *member)
{
    byte_writer_reset(&member->frame);
    store_answer_status(&member->frame, STORE_OK, member->state_machine->mvcc.revision, 0);
    return &member->frame;
}

enum store_status member_answer(const struct request *request, const struct byte_writer *answer)
{
    struct client *client = request->client;
    uint8_t id[ANSWER_ID];
    if (answer->failed)
        return STORE_BUSY;
    if (answer->length > CONNECTION_FRAME_MAX - sizeof(id)) {
        member_answer_status(request, STORE_TOO_LARGE);
        return STORE_OK;
    }
    client->member->clients->queued_bytes += answer->length;
    member_client_attend(client);
    bytes_put_u64(id, request->id);
    connection_send2(client->connection, PROTOCOL_ANSWER, id, sizeof(id), answer->data,
                     answer->length);
    return STORE_OK;
}

void member_answer_status(const struct request *request, enum store_status status)
{
    struct member *member = request->client->member;
    struct byte_writer *w = &member->frame;
    char address[MEMBER_ADDRESS_SIZE];
    if (status == STORE_NOT_LEADER && !member_leader_address(member, address))
        status = STORE_NO_LEADER;
    byte_writer_reset(w);
    store_answer_status(w, status, member->state_machine->mvcc.revision,
                        member->state_machine->mvcc.compacted);
    if (status == STORE_NOT_LEADER)
        byte_writer_string(w, address);
    member_answer(request, w);
}

// ---- Snapshots for clients ----

// Ends a snapshot that couldn't be sent completely.
static void stream_fail(struct client *client)
{
    store_snapshot_end(client->streaming);
    client->streaming = NULL;
    member_answer_status(&client->stream_request, STORE_BUSY);
}

// Sends the next parts of a snapshot, as far as the client has capacity for them.
static void stream_snapshot(struct client *client)
{
    struct member *member = client->member;
    while (client->streaming && member_client_has_capacity(client)) {
        struct byte_writer *w = &member->frame;
        bool done = false;
        uint8_t head[ANSWER_ID + 1];
        byte_writer_reset(w);
        if (store_snapshot_encode(client->streaming, w, SNAPSHOT_PIECE_BYTES, &done)) {
            stream_fail(client);
            return;
        }
        bytes_put_u64(head, client->stream_request.id);
        head[ANSWER_ID] = done;
        member->clients->queued_bytes += w->length;
        connection_send2(client->connection, PROTOCOL_CHUNK, head, sizeof(head), w->data,
                         w->length);
        if (done) {
            store_snapshot_end(client->streaming);
            client->streaming = NULL;
            member->copied_at = clock_realtime_ns() / NSEC_PER_SEC;
        }
    }
}

static enum store_status request_snapshot(struct member *member, const struct request *request,
                                          struct byte_reader *body)
{
    struct client *client = request->client;
    if (client->streaming || store_snapshot_begin(&client->streaming, member->state_machine))
        return STORE_BUSY;
    // In etcd, the CA's key is among the other data. No backup may contain it.
    store_snapshot_leave_out(
        client->streaming,
        (struct store_bytes){(const uint8_t *)MEMBER_CA_KEY_KEY, sizeof(MEMBER_CA_KEY_KEY) - 1});
    client->stream_request = *request;
    member_answer_status(request, STORE_OK);
    stream_snapshot(client);
    return STORE_OK;
}

void member_clients_stop_snapshots(struct member *member)
{
    struct client *client;
    LIST_FOREACH (client, &member->clients->list, link)
        if (client->streaming)
            stream_fail(client);
}

// ---- Connections ----

static void member_clients_client_free(struct client *client)
{
    member_reads_forget_client(client->member, client);
    client->member->backend->forget_client(client->member, client);
    client->member->clients->waiting_bytes -= client->reading_bytes;
    member_watches_free(client);
    store_snapshot_end(client->streaming);
    if (client->attended)
        LIST_REMOVE(client, attended_link);
    if (client->host_counter)
        --*client->host_counter;
    LIST_REMOVE(client, link);
    client->member->clients->count--;
    free(client);
}

static void client_closed(void *owner, struct connection *connection, const char *reason)
{
    struct client *client = owner;
    struct member *member = client->member;
    // Log the reason only if the connection ended before its first request.
    if (!client->asked)
        member_log_refusal(member, connection, "a client connection", reason);
    member_clients_client_free(client);
}

static void client_end(struct client *client, const char *reason)
{
    connection_close(client->connection);
    client_closed(client, client->connection, reason);
}

// How many connections there may be. A quarter of the descriptors is left for the rest of ferryd.
static size_t member_clients_limit(const struct member *member)
{
    size_t wanted = CLIENTS_MAX + (size_t)member->clients->client_hosts * HOST_CLIENTS;
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) != 0 || wanted <= files.rlim_cur / 4 * 3)
        return wanted;
    return files.rlim_cur / 4 * 3 > CLIENTS_MAX ? files.rlim_cur / 4 * 3 : CLIENTS_MAX;
}

// Counts the connection of a client host, and returns whether it may stay. Each client host may
// have HOST_CLIENTS connections, and half of the rest.
static bool client_host_count_connection(struct client *client)
{
    struct clients *clients = client->member->clients;
    const char *name = client->subject.name;
    client->host_counter = &clients->of_hosts[crc32c(0, name, strlen(name)) % HOST_COUNTERS];
    if (++*client->host_counter <= HOST_CLIENTS)
        return true;
    const struct client *other;
    size_t limit = member_clients_limit(client->member), own = 0;
    if (clients->count <= limit / 4)
        return true; // within the share, even if this host had all connections
    LIST_FOREACH (other, &clients->list, link)
        own += other != client && has_same_certificate(other, client);
    return own < HOST_CLIENTS || share_allows(limit, clients->count - 1, own, 1);
}

// The peer's identity and protocol are only known after the TLS handshake.
static void client_ready(void *owner, struct connection *connection)
{
    struct client *client = owner;
    struct member *member = client->member;
    const char *fault = "no certificate for this cluster was presented";
    client->has_subject = connection_subject(connection, &client->subject);
    if (client->has_subject)
        fault = member_certificate_fault(member, &client->subject);
    if (!fault && connection_speaks(connection, PROTOCOL_CONTROL) &&
        subject_is_client_host(&client->subject))
        fault = "client hosts can only access the store";
    if (!fault)
        connection_identified(connection);
    if (connection_speaks(connection, PROTOCOL_CONTROL) ||
        connection_speaks(connection, PROTOCOL_STREAM)) {
        struct tls_subject subject = client->subject;
        if (fault)
            member_log_refusal(member, connection, "a client certificate", fault);
        member_clients_client_free(client);
        // A user who reads a console or a log may pause for any time.
        connection_limit_silence(connection, MEMBER_CLIENT_SILENCE_SECONDS * NSEC_PER_SEC, true);
        member->options.remote(member->options.remote_context, connection, &subject, fault);
        return;
    }
    if (!client->has_subject)
        return; // a host that is joining
    if (!fault && client->subject.client && member->options.hosts_only)
        fault = "client certificates are only valid for `ferry vm` and `ferry cluster`";
    if (!fault && subject_is_client_host(&client->subject)) {
        connection_delay_probes(connection, HOST_PROBE_SECONDS);
        if (!client_host_count_connection(client)) {
            client_end(client, "too many connections from the same host");
            return;
        }
    }
    client->denied = fault != NULL;
    if (!fault)
        connection_limit_frames(connection, CONNECTION_FRAME_MAX);
    if (fault)
        member_log_refusal(member, connection, "a client certificate", fault);
}

// A long poll: the empty answer is sent when the access lists no longer match the client host's
// checksum.
static enum store_status request_access_wait(struct member *member, const struct request *request,
                                             struct byte_reader *body)
{
    struct client *client = request->client;
    client->access_sum = byte_reader_u32(body);
    client->access_request.client = NULL;
    if (body->failed || byte_reader_left(body))
        return STORE_INVALID;
    if (client->access_sum == member_clients_access_sum(member))
        client->access_request = *request;
    else
        member_answer_status(request, STORE_OK);
    return STORE_OK;
}

static const struct {
    request_handler *handle;
    bool needs_leader; // other members may be behind
} handlers[REQUEST_KINDS] = {
    [REQUEST_TXN] = {member_request_txn, false},
    [REQUEST_WATCH] = {member_request_watch, false},
    [REQUEST_WATCH_CANCEL] = {member_request_watch_cancel, false},
    [REQUEST_PROGRESS] = {member_request_progress, false},
    [REQUEST_SNAPSHOT] = {request_snapshot, false},
    [REQUEST_STATUS] = {member_request_status, false},
    [REQUEST_MEMBERS] = {member_request_members, true},
    [REQUEST_LEASES] = {member_request_leases, true},
    [REQUEST_CLIENTS] = {member_request_clients, true},
    [REQUEST_ACCESS] = {member_request_access, true},
    [REQUEST_ACCESS_WAIT] = {request_access_wait, true},
    [REQUEST_HOST_RENEW] = {member_request_host_renew, true},
    [REQUEST_CLIENT_SIGN] = {member_request_client_sign, true},
    [REQUEST_CLIENT_REVOKE] = {member_request_client_revoke, true},
    [REQUEST_TOKEN] = {member_request_token, true},
    [REQUEST_JOIN] = {member_request_join, true},
    [REQUEST_ENROL] = {member_request_join, true},
    [REQUEST_MEMBER_REMOVE] = {member_request_remove, true},
    [REQUEST_MEMBER_ROLES] = {member_request_roles, true},
    [REQUEST_MEMBER_RETIRE] = {member_request_retire, true},
};

static enum store_status handle_request(struct member *member, const struct request *request,
                                        struct byte_reader *body)
{
    const struct client *client = request->client;
    struct raft_status status;
    // A client without a certificate may only ask for one.
    if (client->denied ||
        (request->kind != REQUEST_ENROL && connection_is_unauthenticated(client->connection)))
        return STORE_DENIED;
    if (client->has_subject && subject_is_client_host(&client->subject) &&
        !client_host_may_ask(request->kind))
        return STORE_DENIED;
    request_handler *handle = request->kind < REQUEST_KINDS ? handlers[request->kind].handle : NULL;
    if (!handle && request->kind < REQUEST_KINDS)
        handle = member->backend->handlers[request->kind];
    if (!handle || handlers[request->kind].needs_leader) {
        member->backend->inspect(member, &status);
        if (status.role != RAFT_LEADER)
            return STORE_NOT_LEADER; // the leader may have a version that knows the request
    }
    return handle ? handle(member, request, body) : STORE_INVALID;
}

// Keeps a transaction for the next patch, and turns a patch into the full transaction. A patch that
// doesn't apply is left unchanged, and no handler accepts it.
static void client_restore_txn(struct client *client, struct request *request,
                               struct byte_reader *body)
{
    const uint8_t *bytes = body->data + body->offset;
    if (request->kind == REQUEST_TXN)
        txn_base_keep(&client->base, request->id, bytes, byte_reader_left(body));
    if (request->kind != REQUEST_TXN_PATCH ||
        !txn_patch_apply(&client->base, request->id, bytes, byte_reader_left(body)))
        return;
    request->kind = REQUEST_TXN;
    byte_reader_init(body, client->base.body, client->base.length);
}

static bool client_frame(void *owner, struct connection *connection, uint16_t type,
                         const uint8_t *payload, size_t length)
{
    struct client *client = owner;
    struct member *member = client->member;
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    struct request request = {.client = client, .id = byte_reader_u64(&r)};
    request.kind = (enum protocol_request)byte_reader_u8(&r);
    if (type != PROTOCOL_REQUEST || r.failed)
        return false;
    client_restore_txn(client, &request, &r);
    client->asked = true;
    client->active = member->ticks;
    uint64_t began = clock_monotonic_ns();
    enum store_status status = STORE_BUSY;
    if (!member->stopped && client->requests < REQUESTS_MAX)
        status = handle_request(member, &request, &r);
    if (status != STORE_OK)
        member_answer_status(&request, status);
    // A client that doesn't read its answers can't send further requests. If requests have kept the
    // loop busy for long, the next ones wait for the next tick, so that they don't delay
    // heartbeats.
    member->clients->turn_ns += clock_monotonic_ns() - began;
    if (!member_client_has_capacity(client) || member->clients->turn_ns > MEMBER_TURN_NS) {
        client->paused = true;
        member_client_attend(client);
        connection_pause(connection, true);
    }
    return true;
}

static const struct connection_callbacks client_callbacks = {
    .ready = client_ready, .frame = client_frame, .closed = client_closed};

static bool is_unauthenticated(const struct client *client)
{
    return !connection_is_ready(client->connection) ||
           connection_is_unauthenticated(client->connection);
}

static bool member_clients_is_idle(const struct client *client)
{
    return !client->requests && !client->watch_count && !client->streaming &&
           !connection_queued(client->connection) && connection_is_remote(client->connection);
}

// Orders idle clients: first those without any request, then those whose last request is oldest.
static bool is_idler(const struct client *one, const struct client *other)
{
    return one->asked == other->asked ? one->active < other->active : !one->asked;
}

// Limits the number of clients: a new client replaces the client that has been idle for longest. An
// idle client can connect again when it needs to. Returns false if all clients are busy.
static bool limit_clients(struct member *member, const struct client *new)
{
    struct client *client, *idlest = NULL;
    if (member->clients->count <= member_clients_limit(member))
        return true;
    LIST_FOREACH (client, &member->clients->list, link)
        if (client != new && member_clients_is_idle(client) &&
            (!idlest || is_idler(client, idlest)))
            idlest = client;
    if (idlest)
        client_end(idlest, "too many clients, and this one was idle the longest");
    return idlest != NULL;
}

// The members' own hosts renew leases and run the manager, so their handshakes don't wait behind
// those of all client hosts. An address proves nothing: guests may have it, too. So only a few
// handshakes may skip the queue.
static bool member_clients_let_pass(struct member *member, const struct connection *connection)
{
    if (member->clients->passed == PASSES_MAX ||
        !member_peers_have_host(member, connection_peer_address(connection)))
        return false;
    member->clients->passed++;
    return true;
}

void member_client_accept(uv_stream_t *listener, int status)
{
    static const char *const protocols[] = {PROTOCOL_CONTROL, PROTOCOL_STREAM};
    struct member *member = listener->data;
    struct client *client = status < 0 ? NULL : calloc(1, sizeof(*client));
    if (!client)
        return;
    client->member = member;
    client->since = client->active = member->ticks;
    LIST_INIT(&client->watches);
    client->connection =
        connection_accept(&member->connections, listener, member->tls, &client_callbacks, client);
    if (!client->connection) {
        free(client);
        return;
    }
    connection_limit_silence(client->connection, MEMBER_CLIENT_SILENCE_SECONDS * NSEC_PER_SEC,
                             false);
    if (connection_is_ready(client->connection)) { // no TLS, so no handshake to wait for
        connection_identified(client->connection);
        connection_limit_frames(client->connection, CONNECTION_FRAME_MAX);
    }
    connection_take_turns(client->connection, member_clients_let_pass(member, client->connection));
    if (member->options.own_tls)
        connection_admit_unauthenticated(client->connection);
    else
        connection_admit_clients(client->connection);
    if (member->options.remote)
        connection_offer(client->connection, protocols, 2);
    LIST_INSERT_HEAD(&member->clients->list, client, link);
    member->clients->count++;
    // Clients on this host are never refused.
    if (connection_is_remote(client->connection) && !limit_clients(member, client))
        client_end(client, "too many clients");
}

static void member_clients_end_unauthenticated(struct member *member)
{
    struct client *client, *next;
    LIST_FOREACH_SAFE (client, &member->clients->list, link, next) {
        if (client->has_subject)
            continue;
        unsigned seconds =
            connection_is_ready(client->connection) ? JOIN_SECONDS : MEMBER_AUTHENTICATION_SECONDS;
        if (connection_awaits_turn(client->connection))
            client->since = member->ticks; // this member caused the delay, so restart the timeout
        if (is_unauthenticated(client) &&
            member->ticks - client->since > member_ticks_of(member, seconds))
            client_end(client, "timed out waiting for it to authenticate or join");
    }
}

static void member_clients_count_host(void *context, const struct member_record *record)
{
    ++*(unsigned *)context;
}

// Ends connections whose certificates are no longer valid, and answers the client hosts that have
// something new to poll. Checks the certificates of hosts only if `all` is set.
static void member_clients_check_access(struct member *member, bool leads, bool all)
{
    struct client *client, *next;
    uint32_t sum = member->clients->access_sum = leads ? member_access_sum(member) : 0;
    LIST_FOREACH_SAFE (client, &member->clients->list, link, next) {
        if (client->access_request.client && (!leads || client->access_sum != sum)) {
            member_answer_status(&client->access_request, STORE_OK);
            client->access_request.client = NULL;
        }
        const char *fault =
            client->has_subject && !client->denied && (all || client->subject.client)
                ? member_certificate_fault_later(member, &client->subject)
                : NULL;
        if (!fault)
            continue;
        member_log_refusal(member, client->connection, "a client certificate", fault);
        client_end(client, fault);
    }
    member_peers_check_access(member);
}

// Revocations are in the store, so they are checked when they change. Expiry is checked once a
// second. Expiry doesn't end a host's connection, so hosts are checked less often.
static void member_clients_follow_access(struct member *member)
{
    struct clients *clients = member->clients;
    struct raft_status status;
    member->backend->inspect(member, &status);
    bool leads = status.role == RAFT_LEADER;
    bool changed = member_access_has_changed(member, clients->access_revision);
    clients->access_revision = member->state_machine->mvcc.revision;
    if (changed) {
        clients->client_hosts = 0;
        member_each_client_host(member, member_clients_count_host, &clients->client_hosts);
        member->connections.expected = clients->client_hosts * HOST_CLIENTS / 2;
    }
    if (changed || leads != clients->led || member->ticks % member_ticks_of(member, 1) == 0)
        member_clients_check_access(member, leads,
                                    changed || member->ticks % member_ticks_of(member, 10) == 0);
    clients->led = leads;
}

struct connection *member_dial_host(struct member *member, const char *address,
                                    const struct connection_callbacks *callbacks, void *owner)
{
    if (!member->tls || member->stopping)
        return NULL;
    return connection_dial(&member->connections, address, member->tls, callbacks, owner);
}

// Whether a client has left more than its share unread for too long. Such a client is cut off.
static bool client_is_stalled(struct client *client)
{
    size_t queued = connection_queued(client->connection);
    bool slow = queued && !member_client_has_capacity(client) && queued >= client->queued_before;
    client->queued_before = queued;
    client->stalled_ticks = slow ? client->stalled_ticks + 1 : 0;
    return client->stalled_ticks > STALLED_TICKS;
}

bool member_clients_are_idle(const struct member *member)
{
    return member->clients->turn_ns == 0;
}

static bool client_needs_ticks(const struct client *client)
{
    return connection_queued(client->connection) || client->paused || client->lags ||
           client->streaming;
}

void member_clients_tick(struct member *member)
{
    struct client *client, *next;
    member->clients->turn_ns = 0;
    member->clients->queued_bytes = 0;
    LIST_FOREACH (client, &member->clients->attended, attended_link)
        member->clients->queued_bytes += connection_queued(client->connection);
    member_watches_tick(member);
    if (member->ticks % member_ticks_of(member, 1) == 0) {
        member->clients->passed = 0;
        member_clients_end_unauthenticated(member);
    }
    member_clients_follow_access(member);
    LIST_FOREACH_SAFE (client, &member->clients->attended, attended_link, next) {
        if (client_is_stalled(client)) {
            connection_close(client->connection);
            member_clients_client_free(client);
            continue;
        }
        if (!client_needs_ticks(client)) {
            LIST_REMOVE(client, attended_link);
            client->attended = false;
            continue;
        }
        if (!member_client_has_capacity(client))
            continue;
        member_watches_continue(client);
        stream_snapshot(client);
        client->paused = false;
        connection_pause(client->connection, false);
    }
}

void member_clients_close(struct member *member)
{
    struct client *client, *next;
    LIST_FOREACH_SAFE (client, &member->clients->list, link, next) {
        connection_close(client->connection);
        member_clients_client_free(client);
    }
}
