// When scheduled backups are due.
#include "host/backups/backup_times.h"
#include "tests/unit/run_suite.h"

#define SUNDAY_MS    UINT64_C(1797724800000) // 2026-12-20 00:00 UTC
#define HOURS(count) (SUNDAY_MS + (uint64_t)((count)*BACKUP_HOUR_MS))

START_TEST(test_intervals)
{
    static const struct {
        const char *every, *at;
        long zone_hours;
        double now, next; // hours since SUNDAY_MS; next 0: refused
    } cases[] = {
        {"day", NULL, 0, 0, 24},         {"day", "02:30", 0, 2, 2.5},
        {"day", "02:30", 0, 2.5, 26.5},  {"day", "00:30", 2, 1, 22.5},
        {"day", "23:00", -8, 1, 7},      {"week", "01:00", 0, 30, 169},
        {"hour", "00:15", 0, 5.5, 6.25}, {"6h", NULL, 0, 7, 12},
        {"4m", NULL, 0, 0, 0},           {"0s", NULL, 0, 0, 0},
        {"400d", NULL, 0, 0, 0},         {"often", NULL, 0, 0, 0},
        {"day", "24:00", 0, 0, 0},       {"day", "2:30pm", 0, 0, 0},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct backup_times times;
        int r = backup_times_parse(&times, cases[i].every, cases[i].at, cases[i].zone_hours * 3600,
                                   &(struct error){0});
        ck_assert_msg((r == 0) == (cases[i].next > 0), "case %zu", i);
        ck_assert_msg(r || backup_times_next(&times, HOURS(cases[i].now)) == HOURS(cases[i].next),
                      "case %zu", i);
    }
}
END_TEST

START_TEST(test_each_interval_needs_one_backup)
{
    const struct backup_times daily = {BACKUP_DAY_MS, 0};
    const struct backup_history history = {.good_ms = HOURS(47)};
    ck_assert(backup_is_due(&daily, &(struct backup_history){0}, HOURS(1)));
    ck_assert(!backup_is_due(&daily, &history, HOURS(48) - 1));
    ck_assert(backup_is_due(&daily, &history, HOURS(48)));
    ck_assert(!backup_is_due(&daily, &history, HOURS(46.9))); // clocks differ a little
    ck_assert(backup_is_due(&daily, &history, HOURS(1)));     // a clock was wrong
}
END_TEST

START_TEST(test_failures_keep_the_last_good_backup)
{
    json_auto_t *histories = json_object();
    backup_history_add_success(histories, "near", HOURS(2), "id");
    backup_history_add_success(histories, "far", HOURS(1), "id");
    for (unsigned i = 0; i < 100; i++) {
        const uint64_t pause_ms = (uint64_t)BACKUP_MINUTE_MS << (i < 6 ? i : 6);
        backup_history_add_failure(histories, "near", HOURS(3), "full");
        const struct backup_history history = backup_history_get(histories, "near");
        ck_assert_uint_eq(history.good_ms, HOURS(2));
        ck_assert(!backup_may_retry(&history, HOURS(3) + pause_ms - 1));
        ck_assert(backup_may_retry(&history, HOURS(3) + pause_ms));
    }
    ck_assert_str_eq(backup_history_find_newest(histories), "near");
    backup_history_add_success(histories, "near", HOURS(4), "id");
    ck_assert_uint_eq(backup_history_get(histories, "near").failures, 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("backup times");
    TCase *tcase = tcase_create("backup times");
    tcase_add_test(tcase, test_intervals);
    tcase_add_test(tcase, test_each_interval_needs_one_backup);
    tcase_add_test(tcase, test_failures_keep_the_last_good_backup);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
