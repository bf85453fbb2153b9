// The real store behind a socket, for tests of its clients. It serves one connection
// at a time.
#pragma once

#include <pthread.h>

#include "cluster/records/record_client.h"
#include "cluster/store/client/txn_patch.h"
#include "cluster/store/state/state_machine.h"

struct store_server {
    struct state_machine *machine;
    int listener;
    char directory[32], address[64];
    pthread_t thread;
    struct record_client records;
    unsigned requests;
    pthread_mutex_t lock; // guards `machine` and all below
    uint64_t received_at; // when the last request came (CLOCK_BOOTTIME)
    uint64_t delay_ns;    // of each answer
    bool silent;          // requests are lost
    bool cut;             // the same, until the current connection ends
    unsigned lost;        // requests that the current connection has lost
    unsigned lost_before; // the same for the last one that was cut
    // The answer to all requests. STORE_OK: they are executed.
    enum store_status refusal;
    // The answer to patches. STORE_OK: they are understood.
    enum store_status patch_refusal;
    unsigned patches; // that have come
    struct txn_base base;
    // Called before the next write, and only then. If it makes the server silent, the write is
    // executed, but its answer is lost.
    void (*before_write)(struct store_server *server);
    const char *members;       // the answer to REQUEST_MEMBERS
    enum store_status removal; // the answer to REQUEST_MEMBER_REMOVE
    uint64_t removed[4];       // the members that the last of these named
};

void store_server_start(struct store_server *server);
// The same at a TCP port, like the member of another host.
void store_server_start_tcp(struct store_server *server, enum store_status refusal);
// Closes `records`, which must be the last user of the connection.
void store_server_stop(struct store_server *server);
// Writes a record.
void store_server_put(struct store_server *server, enum record_kind kind, const char *name,
                      const union record_value *value);
// Reads a record; `mod` is 0 if there is none.
void store_server_get(struct store_server *server, enum record_kind kind, const char *name,
                      union record_value *value);
void store_server_set(struct store_server *server, bool silent, uint64_t delay_ns);
