// When the manager fences the silent hosts of a large cluster, with the default times.
#include <check.h>
#include <stdio.h>

#include "base/clock.h"
#include "cluster/manager/manager.h"
#include "tests/unit/run_suite.h"

enum { HOSTS = 1000, SECONDS = 200, NEVER = -1 };

// Times are seconds. The silent hosts renew for the last time at second 0.
static const struct scenario {
    int silent;       // number of hosts
    int return_at;    // when all of them but one return; 0: never
    int blind_until;  // the manager sees no change after second 0 and before this one
    bool store_works; // meanwhile, with another manager
    int replaced_at;  // when a new manager takes over; 0: never
    int first_fence;
} scenarios[] = {
    {.silent = 1, .first_fence = 10},
    {.silent = 2, .first_fence = 10},
    {.silent = 3, .first_fence = 70},
    {.silent = 400, .return_at = 30, .first_fence = 70},
    {.silent = 500, .first_fence = 70},
    {.silent = 564, .first_fence = NEVER},
    {.silent = 564, .return_at = 101, .first_fence = 160},
    {.silent = 1, .blind_until = 4, .first_fence = 13}, // an election
    {.silent = 1, .blind_until = 30, .first_fence = 90},
    {.silent = 1, .blind_until = 30, .replaced_at = 30, .first_fence = 90},
    {.silent = 1, .blind_until = 30, .replaced_at = 50, .first_fence = 91},
    {.silent = 1, .blind_until = 30, .store_works = true, .first_fence = 40},
};

static void make_hosts(struct record_view *view)
{
    record_view_init(view);
    settings_default(&view->settings);
    view->settings.failsafe = FAILSAFE_NEVER;
    view->settings.mod = view->revision = 1;
    for (int i = 0; i < HOSTS; i++) {
        struct record record = {.key.kind = RECORD_HOST_STATUS, .value.mod = 1};
        snprintf(record.key.name, sizeof(record.key.name), "h%04d", i);
        ck_assert_int_eq(record_view_add(view, &record), 0);
    }
}

// Returns true if the manager fences a host.
static bool play_second(const struct scenario *s, struct manager *manager, struct record_view *view,
                        int second)
{
    static struct manager_changes changes;
    uint64_t now = (uint64_t)(1000 + second) * NSEC_PER_SEC;
    if (second && second < s->blind_until) {
        view->manager.count += s->store_works;
        return false;
    }
    if (second == s->replaced_at) {
        manager_free(manager);
        manager_init(manager, NULL, NULL);
    }
    for (int i = s->return_at && second >= s->return_at ? 1 : s->silent; i < HOSTS; i++)
        view->hosts[i].renewal.mod = ++view->revision;
    view->time_ms = now / NSEC_PER_MSEC;
    ck_assert_int_eq(manager_observe(manager, view, now), 0);
    view->manager = (struct manager_record){
        .mod = view->revision, .count = view->manager.count + 1, .time_ms = view->time_ms};
    brakes_publish(&manager->brakes, 0, now, &view->manager);
    manager_step_hosts(manager, view, now, &changes);
    return changes.count;
}

START_TEST(test_the_time_of_the_first_fence)
{
    struct manager manager;
    struct record_view view;
    int second = 0;
    make_hosts(&view);
    manager_init(&manager, NULL, NULL);
    while (second < SECONDS && !play_second(&scenarios[_i], &manager, &view, second))
        second++;
    ck_assert_int_eq(second < SECONDS ? second : NEVER, scenarios[_i].first_fence);
    manager_free(&manager);
    record_view_free(&view);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("brakes");
    TCase *tc = tcase_create("brakes");
    tcase_add_loop_test(tc, test_the_time_of_the_first_fence, 0,
                        sizeof(scenarios) / sizeof(scenarios[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
