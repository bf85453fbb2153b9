// How many data connections a migration uses, over invented links.
#include <check.h>
#include <sys/param.h>

#include "base/clock.h"
#include "migrate/ram/stream_policy.h"
#include "tests/unit/run_suite.h"

enum { MOST = 16, WINDOWS = 600 };

// In MB/s, for a number of connections.
static uint64_t one_is_enough(unsigned streams)
{
    return 100;
}

static uint64_t each_is_limited(unsigned streams)
{
    return 100 * streams;
}

static uint64_t three_fill_the_link(unsigned streams)
{
    return MIN(100 * streams, 300);
}

static uint64_t more_cost_cpu_time(unsigned streams)
{
    return 100 - 3 * streams;
}

static uint64_t first_three_share_an_interface(unsigned streams)
{
    return streams <= 3 ? 100 : 200;
}

static const struct {
    uint64_t (*rate)(unsigned streams);
    unsigned wanted;
} links[] = {
    {one_is_enough, 1},
    {each_is_limited, 16},
    {three_fill_the_link, 4},
    {more_cost_cpu_time, 1},
    {first_three_share_an_interface, 4},
};

// A minute, whose measurements are wrong by up to 5 %.
START_TEST(test_nearly_best_rate)
{
    struct stream_policy policy = {.active = 1, .most = MOST};
    uint64_t sum = 0;
    for (unsigned i = 0; i < WINDOWS; i++) {
        const uint64_t rate = links[_i].rate(policy.active);
        sum += rate;
        stream_policy_add(&policy, rate * 1000 * (95 + i * 7 % 11), 100 * NSEC_PER_MSEC);
        ck_assert(policy.active >= 1 && policy.active <= MOST);
    }
    ck_assert_uint_eq(policy.active_before ?: policy.active, links[_i].wanted);
    ck_assert_uint_ge(sum, links[_i].rate(links[_i].wanted) * WINDOWS / 100 * 95);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("stream_policy");
    TCase *tc = tcase_create("stream_policy");
    tcase_add_loop_test(tc, test_nearly_best_rate, 0, sizeof(links) / sizeof(links[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
