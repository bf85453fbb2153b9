// The scheduling policy: it decides which vCPU runs on which CPU, and for how long. It has no
// clock, no thread and no I/O. The caller reports what happened and when, and asks which vCPU is
// next.
//
// The policy is proportional share by virtual deadlines (EEVDF: Stoica and Abdel-Wahab, 1995). Each
// entity (a vCPU) has a virtual time: its CPU time divided by its weight. The virtual time of a
// queue is the weighted average of all entities that want to run. An entity that is not ahead of
// this average is eligible. Among the eligible ones, the policy runs the entity whose next slice
// would end first in virtual time.
//
// The lag of an entity is the CPU time that it is behind its fair share. A negative lag is a debt.
// An entity that goes to sleep with a debt stays in the queue, without running, until the others
// have caught up. Otherwise it could cancel a debt by a short sleep.
//
// Several CPUs share one queue if each of their entities may run on all of them. One entity cannot
// use more than one CPU: if its weight asks for more, it counts as one CPU, and the others share
// the rest (Chandra et al., Surplus Fair Scheduling, 2000). Where affinities overlap without being
// equal, each CPU has its own queue. An entity is placed on the queue with the least weight, and an
// idle CPU takes entities from other queues.
//
// Each change between entities costs CPU time. So while only patient entities compete, a run may
// be longer than a slice: it is the entity's share of SCHED_ROUND_NS. Runs are slices again for
// SCHED_HURRY_NS when an entity wakes and has to wait, or one competes that is capped or not
// patient.
//
// A group (a machine) may have a cap for all its entities together, and each entity may have its
// own. An entity whose cap is used up leaves the queue until the next period.
//
// All state lies in one piece of memory without pointers, so that processes can share it. The
// caller locks it. Times are nanoseconds of one clock.
//
// The memory is not trusted, since every process that shares it may write anything to it at any
// time. Indexes are masked where they are used, each loop and recursion has its own limit, and no
// divisor can be 0. So each call returns soon, whatever the memory contains, and touches nothing
// outside of SCHED_ENTITIES_LIMIT entities. The caller must provide address space for that many;
// pages that are never touched are enough. Corruption that was met is recorded: see
// sched_policy_is_valid().
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "vmm/sched/sched_cap.h"
#include "vmm/sched/sched_tree.h"

enum {
    SCHED_CPUS_LIMIT = 256, // this and the next two are powers of 2
    SCHED_GROUPS_LIMIT = 256,
    SCHED_ENTITIES_LIMIT = 16384,
    SCHED_WEIGHT_LEAST = 1,
    SCHED_WEIGHT_MOST = 10000,
    SCHED_WEIGHT_DEFAULT = 100,
    SCHED_BURST_SLICES = 2,
};
#define SCHED_SLICE_LEAST   UINT64_C(100000)
#define SCHED_SLICE_MOST    UINT64_C(100000000)
#define SCHED_SLICE_DEFAULT UINT64_C(3000000)
#define SCHED_ROUND_NS      UINT64_C(30000000)
#define SCHED_HURRY_NS      UINT64_C(500000000)
// An entity that is late for longer counts as asleep.
#define SCHED_LATE_NS UINT64_C(100000000)

struct sched_cpus {
    uint64_t bits[SCHED_CPUS_LIMIT / 64];
};

static inline bool sched_cpus_has(const struct sched_cpus *cpus, unsigned cpu)
{
    return cpus->bits[cpu / 64 % (SCHED_CPUS_LIMIT / 64)] >> (cpu % 64) & 1;
}
static inline void sched_cpus_add(struct sched_cpus *cpus, unsigned cpu)
{
    cpus->bits[cpu / 64 % (SCHED_CPUS_LIMIT / 64)] |= UINT64_C(1) << (cpu % 64);
}
static inline void sched_cpus_remove(struct sched_cpus *cpus, unsigned cpu)
{
    cpus->bits[cpu / 64 % (SCHED_CPUS_LIMIT / 64)] &= ~(UINT64_C(1) << (cpu % 64));
}

struct sched_params {
    unsigned weight; // SCHED_WEIGHT_LEAST..MOST
    uint64_t slice;  // ns, SCHED_SLICE_LEAST..MOST
    bool patient;    // accepts long runs, its own and those of others
    struct sched_cap_limits cap;
    struct sched_cpus affinity; // at least one of the policy's CPUs
};

enum sched_state {
    SCHED_FREE, // the entity does not exist
    SCHED_ASLEEP,
    SCHED_WAITING,   // wants to run
    SCHED_RUNNING,   // has a CPU
    SCHED_THROTTLED, // wants to run, but its cap or its group's cap is used up
    SCHED_LATE,      // its grant expired: it still counts, but gets no CPU until it wakes
};

struct sched_policy;

// The size in bytes for so many entities, at most SCHED_ENTITIES_LIMIT.
size_t sched_policy_size(unsigned entities);
// `p` is aligned to 16 bytes and has sched_policy_size() bytes, which are all zero. `groups` is at
// most SCHED_GROUPS_LIMIT. `cpus` are the CPUs that the policy grants.
void sched_policy_init(struct sched_policy *p, unsigned entities, unsigned groups,
                       const struct sched_cpus *cpus);

// Returns the group's number, or SCHED_NONE when all groups are in use.
uint32_t sched_policy_add_group(struct sched_policy *p);
void sched_policy_set_group_cap(struct sched_policy *p, uint32_t group,
                                const struct sched_cap_limits *cap, uint64_t now);
// Removes the group with its entities.
void sched_policy_remove_group(struct sched_policy *p, uint32_t group, uint64_t now);

// Adds a sleeping entity. Returns its number, or SCHED_NONE when all entities are in use.
uint32_t sched_policy_add(struct sched_policy *p, uint32_t group, const struct sched_params *params,
                          uint64_t now);
void sched_policy_remove(struct sched_policy *p, uint32_t id, uint64_t now);
// Changes the settings of an entity. If it runs, it keeps its grant.
void sched_policy_set(struct sched_policy *p, uint32_t id, const struct sched_params *params,
                      uint64_t now);

// The entity wants to run; it may be waiting or throttled already. Returns an idle CPU that the
// caller should pass to sched_policy_pick(), or SCHED_NONE.
uint32_t sched_policy_wake(struct sched_policy *p, uint32_t id, uint64_t now);
// The entity no longer wants to run. It must not be running.
void sched_policy_sleep(struct sched_policy *p, uint32_t id, uint64_t now);
// A run has finished after `ran` ns of CPU time. Its CPU is idle now, so call sched_policy_pick()
// for it.
void sched_policy_stop(struct sched_policy *p, uint32_t id, uint64_t ran, bool wants_more,
                       uint64_t now);
// Revokes the grant of an entity that did not end its run in time, and charges the whole budget. A
// waiting entity loses its place. The entity is then late: it gets no CPU until it wakes, but
// counts as before for SCHED_LATE_NS. The reason is that a host with other work delays the heavy
// entities most, because they run most. This way they get back what they missed.
void sched_policy_suspend(struct sched_policy *p, uint32_t id, uint64_t now);
// Charges CPU time that was used without a grant. A negative value returns CPU time that was
// charged but not used.
void sched_policy_charge(struct sched_policy *p, uint32_t id, int64_t ran, uint64_t now);
// Charges what an entity used since the time `since`, while it seemed to be asleep. Only what
// exceeds its fair share of that time becomes a debt. Returns whether it has a debt, and must
// therefore wait for a grant. It can save up to SCHED_BURST_SLICES of its unused share. Otherwise,
// every burst of work that spans two calls would be a debt, no matter how long it slept before.
bool sched_policy_charge_since(struct sched_policy *p, uint32_t id, uint64_t ran, uint64_t since,
                               uint64_t now);

struct sched_grant {
    uint32_t id;
    uint64_t budget; // ns of CPU time: at most a slice, or a long run
};

// Grants an idle CPU to the entity that is next. False when there is none.
bool sched_policy_pick(struct sched_policy *p, uint32_t cpu, uint64_t now,
                       struct sched_grant *grant);

// ---- corruption ----

// Whether the memory is a policy for so many entities and groups, and no corruption was met so far.
// Cheap.
bool sched_policy_is_valid(const struct sched_policy *p, unsigned entities, unsigned groups);
// Checks all of the memory: each entity is where its state says, trees and lists are complete, and
// sums are correct. Takes O(n log n).
bool sched_policy_audit(struct sched_policy *p);
// Records that the caller found corruption.
void sched_policy_mark_damaged(struct sched_policy *p);

// ---- queries ----

enum sched_state sched_policy_state(const struct sched_policy *p, uint32_t id);
uint32_t sched_policy_group(const struct sched_policy *p, uint32_t id);
// The CPUs that the policy grants.
const struct sched_cpus *sched_policy_cpus(const struct sched_policy *p);
bool sched_policy_may_use(const struct sched_policy *p, uint32_t id, uint32_t cpu);
uint32_t sched_policy_cpu(const struct sched_policy *p, uint32_t id);    // of a running entity
uint64_t sched_policy_budget(const struct sched_policy *p, uint32_t id); // of its grant
uint64_t sched_policy_slice(const struct sched_policy *p, uint32_t id);
uint32_t sched_policy_current(const struct sched_policy *p, uint32_t cpu); // SCHED_NONE: idle
// The CPUs on which the entity's thread should run. The host's scheduler does not know about
// grants, so threads are bound: a running entity whose share is a whole CPU to that CPU, and all
// others to the rest. That includes threads that work a little while they seem to be asleep.
// Otherwise they would use the CPU of the heavy entity. When there is a CPU for each entity, the
// host may place them freely. The result is never empty.
void sched_policy_place(const struct sched_policy *p, uint32_t id, struct sched_cpus *cpus);
// When a throttled entity may run again.
uint64_t sched_policy_release(const struct sched_policy *p, uint32_t id);
// ns of CPU time that the entity is behind its fair share; negative: ahead.
int64_t sched_policy_lag(const struct sched_policy *p, uint32_t id, uint64_t now);
// The fair share in thousandths of a CPU, by weight alone, if all entities that want to run now did
// so forever. 0 for a sleeping entity.
unsigned sched_policy_share(const struct sched_policy *p, uint32_t id);
// Whether the entity counts in its queue: it wants to run, or it sleeps with a debt that is not
// paid yet.
bool sched_policy_counts(const struct sched_policy *p, uint32_t id);
