// What the parts of a member share. No other code may include this file.
//
// Each part keeps its state in a struct that only its own source files know. Its header has the
// functions that the others may call:
//
//   member_peers.h         connections with other members
//   lost_writes.h          detects a disk that lost votes or acknowledged entries
//   member_clients.h       connections with clients: requests and watches
//   member_certificates.h  the CA's key, certificates, and the permissions that they give
//   member_snapshot.h      snapshots of the store: taking and receiving them
//   membership.h           the members' records, joining, removal, Raft's configuration
//   backend.h              where the data is: in the members' own log, or in etcd
//
// member.c has the life cycle, member_bootstrap.c creates or joins a cluster, and member_raft.c
// connects all parts with the Raft core.
#pragma once

#include "cluster/member/filter_index.h"
#include "cluster/member/handover.h"
#include "cluster/member/lost_writes.h"
#include "cluster/member/member.h"
#include "cluster/store/net/connection.h"
#include "cluster/store/raft/raft.h"
#include "cluster/store/state/state_machine.h"
#include "cluster/store/wal/wal_thread.h"

enum {
    MEMBER_TICK_DIVIDER = 10,           // ticks per heartbeat
    MEMBER_IDLE_TICKS = 5,              // ticks per timer wake-up while clients are idle
    MEMBER_AUTHENTICATION_SECONDS = 10, // time for a connection to authenticate
    // Time that the loop spends on clients between two ticks. It limits the delay of heartbeats.
    MEMBER_TURN_NS = 20 * 1000 * 1000,
};

struct client;
struct request;

struct member {
    struct member_options options;
    uv_loop_t *loop;
    struct files files;
    bool own_files;
    struct wal *wal;
    struct wal_thread *wal_thread;
    struct raft *raft;
    struct state_machine *state_machine;
    struct filter_index filter_index; // index of `state_machine` for filtered watches
    uint64_t id;
    struct wal_identity identity;
    struct member_record self;
    struct handover handover;
    struct tls_credentials *tls;
    struct connection_set connections;
    uv_stream_t *peer_listener, *client_listeners[4];
    uv_timer_t timer;
    unsigned ticks_at_once; // ticks to count when the timer next fires
    uv_async_t wal_event;
    uv_poll_t wal_poll;          // becomes readable when a write that the loop began has finished
    uint64_t run;                // random id of this process
    struct durable_state loaded; // what was on the disk at the start
    uint64_t tick_ns;
    uint64_t ticks;
    bool is_client_host; // the result of joining is a client host, not a member
    bool timer_open, async_open, poll_open;
    bool stopping, stopped;
    uint64_t copied_at;      // when a client last got a complete copy of the store; 0: never
    uint64_t refusal_logged; // don't log another refused connection before this tick
    // Reused buffers.
    struct byte_writer answer, frame;
    struct store_txn_decoded *txn;

    struct peers *peers;
    struct clients *clients;
    struct reads *reads;
    struct ca *ca;
    struct renewal *renewal;
    struct snapshots *snapshots;
    struct membership *membership;
    const struct member_backend *backend;
    struct driver *driver;   // of the Raft core; NULL with etcd
    struct etcd_store *etcd; // NULL with the members' own log
};

// member.c: Logs the reason, stops the member and notifies its owner. Afterwards, only
// member_stop() may follow.
void member_end(struct member *member, int error, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
// Logs a refused connection, at most once a second.
void member_log_refusal(struct member *member, const struct connection *connection,
                        const char *whom, const char *reason);
uint64_t member_ticks_of(const struct member *member, unsigned seconds);
// Returns the newest version of a key in the store, or NULL if there is none.
const struct mvcc_version *member_stored(const struct member *member, const void *key,
                                         size_t length);

// member_bootstrap.c
int member_bootstrap(struct member *member, struct error *err);
int member_join(struct member *member, struct error *err);

// member_requests.c: Checks a transaction, and executes it like the back end's write(), with the
// same result.
enum store_status member_propose_txn(struct member *member, const struct store_txn *txn,
                                     const struct request *request);
// Answers the client of a change, if it is still there. `answer` comes from the state machine.
void member_answer_write(struct member *member, const struct request *request,
                         enum store_status status, const struct byte_writer *answer);
// Answers with the hash of this member's copy of the store at `position` (a log index or revision).
enum store_status member_answer_hash(struct member *member, const struct request *request,
                                     uint64_t position, uint64_t hash);

// member_reads.c: Answers a read from this member's copy. Returns a refusal if it can't.
typedef enum store_status read_handler(struct member *member, const struct request *request,
                                       const void *body, size_t length);
read_handler member_answer_read; // `body` is an encoded transaction
bool member_reads_create(struct member *member);
void member_reads_free(struct member *member);
// Calls `answer` with a copy of `body` when this member has all earlier changes. Returns a refusal,
// or STORE_OK.
enum store_status member_read(struct member *member, const struct request *request,
                              read_handler *answer, const void *body, size_t length);
// Like member_read(), for a read that may take long, and may be answered later. Other reads
// overtake it, and the loop answers one bulk read at a time. So hosts keep their leases while many
// others start. `continues`: this is a further page of a revision that the client has begun to
// read.
enum store_status member_read_bulk(struct member *member, const struct request *request,
                                   read_handler *answer, bool continues, const void *body,
                                   size_t length);
// The back end calls this when it knows the position of the reads up to `number`: an index of the
// log, or a revision of etcd. If the position is 0, the clients have to ask another member.
void member_reads_confirm(struct member *member, uint64_t number, uint64_t position);
// Answers the reads up to the position that the copy has reached. Returns false if there are more
// than the loop has time for.
bool member_reads_answer(struct member *member, uint64_t reached);
// Refuses the reads that wait for a position after `reached`.
void member_reads_give_up(struct member *member, uint64_t reached);
void member_reads_forget_client(struct member *member, const struct client *client);

// member_raft.c
int member_raft_create(struct member *member, struct error *err);
void member_raft_free(struct member *member);
// Stops the member because its Raft core has stopped.
void member_raft_failed(struct member *member, int error);
// Handles everything that the Raft core has ready, then answers reads and sends events of watches.
// Call it after each input to the core. A call from inside itself does nothing.
void member_pump(struct member *member);
// Handles the results of the log's threads.
void member_wal_events(struct member *member);
// Reports to the Raft core that a batch is on the disk. Stops the member if that fails.
void member_written(struct member *member, struct wal_batch *batch);
void member_raft_tick(struct member *member);
// Proposes a command, and frees it. Returns a refusal, or STORE_OK if the command is in progress.
// Then the client gets the outcome later. `request` is NULL if no client waits for it.
enum store_status member_propose(struct member *member, struct byte_writer *command,
                                 const struct request *request);
// Like member_propose(), for a host's renewal. If another renewal was just proposed, the command is
// held for up to a tenth of the renewal interval, or until another proposal. This batches the
// renewals of many hosts into few disk writes.
enum store_status member_propose_later(struct member *member, struct byte_writer *command,
                                       const struct request *request);
// On a follower: passes a host's renewal on to the leader, because the client can't reach it. `txn`
// is the encoded transaction of `command`, which is freed. The client gets the outcome when this
// member applies the entry. Returns STORE_NOT_LEADER if this member doesn't reach the leader
// either.
enum store_status member_pass_on(struct member *member, const struct byte_writer *txn,
                                 struct byte_writer *command, const struct request *request);
// The leader's side of member_pass_on(). Returns false if the frame is malformed.
bool raft_backend_take_passed_on(struct member *member, const uint8_t *payload, size_t length);
// The callbacks confirm() and forget_client() of raft_backend.
enum store_status member_raft_confirm(struct member *member, uint64_t number);
void member_forget_client(struct member *member, const struct client *client);
// Renews the key lease whose id is in `body`. This member was still the leader after it had
// received the request, so no other leader can have expired the lease by then. The TTL restarts
// now, which is later than the holder assumes, so the lease can't end too early.
read_handler member_renew_lease;
// Call it when a snapshot that ends with `last` has replaced entries that were never applied here.
void member_pending_skipped(struct member *member, struct raft_position last);
// Answers waiting clients that the outcome of their proposals is unknown, because it can't be
// determined in foreseeable time.
void member_pending_give_up(struct member *member);
enum store_status member_status_of(int raft_error);
// Returns false if this member had a different state after it had applied entry `index`.
bool member_hash_matches(const struct member *member, uint64_t index, uint64_t chain);
