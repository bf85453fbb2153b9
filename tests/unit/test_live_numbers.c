// Live numbers: what is counted, and how counters become rates.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "cluster/api/metrics/history.h"
#include "cluster/api/metrics/measure.h"
#include "cluster/records/host_directory.h"
#include "tests/unit/run_suite.h"

static char root[64];

static void write_file(const char *name, const char *text)
{
    char path[200];
    snprintf(path, sizeof(path), "%s/%s", root, name);
    for (char *at = path + strlen(root) + 1; (at = strchr(at, '/')); at++) {
        *at = 0;
        mkdir(path, 0700);
        *at = '/';
    }
    FILE *file = fopen(path, "we");
    ck_assert_ptr_nonnull(file);
    fputs(text, file);
    fclose(file);
}

static void set_up(void)
{
    strcpy(root, "/tmp/ferry-numbers.XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(root));
}

static void tear_down(void)
{
    char command[100];
    snprintf(command, sizeof(command), "rm -r '%s'", root);
    ck_assert_int_eq(system(command), 0);
}

static json_int_t last(const json_t *samples, const char *column)
{
    const json_t *list = json_object_get(samples, column);
    ck_assert_msg(json_array_size(list) > 0, "%s is empty", column);
    return json_integer_value(json_array_get(list, json_array_size(list) - 1));
}

static struct measurement measure(void)
{
    struct measurement measurement;
    measure_host(root, root, &measurement);
    return measurement;
}

START_TEST(test_a_host)
{
    struct series series = {.columns = measure_host_columns};
    write_file("stat", "cpu  100 0 50 1000 10 0 0 5 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n");
    write_file("meminfo", "MemTotal: 1000 kB\nMemFree: 1 kB\nMemAvailable: 400 kB\n");
    write_file("diskstats",
               " 8 0 sda 1 2 100 4 5 6 200 8 0 0 0\n 8 1 sda1 1 2 100 4 5 6 200 8 0 0\n"
               " 253 0 dm-0 1 2 100 4 5 6 200 8 0 0 0\n");
    write_file("net/dev", "Inter-| Receive\n face |bytes\n    lo: 9 0 0 0 0 0 0 0 9 0\n"
                          "  eth0: 1000 0 0 0 0 0 0 0 500 0 0 0 0 0 0 0\n"
                          "  tap0:1000 0 0 0 0 0 0 0 500 0 0 0 0 0 0 0\n");
    write_file("block/sda/device", "");
    write_file("class/net/eth0/device", "");
    write_file("class/net/eth0/brport", "");
    write_file("class/net/tap0/tun_flags", "");
    struct measurement before = measure();
    series_add(&series, &before);
    write_file("stat", "cpu  250 50 100 1200 10 0 0 55 0 0\n");
    write_file("diskstats",
               " 8 0 sda 1 2 104 4 5 6 210 8 0 0 0\n 8 1 sda1 1 2 900 4 5 6 900 8 0 0\n");
    write_file("net/dev", "  eth0: 5000 0 0 0 0 0 0 0 700 0 0 0 0 0 0 0\n"
                          "  tap0:9000 0 0 0 0 0 0 0 9000 0 0 0 0 0 0 0\n");
    struct measurement after = measure();
    after.time_ns = before.time_ns + 2 * NSEC_PER_SEC;
    after.time_ms = before.time_ms + 2000;
    series_add(&series, &after);
    json_t *samples = series_json(&series, 0);
    // Two seconds, with 100 ticks in a second.
    ck_assert_int_eq(last(samples, "cpu_user"), 1000);
    ck_assert_int_eq(last(samples, "cpu_system"), 250);
    ck_assert_int_eq(last(samples, "cpu_steal"), 250);
    ck_assert_int_eq(last(samples, "cpu_idle"), 1000);
    ck_assert_int_eq(last(samples, "memory_used"), 600 * 1024);
    ck_assert_int_eq(last(samples, "disk_read"), 4 * 512 / 2);
    ck_assert_int_eq(last(samples, "disk_written"), 10 * 512 / 2);
    ck_assert_int_eq(last(samples, "net_received"), 2000);
    ck_assert_int_eq(last(samples, "net_sent"), 100);
    json_decref(samples);
    ck_assert_uint_eq(measure_host_memory(root), 1000 * 1024);
}
END_TEST

START_TEST(test_a_machine)
{
    struct measurement measurement;
    json_t *stats = json_loads(
        "{\"memory\": {\"process_resident_bytes\": 77}, \"vcpus\": ["
        "{\"cpu_ns\": 5, \"run_delay_ns\": 1, \"ferry_steal_ns\": 2}, {\"cpu_ns\": 6}], "
        "\"devices\": [{\"kind\": \"virtio-blk\", \"queues\": [{\"bytes\": 10}, {\"bytes\": 20}]}, "
        "{\"kind\": \"virtio-net\", \"queues\": [{\"bytes\": 1}, {\"bytes\": 2}, {\"bytes\": 4}, "
        "{\"bytes\": 8}]}, {\"kind\": \"virtio-console\", \"queues\": [{\"bytes\": 99}]}, 7]}",
        0, NULL);
    ck_assert_ptr_nonnull(stats);
    measure_machine(stats, &measurement);
    const uint64_t expected[] = {11, 3, 77, 30, 5, 10};
    for (size_t i = 0; i < sizeof(expected) / sizeof(expected[0]); i++)
        ck_assert_uint_eq(measurement.values[i], expected[i]);
    json_decref(stats);
    measure_machine(NULL, &measurement); // what a machine says may be anything
    ck_assert_uint_eq(measurement.values[0], 0);
}
END_TEST

START_TEST(test_a_history)
{
    static const struct series_column columns[] = {{"n", SERIES_COUNTER}, {NULL, SERIES_VALUE}};
    struct series series = {.columns = columns};
    for (uint64_t i = 1; i <= SERIES_LENGTH + 11; i++) {
        const struct measurement one = {
            .time_ns = i * NSEC_PER_SEC, .time_ms = i, .values = {i == 100 ? 0 : i * i}};
        series_add(&series, &one);
    }
    json_t *all = series_json(&series, 0), *some = series_json(&series, SERIES_LENGTH + 1);
    const json_t *times = json_object_get(all, "time_ms"), *values = json_object_get(all, "n");
    ck_assert_uint_eq(json_array_size(times), SERIES_LENGTH);
    ck_assert_int_eq(json_integer_value(json_array_get(times, 0)), 12);
    ck_assert_int_eq(json_integer_value(json_array_get(values, 0)), 12 * 12 - 11 * 11);
    ck_assert_int_eq(json_integer_value(json_array_get(values, 100 - 12)), 0); // it began again
    ck_assert_uint_eq(json_array_size(json_object_get(some, "n")), 10);
    json_decref(all);
    json_decref(some);
}
END_TEST

// ---- the last week ----

static const struct series_column one_column[] = {{"n", SERIES_VALUE}, {NULL, SERIES_VALUE}};
static const uint64_t MINUTE = 60000, DAY = 86400000, BEGIN = UINT64_C(20000) * 86400000;

static void record(uint64_t end, uint64_t span, uint64_t value)
{
    const struct measurement rates = {.time_ms = BEGIN + end, .values = {value}};
    ck_assert_int_eq(history_add(root, "m", one_column, &rates, span), 0);
}

static void expect_values(const json_t *history, const char *column, const char *expected)
{
    char *text =
        json_dumps(json_object_get(json_object_get(history, "samples"), column), JSON_COMPACT);
    ck_assert_str_eq(text, expected);
    free(text);
}

static void expect_history(const char *period, uint64_t now, const char *expected)
{
    json_auto_t *history = history_read(root, "m", one_column, period, BEGIN + now);
    expect_values(history, "n", expected);
}

static off_t size_of_history(void)
{
    char path[100];
    struct stat st;
    snprintf(path, sizeof(path), "%s/m", root);
    return stat(path, &st) ? -1 : st.st_size;
}

START_TEST(test_averages_have_the_weight_of_their_time)
{
    record(1 * MINUTE, 1 * MINUTE, 500);
    record(5 * MINUTE, 4 * MINUTE, 0);
    record(20 * MINUTE, 5 * MINUTE, 300);
    expect_history("day", 20 * MINUTE, "[100,300]");
    expect_history("week", 20 * MINUTE, "[200]");
    json_auto_t *day = history_read(root, "m", one_column, "day", BEGIN + 20 * MINUTE);
    expect_values(day, "time_ms", "[1728000000000,1728000900000]");
}
END_TEST

START_TEST(test_old_slots_are_replaced_and_the_file_keeps_its_size)
{
    record(5 * MINUTE, 5 * MINUTE, 1);
    const off_t size = size_of_history();
    expect_history("day", DAY, "[]");
    record(DAY + 5 * MINUTE, 5 * MINUTE, 7);
    expect_history("day", DAY, "[7]");
    expect_history("week", 7 * DAY - 1, "[1,7]");
    expect_history("week", 7 * DAY, "[7]");
    for (uint64_t end = 2 * DAY; end <= 10 * DAY; end += 5 * MINUTE)
        record(end, 5 * MINUTE, 9);
    json_auto_t *week = history_read(root, "m", one_column, "week", BEGIN + 10 * DAY - 1);
    ck_assert_uint_eq(json_array_size(json_object_get(json_object_get(week, "samples"), "n")),
                      7 * 48);
    ck_assert_int_eq(size_of_history(), size);
}
END_TEST

START_TEST(test_a_damaged_file_begins_anew)
{
    write_file("m", "FERRYHIS, but not really");
    expect_history("day", MINUTE, "[]");
    record(MINUTE, MINUTE, 3);
    expect_history("day", MINUTE, "[3]");
}
END_TEST

START_TEST(test_a_file_goes_after_a_week)
{
    const uint64_t now = clock_realtime_ns() / NSEC_PER_MSEC;
    record(MINUTE, MINUTE, 3);
    history_remove_old(root, now + 6 * DAY);
    ck_assert_int_gt(size_of_history(), 0);
    history_remove_old(root, now + 8 * DAY);
    ck_assert_int_eq(size_of_history(), -1);
}
END_TEST

START_TEST(test_other_hosts_fill_gaps)
{
    json_auto_t *history =
        json_pack("{s:{s:[i,i], s:[i,i]}}", "samples", "time_ms", 20, 40, "n", 2, 4);
    // Out of order, twice, and with too few values.
    json_auto_t *other = json_pack("{s:{s:[i,i,i,i,i,s,i], s:[i,i,i]}}", "samples", "time_ms", 10,
                                   20, 30, 30, 5, "x", 50, "n", 1, 9, 3);
    history_merge(history, other);
    history_merge(history, json_null());
    expect_values(history, "time_ms", "[10,20,30,40,50]");
    expect_values(history, "n", "[1,2,3,4,0]");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("live numbers");
    TCase *tcase = tcase_create("live numbers");
    tcase_add_checked_fixture(tcase, set_up, tear_down);
    tcase_add_test(tcase, test_a_host);
    tcase_add_test(tcase, test_a_machine);
    tcase_add_test(tcase, test_a_history);
    tcase_add_test(tcase, test_averages_have_the_weight_of_their_time);
    tcase_add_test(tcase, test_old_slots_are_replaced_and_the_file_keeps_its_size);
    tcase_add_test(tcase, test_a_damaged_file_begins_anew);
    tcase_add_test(tcase, test_a_file_goes_after_a_week);
    tcase_add_test(tcase, test_other_hosts_fill_gaps);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
