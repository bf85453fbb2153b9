// Runs the scheduling policy in simulated time. An ideal machine, which runs all entities at the
// same time, is the reference.
#pragma once

#include "vmm/sched/sched_policy.h"

#define MS    UINT64_C(1000000)
#define SEC   UINT64_C(1000000000)
#define NEVER UINT64_MAX

enum { SIM_TASKS = 64, SIM_CPUS = 8 };

struct sim_task {
    uint32_t id;
    unsigned weight;
    uint64_t slice;
    bool patient;
    struct sched_cpus affinity;
    uint64_t burst_mean, sleep_mean; // ns; 0 = never sleeps
    uint64_t work;                   // ns until it sleeps
    uint64_t wake_at;                // valid while it sleeps
    uint64_t waiting_since, worst_wait;
    uint64_t wakes, runs;
    double served, ideal;
    bool active; // counts in the ideal machine
    double kept; // lag while it does not count
};

struct sim_cpu {
    struct sim_task *task;
    uint64_t started, ends;
    uint64_t run; // ns of CPU time that the run will use
};

struct sim {
    struct sched_policy *p;
    struct sim_task tasks[SIM_TASKS];
    unsigned count, cpus;
    struct sim_cpu cpu[SIM_CPUS];
    double speed[SIM_CPUS]; // below 1: the host gives the rest of that CPU to other programs
    uint64_t now, idle;     // idle: CPU time that no task used
    uint64_t random;
    double worst_lag, worst_lead; // in units of the longest slice
    // With `reference`, lags are computed by an ideal machine. Otherwise they come from the policy:
    // two calculations would drift apart, since each distributes the lag of tasks that join and
    // leave.
    unsigned checks;
    bool reference;
};

uint64_t sim_random(struct sim *s);
// A random number from 1/8 to 15/8 of the mean.
uint64_t sim_around(struct sim *s, uint64_t mean);
struct sched_cpus sim_cpus(unsigned count);
// Prepares up to 8 groups. Group 0 exists, and all tasks are in it.
void sim_init(struct sim *s, unsigned cpus, uint64_t seed);
void sim_free(struct sim *s);
struct sched_params sim_params(const struct sim_task *t);
// Adds a task that sleeps after each burst. Both are means in ns; a burst of 0 never sleeps.
struct sim_task *sim_add(struct sim *s, unsigned weight, uint64_t slice, uint64_t burst,
                         uint64_t sleep);
// Grants a CPU that may have become idle by a call of the test.
void sim_grant(struct sim *s, uint32_t cpu);
void sim_run(struct sim *s, uint64_t until);
double sim_served_ms(const struct sim_task *t);
