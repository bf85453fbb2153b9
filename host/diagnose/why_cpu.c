// Findings about CPU time: why the machine waits for a CPU, and who uses the CPUs meanwhile.
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/diagnose/findings.h"

// Waits below these thresholds aren't reported.
#define LEAST_WAIT  0.02 // fraction of one CPU
#define LEAST_SHARE 0.05 // fraction of the time in which the machine had work
#define IDLE        0.05 // fraction of one CPU
#define NEARLY_ALL  0.9

// CPU time of a machine between the measurements, as fractions of a CPU.
struct use {
    double used, waited;
    double most;   // usage of the busiest vCPU
    double cap;    // a CPU cap that the machine or a vCPU has reached; 0: none
    double weight; // the largest weight of its vCPUs
    const char *affinity;
    unsigned vcpus;
};

static struct use use_of(const struct why *why, const json_t *before, const json_t *after)
{
    const json_t *list = json_object_get(after, "vcpus"), *old = json_object_get(before, "vcpus");
    struct use use = {.affinity = "", .vcpus = (unsigned)json_array_size(list)};
    double cap = why_number(json_object_get(after, "cpu"), "cap") / 1000;
    const json_t *vcpu;
    size_t i;
    json_array_foreach (list, i, vcpu) {
        const json_t *then = json_array_get(old, i);
        double used = why_growth(then, vcpu, "cpu_ns") / 1e9 / why->seconds;
        double own_cap = why_number(vcpu, "cap") / 1000, weight = why_number(vcpu, "weight");
        use.used += used;
        use.waited +=
            (why_growth(then, vcpu, "run_delay_ns") + why_growth(then, vcpu, "ferry_steal_ns")) /
            1e9 / why->seconds;
        use.most = used > use.most ? used : use.most;
        use.weight = weight > use.weight ? weight : use.weight;
        if (own_cap > 0 && used >= own_cap * NEARLY_ALL)
            use.cap = own_cap;
        if (*json_field_text(vcpu, "affinity"))
            use.affinity = json_field_text(vcpu, "affinity");
    }
    if (cap > 0 && use.used >= cap * NEARLY_ALL)
        use.cap = cap;
    return use;
}

// ---- others on the host ----

struct others {
    const char *name;          // the machine that used the most CPU time; NULL if all were idle
    double weight, used;       // of that machine
    unsigned count;            // machines that used CPU time
    double machines;           // CPU time used by all those machines
    double programs;           // used by everything else on the host
    double host, idle, stolen; // the host's CPUs: total, idle, and lost to steal time
};

static struct others others_of(const struct why *why)
{
    struct others others = {0};
    const json_t *old = json_object_get(why->before, "machines"), *stats;
    const char *name;
    double own = 0;
    const json_t *host = json_object_get(why->after, "host");
    const json_t *old_host = json_object_get(why->before, "host");
    json_object_foreach (json_object_get(why->after, "machines"), name, stats) {
        struct use use = use_of(why, json_object_get(old, name), stats);
        if (strcmp(name, why->name) == 0)
            own = use.used;
        if (strcmp(name, why->name) == 0 || use.used < IDLE || !json_object_get(old, name))
            continue;
        others.machines += use.used;
        others.count++;
        if (use.used <= others.used)
            continue;
        others.used = use.used;
        others.name = *json_field_text(stats, "title") ? json_field_text(stats, "title") : name;
        others.weight = use.weight;
    }
    double busy = why_growth(old_host, host, "busy_ns") / 1e9 / why->seconds;
    others.host = why_number(host, "cpus");
    others.stolen = why_growth(old_host, host, "steal_ns") / 1e9 / why->seconds;
    others.idle = others.host - busy - others.stolen;
    others.programs = busy - others.machines - own;
    return others;
}

// Writes "twice", "3 times" or "1.5 times".
static const char *format_times(double times, char *out, size_t size)
{
    if (times > 1.95 && times < 2.05)
        return "twice";
    double whole = (double)(long)(times + 0.5), off = times - whole;
    snprintf(out, size, off < 0.05 && off > -0.05 ? "%.0f times" : "%.1f times", times);
    return out;
}

static void explain_wait(struct why *why, const struct use *use)
{
    struct others others = others_of(why);
    char because[200], action[160], times[24];
    double share = use->waited / (use->used + use->waited);
    double ratio = use->weight > 0 ? others.weight / use->weight : 0;
    // Blame other machines if they use more CPU time than the host's other programs. Also blame
    // them if a CPU is idle, because then only machines pinned to the same CPUs compete.
    bool machines = others.name && (others.idle > 0.5 || others.machines >= others.programs);
    snprintf(action, sizeof(action), "ferry set %s --cpu-weight %.0f", why->name,
             2 * (use->weight > 0 ? use->weight : 100));
    if (*use->affinity && others.idle > 0.5) {
        snprintf(because, sizeof(because),
                 "it's pinned to CPU %.60s, even though other CPUs are idle", use->affinity);
        snprintf(action, sizeof(action), "ferry set %s --cpu-affinity none", why->name);
    } else if (others.stolen > use->waited / 2) {
        snprintf(because, sizeof(because), "this host is itself a VM with %.0f%% CPU steal time",
                 100 * others.stolen / (others.host > 0 ? others.host : 1));
        snprintf(action, sizeof(action),
                 "allocate more CPU time to this host, or use another host");
    } else if (machines && ratio > 1.25) {
        snprintf(because, sizeof(because), "'%s' has %s its CPU weight", others.name,
                 format_times(ratio, times, sizeof(times)));
        snprintf(action, sizeof(action), "ferry set %s --cpu-weight %.0f", why->name,
                 others.weight);
    } else if (machines && others.count > 1) {
        snprintf(because, sizeof(because),
                 "'%s' and %u other machine%s are competing for the same CPUs", others.name,
                 others.count - 1, others.count == 2 ? "" : "s");
    } else if (machines) {
        snprintf(because, sizeof(because), "'%s' is competing for the same CPUs", others.name);
    } else {
        snprintf(because, sizeof(because), "other host processes are using the same CPUs");
        snprintf(action, sizeof(action), "check the host's load with top, or use another host");
    }
    why_add(why, "cpu-wait", use->waited, action,
            "The machine spent %.0f%% of its runnable time waiting for a CPU because %s.",
            100 * share, because);
}

void why_check_cpu(struct why *why)
{
    struct use use = use_of(why, why->old_stats, why->stats);
    double throttled = why_number(json_object_get(why->stats, "cpu"), "throttled") / 1000;
    char action[160];
    bool waits = use.waited >= LEAST_WAIT && use.waited >= LEAST_SHARE * (use.used + use.waited);
    if (throttled > 0) {
        snprintf(action, sizeof(action),
                 "wait for the migration to finish, or run: ferry migrate %s --cancel", why->name);
        why_add(why, "migration", throttled, action,
                "A migration is throttling the machine by %.0f%% because the guest is writing data "
                "faster than it can be transferred.",
                100 * throttled);
    } else if (waits && use.cap > 0) {
        snprintf(action, sizeof(action), "ferry set %s --cpu-cap none", why->name);
        why_add(why, "cpu-cap", use.waited, action,
                "The machine is throttled by its %.0f%% CPU cap.", 100 * use.cap);
    } else if (waits) {
        explain_wait(why, &use);
    }
    if (use.vcpus && use.used >= NEARLY_ALL * use.vcpus)
        why_add(why, "cpu-busy", use.used / use.vcpus, "add vCPUs with --cpus",
                use.vcpus == 1 ? "The guest is saturating its only vCPU."
                               : "The guest is saturating all %u vCPUs.",
                use.vcpus);
    else if (use.most >= NEARLY_ALL)
        why_add(why, "cpu-one", 0.5, "spread the guest's workload across more vCPUs",
                "The guest is saturating one of its %u vCPUs while the rest are partly idle.",
                use.vcpus);
}

void why_add_nothing(struct why *why)
{
    struct use use = use_of(why, why->old_stats, why->stats);
    if (use.used < IDLE)
        why_add(why, "idle", 0, "", "No bottlenecks found. The guest is idle.");
    else
        why_add(why, "nothing", 0, "",
                "No bottlenecks found. The machine is using %.0f%% of one CPU.", 100 * use.used);
}
