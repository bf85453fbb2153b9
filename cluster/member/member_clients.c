#include "cluster/member/member_clients.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/share.h"
#include "base/tls/tls.h"
#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_peers.h"
#include "cluster/member/member_snapshot.h"
#include "cluster/member/membership.h"
#include "cluster/member/subject.h"

enum {
    STALLED_TICKS = 1000, // until a client that doesn't read its answers is cut off
    REQUESTS_MAX = 1024,  // requests of one client in progress
    WATCHES_MAX = 4096,   // watches of one client
    CLIENTS_MAX = 1024,
    // Limits for all clients together: unread answers, watches.
    QUEUED_MAX = 128 << 20,
    WAITING_BYTES_MAX = 64 << 20, // watches and waiting reads
    READING_BYTES = 4 << 20,      // waiting reads of one client
    JOIN_SECONDS = 60,            // time for a joining host to finish
    // Election timeouts without a leader until watches are ended. Their clients then try another
    // member.
    LEADERLESS_ELECTIONS = 2,
    EVENTS_BYTES = 256 << 10,
    EVENTS_HEAD_MAX = 64,
    ANSWER_ID = 8,
};

struct watch {
    LIST_ENTRY(watch) link;
    struct request request;
    uint64_t next;     // the first revision that was not delivered
    bool progress;     // also report progress when there were no changes
    uint64_t asked;    // the client waits until the watch has reported this revision
    uint64_t reported; // the last revision reported as progress
    enum store_span span;
    struct store_bytes key, end, except; // point to memory behind this struct
};

struct client {
    LIST_ENTRY(client) link;
    struct member *member;
    struct connection *connection;
    bool asked;       // has sent at least one request
    bool denied;      // its certificate isn't valid here
    uint64_t since;   // the tick in which it connected
    uint64_t active;  // the tick of its last request, or in which it connected
    bool has_subject; // it has a certificate, described by `subject`
    struct tls_subject subject;
    unsigned requests; // in progress
    size_t reading_bytes, watch_bytes;
    unsigned watch_count;
    LIST_HEAD(, watch) watches;
    uint64_t renewal_again; // no new certificate for a client host before this tick
    size_t queued_before;   // unread bytes at the last check, which shows whether it reads
    uint32_t stalled_ticks;
    struct store_snapshot *streaming; // a snapshot being sent
    struct request stream_request;
};

struct clients {
    LIST_HEAD(, client) list;
    // Bytes that clients had not read at the last tick, and those added since.
    size_t queued_bytes;
    size_t waiting_bytes;
    uint64_t turn_ns;          // time spent on requests since the last tick
    uint64_t watched_revision; // watches are served up to this revision
    uint64_t access_revision;  // certificates in use were checked up to this revision
    uint64_t leaderless_ticks;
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

static bool has_same_certificate(const struct client *one, const struct client *other)
{
    return one->has_subject && other->has_subject &&
           subject_is_same_party(&one->subject, &other->subject);
}

// Whether a request of the client may wait, with these bytes. Each certificate has its part.
static bool client_may_wait(const struct client *client, size_t bytes)
{
    const struct clients *clients = client->member->clients;
    const struct client *other;
    size_t own = 0;
    if (clients->waiting_bytes + bytes <= WAITING_BYTES_MAX / 4)
        return true; // also if all are its own
    LIST_FOREACH (other, &clients->list, link)
        if (other == client || has_same_certificate(other, client))
            own += other->reading_bytes + other->watch_bytes;
    return share_allows(WAITING_BYTES_MAX, clients->waiting_bytes, own, bytes);
}

bool member_client_begin(struct client *client, size_t bytes)
{
    if (bytes && client->reading_bytes && client->reading_bytes + bytes > READING_BYTES)
        return false;
    if (bytes && !client_may_wait(client, bytes))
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

// ---- Watches ----

static size_t watch_size(const struct watch *watch)
{
    return sizeof(*watch) + watch->key.length + watch->end.length + watch->except.length;
}

static void watch_free(struct watch *watch)
{
    struct client *client = watch->request.client;
    client->watch_count--;
    client->watch_bytes -= watch_size(watch);
    client->member->clients->waiting_bytes -= watch_size(watch);
    LIST_REMOVE(watch, link);
    free(watch);
}

static bool watch_sees(const struct watch *watch, struct store_bytes key)
{
    if (key.data[0] == 0)
        return false; // keys that are reserved for the cluster
    if (watch->except.length && key.length >= watch->except.length &&
        memcmp(key.data, watch->except.data, watch->except.length) == 0)
        return false;
    if (watch->span == STORE_ONE)
        return store_bytes_equal(key, watch->key);
    if (store_bytes_compare(key, watch->key) < 0)
        return false;
    return watch->span == STORE_REST || store_bytes_compare(key, watch->end) < 0;
}

static void encode_event(struct byte_writer *w, const struct mvcc_event *event)
{
    const struct mvcc_version *version = mvcc_version_of(event->key, event->revision);
    struct store_key_value kv = {
        .key = event->key->key,
        .value = {version->value, version->length},
        .create_revision = version->create,
        .mod_revision = version->mod,
        .version = version->version,
        .lease = version->lease,
    };
    byte_writer_u8(w, version->value ? STORE_PUT : STORE_DELETE);
    store_key_value_encode(w, &kv);
}

static void send_events(struct watch *watch, enum store_status status, uint64_t through,
                        uint32_t count, const void *events, size_t length)
{
    struct byte_writer head;
    uint8_t buffer[EVENTS_HEAD_MAX];
    struct client *client = watch->request.client;
    struct mvcc *mvcc = &client->member->state_machine->mvcc;
    byte_writer_init_fixed(&head, buffer, sizeof(buffer));
    byte_writer_u64(&head, watch->request.id);
    // The state at a compacted revision can still be read, but its changes are gone.
    uint64_t oldest = watch->next > mvcc->compacted ? watch->next : mvcc->compacted + 1;
    store_answer_status(&head, status, through, oldest);
    byte_writer_u32(&head, count);
    client->member->clients->queued_bytes += length;
    connection_send2(client->connection, PROTOCOL_EVENTS, head.data, head.length, events, length);
}

// Sends events while the client has capacity for them, always whole revisions. Returns false if the
// watch has ended.
static bool serve_watch(struct watch *watch)
{
    struct client *client = watch->request.client;
    struct member *member = client->member;
    struct mvcc *mvcc = &member->state_machine->mvcc;
    struct byte_writer *w = &member->frame;

    if (watch->next <= mvcc->compacted) {
        send_events(watch, STORE_COMPACTED, mvcc->revision, 0, NULL, 0);
        return false;
    }
    size_t at = mvcc_event_find(mvcc, watch->next);
    while (at < mvcc->event_count && member_client_has_capacity(client)) {
        uint32_t count = 0;
        uint64_t revision = watch->next - 1;
        byte_writer_reset(w);
        while (at < mvcc->event_count) {
            const struct mvcc_event *event = mvcc_event_at(mvcc, at);
            if (event->revision != revision && w->length > EVENTS_BYTES)
                break;
            revision = event->revision;
            if (watch_sees(watch, event->key->key)) {
                encode_event(w, event);
                count++;
            }
            at++;
        }
        if (w->failed)
            return true; // tried again with the next change
        watch->next = revision + 1;
        // All events of a revision are sent together, but a revision that deletes a range can be of
        // any size. If it is too large, the client gets the same answer as after a compaction: it
        // reads the state and watches from there.
        if (w->length > CONNECTION_FRAME_MAX - EVENTS_HEAD_MAX) {
            send_events(watch, STORE_COMPACTED, mvcc->revision, 0, NULL, 0);
            return false;
        }
        if (count) {
            send_events(watch, STORE_OK, revision, count, w->data, w->length);
            watch->reported = revision;
        }
    }
    bool asked = watch->reported < watch->asked && watch->asked <= mvcc->revision;
    if ((asked || watch->progress) && at == mvcc->event_count && watch->reported < mvcc->revision) {
        send_events(watch, STORE_OK, mvcc->revision, 0, NULL, 0);
        watch->reported = mvcc->revision;
    }
    return true;
}

// Copies a key to `*at`, the memory behind a watch.
static void watch_keep(struct store_bytes *key, uint8_t **at)
{
    if (key->length)
        memcpy(*at, key->data, key->length);
    key->data = *at;
    *at += key->length;
}

static enum store_status request_watch(struct member *member, const struct request *request,
                                       struct byte_reader *body)
{
    struct client *client = request->client;
    struct watch wanted = {.request = *request};
    wanted.key.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted.key.length);
    wanted.span = (enum store_span)byte_reader_u8(body);
    wanted.end.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted.end.length);
    uint64_t from = byte_reader_u64(body);
    uint8_t flags = byte_reader_left(body) ? byte_reader_u8(body) : 0;
    if (flags & PROTOCOL_WATCH_EXCEPT)
        wanted.except.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted.except.length);
    if (body->failed || byte_reader_left(body) || wanted.span > STORE_REST ||
        (flags & ~(PROTOCOL_WATCH_PROGRESS | PROTOCOL_WATCH_EXCEPT)))
        return STORE_INVALID;
    const struct tls_subject *subject = member_client_subject(client);
    if (subject && subject_is_client_host(subject) &&
        !client_host_may_watch(wanted.key, wanted.span, wanted.end))
        return STORE_DENIED;
    if (client->watch_count >= WATCHES_MAX)
        return STORE_TOO_LARGE;
    struct watch *watch =
        client_may_wait(client, watch_size(&wanted)) ? malloc(watch_size(&wanted)) : NULL;
    if (!watch)
        return STORE_BUSY;
    wanted.next = from ? from : member->state_machine->mvcc.revision + 1;
    wanted.reported = wanted.next - 1;
    wanted.progress = flags & PROTOCOL_WATCH_PROGRESS;
    uint8_t *keys = (uint8_t *)(watch + 1);
    watch_keep(&wanted.key, &keys);
    watch_keep(&wanted.end, &keys);
    watch_keep(&wanted.except, &keys);
    *watch = wanted;
    LIST_INSERT_HEAD(&client->watches, watch, link);
    client->watch_count++;
    client->watch_bytes += watch_size(watch);
    member->clients->waiting_bytes += watch_size(watch);
    member_answer_status(request, STORE_OK);
    if (!serve_watch(watch))
        watch_free(watch);
    return STORE_OK;
}

static enum store_status request_watch_cancel(struct member *member, const struct request *request,
                                              struct byte_reader *body)
{
    struct watch *watch;
    uint64_t which = byte_reader_u64(body);
    LIST_FOREACH (watch, &request->client->watches, link)
        if (watch->request.id == which)
            break;
    if (!watch)
        return STORE_INVALID;
    watch_free(watch);
    member_answer_status(request, STORE_OK);
    return STORE_OK;
}

// The answer is a frame of the watch.
static enum store_status request_progress(struct member *member, const struct request *request,
                                          struct byte_reader *body)
{
    struct watch *watch;
    uint64_t revision = byte_reader_u64(body);
    LIST_FOREACH (watch, &request->client->watches, link)
        if (watch->request.id == request->id)
            break;
    if (!watch || body->failed || byte_reader_left(body))
        return STORE_INVALID;
    watch->asked = revision;
    if (!serve_watch(watch))
        watch_free(watch);
    return STORE_OK;
}

static void serve_client(struct client *client)
{
    struct watch *watch, *next;
    LIST_FOREACH_SAFE (watch, &client->watches, link, next)
        if (!serve_watch(watch))
            watch_free(watch);
}

void member_serve_watches(struct member *member)
{
    struct client *client;
    if (member->clients->watched_revision == member->state_machine->mvcc.revision)
        return;
    member->clients->watched_revision = member->state_machine->mvcc.revision;
    LIST_FOREACH (client, &member->clients->list, link)
        serve_client(client);
}

// ---- Connections ----

static void member_clients_client_free(struct client *client)
{
    struct watch *watch, *next;
    member_reads_forget_client(client->member, client);
    client->member->backend->forget_client(client->member, client);
    client->member->clients->waiting_bytes -= client->reading_bytes;
    LIST_FOREACH_SAFE (watch, &client->watches, link, next)
        watch_free(watch);
    store_snapshot_end(client->streaming);
    LIST_REMOVE(client, link);
    free(client);
}

static void client_closed(void *owner, struct connection *connection, const char *reason)
{
    struct client *client = owner;
    struct member *member = client->member;
    // The connection never got as far as a request, so the log explains why.
    if (!client->asked)
        member_log_refusal(member, connection, "a client", reason);
    member_clients_client_free(client);
}

static void client_end(struct client *client, const char *reason)
{
    connection_close(client->connection);
    client_closed(client, client->connection, reason);
}

// The peer's identity and protocol are only known after the TLS handshake.
static void client_ready(void *owner, struct connection *connection)
{
    struct client *client = owner;
    struct member *member = client->member;
    const char *fault = "it shows no certificate of this cluster";
    client->has_subject = connection_subject(connection, &client->subject);
    if (client->has_subject)
        fault = member_certificate_fault(member, &client->subject);
    if (!fault && connection_speaks(connection, PROTOCOL_CONTROL) &&
        subject_is_client_host(&client->subject))
        fault = "a client host asks the store alone";
    if (!fault)
        connection_identified(connection);
    if (connection_speaks(connection, PROTOCOL_CONTROL) ||
        connection_speaks(connection, PROTOCOL_STREAM)) {
        struct tls_subject subject = client->subject;
        if (fault)
            member_log_refusal(member, connection, "a client's certificate", fault);
        member_clients_client_free(client);
        // A user who reads a console or a log may pause for any time.
        connection_limit_silence(connection, MEMBER_CLIENT_SILENCE_SECONDS * NSEC_PER_SEC, true);
        member->options.remote(member->options.remote_context, connection, &subject, fault);
        return;
    }
    if (!client->has_subject)
        return; // a host that is joining
    if (!fault && client->subject.client && member->options.hosts_only)
        fault = "it is a client's, which is good for `ferry vm` and `ferry cluster` alone";
    client->denied = fault != NULL;
    if (!fault)
        connection_limit_frames(connection, CONNECTION_FRAME_MAX);
    if (fault)
        member_log_refusal(member, connection, "a client's certificate", fault);
}

static const struct {
    request_handler *handle;
    bool needs_leader; // other members may be behind
} handlers[REQUEST_KINDS] = {
    [REQUEST_TXN] = {member_request_txn, false},
    [REQUEST_WATCH] = {request_watch, false},
    [REQUEST_WATCH_CANCEL] = {request_watch_cancel, false},
    [REQUEST_PROGRESS] = {request_progress, false},
    [REQUEST_SNAPSHOT] = {request_snapshot, false},
    [REQUEST_STATUS] = {member_request_status, false},
    [REQUEST_MEMBERS] = {member_request_members, true},
    [REQUEST_LEASES] = {member_request_leases, true},
    [REQUEST_CLIENTS] = {member_request_clients, true},
    [REQUEST_ACCESS] = {member_request_access, true},
    [REQUEST_HOST_RENEW] = {member_request_host_renew, true},
    [REQUEST_CLIENT_SIGN] = {member_request_client_sign, true},
    [REQUEST_CLIENT_REVOKE] = {member_request_client_revoke, true},
    [REQUEST_TOKEN] = {member_request_token, true},
    [REQUEST_JOIN] = {member_request_join, true},
    [REQUEST_ENROL] = {member_request_join, true},
    [REQUEST_MEMBER_REMOVE] = {member_request_remove, true},
    [REQUEST_MEMBER_ROLES] = {member_request_roles, true},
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
    client->asked = true;
    client->active = member->ticks;
    uint64_t began = clock_monotonic_ns();
    enum store_status status = STORE_BUSY;
    if (!member->ended && client->requests < REQUESTS_MAX)
        status = handle_request(member, &request, &r);
    if (status != STORE_OK)
        member_answer_status(&request, status);
    // A client that doesn't read its answers can't send further requests. If requests have kept the
    // loop busy for long, the next ones wait for the next tick, so that they don't delay
    // heartbeats.
    member->clients->turn_ns += clock_monotonic_ns() - began;
    if (!member_client_has_capacity(client) || member->clients->turn_ns > MEMBER_TURN_NS)
        connection_pause(connection, true);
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

// Limits the number of clients: a new one replaces the one that has been idle for longest. An idle
// client can connect again when it needs to. Returns false if all clients are busy.
static bool limit_clients(struct member *member, const struct client *new)
{
    struct client *client, *idlest = NULL;
    unsigned all = 0;
    LIST_FOREACH (client, &member->clients->list, link) {
        all++;
        if (client != new &&member_clients_is_idle(client) && (!idlest || is_idler(client, idlest)))
            idlest = client;
    }
    if (all <= CLIENTS_MAX)
        return true;
    if (idlest)
        client_end(idlest, "there are too many clients, and it has asked for nothing for longest");
    return idlest != NULL;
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
    if (connection_is_ready(client->connection)) { // without TLS, no connection is authenticated
        connection_identified(client->connection);
        connection_limit_frames(client->connection, CONNECTION_FRAME_MAX);
    }
    if (member->options.own_tls)
        connection_admit_unauthenticated(client->connection);
    else
        connection_admit_clients(client->connection);
    if (member->options.remote)
        connection_offer(client->connection, protocols, 2);
    LIST_INSERT_HEAD(&member->clients->list, client, link);
    // Clients on this host are never refused.
    if (connection_is_remote(client->connection) && !limit_clients(member, client))
        client_end(client, "there are too many clients");
}

static void member_clients_end_unauthenticated(struct member *member)
{
    struct client *client, *next;
    LIST_FOREACH_SAFE (client, &member->clients->list, link, next) {
        unsigned seconds =
            connection_is_ready(client->connection) ? JOIN_SECONDS : MEMBER_AUTHENTICATION_SECONDS;
        if (is_unauthenticated(client) &&
            member->ticks - client->since > member_ticks_of(member, seconds))
            client_end(client, "it didn't authenticate or join in time");
    }
}

// Ends connections whose certificates aren't valid any more. Revocations are in the store, so they
// are checked when it changes. Expiry is checked once a second.
static void end_refused(struct member *member)
{
    struct client *client, *next;
    uint64_t revision = member->state_machine->mvcc.revision;
    if (member->clients->access_revision == revision && member->ticks % member_ticks_of(member, 1))
        return;
    member->clients->access_revision = revision;
    LIST_FOREACH_SAFE (client, &member->clients->list, link, next) {
        const char *fault = client->has_subject && !client->denied
                                ? member_certificate_fault_later(member, &client->subject)
                                : NULL;
        if (!fault)
            continue;
        member_log_refusal(member, client->connection, "a client's certificate", fault);
        client_end(client, fault);
    }
    member_peers_check_access(member);
}

struct connection *member_dial_host(struct member *member, const char *address,
                                    const char *protocol,
                                    const struct connection_callbacks *callbacks, void *owner)
{
    struct connection *connection = NULL;
    if (member->tls && !member->stopping)
        connection = connection_dial(&member->connections, address, member->tls, callbacks, owner);
    if (connection) {
        connection_offer(connection, &protocol, 1);
        connection_limit_silence(connection, MEMBER_CLIENT_SILENCE_SECONDS * NSEC_PER_SEC, true);
    }
    return connection;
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

bool member_lacks_leader(const struct member *member)
{
    return member->clients->leaderless_ticks >=
           LEADERLESS_ELECTIONS * (member->options.election_max_ns / member->tick_ns);
}

// Ends watches when there has been no leader for some time. Otherwise, a member that has lost
// contact would let its clients wait for ever while the cluster continues.
static void end_watches_without_leader(struct member *member)
{
    struct raft_status status;
    struct client *client;
    member->backend->inspect(member, &status);
    member->clients->leaderless_ticks =
        status.leader == RAFT_NONE ? member->clients->leaderless_ticks + 1 : 0;
    if (!member_lacks_leader(member))
        return;
    LIST_FOREACH (client, &member->clients->list, link) {
        struct watch *watch, *next;
        LIST_FOREACH_SAFE (watch, &client->watches, link, next) {
            send_events(watch, STORE_NO_LEADER, watch->next - 1, 0, NULL, 0);
            watch_free(watch);
        }
    }
}

bool member_clients_are_idle(const struct member *member)
{
    return member->clients->turn_ns == 0;
}

void member_clients_tick(struct member *member)
{
    struct client *client, *next;
    member->clients->turn_ns = 0;
    member->clients->queued_bytes = 0;
    LIST_FOREACH (client, &member->clients->list, link)
        member->clients->queued_bytes += connection_queued(client->connection);
    end_watches_without_leader(member);
    member_clients_end_unauthenticated(member);
    end_refused(member);
    LIST_FOREACH_SAFE (client, &member->clients->list, link, next) {
        if (client_is_stalled(client)) {
            connection_close(client->connection);
            member_clients_client_free(client);
            continue;
        }
        if (!member_client_has_capacity(client))
            continue;
        serve_client(client); // clients that had to wait for capacity
        stream_snapshot(client);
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
