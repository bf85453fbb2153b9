// The parts of a host beside its member of the store: the host lease, the agent and the manager,
// each with its own thread, and the socket for clients.
//
// The threads start once the cluster is initialized (`ferry cluster init`). Machines outlive this
// process: the heartbeat, which outlives it too, gives them their deadlines.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <uv.h>

#include "base/error.h"
#include "cluster/records/owner_claim.h"

struct connection;
struct connection_callbacks;
struct host_daemon;
struct member;
struct tls_subject;

struct host_daemon_options {
    const char *host;        // the member's name
    const char *data;        // the data directory, which also holds the host's identity
    const char *runtime_dir; // NULL: the default
    const char *boot_id;     // NULL: the kernel's
    json_t *facts;           // the host's facts (cluster/records/facts.h), or NULL; copied
    const char *metrics;     // HOST:PORT of the port for metrics; NULL: none
    const char *web;         // ADDRESS:PORT of the web server; NULL: none
    const char *web_certificate, *web_key; // PEM files; NULL: use the host's certificate
    const char *trace;           // execution trace for tests (docs/internals/leases.md), or NULL
    const char *address;         // the address of this host's member for clients on other hosts
    const char *listen;          // the address at which the member listens for clients
    const char *listeners[4];    // as in struct agent_driver
    const char *migration_ports; // ports for incoming migrations: "7100-7163", or "0"
    uint32_t cpus;               // 0: all CPUs of the host
    uint64_t memory;             // for machines; 0: three quarters of the host's memory
    uint64_t stop_timeout_ns, drain_at_shutdown_ns;
    uint64_t usage_months; // months to keep usage records, including the current month
    uint64_t election_max_ns;
    const char *certificate, *key, *ca;
    bool admins_add_hosts;
    bool own_tls;     // the cluster makes the certificates, which then identify a host by its id
    bool unprotected; // an old cluster without certificates, at loopback
    struct store_route *route; // for a client host
    // Returns why a certificate is no longer valid, or NULL if it is
    // (member_certificate_fault()).
    const char *(*fault)(void *context, const struct tls_subject *subject);
    // Connects to another host's address for clients with this host's certificate
    // (member_dial_host()). `protocol` is PROTOCOL_STREAM or PROTOCOL_CONTROL.
    struct connection *(*dial)(void *context, const char *address, const char *protocol,
                               const struct connection_callbacks *callbacks, void *owner);
    void *context;
};

// Locks the host and prepares what the member needs. Sets `store` to an address ("unix:...") at
// which the member must also listen, for this daemon.
int host_daemon_create(struct host_daemon **daemon, uv_loop_t *loop,
                       const struct host_daemon_options *options, const char **store,
                       struct error *err);
enum host_kind {
    HOST_MEMBER,
    HOST_CLIENT,  // has no member of the store, and runs no manager
    HOST_WITNESS, // has only a member of the store: it runs no machines and no manager
};
// Starts the threads. Call it after the member or the client host has started.
// `member` is NULL for a client host.
int host_daemon_start(struct host_daemon *daemon, enum host_kind kind, const struct member *member,
                      struct error *err);
// Lets the host's renewals report whether the disk of its member of the store is full.
void host_daemon_report_disk(struct host_daemon *daemon, bool is_full);
// Records that another computer was refused, because it has a copy of a host's disk.
void host_daemon_report_copy(struct host_daemon *daemon, const char *host, const char *address);
// The callback for member_options.promises (lost-write detection).
void host_daemon_visit_promises(struct host_daemon *daemon, uint64_t since, promise_visitor *visit,
                                void *opaque);
// Stops the heartbeat if the reason for the member's end also voids the host's lease: the host was
// removed (`error` is 0) or is a copy, or etcd has lost changes.
void host_daemon_member_stopped(struct host_daemon *daemon, int error);
// Applies `facts`, `cpus`, `memory` and `stop_timeout_ns`, which may change while the daemon runs.
int host_daemon_update(struct host_daemon *daemon, const struct host_daemon_options *options,
                       struct error *err);
// Writes this host's record again, which also describes its certificate.
int host_daemon_publish(struct host_daemon *daemon, struct error *err);
// The callback for member_options.remote, with the daemon as its context.
void host_daemon_accept(void *daemon, struct connection *connection,
                        const struct tls_subject *subject, const char *refusal);
// Stops the threads and then calls stopped(). The member must still answer until then. The loop
// must run until the handles are closed. Then free the daemon.
void host_daemon_stop(struct host_daemon *daemon, void (*stopped)(void *context), void *context);
void host_daemon_free(struct host_daemon *daemon);
