// When scheduled backups are due.
#include "base/time_zone.h"
#include "host/backups/backup_times.h"
#include "tests/unit/run_suite.h"

#define SUNDAY_MS    UINT64_C(1797724800000) // 2026-12-20 00:00 UTC
#define HOURS(count) (SUNDAY_MS + (uint64_t)((count) * BACKUP_HOUR_MS))

START_TEST(test_intervals)
{
    static const struct {
        const char *every, *at;
        const char *zone;
        double now, next; // hours since SUNDAY_MS; next 0: refused
    } cases[] = {
        {"day", NULL, "", 0, 24},         {"day", "02:30", "", 2, 2.5},
        {"day", "02:30", "", 2.5, 26.5},  {"day", "00:30", "+0200", 1, 22.5},
        {"day", "23:00", "-0800", 1, 7},  {"week", "01:00", "", 30, 169},
        {"hour", "00:15", "", 5.5, 6.25}, {"6h", NULL, "", 7, 12},
        {"4m", NULL, "", 0, 0},           {"0s", NULL, "", 0, 0},
        {"400d", NULL, "", 0, 0},         {"often", NULL, "", 0, 0},
        {"day", "24:00", "", 0, 0},       {"day", "2:30pm", "", 0, 0},
        {"day", NULL, "Etc/UTC", 0, 24},  {"day", NULL, "Europe/Atlantis", 0, 0},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct backup_times times;
        int r = backup_times_parse(&times, cases[i].every, cases[i].at, cases[i].zone,
                                   &(struct error){0});
        ck_assert_msg((r == 0) == (cases[i].next > 0), "case %zu", i);
        ck_assert_msg(r || backup_times_next(&times, HOURS(cases[i].now)) == HOURS(cases[i].next),
                      "case %zu", i);
    }
}
END_TEST

START_TEST(test_daylight_saving_time)
{
    // Berlin's clocks go from 02:00 to 03:00 on 2027-03-28, and from 03:00 to 02:00 on 2027-10-31.
    struct backup_times times;
    uint64_t now = HOURS(12);
    if (time_zone_offset("Europe/Berlin", SUNDAY_MS / 1000) != 3600)
        return; // this host has no tzdata
    ck_assert_int_eq(
        backup_times_parse(&times, "day", "02:30", "Europe/Berlin", &(struct error){0}), 0);
    for (unsigned day = 1; day <= 365; day++) {
        const bool is_summer = day >= 98 && day <= 315;
        now = backup_times_next(&times, now);
        ck_assert_msg(now == HOURS(24 * day + 2.5 - (is_summer ? 2 : 1)), "day %u", day);
    }
}
END_TEST

START_TEST(test_each_interval_needs_one_backup)
{
    const struct backup_times daily = {BACKUP_DAY_MS, 0, ""};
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
    tcase_add_test(tcase, test_daylight_saving_time);
    tcase_add_test(tcase, test_each_interval_needs_one_backup);
    tcase_add_test(tcase, test_failures_keep_the_last_good_backup);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
