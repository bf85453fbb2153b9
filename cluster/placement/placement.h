// Placement decides which host runs a machine, and explains why the others don't.
//
// It is pure code without clock, I/O or threads. The caller passes the hosts and machines. The same
// input gives the same decision, in any order; among equal hosts the first name wins. The caller
// records the decision in a transaction that compares what it has read.
//
// Filters exclude hosts, each with one reason: health, drain, labels, pools, disks, nets, CPU
// model, resources, claims, strict rules. Scores rank the remaining hosts: load, soft rules,
// locality. They are whole thousandths, so that rounding is the same on all processors.
//
// Rules bind both sides: if a machine must not run beside another one, neither is placed beside the
// other. Machines that strict "with" rules tie together are a group, which is placed as a whole.
//
// All arguments are copied.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "vmm/cpu/features/cpu_profile.h"
#include "vmm/helpers/port_forward.h"

enum { PLACEMENT_RULES_LIMIT = 16, PLACEMENT_REASON_SIZE = 200 };

// A list of names that ends with NULL, or NULL for none. Labels are "key=value" or any other word.
typedef const char *const *placement_names;

// Space in a local pool.
struct placement_space {
    const char *pool;
    uint64_t bytes;
};

// What a host's processor offers, or what a machine needs.
struct placement_processor {
    bool lacks_kvm; // only of a host: its ferryd has found no usable KVM
    struct cpu_profile profile;
};

struct placement_host {
    const char *name;
    bool healthy;        // it can start machines
    bool is_last_resort; // it is only chosen if no other host fits
    bool draining;       // machines leave it, and none starts there
    uint32_t cpus;
    uint64_t memory;
    uint32_t cpu_ratio, memory_ratio; // overcommit in thousandths; 0: see placement_create()
    const char *cpu_id; // machines with the CPU "host" only migrate between equal IDs; may be NULL
    struct placement_processor processor;
    placement_names labels, pools, nets;
    placement_names failed_pools;        // it is the last resort for machines that need one of them
    placement_names proofs;              // of its shared storage
    const struct placement_space *space; // free space for copies of disks
    unsigned space_count;
    uint64_t version; // for the caller: see placement_host_at()
};

enum placement_scope {
    PLACEMENT_MACHINE,    // one machine, by its id
    PLACEMENT_LABEL,      // machines with a label
    PLACEMENT_HOST,       // one host, by its name
    PLACEMENT_HOST_LABEL, // hosts with a label
};

struct placement_rule {
    enum placement_scope scope;
    const char *value;
    bool away;       // run elsewhere instead of on the same host
    bool strict;     // a filter instead of a score
    uint32_t weight; // of a rule that isn't strict; 0 counts as 1
};

// A tap or a range of ports, which only one machine on each host can use.
struct placement_claim {
    enum { CLAIM_TAP, CLAIM_TCP, CLAIM_UDP } kind;
    struct port_forward at; // a tap only sets `interface`
};

// What mainly capacity.h and balance.h need to know about a machine.
struct placement_traits {
    bool should_run;            // its desired state
    bool runs;                  // and could start a live migration now
    bool no_ha;                 // it doesn't start elsewhere automatically
    bool is_unbounded;          // its owner record forbids a takeover
    bool may_balance;           // balancing may migrate it
    bool returns;               // `near` is the host that it has had, which wins over other scores
    int32_t priority;           // see placement_compare_starts()
    uint64_t balanced_ms;       // when balancing last tried to migrate it; 0: never
    bool has_aborted;           // its last migration has failed, or was canceled
    uint64_t failed_request_ms; // `balanced_ms` if the machine hasn't moved since; else 0
    unsigned ruled_pools, ruled_nets; // how many leading `pools` and `nets` come from its rules
    // What it needs when it boots again.
    uint32_t restart_cpus;
    uint64_t restart_memory;
    struct placement_processor restart_processor;
};

// Which hosts reach a machine's disks in shared storage: the last host, and each host with all
// proofs of one of the lists. An empty list fits no host.
struct placement_storage {
    const char *last_host; // NULL: all hosts
    placement_names proofs[2];
    const char *tie;        // why a file or NIC prevents a failover, or NULL
    const char *replica_on; // its replica's host, or NULL; no failover while `tie` is set
    bool is_pinned;         // only the last host fits, whatever the proofs are
    bool may_try; // for a drain or an operator: also try targets that may not have its files
};

struct placement_machine {
    const char *id;           // its UUID
    const char *name;         // for messages; NULL: the ID
    const char *host;         // where it runs or starts; NULL: nowhere
    const char *migrating_to; // the target of a migration, which has a reservation too; or NULL
    const char *requested_to; // the target of a migration that hasn't begun; or NULL
    const char *only_on;      // the only host that may run it; NULL: any
    uint32_t cpus;            // vCPUs
    uint64_t memory;
    struct placement_processor processor;
    const char *cpu_id;                               // must equal the host's; NULL: any
    placement_names labels, host_labels, pools, nets; // the last three are required of its host
    placement_names near;                             // hosts that already have its data
    placement_names avoided; // hosts that are only chosen if no other host fits
    const char *disks_on;    // the only host that has its disks; NULL: they are in shared storage
    // The space that another host needs for copies of the disks. Empty if they can't be copied now.
    const struct placement_space *copies;
    unsigned copy_count;
    struct placement_storage storage;
    const struct placement_claim *claims;
    unsigned claim_count;
    const struct placement_rule *rules;
    unsigned rule_count; // up to PLACEMENT_RULES_LIMIT
    struct placement_traits traits;
    uint64_t version; // for the caller: see placement_machine_at()
};

struct placement;

// `cpu_ratio` is the overcommit, in thousandths, of hosts that set none. If it is 0, and for
// memory, the default is 1000. Returns NULL if out of memory.
struct placement *placement_create(uint32_t cpu_ratio);
void placement_destroy(struct placement *placement);
// Returns an independent copy, or NULL if out of memory. That is much faster than building one.
struct placement *placement_copy(const struct placement *placement);
// These add a host or machine, or replace the one with that name or ID. They return 0, -EINVAL or
// -ENOMEM, and change nothing on an error. A machine's host needn't be known yet.
int placement_set_host(struct placement *placement, const struct placement_host *host);
int placement_set_machine(struct placement *placement, const struct placement_machine *machine);
// Returns -ENOENT if there is none.
int placement_remove_machine(struct placement *placement, const char *id);
// Changes only the host of a machine, and the target of its migration. Its version becomes 0.
int placement_set_machine_host(struct placement *placement, const char *id, const char *host,
                               const char *migrating_to);
// These return the name or ID at this index in sorted order, or NULL after the last one. *version
// tells the caller whether the entry is outdated.
const char *placement_host_at(const struct placement *placement, unsigned index, uint64_t *version);
const char *placement_machine_at(const struct placement *placement, unsigned index,
                                 uint64_t *version);

// A machine that waits for a host.
struct placement_start {
    int32_t priority;
    bool returns; // as in struct placement_traits
    uint64_t memory;
    const char *id;
};

// Orders machines for their starts, as qsort() does: higher priorities first, then machines that
// return to their hosts, and then larger machines, because small ones still fit into the gaps.
int placement_compare_starts(const struct placement_start *a, const struct placement_start *b);

enum placement_reason {
    PLACEMENT_FITS,
    PLACEMENT_UNHEALTHY,
    PLACEMENT_DRAINING,
    PLACEMENT_OTHER_HOST, // the machine is bound to another host, or should leave this host
    PLACEMENT_LABELS,
    PLACEMENT_POOLS,
    PLACEMENT_DISKS,   // another host has the machine's disks, and this host can't get copies
    PLACEMENT_STORAGE, // the host hasn't proved to have the storage of the machine's last host
    PLACEMENT_PINNED,  // the machine has a file or NIC that only its last host is known to have
    PLACEMENT_SPACE,   // not enough space for copies of the disks
    PLACEMENT_NETS,
    PLACEMENT_CPU_MODEL,
    PLACEMENT_NESTING,
    PLACEMENT_CPUS,
    PLACEMENT_MEMORY,
    PLACEMENT_CLAIMED,    // another machine on the host uses one of its ports or taps
    PLACEMENT_COMPANIONS, // the machines that must run on the same host don't fit
    PLACEMENT_AWAY,       // a strict rule of this or another machine excludes the host
    PLACEMENT_WITH,       // a strict rule requires another host
    PLACEMENT_REASONS
};

struct placement_decision {
    const char *host;    // NULL: none fits; valid until the placement changes
    bool is_last_resort; // the machine may well fail on `host`, but no other host fits
    unsigned companions; // the other members of the machine's group
    bool is_partial;     // `host` can't also take those of them that have no host yet
    int64_t score;
    unsigned hosts, rejected[PLACEMENT_REASONS]; // number of hosts for each reason
};

// Chooses a host for a machine. If the machine has a host already, this chooses the target of a
// migration, so its current host is excluded. Returns 0 or -ENOENT.
int placement_decide(struct placement *placement, const char *id,
                     struct placement_decision *decision);
// Reserves the chosen host for the companions that have to follow the machine there, so that other
// machines don't take their capacity. Call it before the machine gets that host. Returns whether a
// companion was changed, as by placement_set_machine_host().
bool placement_reserve_group(struct placement *placement, const char *id,
                             const struct placement_decision *decision);
// Does the same for all machines whose turn to follow their group hasn't come yet.
bool placement_reserve_for_followers(struct placement *placement);

// A migration to request. The names belong to the placement.
struct placement_request {
    const char *id, *to;
};

// Finds groups that are split, or of which a member migrates, or waits for capacity on the group's
// host. Writes up to `limit` migrations that bring them together, and returns their number. These
// machines then count as requested, and their versions become 0. Ends the reservations of machines
// without a host.
unsigned placement_gather(struct placement *placement, uint64_t now_ms,
                          struct placement_request *requests, unsigned limit);
// Visits each machine that violates a strict rule, unless placement_gather() is about to repair
// that. The texts, such as "dns2", "away from" and "dns1", belong to the placement. So must `only`,
// which selects the violations that involve that machine (NULL: all).
typedef void placement_violation_visitor(void *opaque, const char *name, const char *relation,
                                         const char *object);
void placement_visit_violations(struct placement *placement, const char *only,
                                placement_violation_visitor *visit, void *opaque);
// Writes a summary such as "no host is eligible: 3 hosts are draining".
// Returns `out`.
char *placement_summary(const struct placement_decision *decision, char *out, size_t size);

struct placement_verdict {
    const char *host; // belongs to the placement, until it changes
    enum placement_reason reason;
    int64_t score, load, rules, near; // if it fits: the total and its parts
    char text[PLACEMENT_REASON_SIZE]; // "memory: needs 4 GiB, 1 GiB of 64 GiB is free"
};

// Explains placement_decide() for each host, in the order of their names. Stops when visit()
// doesn't return 0, and returns that value. Else returns 0 or -ENOENT.
int placement_explain(struct placement *placement, const char *id,
                      int (*visit)(void *opaque, const struct placement_verdict *verdict),
                      void *opaque);
// Does the same for one host. Returns 0, or -ENOENT if there is no such machine or host.
int placement_explain_host(struct placement *placement, const char *id, const char *host,
                           struct placement_verdict *verdict);
const char *placement_reason_name(enum placement_reason reason);
