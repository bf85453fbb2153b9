// Internals of the scheduling policy, shared by its source files. Other processes may write
// anything to this memory (sched_policy.h). So there is no `bool`, since some byte values would be
// undefined behavior. Each number that is used as an index is masked, and arithmetic wraps
// (-fwrapv in vmm/module.mk).
#pragma once

#include "vmm/sched/sched_policy.h"

// Virtual time is ns of CPU time multiplied by SCHED_SCALE / weight. Weights have
// SCHED_WEIGHT_SHIFT more bits here than in settings, so that a share of several CPUs can be
// divided evenly.
enum { SCHED_WEIGHT_SHIFT = 10 };
#define SCHED_SCALE ((uint64_t)SCHED_WEIGHT_DEFAULT << (SCHED_WEIGHT_SHIFT + 8))

struct sched_entity {
    uint32_t state; // enum sched_state
    uint32_t group;
    uint8_t queue; // 8 bits, so it cannot exceed the last queue
    // Counts in its queue: waiting, running, late, or asleep with a debt.
    uint8_t queued;
    uint8_t moving; // is being moved between queues
    uint8_t heavy;
    uint32_t cpu;       // where it runs or ran last; SCHED_NONE at first
    uint32_t weight;    // from the settings, shifted
    uint32_t effective; // the weight that counts: less where `weight` asks for more than one CPU
    uint32_t heavy_next;
    uint32_t patient;
    uint64_t slice;
    uint64_t time, deadline; // virtual; valid while queued
    int64_t lag;             // ns of CPU time; valid while not queued
    int64_t debt;            // its debt when its run began or it became heavy
    uint64_t heavy_round;    // the queue's heavy_round when it was last found heavy
    uint64_t budget;         // of its grant
    uint64_t started;        // when its run began
    uint64_t release;        // when a throttled entity returns, or a late one counts as asleep
    struct sched_cap cap;
    struct sched_cpus affinity;
    struct sched_node by_time;   // key: deadline or release time
    struct sched_node by_weight; // valid while queued
};

struct sched_queue {
    uint32_t waiting; // root of the tree by deadline
    uint32_t weights; // root of the tree of all queued entities, heaviest first
    uint32_t heavy;   // list of entities whose effective weight is not their own
    uint32_t heavy_count;
    uint64_t heavy_round; // number of searches for heavy entities
    uint32_t cpu_count;
    uint32_t count;
    struct sched_cpus cpus;
    uint64_t base;        // `moment` is relative to this virtual time
    uint64_t total;       // sum of the effective weights
    uint64_t weight;      // sum of the weights
    uint64_t hurry_until; // no long runs before this time
    __int128 moment;      // sum of effective weight * (virtual time - base)
    // The CPU time of a run is charged at its end, but the average must include it before. That
    // takes the number of running entities, and the sum of the times when their runs began.
    uint64_t running, started;
};

struct sched_group {
    uint32_t used;
    struct sched_cap cap;
};

struct sched_policy {
    uint32_t entities, groups; // capacity
    uint32_t highest;          // entities from this number on were never used
    uint32_t damaged;          // corruption was met
    uint32_t throttled;        // root of the tree of throttled and late entities by release time
    uint64_t longest_slice;    // of all entities so far
    uint32_t mixed;            // some affinities overlap without being equal
    struct sched_cpus cpus;
    uint32_t queue_of[SCHED_CPUS_LIMIT]; // SCHED_NONE: the policy does not grant this CPU
    uint32_t component[SCHED_CPUS_LIMIT];
    uint32_t current[SCHED_CPUS_LIMIT];
    uint32_t last[SCHED_CPUS_LIMIT]; // the entity that ran there last
    struct sched_queue queues[SCHED_CPUS_LIMIT];
    struct sched_group group[SCHED_GROUPS_LIMIT];
    struct sched_entity entity[];
};

static inline struct sched_entity *sched_entity(const struct sched_policy *p, uint32_t id)
{
    return (struct sched_entity *)&p->entity[id & (SCHED_ENTITIES_LIMIT - 1)];
}
static inline struct sched_group *sched_group(const struct sched_policy *p, uint32_t group)
{
    return (struct sched_group *)&p->group[group & (SCHED_GROUPS_LIMIT - 1)];
}
static inline struct sched_queue *sched_queue(const struct sched_policy *p, uint32_t queue)
{
    return (struct sched_queue *)&p->queues[queue & (SCHED_CPUS_LIMIT - 1)];
}
static inline struct sched_nodes sched_nodes_at(const struct sched_policy *p, size_t offset)
{
    return (struct sched_nodes){.first = (char *)p->entity + offset,
                                .damaged = (uint32_t *)&p->damaged,
                                .stride = sizeof(struct sched_entity),
                                .mask = SCHED_ENTITIES_LIMIT - 1};
}
static inline struct sched_nodes sched_nodes(const struct sched_policy *p)
{
    return sched_nodes_at(p, offsetof(struct sched_entity, by_time));
}
static inline struct sched_nodes sched_weight_nodes(const struct sched_policy *p)
{
    return sched_nodes_at(p, offsetof(struct sched_entity, by_weight));
}

// The capacity, and how much of it was used, both limited to the maximum.
static inline uint32_t sched_at_most(uint32_t number, uint32_t limit)
{
    return number < limit ? number : limit;
}
static inline uint32_t sched_capacity(const struct sched_policy *p)
{
    return sched_at_most(p->entities, SCHED_ENTITIES_LIMIT);
}
static inline uint32_t sched_highest(const struct sched_policy *p)
{
    return sched_at_most(p->highest, SCHED_ENTITIES_LIMIT);
}

// Whether the entity is in the tree by deadline. That includes an entity that sleeps with a debt.
static inline bool sched_is_in_tree(const struct sched_entity *e)
{
    return e->queued && e->state != SCHED_RUNNING && e->state != SCHED_LATE;
}

// For divisors. Each is read only once, so that another process cannot change it to 0 after the
// check.
static inline uint64_t sched_divisor(const uint64_t *number)
{
    uint64_t value = __atomic_load_n(number, __ATOMIC_RELAXED);
    return value ? value : 1;
}
static inline uint32_t sched_weight(const uint32_t *number)
{
    uint32_t value = __atomic_load_n(number, __ATOMIC_RELAXED);
    return value ? value : 1;
}

// Limits a loop. Without corruption, the limit is never reached.
static inline bool sched_next_round(const struct sched_policy *p, uint32_t *rounds)
{
    if ((*rounds)--)
        return true;
    __atomic_store_n((uint32_t *)&p->damaged, 1, __ATOMIC_RELAXED);
    return false;
}

// sched_queue.c
void sched_queue_init(struct sched_queue *q);
uint64_t sched_queue_time(const struct sched_queue *q, uint64_t now);
// Adds the entity to its queue, with its stored lag.
void sched_queue_enter(struct sched_policy *p, uint32_t id, uint64_t now);
// Removes the entity from its queue, and stores its lag in it.
void sched_queue_leave(struct sched_policy *p, uint32_t id, uint64_t now);
// The first call starts the run of a waiting entity, the second ends it after `ran` ns of CPU time.
// Afterwards the entity waits, or the caller removes it from the queue.
void sched_queue_run(struct sched_policy *p, uint32_t id, uint64_t now);
void sched_queue_ran(struct sched_policy *p, uint32_t id, int64_t ran, enum sched_state after);
// Limits the lag after a run. An entity with a CPU of its own gets all that it can use. So the
// others owe it nothing if the host took a part of that CPU, and it owes nothing if the host took a
// part of theirs.
void sched_queue_settle(struct sched_policy *p, uint32_t id, uint64_t now);
// The heavy entity that this idle CPU belongs to, if it wants to continue, or SCHED_NONE. If
// another entity ran there, two would compete for the CPU that is left.
uint32_t sched_queue_cpu_owner(const struct sched_policy *p, uint32_t cpu, uint64_t now);
// A late entity waits again.
void sched_queue_return(struct sched_policy *p, uint32_t id);
// The entity that is next, or SCHED_NONE.
uint32_t sched_queue_first(const struct sched_policy *p, const struct sched_queue *q, uint64_t now);
int64_t sched_queue_lag(const struct sched_queue *q, const struct sched_entity *e, uint64_t now);
