// With --replicas: each machine has local disks and a replica on another host. replica_disks.c has
// the disks and checks what they lose, replica_jobs.c imitates ferryd's senders and receivers, and
// replica_plans.c has the faults, the operators and the checks after the faults.
#pragma once

#include "world.h"

enum { WRITES_LIMIT = 1 << 14 };

// The contents of a disk are the number of its last write. Writes form a tree, since a failover
// continues from an earlier one.
struct sim_write {
    unsigned before; // 0: this write created the disk
    sim_time when;
};

// The file at the path of a machine's disk on one host.
struct sim_image {
    bool exists;
    bool is_unique; // a guest has written to it since a migration last copied it
    unsigned contents;
    struct disk_evidence evidence;
    // The replica's state and log, as in replica_files.h.
    bool is_complete;
    uint64_t epoch, promoted_epoch;
    sim_time moment;
    struct sim_update {
        unsigned contents; // 0: there's no update
        uint64_t epoch;
        sim_time moment;
    } unsynced;
};

// What identifies a job. A different key restarts the job's process.
struct sim_job_key {
    uint64_t epoch; // in which the machine last claimed its disks; 0: there's no job
    uint64_t owner_epoch, interval_ns;
    int peer;
    bool has_lease;
};

struct sim_sender {
    struct sim_job_key key;
    uint32_t number;
    struct sim_update seen;   // the replica's state, as last seen
    struct sim_update update; // the current one
    uint32_t receiver;        // the number of the job that has accepted it
    uint64_t moment_ns, confirmed_ns, retry_ns;
    sim_time began;
    bool is_failing;
};

struct sim_receiver {
    struct sim_job_key key;
    uint32_t number;
    struct disk_expectation expected;
};

// One machine on one host.
struct replica_site {
    struct world *world;
    int host, machine;
    struct sim_image image;
    struct sim_sender sender;
    struct sim_receiver receiver;
    // The agent's worker that promotes the replica.
    struct sim_promotion {
        uint32_t agent_generation;
        uint64_t epoch, least_epoch;
        bool is_running, is_done;
    } promotion;
};

struct replicated {
    struct replica_site sites[HOSTS];
    struct sim_write writes[WRITES_LIMIT];
    unsigned write_count;
    unsigned newest;     // the contents with which the machine must continue
    int holder;          // the host that last had them
    sim_time idle_until; // the guest doesn't write before this time
    // The last `ferry start --from-replica`.
    uint64_t chosen_version, chosen_incarnation;
    bool needs_operator; // a restored cluster can't find its disks
};

struct replica_counts {
    uint64_t automatic, exact, chosen; // failovers
    uint64_t lossy;                    // automatic ones that lost writes
    uint64_t returns;                  // failovers that the holder's return has canceled
    uint64_t lapses, limit_pauses, swaps, moved_aside;
    uint64_t outdated;      // starts from older disks after a restore of the cluster
    unsigned worst_percent; // the largest loss, relative to its limit
};

struct sim_replicas {
    struct sim_random random;
    struct replicated machines[MACHINES];
    // By host, for its connections to other hosts and its pool.
    sim_time unreachable_until[HOSTS], slow_until[HOSTS];
    bool forbids_pauses;
    struct replica_counts counts;
};

static inline struct replica_site *replica_site_of(const struct world *world, int host, int machine)
{
    return &world->replicas->machines[machine].sites[host];
}

// Returns the index of the host with this name.
static inline int replica_host_index(const char *name)
{
    return name[1] - '0';
}

// ---- replica_disks.c ----

// A process claims its disk before it enters the guest. Returns false if it can't.
bool replica_disks_claim(struct process *process);
// A migration has copied the disk.
void replica_disks_copy(const struct process *source, const struct process *target);
// The store is about to commit this change.
void replica_disks_judge_change(struct world *world, const struct change *change);
// Imitates replica_files_begin(). Returns false if the file at the disk's path is in the way.
bool replica_disks_begin_update(struct replica_site *site);
// Makes the update in the log durable, if there is one.
void replica_disks_sync(struct replica_site *site);
// Whether replica_files_promote() would succeed.
bool replica_disks_can_promote(const struct replica_site *site, uint64_t least_epoch);
void replica_disks_promote(struct replica_site *site);
// Imitates stale_copies_poll().
void replica_disks_tidy(struct replica_site *site, const struct machine_entry *entry);
// Call this before the host's processes are told.
void replica_disks_lose_power(struct replica_site *site);

// ---- replica_jobs.c ----

// Assigns and cancels jobs after the agent has read the store, as replica_driver_poll() does.
void replica_jobs_poll(struct host *host);
// Completes the agent's view of a machine. `entry` may be NULL.
void replica_jobs_report(struct host *host, int machine, const struct machine_entry *entry,
                         struct local_view *local);
// Carries out AGENT_PREPARE.
void replica_jobs_prepare(struct host *host, int machine, const struct machine_entry *entry);
void replica_jobs_lose_power(struct host *host);

// ---- replica_plans.c ----

// Call this before the machines are created.
void replica_plans_begin(struct world *world, uint64_t seed);
// Sets a random --replica and --max-loss.
void replica_plans_choose_settings(struct world *world, struct machine_record *machine);
// For struct manager.
bool replica_plans_place(void *opaque, const struct record_view *view,
                         const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                         char reason[RECORD_TEXT_SIZE]);
// A guest has started, which is one of the worst moments for a fault.
void replica_plans_note_start(const struct process *process);
// The deadline of a process has passed.
void replica_plans_judge_pause(const struct process *process);
// Checks that the healed cluster protects its machines, and fails over.
void replica_plans_finish(struct world *world);
