// ferryd's thread for the host's lease. It registers this host, and supervises the heartbeat, which
// renews the lease and sends the deadlines to the machines (cluster/heartbeat/heartbeat.h).
//
// The lock guards what this thread shares with the agent's. It is held only while data is copied.
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "base/files/file_stamp.h"
#include "base/sleeper.h"
#include "cluster/agent/agent.h"
#include "cluster/heartbeat/heartbeat_link.h"
#include "cluster/records/host_copy.h"
#include "cluster/records/record_client.h"

struct host_lease {
    // Set before the start.
    const char *host, *identity, *boot_id;
    char lock_id[HOST_LOCK_ID_SIZE]; // see struct host_status_record
    const char *data;                // ferryd's data directory
    const char *address;             // this host's advertised address
    const char *listen;              // where the heartbeat answers other hosts, or NULL
    const char *runtime_dir;         // see struct heartbeat_link
    bool in_etcd;                    // the cluster's data is in etcd
    bool alone;                      // see struct registration
    char pid_ns[RECORD_PID_NS_SIZE]; // ferryd's boot and PID namespace
    uint64_t member;                 // ID of this host's member of the store; 0: it has none
    bool client_host;                // not a member of the store; never fences other hosts
    struct store_route *route;       // gets the leader's address on a client host; else NULL
    struct record_client records;
    struct settings_record settings;

    struct sleeping_thread thread;
    atomic_int leaves; // enum host_leaves
    // A machine's socket is missing. The agent clears the flag, and looks for another path to the
    // machine.
    atomic_bool misses_socket;
    atomic_bool is_abandoned; // don't start another heartbeat
    // Signs of the host's health, which the renewals report.
    atomic_ulong agent_busy_since; // the agent's last progress (CLOCK_BOOTTIME); 0: it has no work
    atomic_bool disk_full;         // the disk of this host's member of the store is full
    atomic_bool data_full;         // the file system of `data` has no space left
    struct heartbeat_link link;
    pthread_mutex_t lock;
    // Guarded by the lock.
    const struct sleeper *agent;    // sleeps until this host registers, or its lease ends; or NULL
    struct agent_self self;         // incarnation 0: not registered
    pthread_cond_t published_self;  // for host_lease_leave()
    char trouble[RECORD_TEXT_SIZE]; // why the registration or renewal failed
    char learned[HEARTBEAT_ADDRESSES_SIZE]; // members' addresses, from the agent
    struct failsafe failsafe;
    // Until the first registration: the records of the hosts that have a manager, without facts.
    struct record_view peers;
    uint64_t least_seen;   // the newest view revision that a renewal has claimed to have seen
    uint64_t starts_until; // with etcd: upper limit for the deadline of a new start; 0: none
    bool confirmed;        // the deadline is from the confirmations of other hosts

    // Used only by the thread itself.
    struct registration registration;
    struct host_starts starts;
    struct heartbeat_grant grant; // updated from the heartbeat's last report
    uint64_t try_at;       // the next attempt to start the heartbeat, to register or to leave
    uint64_t report_by;    // the heartbeat counts as hung if it hasn't reported by then
    bool is_overdue;       // `report_by` was missed once
    uint64_t renews_since; // since when all renewals have succeeded; 0: the last one failed
    int listen_error;      // the last errno that was logged
    struct file_stamp sent_certificate;
};

int host_lease_start(struct host_lease *lease, struct error *err);
// Stops the thread. The heartbeat process keeps running.
void host_lease_stop(struct host_lease *lease);
enum host_leaves {
    HOST_STAYS,
    HOST_LEAVES,   // the host neither registers nor renews its lease
    HOST_HAS_LEFT, // no record names the host: the thread removes its member, which stops ferryd
};
// Sets how far this host has got with leaving its cluster. With HOST_LEAVES, waits until
// host_lease_self() shows the host as unregistered.
void host_lease_leave(struct host_lease *lease, enum host_leaves leaves);
// Sets the sleeper to wake when this host registers or its lease ends. NULL removes it.
void host_lease_set_agent(struct host_lease *lease, const struct sleeper *agent);
// Copies the current state.
void host_lease_self(struct host_lease *lease, struct agent_self *self,
                     char trouble[RECORD_TEXT_SIZE]);
// Sets the machines that get deadlines from now on. `has_machines` also counts machines without a
// deadline. Returns 0, or -ENOMEM and keeps the old targets.
int host_lease_set_targets(struct host_lease *lease, const struct lease_target *targets,
                           size_t count, bool has_machines);
// Sets the addresses of the store, beginning with the local address.
void host_lease_set_members(struct host_lease *lease, const char *addresses);
// Takes the lease times and the other hosts from a view whose read began at `read_at`
// (CLOCK_BOOTTIME).
void host_lease_learn(struct host_lease *lease, const struct record_view *view, uint64_t read_at);
// Whether the machines here run only because the other hosts confirm this host.
bool host_lease_is_confirmed(struct host_lease *lease);
