#include "cluster/api/balance/load_meter.h"

#include <ctype.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/control_client.h"
#include "base/json_fields.h"
#include "cluster/api/metrics/measure.h"
#include "vmm/machine_counters.h"

enum {
    ANSWER_MS = 1000,  // for each machine
    ROUND_MS = 5000,   // for all, so that machines that hang don't hold the thread up
    BUSY_PERCENT = 50, // below this, only the host is measured
    STALLS = 20,       // likewise, in thousandths of the time
};

// Returns the growth of a counter of nanoseconds, in thousandths of the time that has passed.
static uint32_t load_meter_rate(uint64_t before, uint64_t now, uint64_t elapsed_ns)
{
    const double rate = now > before ? 1000 * (double)(now - before) / (double)elapsed_ns : 0;
    return rate < UINT32_MAX / 4 ? (uint32_t)rate : UINT32_MAX / 4;
}

// ---- the host ----

// Machines inherit ferryd's CPU affinity, so other CPUs are of no use to them.
static void load_meter_read_cpus(struct load_counters *counters)
{
    const uint64_t tick = NSEC_PER_SEC / (uint64_t)sysconf(_SC_CLK_TCK);
    unsigned long long user, nice, system, irq, softirq, steal;
    unsigned cpu;
    char line[256];
    cpu_set_t allowed;
    const bool is_limited = sched_getaffinity(getpid(), sizeof(allowed), &allowed) == 0;
    auto_fclose FILE *file = fopen("/proc/stat", "re");
    while (file && fgets(line, sizeof(line), file) && strncmp(line, "cpu", 3) == 0) {
        if (!isdigit((unsigned char)line[3]) ||
            sscanf(line, "cpu%u %llu %llu %llu %*u %*u %llu %llu %llu", &cpu, &user, &nice, &system,
                   &irq, &softirq, &steal) != 7 ||
            (is_limited && !CPU_ISSET(cpu, &allowed)))
            continue;
        counters->cpus++;
        counters->busy_ns += (user + nice + system + irq + softirq + steal) * tick;
        counters->nice_ns += nice * tick;
    }
}

static struct load_counters load_meter_read_host(void)
{
    struct load_counters counters = {.time_ns = clock_monotonic_ns()};
    unsigned long long us;
    load_meter_read_cpus(&counters);
    auto_fclose FILE *file = fopen("/proc/pressure/memory", "re");
    if (file && fscanf(file, "some %*s %*s %*s total=%llu", &us) == 1)
        counters.stalled_ns = us * 1000;
    return counters;
}

// ---- machines ----

struct load_round {
    struct load_meter *meter;
    json_t *machines; // the new counters
    struct load_host sample;
    size_t capacity;
    uint64_t used, end_ns;
};

// Returns the counters that matter, or NULL if the machine doesn't answer. Sets *is_elsewhere for a
// process without a guest, such as the receiver of a migration.
static json_t *load_meter_ask_machine(const struct runtime_dir *dir, const char *uuid,
                                      bool *is_elsewhere)
{
    char path[PATH_MAX];
    struct control_client *client = NULL;
    struct error err = {0};
    json_auto_t *stats = NULL;
    int r = runtime_dir_path(dir, uuid, "control.sock", path);
    if (!r)
        r = control_client_connect(&client, path, ANSWER_MS, &err);
    if (!r)
        r = control_client_call(client, "stats", NULL, NULL, 0, ANSWER_MS, &stats, &err);
    control_client_close(client);
    const char *state = json_field_text(stats, "state");
    *is_elsewhere =
        r ? r != -ETIMEDOUT : strcmp(state, "running") != 0 && strcmp(state, "paused") != 0;
    if (r || !machine_counters_are_valid(stats))
        return NULL;
    return json_pack("{s:I, s:O, s:O*, s:O*}", "time_ns", (json_int_t)clock_monotonic_ns(), "vcpus",
                     json_object_get(stats, "vcpus"), "cpu", json_object_get(stats, "cpu"),
                     "process", json_object_get(stats, "process"));
}

static uint32_t load_meter_growth(const json_t *before, const json_t *now, const char *counter,
                                  uint64_t elapsed_ns)
{
    return load_meter_rate(json_field_number(before, counter), json_field_number(now, counter),
                           elapsed_ns);
}

static uint32_t load_meter_cap_of(const json_t *object)
{
    return (uint32_t)MIN(json_field_number(object, "cap"), UINT32_MAX);
}

struct load_machine load_meter_compare(const json_t *before, const json_t *now, uint64_t elapsed_ns)
{
    const json_t *vcpus = json_object_get(now, "vcpus"), *cpu = json_object_get(now, "cpu"), *vcpu;
    uint32_t used = 0, waited = 0;
    size_t i;
    json_array_foreach (vcpus, i, vcpu) {
        const json_t *old = json_array_get(json_object_get(before, "vcpus"), i);
        // A machine's process isn't trusted, and no vCPU has more time than has passed.
        const uint32_t ran = MIN(load_meter_growth(old, vcpu, "cpu_ns", elapsed_ns), 1000);
        const uint32_t ready = load_meter_growth(old, vcpu, "run_delay_ns", elapsed_ns) +
                               load_meter_growth(old, vcpu, "ferry_steal_ns", elapsed_ns);
        used += ran;
        waited += load_wait_below_cap(ran, MIN(ready, 1000 - ran), load_meter_cap_of(vcpu));
    }
    waited = load_wait_below_cap(used, waited, load_meter_cap_of(cpu));
    if (json_field_number(cpu, "throttled")) // by a migration
        waited = 0;
    // The threads of its devices migrate with the machine.
    const uint32_t all = load_meter_growth(json_object_get(before, "process"),
                                           json_object_get(now, "process"), "cpu_ns", elapsed_ns);
    used = MIN(MAX(used, all), used + 4000);
    return (struct load_machine){.demand = used + waited, .waited = waited};
}

static int load_meter_visit(const char *name, bool alive, void *opaque)
{
    struct load_round *round = opaque;
    struct load_host *sample = &round->sample;
    if (!alive || uuid_parse(name, &(struct uuid){0})) // the cluster's machines have UUIDs as names
        return 0;
    json_t *before = json_object_get(round->meter->machines, name);
    bool is_elsewhere = false;
    json_auto_t *now = clock_monotonic_ns() < round->end_ns
                           ? load_meter_ask_machine(round->meter->dir, name, &is_elsewhere)
                           : NULL;
    if (is_elsewhere)
        return 0;
    // A machine that doesn't answer in time, as on a host that is very busy, keeps its load.
    const struct load_machine *last = load_find_machine(&round->meter->load, name);
    if (now || before)
        json_object_set(round->machines, name, now ? now : before);
    if (now ? !before : !last)
        return 0;
    if (array_reserve(sample->machines, sample->machine_count, round->capacity))
        return -ENOMEM;
    struct load_machine *machine = &sample->machines[sample->machine_count++];
    if (now)
        *machine = load_meter_compare(
            before, now, json_field_number(now, "time_ns") - json_field_number(before, "time_ns"));
    else
        *machine = *last;
    snprintf(machine->id, sizeof(machine->id), "%.36s", name);
    round->used += machine->demand - machine->waited;
    return 0;
}

// ---- samples ----

void load_meter_reset(struct load_meter *meter)
{
    json_decref(meter->machines);
    load_free(&meter->load);
    *meter = (struct load_meter){.dir = meter->dir};
}

void load_meter_sample(struct load_meter *meter, unsigned cpus, bool is_wanted,
                       uint64_t patience_ms)
{
    const struct load_counters before = meter->counters, now = load_meter_read_host();
    const uint64_t elapsed_ns = now.time_ns - before.time_ns;
    const uint32_t busy = load_meter_rate(before.busy_ns, now.busy_ns, elapsed_ns);
    const uint32_t nice = MIN(load_meter_rate(before.nice_ns, now.nice_ns, elapsed_ns), busy);
    const uint32_t stalls = load_meter_rate(before.stalled_ns, now.stalled_ns, elapsed_ns);
    const bool is_quiet = busy < now.cpus * 10 * BUSY_PERCENT && stalls < STALLS;
    if (!now.cpus || before.cpus != now.cpus || (is_quiet && !is_wanted)) {
        load_meter_reset(meter);
        meter->counters = now;
        return;
    }
    struct load_round round = {.meter = meter,
                               .machines = json_object(),
                               .end_ns = now.time_ns + ROUND_MS * NSEC_PER_MSEC};
    const int r = runtime_dir_list(meter->dir, load_meter_visit, &round, &(struct error){0});
    const uint32_t offered = cpus ? MIN(cpus, now.cpus) : now.cpus;
    // Programs with a low priority give way to guests. So do those that fit into the CPUs that the
    // host keeps for itself.
    const uint32_t others = MIN(busy - (uint32_t)MIN(round.used, busy), busy - nice);
    round.sample.others = others - MIN(others, (now.cpus - offered) * 1000);
    round.sample.cpus = offered * 1000;
    round.sample.memory = measure_host_memory("/proc");
    round.sample.memory_available = measure_host_available_memory("/proc");
    round.sample.memory_stalls = MIN(stalls, 1000);
    if (!r && meter->machines) // the first round only reads the counters
        load_add_sample(&meter->load, &round.sample, elapsed_ns / NSEC_PER_MSEC, patience_ms);
    free(round.sample.machines);
    json_decref(meter->machines);
    meter->machines = round.machines;
    meter->counters = now;
}
