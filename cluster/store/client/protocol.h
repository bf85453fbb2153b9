// The messages between members, and between members and clients. They use the frames of
// connection.h. docs/reference/store.md has the tables.
#pragma once

#include "cluster/store/state/store.h"

// The unit in certificates of client hosts. They are valid for servers, but never those of members.
#define MEMBER_UNIT_CLIENT_HOST "client-host"
struct tls_subject;
bool subject_is_client_host(const struct tls_subject *subject);

enum protocol_frame {
    // Between members. Each connection carries messages in one direction, and each side opens its
    // own.
    PROTOCOL_HELLO = 1,  // in both directions, as the first frame
    PROTOCOL_REFUSE = 2, // the answer to a refused hello; then the connection closes
    PROTOCOL_RAFT = 3,
    PROTOCOL_HASH = 4,
    // For the key of the cluster's CA (member_ca.c): the key itself, a report that the sender has
    // it, and a request for it.
    PROTOCOL_CA_KEY = 5,
    PROTOCOL_CA_HELD = 6,
    PROTOCOL_CA_WANTED = 7,
    // For the renewal of a host's certificate (member_renew.c): the request and the new
    // certificate.
    PROTOCOL_CERTIFICATE_WANTED = 8,
    PROTOCOL_CERTIFICATE = 9,
    PROTOCOL_PROMISED = 10,  // what the receiver must still have on its disk (lost_writes.h)
    PROTOCOL_DISK_FULL = 11, // the sender's disk is full (handover.h)
    PROTOCOL_PASSED_ON = 12, // a host's renewal, passed on to the leader
    // Between clients and members.
    PROTOCOL_REQUEST = 16,
    PROTOCOL_ANSWER = 17,
    PROTOCOL_EVENTS = 18,
    PROTOCOL_CHUNK = 19,
};

enum protocol_request {
    REQUEST_TXN = 1,
    REQUEST_GRANT = 2,
    REQUEST_REVOKE = 3,
    REQUEST_RENEW = 4,
    REQUEST_COMPACT = 5,
    REQUEST_WATCH = 6,
    REQUEST_WATCH_CANCEL = 7,
    REQUEST_STATUS = 8,
    REQUEST_MEMBERS = 9,
    REQUEST_MEMBER_REMOVE = 10,
    REQUEST_MOVE_LEADER = 11,
    REQUEST_SNAPSHOT = 12,
    REQUEST_HASH = 13,
    REQUEST_TOKEN = 14,
    REQUEST_JOIN = 15,
    REQUEST_LEASES = 16,
    REQUEST_MEMBER_ROLES = 17,
    REQUEST_ENROL = 18,
    REQUEST_CLIENT_SIGN = 19,
    REQUEST_CLIENT_REVOKE = 20,
    REQUEST_CLIENTS = 21,
    REQUEST_ACCESS = 22,
    REQUEST_HOST_RENEW = 23,
    REQUEST_PROGRESS = 24,
    REQUEST_ACCESS_WAIT = 25,
    REQUEST_TXN_PATCH = 26,
    REQUEST_MEMBER_RETIRE = 27,
    REQUEST_KINDS, // the number after the last one
};

// The protocols inside TLS at the port for clients, selected by ALPN. PROTOCOL_CONTROL is the
// control protocol, with lines (cluster/api/remote.h). PROTOCOL_STREAM carries the console or log
// of one machine. Without ALPN, the connection carries frames.
#define PROTOCOL_CONTROL "ferry-control/1"
#define PROTOCOL_STREAM  "ferry-stream/1"

// Flags of REQUEST_TXN.
enum {
    PROTOCOL_STALE = 1,       // the member may answer from its own state, which may be old
    PROTOCOL_MAY_PASS_ON = 2, // a renewal, whose client can't reach the leader
};
// Flags of REQUEST_WATCH.
enum {
    // Also send frames without events. They report up to which revision the watch is complete.
    // Without this flag, REQUEST_PROGRESS asks for one.
    PROTOCOL_WATCH_PROGRESS = 1,
    PROTOCOL_WATCH_EXCEPT = 2, // leave out keys with a prefix, which follows
    // A key follows whose changes cause no frame. Each frame ends with its value if that has
    // changed. Its deletion isn't reported.
    PROTOCOL_WATCH_LAZY = 4,
    // Only one host's part of the records (cluster/member/watch_filter.h), from now on. The host's
    // name
    // follows, and then UUIDs of machines. The answer has the current state, in the form of a
    // frame.
    PROTOCOL_WATCH_FILTERED = 8,
};
// Events of such a watch, besides STORE_PUT and STORE_DELETE. They have the owner record of any
// machine, and don't add it to the part.
enum protocol_event {
    PROTOCOL_EVENT_MIGRATES = 16, // it sends its memory
    PROTOCOL_EVENT_MIGRATED = 17, // that has finished
};

// A frame PROTOCOL_EVENTS while it is read. It has all changes of some revisions, or none.
struct watch_frame {
    enum store_status status; // another one than STORE_OK ends the watch
    uint64_t through;         // with this frame, the watch is complete up to that revision
    uint64_t oldest;          // with STORE_COMPACTED: where the store's history starts
    uint32_t left;            // changes that haven't been read
    uint8_t kind; // of the change read last: STORE_PUT, STORE_DELETE or an enum protocol_event
    struct byte_reader bytes; // `failed` if the frame is damaged
};

struct watch_frame watch_frame_open(struct byte_reader payload);
// Reads the next change, which points into the payload. Returns false at the end, or at damage.
bool watch_frame_next(struct watch_frame *frame, struct store_key_value *kv);

enum { MEMBER_NAME_SIZE = 41, MEMBER_ADDRESS_SIZE = 280 };

// The role that a member should have. The store contains these numbers.
enum desired_role {
    DESIRED_ROLE_VOTER = 0,   // voter as soon as it has caught up
    DESIRED_ROLE_AUTO = 1,    // voter if that makes their number odd, up to MEMBER_VOTERS_AUTO
    DESIRED_ROLE_LEARNER = 2, // receives all data, but does not vote
    // These values occur only in a request to join, never in a member's record. CLIENT makes a
    // client host, which has no log and no store. With ANY, the cluster chooses between CLIENT and
    // AUTO.
    DESIRED_ROLE_CLIENT = 3,
    DESIRED_ROLE_ANY = 4,
    DESIRED_ROLE_LAST = DESIRED_ROLE_ANY,
    // Only in the options of a host. It joins as a voter, and runs no machines.
    DESIRED_ROLE_WITNESS,
};
enum {
    MEMBER_VOTERS_AUTO = 7, // more voters make each write slower and the cluster no safer
    // All voters and two members that can replace them. In a cluster with this many members, a host
    // that joins with DESIRED_ROLE_ANY becomes a client host.
    MEMBER_MEMBERS_AUTO = 9,
};

// The record of a member in the store, under its own key.
struct member_record {
    uint64_t id;
    char name[MEMBER_NAME_SIZE];
    char peer[MEMBER_ADDRESS_SIZE];   // the address for other members
    char client[MEMBER_ADDRESS_SIZE]; // the address for clients
    enum desired_role desired_role;
};

enum { MEMBER_KEY_SIZE = 8 + 16 };

// "\0member/" and the id in hexadecimal.
void member_key(uint8_t key[MEMBER_KEY_SIZE], uint64_t id);
// "\0gone/" and the id of a removed member. This key stays forever, because ids are never reused.
// With it, any member can inform the removed one.
enum { MEMBER_GONE_KEY_SIZE = 6 + 16 };
void member_gone_key(uint8_t key[MEMBER_GONE_KEY_SIZE], uint64_t id);
bool member_gone_key_parse(struct store_bytes key, uint64_t *id);
// "\0agent/" and the id: the record of a client host. A client host is not a member, but has the
// same kind of id. Its peer address is empty.
enum { CLIENT_HOST_KEY_SIZE = 7 + 16 };
void client_host_key(uint8_t key[CLIENT_HOST_KEY_SIZE], uint64_t id);
// Keys for the cluster's own CA, if it has one. "\0ca/certificate" contains its certificate as PEM.
// "\0certificate/" and a member's id contain the last certificate of that member. Only clusters
// on etcd use "\0ca/key".
#define MEMBER_CA_CERTIFICATE_KEY "\0ca/certificate"
#define MEMBER_CA_KEY_KEY         "\0ca/key"

// The record of a client's certificate, under "\0client/" and its id. It stays until the
// certificate expires, even if it was revoked.
struct client_record {
    uint64_t id;
    bool revoked, read_only;
    uint64_t made, ends; // seconds since 1970
    char name[MEMBER_NAME_SIZE];
    // PEM, followed by the CA's certificate. Points into the decoded bytes.
    struct store_bytes certificate;
    char tenant[MEMBER_NAME_SIZE]; // whose machines it may see, or ""
};
enum { CLIENT_KEY_SIZE = 8 + 16 };
void client_key(uint8_t key[CLIENT_KEY_SIZE], uint64_t id);
// Writes `length` bytes of `prefix`, followed by the ID as 16 hexadecimal digits.
void protocol_id_key(uint8_t *key, const char *prefix, size_t length, uint64_t id);
void client_record_encode(struct byte_writer *w, const struct client_record *record);
bool client_record_decode(struct client_record *record, struct store_bytes value);

void member_record_encode(struct byte_writer *w, const struct member_record *record);
// Records of older versions have no desired role. Those members are voters.
bool member_record_decode(struct member_record *record, struct store_bytes value);
// Reads a record that other data may follow, as member_record_encode() wrote it.
bool member_record_read(struct byte_reader *r, struct member_record *record);
const char *desired_role_name(enum desired_role desired);
// Parses the role that a user requests for a new host: "auto", "member", "learner", "client" or
// "witness".
bool desired_role_parse(const char *role, enum desired_role *desired);
