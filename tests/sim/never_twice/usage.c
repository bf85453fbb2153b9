// Checks how the cluster counts what machines use (cluster/records/usage.h): after any faults, the
// intervals of a machine don't overlap, no time in which it ran is missing, nothing is counted
// after its deletion, and the sums of the months have each part once.
//
// In every third run the wall clocks of the hosts differ, and jump. Then times mean little, but
// intervals still don't overlap.
#include <stdlib.h>
#include <string.h>

#include "cluster/records/usage.h"
#include "world.h"

// The runs begin shortly before the end of a month.
#define BEGIN_MS (UINT64_C(1796083200000) - 60000) // 2026-12-01, and a minute less

static uint64_t true_ms(sim_time when)
{
    return BEGIN_MS + when / SIM_MILLISECOND;
}

uint64_t host_time_ms(const struct host *host)
{
    const struct world *world = host->world;
    return true_ms(world->events.now) + world->usage.clock_errors[host->index];
}

// ---- the store's records ----

static struct sim_interval *find_interval(struct sim_usage *usage, const char *name)
{
    for (unsigned i = 0; i < usage->interval_count; i++)
        if (strcmp(usage->intervals[i].name, name) == 0)
            return &usage->intervals[i];
    return NULL;
}

static struct sim_sum *find_sum(struct sim_usage *usage, const char *name)
{
    for (unsigned i = 0; i < usage->sum_count; i++)
        if (strcmp(usage->sums[i].name, name) == 0)
            return &usage->sums[i];
    return NULL;
}

uint64_t usage_mod(struct world *world, const struct record_key *key)
{
    const struct sim_interval *interval = find_interval(&world->usage, key->name);
    const struct sim_sum *sum = find_sum(&world->usage, key->name);
    return interval ? interval->value.mod : sum ? sum->value.mod : 0;
}

static void put_interval(struct world *world, const struct change_put *put)
{
    struct sim_usage *usage = &world->usage;
    struct sim_interval *interval = find_interval(usage, put->key.name);
    if (put->remove) {
        if (interval)
            *interval = usage->intervals[--usage->interval_count];
        return;
    }
    if (!interval) { // the machine has closed it just now
        char uuid[UUID_TEXT_SIZE];
        snprintf(uuid, sizeof(uuid), "%.*s", (int)strcspn(put->key.name, "."), put->key.name);
        struct sim_usage_of *machine = &usage->machines[machine_index(world, uuid)];
        if (usage->interval_count == USAGE_INTERVALS || machine->count == USAGE_INTERVALS)
            abort();
        machine->finished[machine->count++] = put->value.usage;
        interval = &usage->intervals[usage->interval_count++];
        strcpy(interval->name, put->key.name);
    }
    interval->value = put->value.usage;
    interval->value.mod = world->revision;
}

static void put_sum(struct world *world, const struct change_put *put)
{
    struct sim_usage *usage = &world->usage;
    struct sim_sum *sum = find_sum(usage, put->key.name);
    if (!sum && usage->sum_count == USAGE_SUMS)
        abort();
    if (!sum) {
        sum = &usage->sums[usage->sum_count++];
        strcpy(sum->name, put->key.name);
    }
    sum->value = put->value.usage_month;
    sum->value.mod = world->revision;
}

static void note_renewal(struct sim_usage *usage, int host, uint64_t time_ms)
{
    if (time_ms > usage->renewed_ms[host])
        usage->renewed_ms[host] = time_ms;
    else if (usage->renewed_ms[host] - time_ms > usage->overtaken_ms)
        usage->overtaken_ms = usage->renewed_ms[host] - time_ms;
}

void usage_committed(struct world *world, const struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        if (put->key.kind == RECORD_USAGE)
            put_interval(world, put);
        else if (put->key.kind == RECORD_USAGE_MONTH)
            put_sum(world, put);
        else if (put->key.kind == RECORD_RENEWAL)
            note_renewal(&world->usage, put->key.name[1] - '0', put->value.renewal.time_ms);
        else if (put->key.kind == RECORD_TOMBSTONE && !put->remove) {
            struct sim_usage_of *machine =
                &world->usage.machines[machine_index(world, put->key.name)];
            if (!machine->deleted)
                machine->deleted = world->events.now;
        }
    }
}

// ---- summing up ----

// A slow manager has read the interval earlier, and perhaps another one too.
static void fold_late(void *owner, uint64_t argument)
{
    struct world *world = owner;
    const struct sim_interval *interval = &world->usage.folds[argument];
    struct record from = {.key = record_key_of(RECORD_USAGE, interval->name)};
    struct change change;
    from.value.usage = interval->value;
    struct record to = {.key = usage_sum_key(&from)};
    const struct sim_sum *sum = find_sum(&world->usage, to.key.name);
    if (sum)
        to.value.usage_month = sum->value;
    usage_fold(&from, &to, 0, &change);
    store_client_change(world, &change);
}

static void fold_some(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct sim_usage *usage = &world->usage;
    argument %= USAGE_FOLDS;
    if (usage->interval_count) {
        usage->folds[argument] =
            usage->intervals[sim_random_below(&usage->random, usage->interval_count)];
        for (uint64_t times = sim_random_between(&usage->random, 1, 2); times > 0; times--)
            sim_events_add(&world->events, sim_random_between(&usage->random, 0, 2 * SIM_SECOND),
                           fold_late, world, argument);
    }
    if (!usage->exact)
        usage->clock_errors[sim_random_below(&usage->random, RANDOM_HOSTS)] =
            sim_random_below(&usage->random, 200000) - 100000; // wraps around, as intended
    sim_events_add(&world->events, 3 * SIM_SECOND / USAGE_FOLDS, fold_some, world, argument + 1);
}

void usage_begin(struct world *world, uint64_t seed)
{
    sim_random_seed(&world->usage.random, seed, 3);
    world->usage.exact = seed % 3 != 0;
    sim_events_add(&world->events, SIM_SECOND, fold_some, world, 0);
}

// ---- the truth ----

void usage_observe(struct world *world, int index, bool runs)
{
    struct sim_usage_of *machine = &world->usage.machines[index];
    if (runs == machine->runs)
        return;
    machine->runs = runs;
    if (runs && machine->ran_count == USAGE_INTERVALS)
        abort();
    if (runs)
        machine->ran[machine->ran_count++].from = world->events.now;
    else
        machine->ran[machine->ran_count - 1].to = world->events.now;
}

// ---- checks ----

static void judge_order(struct world *world, int index)
{
    const struct sim_usage_of *machine = &world->usage.machines[index];
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[index].uuid);
    uint64_t end = 0;
    for (unsigned i = 0; i < machine->count; i++) {
        const struct usage_record *one = &machine->finished[i];
        if (one->usage.since_ms < end || one->usage.stopped_ms < one->usage.since_ms ||
            one->end_ms < one->usage.stopped_ms)
            world_fail(world, "machine %d: an interval from %lu to %lu follows one to %lu", index,
                       one->usage.since_ms, one->end_ms, end);
        end = one->end_ms;
    }
    if (entry && entry->owner.mod && !machine->deleted && entry->owner.usage.since_ms < end)
        world_fail(world, "machine %d: the present interval begins before the last one's end",
                   index);
    if (machine->deleted && entry && entry->owner.usage.since_ms)
        world_fail(world, "machine %d is deleted, but still counted", index);
    if (machine->deleted && world->usage.exact && end > true_ms(machine->deleted))
        world_fail(world, "machine %d was counted after its deletion", index);
}

// The machine ran from `from` to `to`. Returns how many milliseconds of that aren't counted.
static uint64_t missing(const struct sim_usage_of *machine, const struct usage *present,
                        uint64_t from, uint64_t to)
{
    uint64_t missing = to - from;
    for (unsigned i = 0; i <= machine->count; i++) {
        const struct usage *one = i < machine->count ? &machine->finished[i].usage : present;
        uint64_t begin = one->since_ms > from ? one->since_ms : from;
        uint64_t end = one->stopped_ms && one->stopped_ms < to ? one->stopped_ms : to;
        if (one->since_ms && end > begin)
            missing -= end - begin;
    }
    return missing;
}

static void judge_times(struct world *world, int index)
{
    const struct sim_usage_of *machine = &world->usage.machines[index];
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[index].uuid);
    const struct usage none = {0}, *present = entry ? &entry->owner.usage : &none;
    // After its deadline a machine needs up to the stop time. Clocks drift until the agent notices.
    uint64_t drift_ns = 30 * UINT64_C(1000) * world->settings.drift_ppm;
    uint64_t allowed = (world->settings.stop_ns + drift_ns) / 1000000 + 2;
    allowed += world->usage.overtaken_ms;
    for (unsigned i = 0; i < machine->ran_count; i++) {
        sim_time to =
            machine->runs && i + 1 == machine->ran_count ? world->events.now : machine->ran[i].to;
        if (machine->deleted && to > machine->deleted)
            to = machine->deleted;
        if (to <= machine->ran[i].from)
            continue;
        uint64_t from_ms = true_ms(machine->ran[i].from), to_ms = true_ms(to);
        uint64_t lost = missing(machine, present, from_ms, to_ms);
        if (lost > allowed)
            world_fail(world,
                       "machine %d ran from %lu to %lu ms, and %lu ms of that aren't counted",
                       index, from_ms - BEGIN_MS, to_ms - BEGIN_MS, lost);
    }
}

// Whether the sums, and the intervals that aren't in them yet, make up all that ever was written.
static void judge_sums(struct world *world)
{
    struct sim_usage *usage = &world->usage;
    int first = usage_month_at(BEGIN_MS);
    struct usage_month_record expected = {0}, found = {0};
    for (int month = first - 1; month <= first + 2; month++) {
        for (int m = 0; m < world->machine_count; m++)
            for (unsigned i = 0; i < usage->machines[m].count; i++)
                usage_sum_add(&expected, &usage->machines[m].finished[i].usage,
                              usage->machines[m].finished[i].end_ms, month);
        for (unsigned i = 0; i < usage->interval_count; i++)
            usage_sum_add(&found, &usage->intervals[i].value.usage,
                          usage->intervals[i].value.end_ms, month);
    }
    for (unsigned i = 0; i < usage->sum_count; i++)
        usage_sum_merge(&found, &usage->sums[i].value);
    if (expected.machine != found.machine || expected.cpus != found.cpus ||
        expected.memory != found.memory || expected.disk != found.disk)
        world_fail(world, "the months have %lu ms, and not %lu", found.machine, expected.machine);
}

void usage_judge(struct world *world)
{
    for (int m = 0; m < world->machine_count; m++) {
        judge_order(world, m);
        // An operator may declare a machine without a deadline dead long after it was last seen. If
        // a host is lost while its machines run on confirmations, the store knows nothing of these.
        // Nor does it know which deadline a host had while the times changed.
        if (world->usage.exact && !world->machines[m].no_ha && !world->lifts && !world->failsafe &&
            !world->new_times)
            judge_times(world, m);
        world->counted += world->usage.machines[m].count;
    }
    judge_sums(world);
}
