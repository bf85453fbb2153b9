// The thread that keeps the host's lease. It registers this host, renews its lease, and sends each
// new deadline to the machines here, over connections of its own. It waits only for the store's
// answer to a renewal, and never for a machine.
//
// The lock guards what this thread shares with the agent's. It is held only while data is copied.
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "base/control/local_socket.h"
#include "base/sleeper.h"
#include "cluster/agent/agent.h"
#include "cluster/agent/failsafe.h"
#include "cluster/agent/renewal.h"
#include "cluster/records/host_copy.h"
#include "cluster/records/record_client.h"

struct lease_target {
    char uuid[UUID_TEXT_SIZE];
    uint64_t epoch;
    char path[LOCAL_SOCKET_PATH_LIMIT]; // of its control socket
};

struct lease_link; // the connection to one machine

struct host_lease {
    // Set before the start.
    const char *host, *identity, *boot_id;
    const char *data;              // ferryd's data directory
    const char *address;           // of this host, for others
    bool alone;                    // see struct registration
    char place[RECORD_PLACE_SIZE]; // whose processes this host sees
    uint64_t member;               // ID of this host's member of the store; 0: it has none
    bool client_host;              // it has no member, and fences no other host
    struct store_route *route;     // gets the leader's address on a client host; else NULL
    struct record_client records;
    struct settings_record settings;

    struct sleeping_thread thread;
    atomic_int leaves; // enum host_leaves
    // A machine's socket is missing. The agent clears this, and looks for another way to it.
    atomic_bool misses_socket;
    pthread_mutex_t lock;
    // Guarded by the lock.
    const struct sleeper *agent;    // sleeps until this host registers, or its lease ends; or NULL
    struct agent_self self;         // incarnation 0: not registered
    pthread_cond_t published_self;  // for host_lease_leave()
    char trouble[RECORD_TEXT_SIZE]; // why it isn't registered or renewed
    struct lease_target *targets;
    size_t target_count, target_capacity;
    bool has_new_targets; // they haven't got the present deadline
    char learned[2048];   // addresses of the other members, from the agent
    struct failsafe failsafe;
    bool confirmed;           // the deadline is from the confirmations of other hosts
    struct renewal published; // a copy of `renewal`

    // Only for the thread.
    struct registration registration;
    struct host_starts starts;
    bool is_copy; // another computer has the same data: this one never registers
    struct renewal renewal;
    uint64_t left_relay_for; // the last deadline for which a silent relay was given up
    struct lease_link *links;
};

int host_lease_start(struct host_lease *lease, struct error *err);
// If machines depend on a lease that wasn't renewed just now, it is renewed once more.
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
// Sets the machines that get deadlines from now on. Returns 0, or -ENOMEM and keeps the old ones.
int host_lease_set_targets(struct host_lease *lease, const struct lease_target *targets,
                           size_t count);

// ---- the failsafe mode ----

// Takes the other hosts from a view that has just been read.
void host_lease_learn(struct host_lease *lease, const struct record_view *view);
// No host has to be asked before this time (CLOCK_BOOTTIME).
uint64_t host_lease_asks_from(struct host_lease *lease);
// Returns a copy of the hosts to ask, which the caller frees, or NULL if none must be asked now.
struct failsafe_peer *host_lease_peers(struct host_lease *lease, size_t *count);
// Copies failsafe.store. It is "" until this host has read the store.
void host_lease_store(struct host_lease *lease, char store[STORE_ID_SIZE]);
// `host` has confirmed the question that was sent after `asked_at`.
void host_lease_confirmed(struct host_lease *lease, const char *host, uint64_t asked_at);
// Whether the machines here run only because the other hosts confirm this one.
bool host_lease_is_confirmed(struct host_lease *lease);
