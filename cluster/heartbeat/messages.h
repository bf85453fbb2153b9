// What ferryd and the heartbeat send to each other (docs/internals/heartbeat.md).
//
// They share a Unix socket of the type SOCK_SEQPACKET. ferryd sends inputs: one byte with the kind,
// and a memory file with the contents, so that the size has no limit. Each input replaces the last
// one of its kind. The heartbeat sends reports, and its first report comes with the shared page.
//
// Both processes run on one computer and trust each other, so the structs are sent as they are. Any
// change to their layout needs a new HEARTBEAT_VERSION. ferryd replaces a heartbeat that has
// another version. A message without a file descriptor stops a heartbeat of any version.
#pragma once

#include <netinet/in.h>
#include <stdatomic.h>

#include "base/control/local_socket.h"
#include "cluster/heartbeat/failsafe.h"
#include "cluster/heartbeat/renewal.h"
#include "cluster/records/owner_claim.h"

#define HEARTBEAT_PROGRAM "ferry-heartbeat"
#define HEARTBEAT_SOCKET  ".heartbeat.sock" // in the runtime directory
// In the data directory. ferryd locks the first byte of this file, and the heartbeat the second.
#define HOST_IDENTITY_FILE "host-id"

enum { HEARTBEAT_VERSION = 4, HEARTBEAT_LOCK_BYTE = 1, HEARTBEAT_ADDRESSES_SIZE = 2048 };

// A new heartbeat gets the inputs in this order.
enum heartbeat_input {
    HEARTBEAT_SETUP, // struct heartbeat_setup
    HEARTBEAT_CA,    // PEM, like the next two
    HEARTBEAT_KEY,
    HEARTBEAT_CERTIFICATE,
    HEARTBEAT_MEMBERS, // the store's addresses, as a string for store_client_create()
    HEARTBEAT_TARGETS, // struct heartbeat_targets
    HEARTBEAT_VIEW,    // struct heartbeat_view
    HEARTBEAT_GRANT,   // struct heartbeat_grant
    HEARTBEAT_INPUTS
};

union heartbeat_address {
    struct sockaddr any; // AF_UNSPEC: there is no address
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

struct heartbeat_setup {
    char identity[UUID_TEXT_SIZE], boot_id[UUID_TEXT_SIZE], lock_id[HOST_LOCK_ID_SIZE];
    char pid_ns[RECORD_PID_NS_SIZE]; // PID namespace of the ferryd that started the heartbeat
    char local[LOCAL_SOCKET_PATH_LIMIT + 8]; // the store's address at this host's ferryd
    union heartbeat_address listen;          // for the questions of other hosts
    bool client_host;
    bool in_etcd; // the store may lose changes
};

// A machine that has a process on the host.
struct lease_target {
    char uuid[UUID_TEXT_SIZE];
    uint64_t epoch; // 0: it gets no deadlines, and the heartbeat only watches whether it lives
    uint64_t owner_mod, owner_epoch;    // of the owner record that lets the machine run here
    char path[LOCAL_SOCKET_PATH_LIMIT]; // of its control socket
};

struct heartbeat_targets {
    bool has_machines; // the host has any machine, even one without a deadline
    size_t count;
    struct lease_target targets[];
};

struct heartbeat_host {
    char name[NAME_LIMIT + 1];
    uint64_t least_incarnation;   // earlier incarnations get no confirmation
    char boot_id[UUID_TEXT_SIZE]; // of `least_incarnation`; "" if that hasn't registered yet
    // The rest is only set if the host could fence this host.
    uint64_t status_mod;
    char key[HEARTBEAT_KEY_SIZE];
    char address[RECORD_ADDRESS_SIZE];
};

// What the heartbeat needs of the cluster's records.
struct heartbeat_view {
    uint64_t seen; // revision of the records
    uint64_t incarnation;
    uint64_t members_mod; // see struct failsafe
    struct lease_times times;
    bool failsafe;
    char store[STORE_ID_SIZE];
    char key[HEARTBEAT_KEY_SIZE]; // of this host
    char boot_id[UUID_TEXT_SIZE]; // of this host
    size_t count;
    struct heartbeat_host hosts[];
};

// ferryd has registered the host, and lets the heartbeat renew its lease.
struct heartbeat_grant {
    uint64_t number; // unique for each grant
    struct renewal renewal;
};

struct heartbeat_report {
    uint32_t version;
    struct heartbeat_setup setup;
    uint64_t program; // the inode of the program's file
    uint64_t grant;   // the number of the grant that `renewal` belongs to
    struct renewal renewal;
    uint64_t next_by;                 // the next report comes before this time (CLOCK_BOOTTIME)
    bool misses_socket;               // the control socket of a machine doesn't exist
    char member[RECORD_ADDRESS_SIZE]; // the member that answered a client host, or ""
    char trouble[RECORD_TEXT_SIZE];   // why the last renewal has failed, or ""
    int listen_error;                 // errno, if the confirmation socket can't be bound
};

enum { HEARTBEAT_PROMISES = 8192 };

// Memory that ferryd and the heartbeat share. Unlike messages, its contents are neither lost nor
// delayed if one of the processes hangs or dies.
struct heartbeat_page {
    atomic_long clock_offset;       // from ferryd: see struct record_client
    atomic_bool stalled, disk_full; // from ferryd: see struct renewal_record
    atomic_ulong sent;              // the renewal counter, stored before each renewal is sent
    // The hosts that this host has confirmed. Entries are only added, and keep their names.
    atomic_uint promise_count;
    struct heartbeat_promise {
        char host[NAME_LIMIT + 1];
        atomic_ulong at;                // CLOCK_BOOTTIME, before the last confirmation was sent
        uint64_t incarnation, asked_at; // of the last confirmed question
        char boot_id[UUID_TEXT_SIZE];   // of that question
        // That question's struct owner_claim. The revision is UINT64_MAX while the digest changes.
        atomic_ulong claim_revision, claim_digest;
    } promises[HEARTBEAT_PROMISES];
};
