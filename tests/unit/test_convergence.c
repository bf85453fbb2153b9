// When a migration switches over: the policy alone, over invented measurements.
#include <check.h>

#include "base/clock.h"
#include "migrate/convergence.h"
#include "tests/unit/run_suite.h"

#define MS NSEC_PER_MSEC
#define MB UINT64_C(1000000)

struct step {
    uint64_t elapsed_ms, remaining, bandwidth;
    enum convergence_decision decision;
    unsigned throttle; // afterwards
    uint64_t sent;     // the round took what the bandwidth says
    unsigned cpu_share;
};

struct run {
    const char *name;
    struct convergence settings;
    struct step steps[8];
    unsigned count;
};

static const struct run runs[] = {
    {"nothing is left",
     {.downtime_limit_ns = 2 * MS},
     {{10, 0, 0, CONVERGENCE_SWITCH, 0, 0, 0}},
     1},
    {"but even such a switch takes time",
     {.downtime_limit_ns = MS},
     {{10, 0, 0, CONVERGENCE_ROUND, 0, 0, 0}},
     1},
    {"the last tenth of a percent is only taken after the step before has failed",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 999},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 990, 200 * MB, 5},
      {20, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 999, 200 * MB, 5}},
     2},
    {"what is left fits exactly",
     {.downtime_limit_ns = 10 * MS},
     {{10, 8 * MB, 1000 * MB, CONVERGENCE_SWITCH, 0, 0, 0}},
     1},
    {"a page more doesn't",
     {.downtime_limit_ns = 10 * MS},
     {{10, 8 * MB + 4096, 1000 * MB, CONVERGENCE_ROUND, 0, 0, 0}},
     1},
    {"an unknown bandwidth is none",
     {.downtime_limit_ns = UINT64_MAX - 1},
     {{10, 1, 0, CONVERGENCE_ROUND, 0, 0, 0}},
     1},
    {"sums don't wrap",
     {.downtime_limit_ns = UINT64_MAX - 1},
     {{10, UINT64_MAX, 1, CONVERGENCE_ROUND, 0, 0, 0}},
     1},
    {"rounds that shrink need no throttle",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 900},
     {{10, 512 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 1024 * MB, 0},
      {20, 300 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 512 * MB, 0},
      {30, 150 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 300 * MB, 0},
      {40, 75 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 150 * MB, 0},
      {50, MB, 1000 * MB, CONVERGENCE_SWITCH, 0, 75 * MB, 0}},
     5},
    {"a long flat round slows the guest at once to two fifths of the link",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 990},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 600, 200 * MB, 1000},
      {20, 80 * MB, 1000 * MB, CONVERGENCE_ROUND, 600, 200 * MB, 400},
      {30, 32 * MB, 1000 * MB, CONVERGENCE_ROUND, 600, 80 * MB, 400},
      {40, MB, 1000 * MB, CONVERGENCE_SWITCH, 600, 32 * MB, 400}},
     4},
    {"who writes twice what the link carries has a fifth left",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 990},
     {{10, 400 * MB, 1000 * MB, CONVERGENCE_ROUND, 800, 200 * MB, 1000}},
     1},
    {"of a writer that mostly sleeps it is two fifths of what it uses",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 990},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 960, 200 * MB, 100}},
     1},
    {"an unknown use is all that it may have",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 990},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 600, 200 * MB, 0}},
     1},
    {"a step that changed nothing is followed by a longer one, never beyond the limit",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 990},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 600, 200 * MB, 1000},
      {20, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 920, 200 * MB, 400},
      {30, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 990, 200 * MB, 80},
      {40, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 990, 200 * MB, 10}},
     4},
    {"the limit holds for the first step as well",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 250},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 250, 200 * MB, 1000},
      {20, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 250, 200 * MB, 1000}},
     2},
    {"without permission no vCPU is slowed",
     {.downtime_limit_ns = 3 * MS},
     {{10, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 200 * MB, 1000},
      {20, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 200 * MB, 1000},
      {30, 200 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 200 * MB, 1000}},
     3},
    {"of short rounds it takes two in a row",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 900},
     {{10, 20 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 20 * MB, 1000},
      {20, 10 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 20 * MB, 1000},
      {30, 10 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 10 * MB, 1000},
      {40, 10 * MB, 1000 * MB, CONVERGENCE_ROUND, 600, 10 * MB, 1000}},
     4},
    {"no vCPU is slowed if the next round leaves little enough",
     {.downtime_limit_ns = 102 * MS, .throttle_limit = 900},
     {{10, 120 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 150 * MB, 1000},
      {20, 96 * MB, 1000 * MB, CONVERGENCE_SWITCH, 0, 120 * MB, 1000}},
     2},
    {"numbers without bounds",
     {.downtime_limit_ns = 3 * MS, .throttle_limit = 990},
     {{10, UINT64_MAX, 1000 * MB, CONVERGENCE_ROUND, 0, 0, 1000},
      {20, UINT64_MAX, 1000 * MB, CONVERGENCE_ROUND, 990, 0, 1000}},
     2},
    {"the timeout cancels",
     {.downtime_limit_ns = 3 * MS, .timeout_ns = 100 * MS},
     {{99, 100 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 0, 0},
      {100, 100 * MB, 1000 * MB, CONVERGENCE_TIMEOUT, 0, 0, 0}},
     2},
    {"or forces",
     {.downtime_limit_ns = 3 * MS, .timeout_ns = 100 * MS, .force_on_timeout = true},
     {{99, 100 * MB, 1000 * MB, CONVERGENCE_ROUND, 0, 0, 0},
      {100, 100 * MB, 1000 * MB, CONVERGENCE_FORCE, 0, 0, 0}},
     2},
    {"a switch that fits isn't too late",
     {.downtime_limit_ns = 3 * MS, .timeout_ns = 100 * MS},
     {{500, 1000, 1000 * MB, CONVERGENCE_SWITCH, 0, 0, 0}},
     1},
};

START_TEST(test_run)
{
    const struct run *run = &runs[_i];
    struct convergence c = run->settings;
    c.downtime_aim_ns = c.downtime_limit_ns;
    for (unsigned i = 0; i < run->count; i++) {
        const struct step *step = &run->steps[i];
        struct convergence_sample sample = {
            .elapsed_ns = step->elapsed_ms * MS,
            .remaining = step->remaining,
            .bandwidth = step->bandwidth,
            .sent = step->sent,
            .round_ns = step->bandwidth ? step->sent * 1000 / (step->bandwidth / MB + 1) : 0,
            .cpu_share = step->cpu_share,
        };
        ck_assert_msg(convergence_decide(&c, &sample) == step->decision, "%s, step %u", run->name,
                      i);
        ck_assert_msg(c.throttle == step->throttle, "%s, step %u: %u", run->name, i, c.throttle);
    }
}
END_TEST

// Writes to disks are slowed without --throttle, and more if that isn't enough.
START_TEST(test_disks_are_slowed)
{
    struct convergence c = {.downtime_limit_ns = 3 * MS};
    struct convergence_sample sample = {.remaining = 100 * MB,
                                        .disks = 90 * MB,
                                        .sent = 100 * MB,
                                        .round_ns = NSEC_PER_SEC,
                                        .bandwidth = 100 * MB};
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    ck_assert_uint_eq(c.disk_limit, 40 * MB);
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    ck_assert_uint_eq(c.disk_limit, 20 * MB);
    sample.remaining = sample.disks = 20 * MB;
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    ck_assert_uint_eq(c.disk_limit, 20 * MB);
    ck_assert_uint_eq(c.throttle, 0);
}
END_TEST

// Random writes to a disk: each round sends more than was left, and leaves as much again.
START_TEST(test_writes_that_a_round_sends_at_once_count)
{
    struct convergence c = {.downtime_limit_ns = 1000 * MS};
    const struct convergence_sample sample = {.remaining = 600 * MB,
                                              .disks = 600 * MB,
                                              .sent = 1000 * MB,
                                              .sent_at_once = 400 * MB,
                                              .round_ns = 10 * NSEC_PER_SEC,
                                              .bandwidth = 100 * MB};
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    ck_assert(c.is_stuck);
    ck_assert_uint_eq(c.disk_limit, 40 * MB);
}
END_TEST

// Returns when a guest switches whose rounds always take `round_ms`, or 0 if not within an hour.
static uint64_t second_of_switch(uint64_t round_ms, uint64_t limit_ns)
{
    struct convergence c = {.downtime_aim_ns = 10 * MS, .downtime_limit_ns = limit_ns};
    struct convergence_sample sample = {
        .remaining = round_ms * MB, .sent = round_ms * MB, .bandwidth = 1000 * MB};
    for (uint64_t second = 1; second < 3600; second++) {
        sample.elapsed_ns = second * NSEC_PER_SEC;
        if (convergence_decide(&c, &sample) == CONVERGENCE_SWITCH)
            return second;
    }
    return 0;
}

START_TEST(test_the_downtime_grows_without_progress)
{
    ck_assert_uint_eq(second_of_switch(15, 10 * MS), 0);
    ck_assert_uint_eq(second_of_switch(15, 1000 * MS), 2);
    ck_assert_uint_eq(second_of_switch(998, 1000 * MS), 2);
    ck_assert_uint_eq(second_of_switch(999, 1000 * MS), 0);
}
END_TEST

static const struct convergence defaults = {
    .downtime_aim_ns = CONVERGENCE_DOWNTIME_AIM,
    .downtime_limit_ns = CONVERGENCE_DOWNTIME_LIMIT,
    .stall_timeout_ns = CONVERGENCE_STALL_TIMEOUT,
    .throttle_limit = CONVERGENCE_THROTTLE_LIMIT,
};

// Returns the MB that are left at the switch, over a link that carries one in a millisecond. The
// rounds leave these amounts, and the last one for ever.
static uint64_t left_at_switch(const uint64_t *megabytes, unsigned count)
{
    struct convergence c = defaults;
    struct convergence_sample sample = {.remaining = 5000 * MB, .bandwidth = 1000 * MB};
    for (unsigned i = 0; i < 1000; i++) {
        sample.sent = sample.remaining;
        sample.round_ns = sample.sent / MB * MS;
        sample.elapsed_ns += sample.round_ns;
        sample.remaining = megabytes[i < count ? i : count - 1] * MB;
        if (convergence_decide(&c, &sample) == CONVERGENCE_SWITCH)
            return sample.remaining / MB;
    }
    return UINT64_MAX;
}
#define LEFT_AT_SWITCH(...)                                                                        \
    left_at_switch((const uint64_t[]){__VA_ARGS__},                                                \
                   sizeof((const uint64_t[]){__VA_ARGS__}) / sizeof(uint64_t))

START_TEST(test_it_switches_at_a_low_point)
{
    // A guest that writes in bursts.
    ck_assert_uint_eq(LEFT_AT_SWITCH(50, 400, 400, 400, 400, 55, 400), 55);
    // The low point doesn't return.
    ck_assert_uint_eq(LEFT_AT_SWITCH(50, 400), 400);
    // After slowing, the rounds fall so quickly that the longest pause isn't needed.
    ck_assert_uint_eq(LEFT_AT_SWITCH(5000, 2000, 800, 320, 128, 51, 20, 8, 3), 8);
}
END_TEST

START_TEST(test_round_trips_count)
{
    struct convergence c = defaults;
    struct convergence_sample sample = {
        .remaining = MB, .sent = 100 * MB, .bandwidth = 1000 * MB, .latency_ns = 300 * MS};
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_SWITCH);
    ck_assert_uint_eq(c.expected_downtime_ns, 303 * MS);
    c = defaults;
    c.downtime_limit_ns = 302 * MS;
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
}
END_TEST

// It neither switches nor slows the guest on a guess about compression.
START_TEST(test_compression_is_not_assumed)
{
    struct convergence c = defaults;
    struct convergence_sample sample = {.remaining = 5 * MB,
                                        .sent = 5 * MB,
                                        .round_ns = 100 * MS,
                                        .bandwidth = 1000 * MB,
                                        .sure_bandwidth = MB};
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    ck_assert_uint_eq(c.throttle, 0);
}
END_TEST

// Whatever the guest and the link do, the migration ends, and keeps its limits.
START_TEST(test_it_always_ends)
{
    uint64_t state = (uint64_t)_i + 1;
    struct convergence c = defaults;
    c.downtime_limit_ns = (uint64_t[]){0, 5 * MS, 300 * MS, 1000 * MS}[_i % 4];
    c.throttle_limit = (unsigned[]){0, 500, 999}[_i % 3];
    const uint64_t least = (uint64_t[]){0, 4096, MB, 100 * MB, 5000 * MB}[_i % 5];
    struct convergence_sample sample = {.remaining = 5000 * MB};
    enum convergence_decision decision = CONVERGENCE_ROUND;
    for (unsigned round = 0; decision == CONVERGENCE_ROUND; round++) {
        if (round == 50000)
            ck_abort_msg("it goes on");
        state = state * 6364136223846793005 + 1442695040888963407;
        sample.bandwidth = (1 + (state >> 20) % 100) * MB;
        // In the second half of the cases, each round looks as if it had caught up.
        sample.sent = sample.remaining * (_i < 60 ? 1 : 8);
        sample.round_ns = 10 * MS + sample.sent * 1000 / (sample.bandwidth / MB);
        sample.elapsed_ns += sample.round_ns;
        sample.remaining = least * (1 + (state >> 40) % 4);
        sample.disks = state >> 63 ? sample.remaining : 0;
        decision = convergence_decide(&c, &sample);
        if (c.throttle > c.throttle_limit)
            ck_abort_msg("slowed by %u", c.throttle);
    }
    ck_assert(decision == CONVERGENCE_STALLED || c.expected_downtime_ns <= c.downtime_limit_ns);
}
END_TEST

START_TEST(test_the_downtime_stays_while_rounds_shrink)
{
    struct convergence c = {
        .downtime_aim_ns = 10 * MS, .downtime_limit_ns = 1000 * MS, .stall_timeout_ns = MS};
    struct convergence_sample sample = {.remaining = 100000 * MB, .bandwidth = 1000 * MB};
    for (; sample.remaining > 10 * MB; sample.remaining /= 2) {
        sample.elapsed_ns += 60 * NSEC_PER_SEC;
        ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    }
}
END_TEST

// Returns when it gives up on a guest whose rounds always take `seconds`, or 0 if not within a day.
static uint64_t second_of_stall(uint64_t seconds, uint64_t limit_ns, uint64_t stall_timeout_ns)
{
    struct convergence c = {.downtime_aim_ns = 10 * MS,
                            .downtime_limit_ns = limit_ns,
                            .stall_timeout_ns = stall_timeout_ns};
    struct convergence_sample sample = {
        .remaining = seconds * MB, .sent = seconds * MB, .bandwidth = MB - 1};
    for (uint64_t second = seconds; second < 86400; second += seconds) {
        sample.elapsed_ns = second * NSEC_PER_SEC;
        if (convergence_decide(&c, &sample) == CONVERGENCE_STALLED)
            return second;
    }
    return 0;
}

START_TEST(test_it_gives_up_without_progress)
{
    ck_assert_uint_eq(second_of_stall(1, 10 * MS, 0), 0);
    ck_assert_uint_eq(second_of_stall(1, 10 * MS, 20000 * MS), 22);
    ck_assert_uint_eq(second_of_stall(1, 1000 * MS, 20000 * MS), 22);
    ck_assert_uint_eq(second_of_stall(600, 1000 * MS, 20000 * MS), 4200); // five more rounds
}
END_TEST

START_TEST(test_it_goes_on_while_a_burst_is_worked_off)
{
    struct convergence c = {
        .downtime_aim_ns = 10 * MS, .downtime_limit_ns = 10 * MS, .stall_timeout_ns = MS};
    struct convergence_sample sample = {
        .remaining = 30 * MB, .sent = 100 * MB, .bandwidth = 1000 * MB};
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    for (sample.remaining = 1000000 * MB; sample.remaining > 10 * MB; sample.remaining /= 2) {
        sample.elapsed_ns += NSEC_PER_SEC;
        ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
        sample.sent = sample.remaining;
    }
}
END_TEST

START_TEST(test_a_longer_pause_comes_before_slowing)
{
    struct convergence c = {
        .downtime_aim_ns = 10 * MS, .downtime_limit_ns = 1000 * MS, .throttle_limit = 990};
    struct convergence_sample sample = {
        .remaining = 998 * MB, .sent = 998 * MB, .bandwidth = 1000 * MB, .round_ns = 1000 * MS};
    convergence_decide(&c, &sample);
    ck_assert_uint_eq(c.throttle, 0);
    sample.remaining += MB;
    convergence_decide(&c, &sample);
    ck_assert_uint_gt(c.throttle, 0);
}
END_TEST

// A guest writes `_i` + 1 times as fast as its storage takes it, and the link is no limit.
START_TEST(test_slow_storage)
{
    const uint64_t storage = 10 * MB, wanted = (uint64_t)(_i + 1) * storage;
    struct convergence c = {
        .downtime_aim_ns = 10 * MS, .downtime_limit_ns = 300 * MS, .throttle_limit = 990};
    struct convergence_sample sample = {
        .sent = MB, .bandwidth = 1000 * MB, .round_ns = MS, .storage.remaining = 20 * MB};
    struct convergence_storage *last = &sample.storage;
    // The first pass has measured no rate.
    ck_assert_int_eq(convergence_decide(&c, &sample), CONVERGENCE_ROUND);
    enum convergence_decision decision = CONVERGENCE_ROUND;
    for (unsigned i = 0; i < 30 && decision == CONVERGENCE_ROUND; i++) {
        last->written = last->remaining;
        last->bandwidth = storage;
        last->pass_ns = last->written * NSEC_PER_SEC / storage;
        last->remaining = last->written * (c.storage_limit ?: wanted) / storage;
        sample.elapsed_ns += last->pass_ns;
        decision = convergence_decide(&c, &sample);
    }
    ck_assert_int_eq(decision, CONVERGENCE_SWITCH);
    ck_assert_uint_le(last->remaining, storage * 3 / 10);
    ck_assert_uint_ge(c.expected_downtime_ns, last->remaining * NSEC_PER_SEC / storage);
    ck_assert_uint_eq(c.storage_limit, storage * 4 / 10);
    ck_assert_uint_eq(c.throttle, 0);
}
END_TEST

// Each flush takes a second, however little it has to write.
START_TEST(test_storage_that_is_always_too_slow)
{
    struct convergence c = {.downtime_limit_ns = 300 * MS,
                            .stall_timeout_ns = CONVERGENCE_STALL_TIMEOUT,
                            .throttle_limit = 990};
    struct convergence_sample sample = {
        .storage = {.remaining = MB, .written = MB, .pass_ns = 1000 * MS, .bandwidth = MB}};
    enum convergence_decision decision = CONVERGENCE_ROUND;
    for (unsigned i = 0; i < 100 && decision == CONVERGENCE_ROUND; i++) {
        sample.elapsed_ns += sample.storage.pass_ns;
        decision = convergence_decide(&c, &sample);
    }
    ck_assert_int_eq(decision, CONVERGENCE_STALLED);
    ck_assert(c.is_storage_slower && c.is_stuck && c.throttle == 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("convergence");
    TCase *tc = tcase_create("convergence");
    tcase_add_loop_test(tc, test_run, 0, sizeof(runs) / sizeof(runs[0]));
    tcase_add_test(tc, test_disks_are_slowed);
    tcase_add_test(tc, test_writes_that_a_round_sends_at_once_count);
    tcase_add_test(tc, test_the_downtime_grows_without_progress);
    tcase_add_test(tc, test_it_switches_at_a_low_point);
    tcase_add_test(tc, test_round_trips_count);
    tcase_add_test(tc, test_compression_is_not_assumed);
    tcase_add_loop_test(tc, test_it_always_ends, 0, 120);
    tcase_add_test(tc, test_the_downtime_stays_while_rounds_shrink);
    tcase_add_test(tc, test_it_gives_up_without_progress);
    tcase_add_test(tc, test_it_goes_on_while_a_burst_is_worked_off);
    tcase_add_test(tc, test_a_longer_pause_comes_before_slowing);
    tcase_add_loop_test(tc, test_slow_storage, 0, 4);
    tcase_add_test(tc, test_storage_that_is_always_too_slow);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
