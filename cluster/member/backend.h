// Where a member has the cluster's data. The rest of the member doesn't know which one it is:
//
//   raft_backend   the log that the members replicate, with the Raft core (raft_backend.c)
//   etcd_backend   an etcd cluster (etcd/etcd_backend.c)
//
// Both keep member->state_machine up to date with all keys. From there, the member itself serves
// watches, snapshots and certificates.
#pragma once

#include "cluster/member/member_clients.h"

struct member_backend {
    // Opens the data that the directory has, or leads to. It has some.
    int (*open)(struct member *member, struct error *err);
    // Begins to work on the member's loop. After a failure, stop() follows.
    int (*start)(struct member *member, struct error *err);
    void (*tick)(struct member *member);
    void (*stop)(struct member *member);
    void (*free)(struct member *member); // also if open() failed or wasn't called

    // How this member stands with the others. A member of etcd is a cluster of one, and leads while
    // etcd answers.
    void (*inspect)(const struct member *member, struct raft_status *status);
    // Finds out which changes came before the read with this number, and all earlier ones. Calls
    // member_reads_confirm() then, unless it returns a refusal.
    enum store_status (*confirm)(struct member *member, uint64_t number);
    // Executes a transaction that store_txn_check() has accepted. Returns a refusal, or STORE_OK if
    // the client gets the outcome later. `request` is NULL if no client waits for it.
    enum store_status (*write)(struct member *member, const struct store_txn *txn,
                               const struct request *request);
    // Drops the references to a client that is about to be freed. Its changes continue.
    void (*forget_client)(struct member *member, const struct client *client);
    // Handles the requests that depend on the back end. One without a handler is invalid.
    request_handler *handlers[REQUEST_KINDS];

    // The fields that only this back end has, in the description of the store, and in that of a
    // member. The caller owns the objects.
    json_t *(*describe)(struct member *member);
    json_t *(*describe_member)(struct member *member, const struct member_record *record);
    // What a new member needs to reach the data, which the caller doesn't own. If it is NULL, the
    // members have the data, and some of them are voters.
    const json_t *(*place)(const struct member *member);
};

extern const struct member_backend raft_backend, etcd_backend;

// Creates the log of a new member, whose data begins with `machine`.
int raft_backend_create(const struct wal_options *options, const struct wal_identity *identity,
                        const struct raft_snapshot *first, struct state_machine *machine,
                        struct error *err);
