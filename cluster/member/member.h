// A member of the cluster: a Raft core, its log on disk, the store, and the connections with peers
// and clients, on one libuv loop.
//
// Threads: everything runs on the loop's thread, except the log's two threads (wal_thread.h) and
// the decoding of a received snapshot. The loop never waits for a disk, so a slow disk doesn't
// delay heartbeats.
//
// The store decides who is a member: each member has a record under a key that is reserved for the
// cluster. The leader changes Raft's configuration step by step until it matches the records.
// First, all new members become learners. Learners that have caught up then become voters if they
// should. The same joint change contains all removals.
//
// A member's id is random and is created with its directory. A host that has lost the directory
// joins again with a new id.
#pragma once

#include <jansson.h>
#include <uv.h>

#include "base/error.h"
#include "cluster/records/owner_claim.h"
#include "cluster/store/client/protocol.h"
#include "cluster/store/wal/files.h"

struct connection;
struct connection_callbacks;
// The organisational unit (OU) in certificates of clients that may only read.
#define MEMBER_UNIT_READ_ONLY "read-only"
// The prefix of the OU in certificates of a tenant's clients, after "read-only " if they may only
// read.
#define MEMBER_UNIT_TENANT "tenant:"
enum {
    MEMBER_CLIENT_SECONDS_MAX = 10 * 365 * 24 * 3600,
    MEMBER_CLIENT_QUEUE = 4 << 20, // bytes that a client may leave unread before it has to wait
    MEMBER_CLIENT_SILENCE_SECONDS = 30, // until a silent connection counts as dead
};

enum { MEMBER_TRY_PEERS_MAX = 32 };

struct member;
struct state_machine;
struct tls_subject;

struct member_options {
    const char *directory;
    const char *name;
    const char *listen_peer;      // "HOST:PORT"
    const char *listen_client[4]; // "HOST:PORT" or "unix:PATH"; the first one is advertised
    unsigned listen_client_count;
    const char *advertise_peer; // NULL: the address in listen_peer
    const char *advertise_client;
    // Further addresses where members may be, besides those in the store. A member that answers
    // there has to prove its id, as usual.
    const char *try_peers[MEMBER_TRY_PEERS_MAX];
    unsigned try_peer_count;
    bool bootstrap;   // create a new cluster if the directory is empty
    const char *join; // "TOKEN@ADDRESS": join that cluster if the directory is empty
    // With `bootstrap`: the cluster keeps its data in this etcd (etcd_file.h). NULL: in its own
    // log.
    const json_t *etcd;
    enum desired_role desired_role; // of a new member
    // The cluster makes its own certificates, in the directory's "tls", when it is created or when
    // a host joins. Afterwards, tls_certificate, tls_key and tls_ca are set.
    bool own_tls;
    const char *tls_certificate, *tls_key, *tls_ca; // all or none
    const char *tls_name; // the name that other members' certificates must have; NULL: any name
    uint64_t certificate_seconds; // lifetime of new certificates for hosts
    // If set, clients' certificates are valid only for the protocols of `remote`, not for the
    // store. If not, clients have the same permissions as hosts.
    bool hosts_only;
    // Takes over a connection that speaks PROTOCOL_CONTROL or PROTOCOL_STREAM. `refusal` is the
    // reason why its certificate isn't valid for that, or NULL if it is. Without this callback, the
    // member supports neither protocol.
    void (*remote)(void *context, struct connection *connection, const struct tls_subject *subject,
                   const char *refusal);
    void *remote_context;
    uint64_t heartbeat_ns, election_min_ns, election_max_ns;
    uint64_t memory_limit;     // limit for the store in bytes; above it, nothing new is accepted
    uint64_t snapshot_entries; // entries between two snapshots
    uint64_t history; // revisions that automatic compaction keeps; 0: no automatic compaction
    uint64_t segment_bytes;
    uint32_t newest_command; // STORE_COMMAND_VERSION, except in tests of upgrades
    // Replaces the directory's files in tests. NULL: the real files.
    struct files *files;
    // Called when the member stops on its own. `error` is 0 if it was removed from the cluster,
    // otherwise an errno. May be NULL.
    void (*stopped)(void *context, int error);
    // Called when another computer was refused, because it runs with a copy of a member's disk.
    // `name` is the member's. May be NULL.
    void (*copied)(void *context, const char *name, const char *address);
    // Called several times a second with whether the member's disk is full. May be NULL.
    void (*disk_state)(void *context, bool is_full);
    // Visits the hosts that this host's heartbeat has confirmed after `since`. May be NULL.
    void (*promises)(void *context, uint64_t since, promise_visitor *visit, void *opaque);
    void *context;
};

// Sets the defaults: heartbeat 100 ms, election timeout 1 to 2 s, store 1 GiB, snapshot after
// 50,000 entries, history 100,000 revisions, segments 16 MiB.
void member_options_default(struct member_options *options);

// Checks the options as far as that is possible without a member. Returns 0, or a negative errno
// and the message in `err`.
int member_options_check(const struct member_options *options, struct error *err);
// Whether the directory holds a member's log, even a damaged one, or the file with the location of
// its etcd.
bool member_exists(const char *directory);
// Creates or joins a cluster if the directory is empty, and does nothing otherwise. Returns -ENOENT
// if the directory is empty and the options ask for neither. Joining blocks until the cluster
// answers.
int member_prepare(const struct member_options *options, struct error *err);
// Opens the directory and starts the member. If the directory is empty, it first creates or joins a
// cluster. Joining blocks until the cluster answers.
int member_start(struct member **member, uv_loop_t *loop, const struct member_options *options,
                 struct error *err);
uint64_t member_id(const struct member *member);
// Whether this member is the only one, and has the store's data itself. Then no other computer can
// reach the store without it.
bool member_is_alone(const struct member *member);
// Returns why a certificate isn't valid, as text for users, or NULL if it is valid. The second
// function is for open connections, whose certificates were valid at the start: they can become
// invalid at any time.
const char *member_certificate_fault(struct member *member, const struct tls_subject *subject);
const char *member_certificate_fault_later(struct member *member,
                                           const struct tls_subject *subject);
// Reads this host's certificate, its key and the CA again. Later connections use them.
int member_reload_tls(struct member *member, struct error *err);
// Connects to another host's address for clients with this host's certificate. Returns NULL if
// there is no TLS or if the address is invalid.
struct connection *member_dial_host(struct member *member, const char *address,
                                    const struct connection_callbacks *callbacks, void *owner);
// Closes everything. The loop must run until the handles are closed. Then call member_free().
void member_stop(struct member *member);
void member_free(struct member *member);

// Creates the directory of a new cluster with one member from a snapshot of another cluster (`ferry
// cluster store snapshot`). The new cluster has the snapshot's keys and leases, but none of its
// members. `bytes` is the snapshot. The data goes to the URL and prefix in `etcd`, or to a log if
// it is NULL. `change` may edit the state; then the cluster's CA is kept as well. It may be NULL.
int member_restore(const char *directory, const json_t *etcd, const struct member_record *self,
                   const void *bytes, size_t length,
                   int (*change)(void *context, struct state_machine *machine), void *context,
                   struct error *err);
// Fills in the record of a member with these options, except its id.
void member_fill_record(const struct member_options *options, struct member_record *record);
// Chooses the id of a new member at random.
int member_new_id(uint64_t *id, struct error *err);
