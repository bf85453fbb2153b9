// A cluster of hosts in simulated time. It runs the real step functions of agents, managers,
// renewals and arbiters. Everything else is a model: the store (which is linearizable, slow, and
// loses requests and answers), the machines' processes with their deadlines, their disks, and the
// clocks of the hosts.
//
// These rules are checked after every event: at most one process of a machine is in its guest, at
// most one has writes to its disk under way, and no two starts had the same epoch. usage.c checks
// what the cluster has counted.
#pragma once

#include "cluster/agent/agent.h"
#include "cluster/heartbeat/failsafe.h"
#include "cluster/heartbeat/renewal.h"
#include "cluster/manager/manager.h"
#include "host/disks/disk_evidence.h"
#include "tests/lib/defects/mutant.h"
#include "tests/sim/events.h"
#include "tests/sim/random.h"

enum { RANDOM_HOSTS = 4 }; // only one mishap needs more hosts
enum { HOSTS = 6, MACHINES = 4, PROCESSES = 96, REQUESTS = 512, EPOCHS = 512, STARTS = 8 };

#define FOREVER UINT64_MAX

// A part of a host that can be paused. Messages to it wait meanwhile.
struct part {
    bool up;
    uint32_t generation; // grows when it ends: replies to an earlier one are dropped
    sim_time paused_until;
};

struct sim_agent {
    struct part part;
    struct record_view view;
    bool registered, reading, committing_status;
    struct agent_self self;
    struct registration registration;
    struct renewal renewal;          // as the heartbeat has reported it
    struct settings_record settings; // of its registration
    uint64_t last_seen;              // of the renewal before that
    uint64_t read_at, starts_until;  // see host_lease_learn()
    unsigned branch;                 // of the store, for `view`
    struct agent_machine machines[MACHINES];
};

// Stands for struct owner_claim.
struct sim_claim {
    uint64_t revision;
    unsigned branch;
};

struct sim_heartbeat {
    struct part part;
    unsigned pid_ns; // of the agent that has started it
    struct renewal renewal;
    bool renewing, drops_outcome;
    uint64_t sent, promises[HOSTS]; // the shared page
    struct sim_claim claims[HOSTS]; // of these promises
    struct sim_claim claim;         // its own
    uint64_t claimed, started_at;
    // From the agent.
    struct failsafe failsafe;
    struct lease_times times;
    uint64_t least_incarnations[HOSTS], keys[HOSTS];
    int computers[HOSTS]; // by the number in a name: the host itself, or its copy
    struct sim_target {
        int process;
        uint32_t number; // of that process; 0: none
        uint64_t epoch, owner_mod;
        unsigned branch;
    } targets[MACHINES];
};

struct sim_manager {
    struct part part;
    struct manager core;
    struct record_view view;
    bool reading;
    unsigned committing;
    char instance[UUID_TEXT_SIZE];
    sim_time takes_over_at;
};

enum sickness {
    SICKNESS_NONE,
    SICKNESS_STARTS,    // no process starts there, as if a mount were missing
    SICKNESS_DISK_FULL, // the same, and its renewals say so
    SICKNESSES
};

struct host {
    struct world *world;
    int index;
    char name[8];
    bool up, cut_to_store, cut_from_store;
    bool retired; // it has noticed that the store lost changes, or hasn't joined after a restore
    enum sickness sickness;
    bool is_hit;                // by the mishap of a calm run
    bool renewals_lost;         // but other requests of this host reach the store
    bool lagging, answers_lag;  // answers_lag: only the answers are slow
    sim_time switch_lags_until; // the arbiter is slow until then
    uint64_t boots;
    uint64_t last_deadline; // the latest one that a heartbeat has had in this boot
    char boot_id[UUID_TEXT_SIZE], lock_id[HOST_LOCK_ID_SIZE];
    // Another computer has a copy of its disk, and is the host now, or was so first.
    bool refused;
    uint64_t starts[STARTS]; // on its disk (struct registration)
    // The PID namespace of its ferryd. In the first one, 0, all processes can be seen.
    unsigned pid_ns;
    char pid_ns_text[RECORD_PID_NS_SIZE];
    // CLOCK_BOOTTIME: `offset` at `base`, then 1000 ns +- `ppm` a microsecond.
    sim_time clock_base;
    uint64_t clock_offset;
    int64_t ppm;
    struct sim_agent agent;
    struct sim_heartbeat heartbeat;
    struct sim_manager manager;
};

enum process_phase {
    PROCESS_FREE,
    PROCESS_BEGUN,   // between fork and its runtime lock
    PROCESS_WAITING, // for its disk
    PROCESS_RUNNING,
    PROCESS_INCOMING,
    PROCESS_IN_DOUBT, // a source that doesn't know the outcome
    PROCESS_LOST,
    PROCESS_ENDING, // being ended, or dead with writes under way
};

enum { DEADLINE_CALLS = 8 };
struct deadline_call {
    uint64_t epoch, revision, deadline;
    struct loss_limit limit;
};

struct process {
    enum process_phase phase;
    struct world *world;
    int host, machine;
    uint32_t number; // of this use of the slot
    uint64_t epoch, deadline;
    bool unbounded;            // without a deadline, whatever is in `deadline`
    uint32_t agent_generation; // of the agent that started it
    unsigned pid_ns;           // of that agent
    uint64_t lease_revision;   // of the last call that has lifted or restored its deadline
    struct loss_limit limit;
    uint64_t granted; // the latest deadline from the host, which `limit` may have shortened
    bool has_memory;  // its guest has run
    bool overlooked;  // a later agent couldn't see it, and took it for ended
    bool paused;
    sim_time paused_until; // when `paused` ends
    bool in_guest;
    bool has_lock;       // of the disk
    sim_time writes_end; // its last write so far ends then
    bool on_host;        // its runtime lock is held; false: only its last writes are left
    bool migrating, asked_commit, answer_awaited, committed, loaded;
    char migration_id[UUID_TEXT_SIZE];
    uint64_t seen;                              // a revision that has the migration
    int peer;                                   // process index of the other side of a migration
    enum local_end end;                         // that it reports when its last write has finished
    struct deadline_call calls[DEADLINE_CALLS]; // a ring of those that are under way
    unsigned call_count;
};

// The file at the path of a machine's own disk on one host (own_disks.c).
struct sim_copy {
    bool exists;
    bool is_unique; // it has data that no other file has
    uint64_t contents;
    struct disk_evidence evidence;
    bool is_tidying; // a worker has got `expected`, and hasn't acted yet
    struct disk_expectation expected;
};

// The last restart or restore that an operator has requested (restarts.c).
struct sim_restart {
    uint64_t version;    // the machine's desired_version; 0: the request is carried out
    uint64_t epoch;      // of the owner record at the request
    uint64_t last_epoch; // in which a guest has run since
    bool restores, has_booted, has_restored;
};

struct machine {
    struct sim_restart restart;
    char uuid[UUID_TEXT_SIZE];
    bool no_ha;
    bool has_left; // it runs in another cluster
    bool has_disk; // that all hosts reach
    uint64_t disk_epoch;
    bool own_disks; // that only its host has (own_disks.c)
    struct sim_copy copies[HOSTS];
    uint64_t recorded_epoch; // the latest state of the disk that the store has ever had
    uint64_t newest;         // the contents of the right copy
    int lock_holder;         // process index, -1
    // By host: how the last process there ended.
    enum local_end end[HOSTS];
    uint64_t end_epoch[HOSTS];
    char not_received[HOSTS][UUID_TEXT_SIZE]; // the migration whose receiver couldn't start
    uint64_t used_epochs[EPOCHS];
    unsigned used_count;
    // Epochs that the store has given to hosts for a start.
    uint64_t given_epochs[EPOCHS];
    int given_hosts[EPOCHS];
    unsigned given_count;
    uint64_t last_ran; // epoch of the process that was in its guest last
};

enum request_kind {
    REQUEST_READ_AGENT,
    REQUEST_READ_MANAGER,
    REQUEST_READ_REGISTER,
    REQUEST_READ_ARBITER,
    REQUEST_RENEWAL,
    REQUEST_REGISTER,
    REQUEST_ANNOUNCE,
    REQUEST_AGENT,
    REQUEST_MANAGER,
    REQUEST_MANAGER_TAKE,
    REQUEST_ARBITER
};

struct request {
    bool used, done, executed;
    enum request_kind kind;
    uint32_t number;
    int host, machine, process;
    uint32_t generation, process_number;
    enum arbiter_ask ask;
    char migration_id[UUID_TEXT_SIZE]; // for REQUEST_ARBITER: the migration being decided
    bool reads;
    uint64_t sent_at; // by its host's clock
    bool takes;       // it starts a machine or fences a host
    unsigned branch;  // of the store, when it was carried out
    enum change_outcome outcome;
    struct record_view view;
    uint64_t revision;
    struct change change; // the last member, because only its used part is copied
};

enum { USAGE_INTERVALS = 1024, USAGE_SUMS = 4 * MACHINES, USAGE_FOLDS = 8 };

// What the store, and the truth, say about the machines' usage.
struct sim_usage {
    struct sim_random random;
    bool exact; // all hosts have the right time
    uint64_t clock_errors[HOSTS];
    // A renewal that was under way for long may replace a later one. Then the record says less than
    // the host has got, by up to so many milliseconds.
    uint64_t renewed_ms[HOSTS], overtaken_ms;
    struct sim_interval {
        char name[RECORD_NAME_SIZE];
        struct usage_record value;
    } intervals[USAGE_INTERVALS];
    unsigned interval_count;
    struct sim_sum {
        char name[RECORD_NAME_SIZE];
        struct usage_month_record value;
    } sums[USAGE_SUMS];
    unsigned sum_count;
    // Intervals that were read, and will be added to their months, perhaps twice.
    struct sim_interval folds[USAGE_FOLDS];
    struct sim_usage_of {
        struct usage_record finished[USAGE_INTERVALS]; // all that were ever written
        unsigned count;
        struct {
            sim_time from, to;
        } ran[USAGE_INTERVALS];
        unsigned ran_count;
        bool runs;
        sim_time deleted; // 0: it isn't
    } machines[MACHINES];
};

// The main kind of fault in a run. Runs with odd seeds have all kinds.
enum focus { FOCUS_MIXED, FOCUS_SWITCH, FOCUS_START, FOCUS_FENCE, FOCUS_COUNT };

// The only fault of a calm run (harm.c).
enum mishap {
    MISHAP_NONE,
    MISHAP_ELECTIONS,
    MISHAP_DEAD_FERRYD,
    MISHAP_ONE_LINK,
    MISHAP_THREE_LINKS, // of six hosts
    MISHAP_MOST_LINKS,
    MISHAP_ALL_LINKS,
    MISHAP_COUNT
};

struct tenant_client;       // starts machines of the tenant
struct waiting;             // an answer whose receiver was paused
struct pending_declaration; // what an operator has seen and will declare
struct sim_failsafe;        // questions between hosts
struct sim_losses;          // what hosts have seen of the store
struct sim_replicas;        // see replicas.h

struct world {
    struct sim_random restarts;
    bool restarts_are_judged;
    uint64_t restarted;
    enum focus focus;
    struct waiting *waiting;
    struct pending_declaration *declarations;
    struct sim_failsafe *failsafe; // NULL: the mode is off
    bool old_reads;                // stays the same for all runs
    bool loses;                    // the same
    bool sick;                     // the same: see sick_hosts.c
    bool replicates;               // the same: see replicas.h
    struct sim_replicas *replicas; // NULL without `replicates`
    struct sim_random ills;        // for that
    uint64_t balanced, sick_starts, left_sick;
    struct sim_losses *losses; // NULL: the store loses nothing
    struct past *past;         // the states that reads may show; NULL: only the current one
    bool lifts;                // machines are bound to hosts, and their deadlines are lifted
    bool brakes;   // most runs have none, because brakes would hide most faults of fences
    bool restores; // the cluster is restored from `backup`
    struct record_view backup;
    enum mishap mishap;
    struct sim_random plans;                     // for these
    struct sim_random beats;                     // for heartbeat.c
    uint64_t without_ferryd, revoked, new_times; // how often these have happened
    struct sim_events events;
    struct sim_random random, faults, places, disks;
    struct record_view store;
    uint64_t revision;
    sim_time store_stalled_until;
    struct host hosts[HOSTS];
    int host_count;
    struct host *copy;     // of a host in `hosts`, with the same name; NULL: none
    bool copy_shares_boot; // it is a container on the original's computer
    struct host *to_copy;  // is copied when another host registers; NULL: none
    struct machine machines[MACHINES];
    int machine_count;
    struct process processes[PROCESSES];
    int processes_used; // the later slots have always been free
    uint32_t next_number;
    bool faulty, trace;
    uint32_t slow_rate, loss_rate; // of messages to and from the store, in a million
    sim_time faults_end;
    // Few random faults come between these times, because most would spoil a planned sequence.
    sim_time stage_begin, stage_end;
    struct settings_record settings;
    uint32_t tenant_cpus; // of the tenant that has all machines; 0: they have none
    struct tenant_client *clients;
    uint64_t over_limit; // requests that were refused because of it
    bool held_copy_back; // see copies_allow_registration()
    char failure[400];
    struct sim_usage usage;
    // To check that the runs do something.
    uint64_t starts, migrations, continued, fences, declared, counted, confirmed, copies_refused,
        retired, excused;
    uint64_t copies_deleted, copies_kept; // of own disks
    uint64_t moved;                       // agents to another place
    uint64_t limited;                     // deadlines that have come back
    // The last member, because it is too large to be cleared for each run.
    struct request requests[REQUESTS];
};

static inline bool seed_has_failsafe(uint64_t seed)
{
    return seed % 4 == 2;
}

static inline bool seed_has_failsafe_copy(uint64_t seed)
{
    return seed % 16 == 6;
}

// With --losses: only one host sees the start of a machine that the store then loses.
static inline bool seed_has_lost_start(uint64_t seed)
{
    return seed % 8 == 2 || seed % 8 == 3;
}

// The number in the host's name, which a copy shares with its original.
static inline int host_number(const struct host *host)
{
    return host->name[1] - '0';
}

static inline bool seed_is_calm(uint64_t seed)
{
    return seed % 18 == 17;
}

static inline bool seed_has_restore(uint64_t seed)
{
    return seed % 18 == 3;
}

// world.c
void world_run(struct world *world, uint64_t seed, bool trace);
void world_free(struct world *world);
void world_fail(struct world *world, const char *format, ...) __attribute__((format(printf, 2, 3)));
void world_trace(struct world *world, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
// Runs the events of this period, unless a rule is broken.
void world_advance(struct world *world, sim_time period);
// Returns the number of the machine's processes that are in their guest.
int world_count_guests(const struct world *world, int machine);
// Whether the next random fault or request is left out.
bool world_skips_fault(struct world *world);
uint64_t host_clock(const struct host *host);
// When this host's clock will show `local`; not before now.
sim_time host_when(const struct host *host, uint64_t local);

// Cuts a host off from the store for a while. The owner is the host.
void host_is_cut_off(void *owner, uint64_t argument);
// Cuts the host's link to the store, or restores it. The owner is the host.
void host_set_link(void *owner, uint64_t is_cut);
// The host loses power, and boots after `pause`. The owner is the host.
void host_loses_power(void *owner, uint64_t pause);
// Makes its connection to the store slow, and then cuts it.
void host_lags(struct host *host, sim_time pause);

// sick_hosts.c
void sick_hosts_begin(struct world *world, uint64_t seed);
// Heals all hosts but one.
void sick_hosts_heal(struct world *world);
// For struct manager.
bool sick_hosts_place(void *opaque, const struct record_view *view,
                      const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                      char reason[RECORD_TEXT_SIZE]);
bool sick_hosts_fits(void *opaque, const struct record_view *view,
                     const struct machine_entry *machine, const char *host);

// store.c
void store_begin(struct world *world, uint64_t seed);
// Called after the run.
void store_free(struct world *world);
void store_send(struct host *host, const struct request *what);
void store_view_copy(struct record_view *to, const struct record_view *from);
void store_client_change(struct world *world, const struct change *change);

// hosts.c
void host_boot(struct host *host);
void host_power_off(struct host *host);
// Called after the run.
void hosts_forget_answers(struct world *world);
void agent_begin(struct host *host);
void agent_kill(struct host *host);
// Its next agent begins in another PID namespace.
void agent_change_pid_ns(struct host *host, unsigned pid_ns);
void manager_begin(struct host *host);
void manager_kill(struct host *host);
void host_answered(struct host *host, struct request *request);
int machine_index(const struct world *world, const char *uuid);

// deadlines.c
void deadlines_begin(struct world *world);
// The agent calls lease.lift or lease.limit, as agent_slot_change_deadline() does.
void deadlines_call(struct process *process, const struct machine_entry *entry,
                    const struct local_view *local, enum agent_action action);
// A replica's sender calls lease.confirm.
void deadlines_confirm(struct process *process, const char *replica, uint64_t confirmed_ns);
// Checks a process that is in its guest.
void deadlines_judge(const struct process *process);

// restores.c
void restores_begin(struct world *world);

// ---- restarts.c ----

void restarts_begin(struct world *world, uint64_t seed);
// An agent starts a new process of the machine, as its view `entry` says.
void restarts_note_boot(struct world *world, int index, const struct machine_entry *entry);
void restarts_judge(struct world *world);

// harm.c
// Plans the mishap of a calm run, and returns when its consequences are over.
sim_time harm_begin(struct world *world);
// The deadline of a process has passed.
void harm_judge_pause(const struct process *process);
// An agent ends a process because of these records.
void harm_judge_end(const struct process *process, const struct machine_entry *entry);

// heartbeat.c
void heartbeat_begin(struct world *world, uint64_t seed);
// The agent starts the heartbeat if necessary, and reads its report.
void heartbeat_supervise(struct host *host);
// These pass on what the agent knows now.
void heartbeat_grant(struct host *host);
void heartbeat_set_view(struct host *host);
void heartbeat_set_targets(struct host *host);
void heartbeat_end(struct host *host);
// Whether ferryd is dead or hangs.
bool heartbeat_is_alone(const struct host *host);
void heartbeat_answered(struct host *host, const struct request *request);
void heartbeat_send_deadline(struct host *host);

// own_disks.c
// The only host where the machine may start, or NULL.
const char *own_disks_home(const struct world *world, const struct record_view *view,
                           const struct machine_entry *entry);
// Returns the evidence of a file that has the label of every machine's disk.
struct disk_evidence own_disks_evidence(enum disk_copy copy, uint64_t epoch);
// The guest runs, and writes to the disk.
void own_disks_run(const struct process *process);
// A migration has copied the disk.
void own_disks_copy(const struct process *source, const struct process *target);
// Adds what a running process reports about its disks.
void own_disks_report(const struct process *process, struct local_view *local);
// The part of an agent's step that deletes leftovers. `entry` is from the agent's view, or NULL.
void own_disks_tidy(struct host *host, int machine, const struct machine_entry *entry,
                    struct local_view *local);

// copies.c
// Copies a host's disk to another computer at some time, in some runs.
void copies_begin(struct world *world, uint64_t seed);
bool copies_exist(const struct world *world, const struct host *host);
// The host has read this view, and has decided to register. Returns false if its request gets lost.
bool copies_allow_registration(struct host *host, const struct record_view *view);
// Returns the computer that takes part in the cluster as this host.
const struct host *copies_find_host(const struct world *world, const struct host *host);

// operators.c
void operators_act(void *owner, uint64_t argument);
// The host begins to leave its cluster, and stays after all because the store answers too late.
void operators_leave(struct host *host);
// Called after the run.
void operators_free(struct world *world);

// failsafe.c
void failsafe_begin(struct world *world, uint64_t seed);
// Asks the other hosts, if the host's lease isn't renewed.
void failsafe_ask(struct host *host);
// Ends `renewals_lost` of the host with this index. The owner is the world.
void failsafe_renewals_arrive(void *owner, uint64_t argument);

// losses.c
void losses_begin(struct world *world, uint64_t seed);
// Called after the run.
void losses_free(struct world *world);
bool losses_happened(const struct world *world);
unsigned losses_branch(const struct world *world);
// The only host that gets machines now, or NULL.
const char *losses_home(const struct world *world);
void losses_committed(struct world *world);
// A host's ferryd starts.
void losses_restart(struct host *host);
// The store gets a request. Returns false if the host doesn't send it, because it takes no machine.
bool losses_send(struct host *host, struct request *request);
// Whether the store that has carried out a renewal has lost the target's owner record.
bool losses_have_taken(const struct host *host, const struct request *renewal,
                       const struct sim_target *target);
// Whether hosts refuse an operator's fence, because it could rest on a lost change.
bool losses_refuse_fence(const struct world *world);
// Whether a fence or registration may find this process running: the change needn't wait, and the
// process stops before any host may start a machine again.
bool losses_excuse_fence(const struct host *sender, const struct process *process,
                         bool is_registration);
// An answer has arrived. Returns false if the host doesn't take it.
bool losses_accept(struct host *host, struct request *request);
// Whether a machine without a deadline may run twice, because its host had no contact with the
// store until another one could start it.
bool losses_excuse(const struct world *world, int machine);

// usage.c
uint64_t host_time_ms(const struct host *host); // CLOCK_REALTIME
void usage_begin(struct world *world, uint64_t seed);
uint64_t usage_mod(struct world *world, const struct record_key *key);
void usage_committed(struct world *world, const struct change *change);
void usage_observe(struct world *world, int machine, bool runs);
void usage_judge(struct world *world); // after the run

// tenants.c
#define TENANT "t"
void tenants_begin(struct world *world);
void tenants_judge(struct world *world);
// Called after the run.
void tenants_free(struct world *world);

// process.c
void process_local_view(struct world *world, int host, int machine, struct local_view *local,
                        int *process);
int process_begin(struct host *host, int machine, uint64_t epoch, const char *migration_id);
void process_end(struct process *process, enum local_end end);
void process_continue(struct process *process, uint64_t epoch);
void process_renew(struct process *process, uint64_t deadline);
void process_migrate(struct process *process, const struct migration_record *migration);
void process_pause(struct process *process, sim_time until);
void process_power_off(struct process *process);
bool process_has_expired(const struct process *process);
void process_rearm(struct process *process);
void process_answer(struct process *process, enum arbiter_ask ask, enum switch_decision decision);
bool process_is_seen(const struct process *process); // by its host's agent
void process_judge(struct world *world);
