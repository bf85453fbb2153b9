// The agent's thread. It keeps a view of the store, checks this host's processes, and carries out
// what agent_machine_step() returns for each machine.
//
// It sleeps until a record has changed, a machine reports an event, or this host's lease changes.
// It polls while waiting for something that sends no event, such as a start.
#pragma once

#include "base/sleeper.h"
#include "cluster/agent/host_lease.h"
#include "cluster/agent/host_networks.h"
#include "cluster/agent/host_pools.h"
#include "cluster/agent/host_storage.h"
#include "cluster/agent/local_machines.h"
#include "cluster/agent/network_driver.h"
#include "cluster/agent/preparation.h"
#include "cluster/agent/restore_report.h"
#include "cluster/records/shared_view.h"

struct agent_slot; // the agent's state for one machine

// Counted since the daemon's start. Any thread may read them.
struct agent_counters {
    atomic_ulong starts, migrations_done, migrations_aborted;
};

// Options that may change while the agent runs.
struct agent_options {
    struct host_record about; // this host's record; its `facts` are allocated
    json_t *facts;            // `about.facts` parsed, or NULL
    uint64_t stop_timeout_ns; // from pressing the power button to killing the process
};

struct agent_driver {
    // Set before the start.
    const char *host;
    struct host_lease *lease;
    struct shared_view *shared;
    struct record_client records;
    struct settings_record settings;
    char clusters[PATH_MAX];  // directory with a subdirectory per other cluster (other_cluster.h)
    const char *listeners[4]; // --listen-peer, then each --listen-client; NULL if unused
    struct local_machines local;
    struct agent_counters counters;

    _Atomic(struct agent_options *) next_options; // applied by the thread before its next poll
    struct sleeping_thread thread, ports_thread;
    struct record_client ports_records; // used only by `ports_thread` (closed_ports.h)
    atomic_bool ports_changed;          // the networks' rules need to be updated
    // Used only by the thread itself.
    bool busy;                   // work is in progress, so the thread polls
    bool is_unregistered;        // the last poll has read the store, but the host had no lease
    bool forwards_without_limit; // the drain's time limit for forwarding has been cleared
    struct agent_options *options;
    struct record_view view; // the part of the shared view that concerns this host
    struct agent_slot *slots;
    uint64_t due_at; // the latest time for the next poll, which the current one may bring forward
    uint64_t replica_port; // on which this host receives replicas, or 0
    bool cannot_listen;    // the replica listener has no port, and the log says why
    uint64_t facts_at;     // when this host's facts were last refreshed
    struct host_pools pools;
    struct preparation reclaims; // deletes old copies in pools that are nearly full
    struct host_storage storage;
    struct named_machines named;
    struct network_driver networks;
    struct restore_report restore;
    char trouble[RECORD_TEXT_SIZE]; // the last error that was logged
};

// Passes allocated options to the agent, which takes ownership. Call this before the start and
// whenever they change, always on the same thread.
void agent_driver_set_options(struct agent_driver *driver, struct agent_options *options);
int agent_driver_start(struct agent_driver *driver, struct error *err);
void agent_driver_stop(struct agent_driver *driver);
