// test: quick background -- --seeds 600
// test[old-reads]: quick background -- --old-reads --seeds 600
// test[losses]: quick background -- --losses --seeds 600
// test[lost-registration]: quick -- --losses --from 41709 --seeds 1
// test[restart-after-switch]: quick -- --from 1005150 --seeds 1
// test[restart-after-return]: quick -- --from 1005410 --seeds 1
// test[between]: quick background -- --between --seeds 1000
// test[sick]: quick background -- --sick --seeds 200
// test[late-decision]: quick -- --sick --from 1028894 --seeds 1
// test[replicas]: quick background -- --replicas --seeds 400
// test[unswapped-replica]: quick -- --replicas --from 1000704 --seeds 1
// test[unswapped-promoted-replica]: quick -- --replicas --from 1002198 --seeds 1
// test[replicas-old-reads]: check background -- --replicas --old-reads --seeds 400
// test[replicas-long]: soak background -- --replicas --from 1000000 --seeds 20000
// test[sick-long]: soak background -- --sick --from 1000000 --seeds 50000
// test[long]: soak background -- --from 1000000 --seeds 50000

// never_twice: runs seeds or mutants, and prints TAP, or shows one run as text.
#include <getopt.h>
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#include "between.h"
#include "replicas.h"
#include "tests/sim/tap.h"

// Some rules matter only in runs of one kind, and other seeds would be played in vain.
static bool seed_suits_mutant(uint64_t seed, enum mutant mutant)
{
    if (strcmp(mutant_texts[mutant].part ?: "", "cluster") != 0)
        return true;
    if (mutant >= MUTANT_CONFIRMED_BY_MAJORITY && mutant <= MUTANT_RETURNS_AS_KNOWN)
        return seed_has_failsafe(seed);
    if (mutant >= MUTANT_BOOT_IGNORES_PROMISES && mutant <= MUTANT_COPY_RETURNS_AS_KNOWN)
        return seed_has_failsafe_copy(seed);
    if (mutant == MUTANT_STARTS_AFTER_LOSS || mutant >= MUTANT_LOSS_RENEWED)
        return seed_has_lost_start(seed) &&
               seed_has_failsafe(seed) == (mutant >= MUTANT_LOSS_CONFIRMED);
    if (mutant >= MUTANT_FENCE_AFTER_OUTAGE && mutant <= MUTANT_MANY_FENCED)
        return seed_is_calm(seed);
    if (mutant >= MUTANT_NAME_REPORTS && mutant <= MUTANT_CLUSTERS_UNASKED)
        return seed_has_restore(seed);
    return true;
}

// Returns whether the mutant fails with this seed.
static bool play_mutant(struct world *world, enum mutant mutant, uint64_t seed)
{
    if (!seed_suits_mutant(seed, mutant))
        return false;
    active_mutant = mutant;
    world_run(world, seed, false);
    return world->failure[0];
}

// Each must be caught within `seeds`, or the one that FERRY_MUTANT has chosen.
static int play_mutants(struct world *world, uint64_t from, uint64_t step, uint64_t seeds)
{
    const enum mutant only = active_mutant;
    const char *part = world->replicates ? "replication" : "cluster";
    struct tap tap = {0};
    for (int i = 1; i < MUTANT_COUNT; i++) {
        uint64_t tried = 0;
        if (strcmp(mutant_texts[i].part, part) != 0 || (only && i != (int)only))
            continue;
        world->loses = i >= MUTANT_LOSS_FORGOTTEN && !world->replicates;
        while (tried < seeds && !play_mutant(world, (enum mutant)i, from + step * tried))
            tried++;
        if (!tap_ok(&tap, tried < seeds, "%s (%s) is caught after %lu seeds", mutant_texts[i].name,
                    mutant_texts[i].what, tried + 1))
            continue;
        printf("# %s\n", world->failure);
        if (play_mutant(world, (enum mutant)0, from + step * tried))
            tap_ok(&tap, false, "that seed also fails without a mutant: %s", world->failure);
    }
    return tap_end(&tap);
}

static const char *option_of(const struct world *world)
{
    if (world->replicates)
        return world->old_reads ? " --replicas --old-reads" : " --replicas";
    if (world->sick)
        return " --sick";
    if (world->loses)
        return " --losses";
    return world->old_reads ? " --old-reads" : "";
}

static void add_replica_counts(struct replica_counts *sum, const struct replica_counts *run)
{
    sum->automatic += run->automatic;
    sum->exact += run->exact;
    sum->chosen += run->chosen;
    sum->lossy += run->lossy;
    sum->returns += run->returns;
    sum->lapses += run->lapses;
    sum->limit_pauses += run->limit_pauses;
    sum->swaps += run->swaps;
    sum->moved_aside += run->moved_aside;
    sum->outdated += run->outdated;
    sum->worst_percent = MAX(sum->worst_percent, run->worst_percent);
}

// Checks that enough has happened in the runs with replicas.
static int judge_replica_counts(struct tap *tap, const struct replica_counts *sum, uint64_t seeds)
{
    tap_ok(tap, sum->lossy > seeds / 8 && sum->exact > seeds / 20 && sum->chosen > seeds / 10,
           "%lu automatic failovers (%lu of stopped machines, %lu that lost up to %u%% of "
           "--max-loss), and %lu with --from-replica",
           sum->automatic, sum->exact, sum->lossy, sum->worst_percent, sum->chosen);
    tap_ok(tap,
           sum->returns > seeds / 50 && sum->lapses > seeds / 4 && sum->limit_pauses > seeds / 20 &&
               sum->swaps > seeds / 10 && sum->moved_aside > seeds / 2,
           "%lu canceled failovers, %lu lapses, %lu pauses at the limit, %lu migrations to the "
           "replica, %lu disks moved aside, %lu starts from older disks after a restore",
           sum->returns, sum->lapses, sum->limit_pauses, sum->swaps, sum->moved_aside,
           sum->outdated);
    return tap_end(tap);
}

static int play_seeds(struct world *world, uint64_t from, uint64_t step, uint64_t seeds)
{
    struct tap tap = {0};
    uint64_t starts = 0, migrations = 0, continued = 0, fences = 0, declared = 0, counted = 0,
             events = 0, failed = 0, over_limit = 0, confirmed = 0, copies = 0, retired = 0,
             excused = 0, moved = 0, limited = 0, restarted = 0, restored = 0;
    uint64_t copies_deleted = 0, copies_kept = 0;
    uint64_t balanced = 0, sick_starts = 0, left_sick = 0;
    uint64_t without_ferryd = 0, revoked = 0, new_times = 0, held_back = 0;
    struct replica_counts replicas = {0};
    for (uint64_t seed = from; seed < from + step * seeds && failed < 5; seed += step) {
        world_run(world, seed, false);
        if (world->replicas)
            add_replica_counts(&replicas, &world->replicas->counts);
        without_ferryd += world->without_ferryd;
        held_back += world->held_copy_back;
        revoked += world->revoked;
        new_times += world->new_times;
        starts += world->starts;
        balanced += world->balanced;
        sick_starts += world->sick_starts;
        left_sick += world->left_sick;
        migrations += world->migrations;
        continued += world->continued;
        fences += world->fences;
        declared += world->declared;
        counted += world->counted;
        over_limit += world->over_limit;
        confirmed += world->confirmed;
        copies += world->copies_refused;
        retired += world->retired;
        excused += world->excused;
        moved += world->moved;
        copies_deleted += world->copies_deleted;
        copies_kept += world->copies_kept;
        limited += world->limited;
        restarted += world->restarted;
        restored += world->store.settings.generation > 1;
        events += world->events.done;
        if (world->failure[0]) {
            failed++;
            printf(
                "# seed %lu: %s\n# replay: build/tests/sim/never_twice/never_twice%s --seed %lu\n",
                seed, world->failure, option_of(world), seed);
        }
    }
    tap_ok(&tap, !failed, "%lu seeds: no machine twice, all wanted ones in the end", seeds);
    if (seeds == 1) // a pinned seed can't cover all the cases that are counted below
        return tap_end(&tap);
    if (world->replicates)
        return judge_replica_counts(&tap, &replicas, seeds);
    tap_ok(&tap, held_back <= 1 + seeds * step / 100,
           "in %lu runs, a copy of the only unfenced member was held back", held_back);
    if (world->sick) {
        tap_ok(&tap,
               balanced > seeds && migrations > seeds / 2 && sick_starts > seeds &&
                   left_sick > seeds / 3 && fences > seeds,
               "%lu moves of balancing, %lu migrations, %lu fences, %lu starts on sick hosts, %lu "
               "hosts sick to the end",
               balanced, migrations, fences, sick_starts, left_sick);
        return tap_end(&tap);
    }
    if (world->loses) {
        tap_ok(&tap, retired > seeds / 2, "%lu hosts have noticed that the store lost changes",
               retired);
        tap_ok(
            &tap, excused <= seeds / 10,
            "a machine without a deadline ran twice in %lu runs, because no host had noticed the "
            "loss in time",
            excused);
        return tap_end(&tap);
    }
    // Check that enough has happened in the runs.
    tap_ok(&tap, restarted > seeds / 4, "%lu restarts and restores were carried out", restarted);
    tap_ok(&tap, step > 1 || (copies_deleted >= seeds / 50 && copies_kept >= seeds / 50),
           "%lu old copies of disks were deleted, and %lu times a file with other data was kept",
           copies_deleted, copies_kept);
    tap_ok(&tap, without_ferryd > seeds && revoked > seeds / 20 && new_times > seeds / 4,
           "%lu deadlines without ferryd, %lu revoked leases, %lu changes of the times",
           without_ferryd, revoked, new_times);
    tap_ok(&tap, limited > seeds / 2 && (restored > seeds / 40 || world->old_reads),
           "%lu deadlines were lifted and came back, %lu restores", limited, restored);
    tap_ok(
        &tap,
        starts > 5 * seeds && migrations > seeds / 4 && continued > seeds / 4 && fences > seeds &&
            declared > seeds / 20 && counted > starts / 2 && over_limit > seeds / 20 &&
            confirmed > seeds && copies > seeds / 20 && moved > seeds / 4,
        "%lu starts, %lu migrations, %lu continued, %lu fences, %lu declared dead, %lu "
        "intervals of usage, %lu requests above a tenant's limit, %lu deadlines by confirmations, "
        "%lu refused copies of hosts, %lu agents in another place, %lu events",
        starts, migrations, continued, fences, declared, counted, over_limit, confirmed, copies,
        moved, events);
    return tap_end(&tap);
}

static int play_one(struct world *world, uint64_t seed)
{
    world_run(world, seed, true);
    printf("%s\n", world->failure[0] ? world->failure : "nothing wrong");
    return world->failure[0] != 0;
}

int main(int argc, char **argv)
{
    static const struct option options[] = {
        {"seeds", required_argument, NULL, 's'},
        {"from", required_argument, NULL, 'f'},
        {"step", required_argument, NULL, 't'},
        {"seed", required_argument, NULL, 'o'},
        {"mutants", no_argument, NULL, 'm'},
        {"old-reads", no_argument, NULL, 'r'},
        {"losses", no_argument, NULL, 'l'},
        {"sick", no_argument, NULL, 'i'},
        {"between", no_argument, NULL, 'b'},
        {"replicas", no_argument, NULL, 'p'},
        {NULL, 0, NULL, 0},
    };
    uint64_t seeds = 200, from = 1, step = 1, one = 0;
    bool single = false, all_mutants = false, old_reads = false, loses = false, between = false;
    bool sick = false, replicates = false;
    int option;
    while ((option = getopt_long(argc, argv, "", options, NULL)) != -1) {
        switch (option) {
        case 's':
            seeds = strtoull(optarg, NULL, 10);
            break;
        case 'f':
            from = strtoull(optarg, NULL, 10);
            break;
        case 't':
            step = strtoull(optarg, NULL, 10);
            break;
        case 'o':
            one = strtoull(optarg, NULL, 10);
            single = true;
            break;
        case 'm':
            all_mutants = true;
            break;
        case 'r':
            old_reads = true;
            break;
        case 'b':
            between = true;
            break;
        case 'i':
            sick = true;
            break;
        case 'p':
            replicates = true;
            break;
        case 'l':
            loses = true;
            break;
        default:
            fprintf(stderr, "usage: never_twice [--old-reads] [--losses] [--sick] [--between] "
                            "[--replicas] [--seeds N] [--from N] "
                            "[--step N] | --seed N | --mutants\n");
            return 2;
        }
    }
    if (between)
        return between_play(single ? one : from, single ? 1 : seeds, all_mutants);
    mallopt(M_TRIM_THRESHOLD, 64 << 20); // or the heap would shrink and grow with most requests
    struct world *world = sim_allocate(sizeof(*world));
    memset(world, 0, sizeof(*world));
    world->old_reads = old_reads;
    world->loses = loses;
    world->sick = sick;
    world->replicates = replicates;
    sim_events_init(&world->events);
    int status = single ? play_one(world, one) : 0;
    if (!single && !all_mutants)
        status = play_seeds(world, from, step, seeds);
    if (!single && all_mutants)
        status = play_mutants(world, from, step, seeds);
    world_free(world);
    sim_events_free(&world->events);
    free(world);
    return status;
}
