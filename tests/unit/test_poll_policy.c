// Tests when an I/O thread polls, with guests in simulated time.
#include <check.h>

#include "base/poll_policy.h"
#include "tests/unit/run_suite.h"

enum { REQUESTS = 100000 };

struct guest {
    struct poll_policy policy;
    uint64_t now;
    bool polled;
};

// The percentage of requests after which the thread polls. The times are those between two
// requests.
static unsigned percent_polled(struct guest *g, uint64_t sleeping_us, uint64_t polling_us)
{
    unsigned polled = 0;
    for (unsigned i = 0; i < REQUESTS; i++) {
        g->now += 1000 * (g->polled ? polling_us : sleeping_us);
        g->now += i % 1000 == 999 ? 10000000 : 0; // the host has other work
        g->polled = poll_policy_count(&g->policy, g->now);
        polled += g->polled;
    }
    return polled * 100 / REQUESTS;
}

START_TEST(it_polls_for_as_long_as_that_helps)
{
    struct guest g = {0};
    ck_assert_uint_ge(percent_polled(&g, 120, 70), 95);
    ck_assert_uint_le(percent_polled(&g, 120, 150), 4); // it takes the CPU from the guest
    ck_assert_uint_ge(percent_polled(&g, 120, 70), 95);
    ck_assert_uint_le(percent_polled(&g, 70, 70), 8); // the guest has its own pace
}
END_TEST

START_TEST(it_never_polls_for_rare_requests)
{
    struct guest g = {0};
    ck_assert_uint_eq(percent_polled(&g, 1000, 900), 0);
    percent_polled(&g, 120, 70);
    ck_assert_uint_eq(percent_polled(&g, 1000000, 1000000), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("poll_policy");
    TCase *tests = tcase_create("policy");
    tcase_add_test(tests, it_polls_for_as_long_as_that_helps);
    tcase_add_test(tests, it_never_polls_for_rare_requests);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
