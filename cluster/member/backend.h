// The storage back end for the cluster's data. The rest of the member doesn't know which back end
// is in use:
//
//   raft_backend   the log that the members replicate, with the Raft core (raft_backend.c)
//   etcd_backend   an etcd cluster (etcd/etcd_backend.c)
//
// Both keep member->state_machine up to date with all keys. From there, the member itself serves
// watches, snapshots and certificates.
#pragma once

#include "cluster/member/member_clients.h"

struct member_backend {
    // Opens the existing data that the directory contains or refers to.
    int (*open)(struct member *member, struct error *err);
    // Starts working on the member's loop. After a failure, stop() follows.
    int (*start)(struct member *member, struct error *err);
    void (*tick)(struct member *member);
    void (*stop)(struct member *member);
    void (*free)(struct member *member); // called even if open() failed or was skipped

    // Reports this member's Raft status. With etcd, a member acts as a cluster of one, and is its
    // leader while etcd answers.
    void (*inspect)(const struct member *member, struct raft_status *status);
    // Determines the position (log index or etcd revision) that the reads up to `number` must wait
    // for to be linearizable, and passes it to member_reads_confirm(). If it returns a refusal,
    // that call doesn't follow.
    enum store_status (*confirm)(struct member *member, uint64_t number);
    // Executes a transaction that store_txn_check() has accepted. Returns a refusal, or STORE_OK if
    // the client gets the outcome later. `request` is NULL if no client waits for it.
    enum store_status (*write)(struct member *member, const struct store_txn *txn,
                               const struct request *request);
    // Drops the references to a client that is about to be freed. Its changes continue.
    void (*forget_client)(struct member *member, const struct client *client);
    // Handles the requests that depend on the back end. A request without a handler is invalid.
    request_handler *handlers[REQUEST_KINDS];

    // Return this back end's additional JSON fields for the status of the store and of a member.
    // The caller owns the objects.
    json_t *(*describe)(struct member *member);
    json_t *(*describe_member)(struct member *member, const struct member_record *record);
    // Returns the location and login of the external store, for a new member (a borrowed
    // reference). This callback is NULL if the members store the data themselves.
    const json_t *(*location)(const struct member *member);
};

extern const struct member_backend raft_backend, etcd_backend;

// Creates the log of a new member, whose data starts with `machine`.
int raft_backend_create(const struct wal_options *options, const struct wal_identity *identity,
                        const struct raft_snapshot *first, struct state_machine *machine,
                        struct error *err);
