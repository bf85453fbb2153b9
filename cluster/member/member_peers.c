#include "cluster/member/member_peers.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/tls/tls.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/member_hello.h"
#include "cluster/member/membership.h"
#include "cluster/records/host_copy.h"

enum { RETRY_TICKS_MAX = 100, PEER_QUEUE_MAX = 32 << 20 };
enum { DISK_FULL_SECONDS = 3 }; // for how long a peer's report of a full disk counts
enum {
    REFUSED_CLUSTER = 1,
    REFUSED_ID = 2,
    REFUSED_REMOVED = 3,
    REFUSED_VERSION = 4,
    REFUSED_COPY = 5
};

// Consecutive refusals of a process, because another process with the same member id is connected.
struct refusals {
    uint64_t first, last; // ticks; 0: none
};

struct peer {
    LIST_ENTRY(peer) link;
    struct member *member;
    uint64_t id; // 0: an address from the options; the member there hasn't reported its id yet
    char address[MEMBER_ADDRESS_SIZE];
    char recorded[MEMBER_ADDRESS_SIZE]; // the address in the last applied record
    // The addresses that the member reported last, or at which it answered; "": none yet.
    char own_peer[MEMBER_ADDRESS_SIZE], own_client[MEMBER_ADDRESS_SIZE];
    bool identified; // with id 0: its id is known now, so this entry is no longer needed
    struct connection *connection;
    bool up;
    uint64_t dialled;    // the tick of the last attempt
    uint32_t wait_ticks; // until the next attempt
    uint32_t tries;
    char failure[TLS_FAILURE_SIZE + 8]; // why the last attempt has failed, or ""
    bool is_refused_by_tls;
    uint32_t one_way_tries;  // consecutive attempts that have failed although the member was heard
    uint32_t newest_command; // the newest command version that it understands
    uint8_t abilities;       // PEER_HOLDS_CA and PEER_REQUIRED
    // Earliest ticks for sending the CA's key or a certificate again.
    uint64_t ca_again, certificate_again;
    struct refusals copy; // refusals of a second process with this id
    struct lost_writes lost_writes;
    uint64_t full_until; // its disk counts as full before this tick
};

struct inbound {
    LIST_ENTRY(inbound) link;
    struct member *member;
    struct connection *connection;
    uint64_t id;            // 0 before its hello
    uint64_t run;           // of its process (struct member_hello)
    uint64_t since;         // the tick in which it connected
    uint64_t heard;         // the tick of its last Raft message
    uint64_t removed_since; // the first tick in which it was known to be removed; 0: it isn't
};

struct peers {
    LIST_HEAD(, peer) list;
    LIST_HEAD(, inbound) inbound;
    // Index of the entry that last changed an address in a member's record.
    uint64_t addresses_index;
    struct refusals refused_as_copy;     // refusals of this member by its peers
    struct raft_message_decoded message; // reused buffer
};

bool member_peers_create(struct member *member)
{
    member->peers = calloc(1, sizeof(*member->peers));
    return member->peers != NULL;
}

// ---- The list of peers ----

struct peer *member_peer_find(struct member *member, uint64_t id)
{
    struct peer *peer;
    LIST_FOREACH (peer, &member->peers->list, link)
        if (peer->id == id)
            return peer;
    return NULL;
}

bool member_peers_have_host(const struct member *member, const char *address)
{
    struct host_port wanted, endpoint;
    const struct peer *peer;
    if (!host_port_parse(address, &wanted))
        return false;
    LIST_FOREACH (peer, &member->peers->list, link)
        if (host_port_parse(peer->address, &endpoint) && strcmp(endpoint.host, wanted.host) == 0)
            return true;
    return false;
}

static void peer_free(struct peer *peer)
{
    if (peer->connection)
        connection_close(peer->connection);
    LIST_REMOVE(peer, link);
    free(peer);
}

static struct peer *peer_create(struct member *member, uint64_t id)
{
    struct peer *peer = calloc(1, sizeof(*peer));
    if (!peer)
        return NULL;
    peer->member = member;
    peer->id = id;
    LIST_INSERT_HEAD(&member->peers->list, peer, link);
    return peer;
}

void member_peers_try_given(struct member *member)
{
    const struct member_options *o = &member->options;
    for (unsigned i = 0; i < o->try_peer_count; i++) {
        struct peer *peer = peer_create(member, 0);
        if (peer)
            snprintf(peer->address, sizeof(peer->address), "%s", o->try_peers[i]);
    }
}

// Sets the address of a peer, and adds the peer if it is new. A connection to the old address ends.
static void set_address(struct member *member, uint64_t id, const char *address)
{
    struct peer *peer = member_peer_find(member, id);
    if (id == member->id || !address[0])
        return;
    if (!peer)
        peer = peer_create(member, id);
    if (!peer)
        return; // the next hello repeats the address
    if (strcmp(peer->address, address) == 0)
        return;
    snprintf(peer->address, sizeof(peer->address), "%s", address);
    if (peer->connection) {
        connection_close(peer->connection);
        peer->connection = NULL;
    }
    peer->up = false;
    peer->wait_ticks = 0;
}

void member_peers_expect(struct member *member, uint64_t id, const char *address)
{
    struct raft_status status;
    raft_inspect(member->raft, &status);
    if (raft_configuration_roles(status.configuration, id))
        set_address(member, id, address);
}

// ---- Outgoing connections ----

static void peer_down(struct peer *peer, const char *reason)
{
    const bool is_one_way = !peer->up && member_peer_is_heard(peer->member, peer->id);
    snprintf(peer->failure, sizeof(peer->failure), "%s", peer->up ? "" : reason);
    peer->is_refused_by_tls = false;
    peer->one_way_tries = is_one_way ? peer->one_way_tries + 1 : 0;
    peer->connection = NULL;
    peer->up = false;
    peer->tries++;
    peer->wait_ticks = peer->tries < 6 ? 1u << peer->tries : RETRY_TICKS_MAX;
}

static void peer_closed(void *owner, struct connection *connection, const char *reason)
{
    struct peer *peer = owner;
    if (peer->up)
        log_info("lost connection to member %016" PRIx64 " at %s: %s", peer->id, peer->address,
                 reason);
    peer_down(peer, reason);
    peer->is_refused_by_tls = connection && connection_tls_has_failed(connection);
}

json_t *member_peer_describe_failure(struct member *member, const struct member_record *record)
{
    const struct peer *peer = member_peer_find(member, record->id);
    if (!peer || peer->up || !peer->failure[0])
        return NULL;
    // A member that is simply down needs no explanation.
    if (!peer->is_refused_by_tls &&
        (peer->one_way_tries < 3 || !member_peer_is_heard(member, peer->id)))
        return NULL;
    return json_sprintf("'%s' can't connect to '%s' at %s: %s", member->self.name, record->name,
                        peer->address, peer->failure);
}

static void peer_ready(void *owner, struct connection *connection)
{
    struct peer *peer = owner;
    member_hello_send(peer->member, connection, peer->id);
}

static void member_peers_log_refusal(const struct peer *peer, const uint8_t *payload, size_t length)
{
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    uint8_t why = byte_reader_u8(&r);
    uint64_t id = byte_reader_u64(&r);
    if (why == REFUSED_VERSION)
        log_warning("the cluster uses commands that this version of ferry doesn't support. Install "
                    "the same version as the other members");
    else if (why == REFUSED_ID)
        log_warning("address %s moved from member %016" PRIx64 " to member %016" PRIx64
                    ". If the old member's disk was lost, remove that member",
                    peer->address, peer->id, id);
    else
        log_warning("the member at %s belongs to another cluster", peer->address);
}

// Handles the answer from an address in the options. The hello for that address named no member, so
// each member of this cluster refuses it and reports its own id. That id only determines which
// member to connect to. The next connection checks everything again.
static void member_peers_identify(struct peer *peer, struct connection *connection,
                                  const uint8_t *payload, size_t length)
{
    struct member *member = peer->member;
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    uint8_t why = byte_reader_u8(&r);
    uint64_t id = byte_reader_u64(&r);
    if (r.failed || why != REFUSED_ID || !id) {
        if (!r.failed && why == REFUSED_CLUSTER && peer->tries % 64 == 0)
            member_peers_log_refusal(peer, payload, length);
        return;
    }
    if (!member_is_who(member, connection, id) || member_was_removed(member, id))
        return;
    peer->identified = true;
    struct peer *known = member_peer_find(member, id);
    if (id == member->id || (known && (known->up || known->own_peer[0])))
        return; // it has reported its address itself
    log_info("found member %016" PRIx64 " at %s", id, peer->address);
    set_address(member, id, peer->address);
    known = member_peer_find(member, id);
    if (known)
        memcpy(known->own_peer, peer->address, sizeof(known->own_peer));
}

// Notes which process of the peer is connected, and reminds it of the state that its earlier
// processes had made durable.
static void meet(struct peer *peer, uint64_t run)
{
    uint8_t reminder[LOST_WRITES_FRAME];
    if (lost_writes_peer_connected(&peer->lost_writes, peer->member, peer->id, run, reminder) &&
        peer->up)
        connection_send(peer->connection, PROTOCOL_PROMISED, reminder, sizeof(reminder));
}

// Returns how long a peer may be unresponsive before its connection is closed. Votes and heartbeats
// that wait longer than an election timeout on a broken connection would arrive too late anyway.
static uint64_t silence_limit(const struct member *member)
{
    uint64_t limit = member->options.election_max_ns;
    // At least a second, because TCP only retransmits a lost SYN after that time.
    return limit > NSEC_PER_SEC ? limit : NSEC_PER_SEC;
}

// ---- Members that exist twice ----
//
// A member's disk may have been copied, and both computers run. Then they could vote twice in a
// term. So only one process with an id is connected at a time: the first one.

static bool is_copy(const struct member *member, uint64_t id, uint64_t run)
{
    const struct inbound *inbound;
    LIST_FOREACH (inbound, &member->peers->inbound, link)
        if (inbound->id == id && inbound->run && run && inbound->run != run)
            return true;
    return false;
}

// Notes a refusal. Returns whether the refusals have gone on for so long that the other process
// certainly runs. A member that was restarted is also refused, until the connection of its last
// process has closed.
static bool refusals_prove_copy(struct refusals *refusals, const struct member *member,
                                unsigned patience)
{
    uint64_t limit = silence_limit(member) / member->tick_ns + member_ticks_of(member, 3);
    if (!refusals->last || member->ticks - refusals->last > limit)
        refusals->first = member->ticks;
    refusals->last = member->ticks;
    return member->ticks - refusals->first >= patience * limit;
}

static void report_copy(struct member *member, struct peer *peer,
                        const struct connection *connection)
{
    struct member_record record;
    char address[MEMBER_ADDRESS_SIZE];
    if (!peer || !refusals_prove_copy(&peer->copy, member, 1) ||
        !member_find_record(member, peer->id, &record))
        return;
    peer->copy.last = 0; // wait as long again before the next report
    snprintf(address, sizeof(address), "%s", connection_peer_address(connection));
    address[strrchr(address, ':') ? strrchr(address, ':') - address : 0] = 0; // strip the port
    log_warning("rejected a duplicate of '%s': %s is running from a copy of its disk", record.name,
                address);
    if (member->options.copied)
        member->options.copied(member->options.context, record.name, address);
}

static void take_copy_refusal(struct peer *peer)
{
    struct member *member = peer->member;
    char what[MEMBER_ADDRESS_SIZE + 150];
    struct error err = {0};
    if (!refusals_prove_copy(&member->peers->refused_as_copy, member, 2))
        return;
    snprintf(what, sizeof(what),
             "another system is running as host '%s' from a copy of its disk (reported by %s)",
             member->self.name, peer->address);
    host_copy_found(member->options.directory, what, &err);
    member_end(member, ENOTUNIQ, "%s", err.message);
}

static bool peer_frame(void *owner, struct connection *connection, uint16_t type,
                       const uint8_t *payload, size_t length)
{
    struct peer *peer = owner;
    struct member_hello hello;
    if (!peer->id) {
        if (type == PROTOCOL_REFUSE)
            member_peers_identify(peer, connection, payload, length);
        return false;
    }
    if (type == PROTOCOL_REFUSE && length > 0 && payload[0] == REFUSED_REMOVED) {
        // The refusal relies on a committed entry, and ids are never used again.
        member_end(peer->member, 0, "this member was removed from the cluster");
        return true;
    }
    if (type == PROTOCOL_REFUSE && length > 0 && payload[0] == REFUSED_COPY) {
        take_copy_refusal(peer);
        return false;
    }
    if (type == PROTOCOL_REFUSE) {
        if (peer->tries % 64 == 0)
            member_peers_log_refusal(peer, payload, length);
        return false;
    }
    if (type != PROTOCOL_HELLO || !member_hello_decode(&hello, payload, length) ||
        hello.from != peer->id || !member_is_who(peer->member, connection, hello.from) ||
        memcmp(hello.cluster, peer->member->identity.cluster, sizeof(hello.cluster)) != 0 ||
        member_hello_is_too_old(&hello) || is_copy(peer->member, hello.from, hello.run))
        return false;
    peer->up = true;
    peer->tries = 0;
    peer->newest_command = hello.newest_command;
    peer->abilities = hello.abilities;
    // This must come before anything that could make the peer vote or acknowledge.
    meet(peer, hello.run);
    return true;
}

static const struct connection_callbacks peer_callbacks = {
    .ready = peer_ready, .frame = peer_frame, .closed = peer_closed};

static void peer_dial(struct peer *peer)
{
    struct member *member = peer->member;
    peer->dialled = member->ticks;
    peer->connection =
        connection_dial(&member->connections, peer->address, member->tls, &peer_callbacks, peer);
    if (peer->connection)
        connection_limit_silence(peer->connection, silence_limit(member), false);
    else
        peer_down(peer, "unusable address");
}

// Gives up an attempt to connect that takes too long. TCP retransmits its SYN with exponential
// backoff. So an attempt that began during a network failure could continue for as long again after
// the failure.
static void give_up_late_dial(struct peer *peer)
{
    const struct member *member = peer->member;
    uint64_t limit = connection_is_connected(peer->connection)
                         ? MEMBER_AUTHENTICATION_SECONDS * NSEC_PER_SEC
                         : silence_limit(member);
    if (peer->up || (member->ticks - peer->dialled) * member->tick_ns <= limit)
        return;
    connection_close(peer->connection);
    peer_down(peer, "no response");
}

void member_peer_send(struct member *member, const struct raft_message *message)
{
    struct peer *peer = member_peer_find(member, message->to);
    struct byte_writer *w = &member->frame;
    if (!peer || !peer->up || connection_queued(peer->connection) > PEER_QUEUE_MAX)
        return; // the Raft core treats it like a message that was lost on the way
    size_t length = raft_message_size(message);
    byte_writer_reset(w);
    uint8_t *buffer = byte_writer_reserve(w, length);
    if (buffer && raft_message_encode(message, buffer, length, &length) == 0)
        connection_send(peer->connection, PROTOCOL_RAFT, w->data, length);
}

uint8_t member_peer_abilities(const struct peer *peer)
{
    return peer->abilities;
}

void member_peer_set_holds_ca(struct peer *peer, bool holds)
{
    peer->abilities = (uint8_t)((peer->abilities & ~PEER_HOLDS_CA) | (holds ? PEER_HOLDS_CA : 0));
}

bool member_peer_may_get(struct peer *peer, uint16_t type, uint64_t ticks)
{
    uint64_t *again = type == PROTOCOL_CA_KEY ? &peer->ca_again : &peer->certificate_again;
    // Local connections have no TLS, which the CA's key needs.
    if (!peer->up || peer->member->ticks < *again ||
        (type == PROTOCOL_CA_KEY && !connection_is_remote(peer->connection)))
        return false;
    *again = peer->member->ticks + ticks;
    return true;
}

void member_peer_send_text(struct peer *peer, uint16_t type, const char *text)
{
    struct byte_writer w = {0};
    byte_writer_string(&w, text);
    if (!w.failed && peer->up)
        connection_send(peer->connection, type, w.data, w.length);
    explicit_bzero(w.data, w.length); // it may be a private key
    byte_writer_free(&w);
}

bool member_peer_send_frame(struct peer *peer, uint8_t abilities, uint16_t type, const void *bytes,
                            size_t length)
{
    if (!peer || !peer->up || (peer->abilities & abilities) != abilities)
        return false;
    connection_send(peer->connection, type, bytes, length);
    return true;
}

void member_peers_send_frame(struct member *member, uint8_t abilities, uint16_t type,
                             const void *bytes, size_t length)
{
    struct peer *peer;
    LIST_FOREACH (peer, &member->peers->list, link)
        member_peer_send_frame(peer, abilities, type, bytes, length);
}

struct peer *member_peer_with_ca(struct member *member)
{
    struct peer *peer;
    LIST_FOREACH (peer, &member->peers->list, link)
        if (peer->up && (peer->abilities & PEER_HOLDS_CA))
            return peer;
    return NULL;
}

void member_peers_send_hash(struct member *member)
{
    struct raft_status status;
    struct byte_writer *w = &member->frame;
    raft_inspect(member->raft, &status);
    if (status.role != RAFT_LEADER)
        return;
    byte_writer_reset(w);
    byte_writer_u64(w, member->state_machine->applied);
    byte_writer_u64(w, member->state_machine->chain);
    member_peers_send_frame(member, 0, PROTOCOL_HASH, w->data, w->length);
}

// ---- Accepted connections ----

static void inbound_closed(void *owner, struct connection *connection, const char *reason)
{
    struct inbound *inbound = owner;
    if (!inbound->id && connection)
        member_log_refusal(inbound->member, connection, "a peer connection", reason);
    LIST_REMOVE(inbound, link);
    free(inbound);
}

static void member_peers_refuse(struct inbound *inbound, uint8_t why)
{
    uint8_t refusal[9] = {why};
    bytes_put_u64(refusal + 1, inbound->member->id);
    connection_send(inbound->connection, PROTOCOL_REFUSE, refusal, sizeof(refusal));
}

// Notifies removed members. They may not learn of their removal from the log, because the leader
// stops sending to them.
static void notify_removed(struct member *member)
{
    struct inbound *inbound;
    LIST_FOREACH (inbound, &member->peers->inbound, link)
        if (inbound->id && member_was_removed(member, inbound->id))
            member_peers_refuse(inbound, REFUSED_REMOVED);
}

static bool member_peers_take_hello(struct inbound *inbound, const uint8_t *payload, size_t length)
{
    struct member *member = inbound->member;
    struct member_hello hello;
    if (inbound->id || !member_hello_decode(&hello, payload, length))
        return false;
    if (!member_is_who(member, inbound->connection, hello.from)) {
        member_log_refusal(member, inbound->connection, "a peer connection",
                           "its certificate belongs to another host");
        return false;
    }
    struct tls_subject subject;
    const char *fault =
        !member->options.own_tls && connection_subject(inbound->connection, &subject)
            ? member_certificate_fault(member, &subject)
            : NULL;
    uint8_t why = 0;
    if (memcmp(hello.cluster, member->identity.cluster, sizeof(hello.cluster)) != 0)
        why = REFUSED_CLUSTER;
    else if (hello.to != member->id)
        why = REFUSED_ID;
    else if (member_was_removed(member, hello.from))
        why = REFUSED_REMOVED;
    else if (hello.newest_command < member->state_machine->version)
        why = REFUSED_VERSION;
    else if (fault) {
        // A refused certificate stays refused, whichever member id the hello claims.
        member_log_refusal(member, inbound->connection, "a peer connection", fault);
        return false;
    } else if (member_hello_is_too_old(&hello)) {
        why = REFUSED_VERSION;
        member_log_refusal(member, inbound->connection, "a member connection",
                           "its ferry version is too old. Upgrade all hosts to 0.4.0 first, one "
                           "version at a time");
    } else if (is_copy(member, hello.from, hello.run)) {
        why = REFUSED_COPY;
        report_copy(member, member_peer_find(member, hello.from), inbound->connection);
    }
    if (why) {
        member_peers_refuse(inbound, why);
        return true; // the peer closes the connection when it has read the refusal
    }
    inbound->id = hello.from;
    connection_identified(inbound->connection);
    inbound->run = hello.run;
    connection_limit_frames(inbound->connection, CONNECTION_FRAME_MAX);
    set_address(member, hello.from, hello.address);
    struct peer *peer = member_peer_find(member, hello.from);
    if (peer) {
        meet(peer, hello.run);
        // A restarted peer must get its reminder before its first election.
        peer->wait_ticks = 0;
        memcpy(peer->own_peer, hello.address, sizeof(peer->own_peer));
        memcpy(peer->own_client, hello.client, sizeof(peer->own_client));
    }
    member_hello_send(member, inbound->connection, hello.from);
    return true;
}

static bool member_peers_take_message(struct inbound *inbound, struct peer *peer,
                                      const uint8_t *payload, size_t length)
{
    struct member *member = inbound->member;
    struct raft_message_decoded *decoded = &member->peers->message;
    if (raft_message_decode(decoded, payload, length) || decoded->message.from != inbound->id)
        return false;
    inbound->heard = member->ticks;
    if (peer)
        lost_writes_note(&peer->lost_writes, member, peer->id, &decoded->message);
    int r = raft_step(member->raft, &decoded->message);
    return r != RAFT_ERROR_MALFORMED;
}

static bool take_hash(struct inbound *inbound, struct peer *peer, const uint8_t *payload,
                      size_t length)
{
    struct member *member = inbound->member;
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    uint64_t index = byte_reader_u64(&r);
    uint64_t chain = byte_reader_u64(&r);
    if (r.failed)
        return false;
    if (peer) // a member applies only entries that are on its disk
        lost_writes_note_durable(&peer->lost_writes, index);
    if (!member_hash_matches(member, index, chain))
        member_end(member, EIO,
                   "this member's store diverged from member %016" PRIx64 " as of entry %" PRIu64
                   ". Remove one of the two members and have it rejoin",
                   inbound->id, index);
    return true;
}

static bool inbound_frame(void *owner, struct connection *connection, uint16_t type,
                          const uint8_t *payload, size_t length)
{
    struct inbound *inbound = owner;
    struct member *member = inbound->member;
    if (member->stopped)
        return true;
    if (type == PROTOCOL_HELLO)
        return member_peers_take_hello(inbound, payload, length);
    if (!inbound->id)
        return false;
    struct peer *peer = member_peer_find(member, inbound->id);
    switch (type) {
    case PROTOCOL_RAFT:
        return member_peers_take_message(inbound, peer, payload, length);
    case PROTOCOL_HASH:
        return take_hash(inbound, peer, payload, length);
    case PROTOCOL_CA_KEY:
    case PROTOCOL_CA_HELD:
    case PROTOCOL_CA_WANTED:
        return member_ca_take_frame(member, inbound->id, peer, type, payload, length);
    case PROTOCOL_PROMISED:
        return lost_writes_take_frame(member, inbound->id, payload, length);
    case PROTOCOL_DISK_FULL:
        if (peer)
            peer->full_until = member->ticks + member_ticks_of(member, DISK_FULL_SECONDS);
        return true;
    case PROTOCOL_PASSED_ON:
        return raft_backend_take_passed_on(member, payload, length);
    case PROTOCOL_CERTIFICATE_WANTED:
    case PROTOCOL_CERTIFICATE:
        return member_renew_take_frame(member, inbound->id, peer, type, payload, length);
    default:
        return false;
    }
}

static const struct connection_callbacks inbound_callbacks = {.frame = inbound_frame,
                                                              .closed = inbound_closed};

static void inbound_end(struct inbound *inbound, const char *reason)
{
    connection_close(inbound->connection);
    inbound_closed(inbound, inbound->connection, reason);
}

static void member_peers_end_unauthenticated(struct member *member)
{
    struct inbound *inbound, *next;
    LIST_FOREACH_SAFE (inbound, &member->peers->inbound, link, next) {
        if (!inbound->id &&
            member->ticks - inbound->since > member_ticks_of(member, MEMBER_AUTHENTICATION_SECONDS))
            inbound_end(inbound, "authentication timed out");
    }
}

// Removed members have been notified before (notify_removed()), so a well-behaved member has closed
// its connections on its own.
void member_peers_check_access(struct member *member)
{
    struct inbound *inbound, *next;
    LIST_FOREACH_SAFE (inbound, &member->peers->inbound, link, next) {
        struct tls_subject subject;
        const char *fault =
            !member->options.own_tls && connection_subject(inbound->connection, &subject)
                ? member_certificate_fault_later(member, &subject)
                : NULL;
        if (fault && !member_was_removed(member, inbound->id))
            inbound_end(inbound, fault);
        else if (!inbound->id || !member_was_removed(member, inbound->id))
            inbound->removed_since = 0;
        else if (!inbound->removed_since)
            inbound->removed_since = member->ticks + 1;
        else if (member->ticks - inbound->removed_since >
                 member_ticks_of(member, MEMBER_AUTHENTICATION_SECONDS))
            inbound_end(inbound, "the member was removed");
    }
}

void member_peer_accept(uv_stream_t *listener, int status)
{
    struct member *member = listener->data;
    struct inbound *inbound = status < 0 ? NULL : calloc(1, sizeof(*inbound));
    if (!inbound)
        return;
    inbound->member = member;
    inbound->since = member->ticks;
    inbound->connection =
        connection_accept(&member->connections, listener, member->tls, &inbound_callbacks, inbound);
    if (!inbound->connection) {
        free(inbound);
        return;
    }
    connection_limit_silence(inbound->connection, silence_limit(member), false);
    LIST_INSERT_HEAD(&member->peers->inbound, inbound, link);
}

// ---- Following the store, and time ----

static bool is_connected(const struct member *member, uint64_t id)
{
    struct inbound *inbound;
    LIST_FOREACH (inbound, &member->peers->inbound, link)
        if (inbound->id == id)
            return true;
    return false;
}

bool member_peer_was_heard_within(const struct member *member, uint64_t id, uint64_t ticks)
{
    const struct inbound *inbound;
    LIST_FOREACH (inbound, &member->peers->inbound, link)
        if (inbound->id == id && inbound->heard && member->ticks - inbound->heard <= ticks)
            return true;
    return false;
}

bool member_peer_is_heard(const struct member *member, uint64_t id)
{
    return member_peer_was_heard_within(member, id,
                                        member->options.election_max_ns / member->tick_ns);
}

bool member_peer_disk_is_full(struct member *member, uint64_t id)
{
    const struct peer *peer = member_peer_find(member, id);
    return peer && member->ticks < peer->full_until;
}

// Whether messages for `id` may still be needed. A member that has connected to this member counts
// too: a joining member's state may not contain its leader yet, but it has to answer the leader.
static bool is_known(struct member *member, const struct raft_status *status, uint64_t id)
{
    struct member_record record;
    return member_find_record(member, id, &record) ||
           raft_configuration_roles(status->configuration, id) ||
           (is_connected(member, id) && !member_was_removed(member, id));
}

// Takes the address in a member's record. A member may have changed its address since its record
// was written, and a starting member applies old entries of the log again. So an address that the
// member itself has reported has priority.
static void take_recorded(struct member *member, uint64_t id, const char *address)
{
    struct peer *peer = member_peer_find(member, id);
    if (peer && strcmp(peer->recorded, address) == 0)
        return;
    if (peer && peer->recorded[0])
        member->peers->addresses_index = member->state_machine->applied;
    if (!peer || !peer->own_peer[0])
        set_address(member, id, address);
    peer = member_peer_find(member, id);
    if (peer)
        snprintf(peer->recorded, sizeof(peer->recorded), "%s", address);
}

void member_peers_refresh(struct member *member)
{
    struct member_record records[RAFT_MEMBERS_MAX];
    struct raft_status status;
    struct peer *peer, *next;
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    for (unsigned i = 0; i < count; i++)
        take_recorded(member, records[i].id, records[i].peer);
    raft_inspect(member->raft, &status);
    // A removed member is dropped when neither its record nor Raft's configuration still names it.
    LIST_FOREACH_SAFE (peer, &member->peers->list, link, next)
        if (peer->id && !is_known(member, &status, peer->id))
            peer_free(peer);
    notify_removed(member);
}

uint32_t member_peers_understand(struct member *member)
{
    struct raft_status status;
    uint32_t newest = member->options.newest_command;
    raft_inspect(member->raft, &status);
    for (unsigned i = 0; i < status.configuration->count; i++) {
        uint64_t id = status.configuration->members[i].id;
        if (id == member->id)
            continue;
        const struct peer *peer = member_peer_find(member, id);
        if (!peer || !peer->up)
            return 0;
        if (peer->newest_command < newest)
            newest = peer->newest_command;
    }
    return newest;
}

bool member_peer_addresses(struct member *member, uint64_t id, const char **peer,
                           const char **client)
{
    const struct peer *known = member_peer_find(member, id);
    if (!known || !known->own_client[0])
        return false;
    *peer = known->own_peer;
    *client = known->own_client;
    return true;
}

uint64_t member_peers_addresses_index(const struct member *member)
{
    return member->peers->addresses_index;
}

// Raft's configuration may name a removed member for longer than its record does.
static bool peer_is_gone(struct peer *peer)
{
    struct raft_status status;
    raft_inspect(peer->member->raft, &status);
    return member_was_removed(peer->member, peer->id) && !is_known(peer->member, &status, peer->id);
}

void member_peers_tick(struct member *member)
{
    struct peer *peer, *next;
    member_peers_end_unauthenticated(member);
    LIST_FOREACH_SAFE (peer, &member->peers->list, link, next) {
        if (peer->identified) {
            peer_free(peer);
            continue;
        }
        if (peer->connection) {
            give_up_late_dial(peer);
            continue;
        }
        if (peer->wait_ticks)
            peer->wait_ticks--;
        else if (peer_is_gone(peer))
            peer_free(peer);
        else
            peer_dial(peer);
    }
}

void member_peers_close(struct member *member)
{
    struct peer *peer, *next;
    LIST_FOREACH_SAFE (peer, &member->peers->list, link, next)
        peer_free(peer);
    while (!LIST_EMPTY(&member->peers->inbound)) {
        struct inbound *inbound = LIST_FIRST(&member->peers->inbound);
        connection_close(inbound->connection);
        inbound_closed(inbound, NULL, NULL);
    }
}
