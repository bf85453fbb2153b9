// balance_sim [--trace FILE] [--hosts N] [--draws N] [--queueing 0|1]: plays a day of load through
// balancing, and prints one line of JSON.
//
// Hosts have 32 CPUs and memory for 36 machines, and begin with 30 machines of 4 vCPUs each. A
// machine follows a job that is drawn at random: a line of FILE, with the use of its vCPUs in
// percent for 288 steps of five minutes. Without a file, the jobs are generated. A host is
// overloaded in a step in which its machines want more than its CPUs. The moves that are planned in
// a step count from the next one.
//
// Without queueing, vCPUs wait only on an overloaded host. With it, they begin to wait when the
// host is nearly full, as in an M/M/c queue and on real hosts.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/placement/balance.h"

#define GIB (UINT64_C(1) << 30)

enum {
    STEPS = 288,
    STEP_MS = 300 * 1000,
    SAMPLE_MS = 30 * 1000,
    PATIENCE_MS = 60 * 1000,
    JOBS_LIMIT = 4000,
    HOSTS_LIMIT = 64,
    CPUS = 32,
    SLOTS = 36,
    PER_HOST = 30,
    VCPUS = 4,
    NAME_SIZE = 16,
};

struct day {
    uint32_t (*jobs)[STEPS]; // thousandths of a CPU
    unsigned job_count, host_count, queueing;
    uint64_t random;
    char names[HOSTS_LIMIT][NAME_SIZE];
    struct balance_report reports[HOSTS_LIMIT];
    struct day_machine {
        unsigned job, host, former;
        uint64_t moved_ms;
    } machines[HOSTS_LIMIT * PER_HOST];
    uint64_t overloaded, moves, returns;
};

static uint32_t day_draw(struct day *day, uint32_t below)
{
    day->random = day->random * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)((day->random >> 33) % below);
}

// Each job has a level of its own, a daily wave with its own phase, and noise.
static void day_generate_jobs(struct day *day)
{
    for (day->job_count = 0; day->job_count < 800; day->job_count++) {
        const uint32_t level = 215 + day_draw(day, 900) + day_draw(day, 600);
        const uint32_t phase = day_draw(day, STEPS);
        for (uint32_t step = 0; step < STEPS; step++) {
            const uint32_t wave = (uint32_t)abs((int)((step + phase) % STEPS) - STEPS / 2);
            day->jobs[day->job_count][step] =
                level * (700 + 400 * wave / (STEPS / 2) + day_draw(day, 200)) / 1000;
        }
    }
}

static bool day_read_jobs(struct day *day, const char *path)
{
    FILE *file = fopen(path, "re");
    double percent;
    unsigned count = 0;
    for (; file && count < JOBS_LIMIT * STEPS && fscanf(file, "%lf", &percent) == 1; count++)
        day->jobs[count / STEPS][count % STEPS] = (uint32_t)(percent * VCPUS * 10 + 0.5);
    day->job_count = count / STEPS;
    return file && fclose(file) == 0 && day->job_count;
}

// Returns the share of their time for which the vCPUs of a host wait.
static double day_waiting_share(const struct day *day, double demand)
{
    const double overload = demand > CPUS ? 1 - CPUS / demand : 0;
    if (!day->queueing)
        return overload;
    // Erlang's C formula, but vCPUs are few, so the queue can't grow as it does near 100 %.
    const double offered = demand < 0.95 * CPUS ? demand : 0.95 * CPUS;
    double blocked = 1;
    for (unsigned i = 1; i <= CPUS; i++)
        blocked = offered * blocked / (i + offered * blocked);
    const double queued = blocked / (1 - offered / CPUS * (1 - blocked));
    const double wait = queued / (CPUS - offered) / 10; // most wake-ups preempt, and don't queue
    return wait > overload ? wait : overload;
}

static void day_measure_host(struct day *day, unsigned host, unsigned step)
{
    struct load_machine machines[SLOTS];
    struct load_host sample = {.cpus = CPUS * 1000,
                               .memory = 256 * GIB,
                               .memory_available = 128 * GIB,
                               .machines = machines};
    for (unsigned i = 0; i < day->host_count * PER_HOST; i++) {
        if (day->machines[i].host != host)
            continue;
        struct load_machine *machine = &machines[sample.machine_count++];
        *machine = (struct load_machine){.demand = day->jobs[day->machines[i].job][step]};
        snprintf(machine->id, sizeof(machine->id), "%u", i);
    }
    const double share = day_waiting_share(day, (double)load_demand(&sample) / 1000);
    for (unsigned i = 0; i < sample.machine_count; i++)
        machines[i].waited = (uint32_t)(machines[i].demand * share);
    day->overloaded += load_demand(&sample) > sample.cpus;
    for (unsigned ms = 0; ms < STEP_MS; ms += SAMPLE_MS)
        if (load_add_sample(&day->reports[host].load, &sample, SAMPLE_MS, PATIENCE_MS))
            exit(1);
}

static struct placement *day_describe(const struct day *day)
{
    struct placement *placement = placement_create(8000);
    int r = placement ? 0 : -1;
    for (unsigned i = 0; i < day->host_count && !r; i++)
        r = placement_set_host(placement, &(struct placement_host){.name = day->names[i],
                                                                   .healthy = true,
                                                                   .cpus = CPUS,
                                                                   .memory = SLOTS * GIB});
    for (unsigned i = 0; i < day->host_count * PER_HOST && !r; i++) {
        char id[NAME_SIZE];
        snprintf(id, sizeof(id), "%u", i);
        r = placement_set_machine(
            placement,
            &(struct placement_machine){.id = id,
                                        .host = day->names[day->machines[i].host],
                                        .cpus = VCPUS,
                                        .memory = GIB,
                                        .traits = {.should_run = true,
                                                   .runs = true,
                                                   .may_balance = true,
                                                   .balanced_ms = day->machines[i].moved_ms,
                                                   .restart_cpus = VCPUS,
                                                   .restart_memory = GIB}});
    }
    if (r)
        exit(1);
    return placement;
}

static void day_balance(struct day *day, uint64_t now_ms)
{
    static struct balance_plan plan;
    const struct balance_question question = {.reports = day->reports,
                                              .report_count = day->host_count,
                                              .now_ms = now_ms,
                                              .patience_ms = PATIENCE_MS};
    struct placement *placement = day_describe(day);
    if (balance_plan(placement, &question, &plan))
        exit(1);
    for (unsigned i = 0; i < plan.move_count; i++) {
        struct day_machine *machine = &day->machines[strtoul(plan.moves[i].id, NULL, 10)];
        const unsigned to = (unsigned)strtoul(plan.moves[i].to, NULL, 10);
        day->returns +=
            machine->moved_ms && to == machine->former && now_ms < machine->moved_ms + 3600 * 1000;
        *machine = (struct day_machine){machine->job, to, machine->host, now_ms};
        day->moves++;
    }
    placement_destroy(placement);
}

static void day_play(struct day *day, unsigned draw, bool balances)
{
    day->random = draw + 1;
    for (unsigned i = 0; i < day->host_count * PER_HOST; i++)
        day->machines[i] =
            (struct day_machine){.job = day_draw(day, day->job_count), .host = i % day->host_count};
    for (unsigned step = 0; step < STEPS; step++) {
        bool suffers = false;
        for (unsigned host = 0; host < day->host_count; host++) {
            day_measure_host(day, host, step);
            suffers |= day->reports[host].load.suffered_ms > 0;
        }
        if (balances && suffers)
            day_balance(day, (uint64_t)(step + 1) * STEP_MS);
    }
    for (unsigned host = 0; host < day->host_count; host++)
        load_free(&day->reports[host].load);
}

static const char *day_option(int argc, char **argv, const char *name, const char *otherwise)
{
    for (int i = 1; i + 1 < argc; i++)
        if (strcmp(argv[i], name) == 0)
            return argv[i + 1];
    return otherwise;
}

int main(int argc, char **argv)
{
    static uint32_t jobs[JOBS_LIMIT][STEPS];
    static struct day day = {.jobs = jobs};
    const char *trace = day_option(argc, argv, "--trace", NULL);
    const unsigned draws = (unsigned)strtoul(day_option(argc, argv, "--draws", "20"), NULL, 10);
    day.host_count = (unsigned)strtoul(day_option(argc, argv, "--hosts", "8"), NULL, 10);
    day.queueing = (unsigned)strtoul(day_option(argc, argv, "--queueing", "1"), NULL, 10);
    if (!draws || !day.host_count || day.host_count > HOSTS_LIMIT ||
        (trace && !day_read_jobs(&day, trace))) {
        fprintf(stderr,
                "usage: balance_sim [--trace FILE] [--hosts 1..64] [--draws N] [--queueing 0|1]\n");
        return 2;
    }
    if (!trace)
        day_generate_jobs(&day);
    for (unsigned i = 0; i < day.host_count; i++) {
        snprintf(day.names[i], NAME_SIZE, "%02u", i);
        day.reports[i].host = day.names[i];
    }
    double percent[2];
    for (unsigned balances = 0; balances < 2; balances++) {
        day.overloaded = 0;
        for (unsigned draw = 0; draw < draws; draw++)
            day_play(&day, draw, balances);
        percent[balances] = 100.0 * (double)day.overloaded / draws / STEPS / day.host_count;
    }
    printf("{\"unbalanced_percent\": %.2f, \"overloaded_percent\": %.3f, \"migrations_a_day\": "
           "%.1f, \"back_within_an_hour\": %lu}\n",
           percent[0], percent[1], (double)day.moves / draws, day.returns);
    return 0;
}
