// ferryd's thread for the host's lease. It registers this host, and supervises the heartbeat, which
// renews the lease and sends the deadlines to the machines (cluster/heartbeat/heartbeat.h).
//
// The lock guards what this thread shares with the agent's. It is held only while data is copied.
#pragma once

#include <pthread.h>
#include <stdatomic.h>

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
    const char *address;             // of this host, for others
    const char *listen;              // where the heartbeat answers other hosts, or NULL
    const char *runtime_dir;         // see struct heartbeat_link
    bool in_etcd;                    // this host's member keeps the data there
    bool alone;                      // see struct registration
    char place[RECORD_PLACE_SIZE];   // whose processes this host sees
    uint64_t member;                 // ID of this host's member of the store; 0: it has none
    bool client_host;                // it has no member, and fences no other host
    struct store_route *route;       // gets the leader's address on a client host; else NULL
    struct record_client records;
    struct settings_record settings;

    struct sleeping_thread thread;
    atomic_int leaves; // enum host_leaves
    // A machine's socket is missing. The agent clears this, and looks for another way to it.
    atomic_bool misses_socket;
    atomic_bool is_abandoned; // the host gets no heartbeat any more
    struct heartbeat_link link;
    pthread_mutex_t lock;
    // Guarded by the lock.
    const struct sleeper *agent;    // sleeps until this host registers, or its lease ends; or NULL
    struct agent_self self;         // incarnation 0: not registered
    pthread_cond_t published_self;  // for host_lease_leave()
    char trouble[RECORD_TEXT_SIZE]; // why it isn't registered or renewed
    char learned[HEARTBEAT_ADDRESSES_SIZE]; // of the members, from the agent
    struct failsafe failsafe;
    // Until the first registration: the records of the hosts that have a manager, without facts.
    struct record_view peers;
    uint64_t least_seen;   // views before this revision are older than what renewals have claimed
    uint64_t starts_until; // with etcd: no machine starts with a later deadline; 0: no limit
    bool confirmed;        // the deadline is from the confirmations of other hosts

    // Only for the thread.
    struct registration registration;
    struct host_starts starts;
    struct heartbeat_grant grant; // with the heartbeat's last report about it
    uint64_t try_at;    // the next attempt to start the heartbeat, to register or to leave
    uint64_t report_by; // the heartbeat hangs if it is silent until then
    bool is_overdue;    // that time has passed once
    int listen_error;   // the last one that was logged
    struct timespec certificate_time;
};

int host_lease_start(struct host_lease *lease, struct error *err);
// The heartbeat runs on.
void host_lease_stop(struct host_lease *lease);
enum host_leaves {
    HOST_STAYS,
    HOST_LEAVES,   // it neither registers nor renews its lease
    HOST_HAS_LEFT, // no record names it: the thread removes its member, which ends ferryd
};
// With HOST_LEAVES, it returns when the agent knows that the lease is over.
void host_lease_leave(struct host_lease *lease, enum host_leaves leaves);
// Wakes the agent when this host registers, and when its lease ends. NULL: not any more.
void host_lease_set_agent(struct host_lease *lease, const struct sleeper *agent);
// Copies the present state.
void host_lease_self(struct host_lease *lease, struct agent_self *self,
                     char trouble[RECORD_TEXT_SIZE]);
// Sets the machines that get deadlines from now on. `has_machines` also counts those without one.
// Returns 0, or -ENOMEM and keeps the old ones.
int host_lease_set_targets(struct host_lease *lease, const struct lease_target *targets,
                           size_t count, bool has_machines);
// Sets the addresses of the store, beginning with the local one.
void host_lease_set_members(struct host_lease *lease, const char *addresses);
// Takes the times and the other hosts from a view whose read began at `read_at` (CLOCK_BOOTTIME).
void host_lease_learn(struct host_lease *lease, const struct record_view *view, uint64_t read_at);
// Whether the machines here run only because the other hosts confirm this one.
bool host_lease_is_confirmed(struct host_lease *lease);
