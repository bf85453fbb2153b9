// What the cluster counts for each machine (cluster/records/usage.h). tests/sim/never_twice checks
// the same with random faults.
#include <check.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/records/common_clock.h"
#include "cluster/records/usage.h"
#include "tests/unit/run_suite.h"
#include "vmm/config/machine_config.h"

#define UUID     "6a0e4d6e-3a51-4a5a-9a7f-2b7c3c1d5e01"
#define HOUR     UINT64_C(3600000)
#define NOVEMBER UINT64_C(1793491200000) // 2026-11-01

// A store with one machine. Ended intervals are in `ended`.
struct fixture {
    struct record_view view;
    struct record finished[8];
    unsigned count;
};

static struct owner_record *owner_of(struct fixture *f)
{
    return &((struct machine_entry *)(uintptr_t)record_view_machine(&f->view, UUID))->owner;
}

// Commits a change of the owner record at `time_ms`.
static void commit(struct fixture *f, struct change *change, uint64_t time_ms,
                   const struct usage_report *report)
{
    f->view.time_ms = time_ms;
    usage_follow(&f->view, change, report);
    for (unsigned i = 0; i < change->put_count; i++) {
        if (change->puts[i].key.kind != RECORD_USAGE)
            continue;
        f->finished[f->count] = (struct record){.key = change->puts[i].key};
        f->finished[f->count].value.usage = change->puts[i].value.usage;
        f->finished[f->count++].value.mod = f->view.revision + 1;
    }
    ck_assert_int_eq(record_view_apply(&f->view, change, f->view.revision + 1), 0);
}

static void create(struct fixture *f, uint64_t time_ms)
{
    struct change change;
    *f = (struct fixture){0};
    record_view_init(&f->view);
    change_clear(&change);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, UUID)->machine;
    strcpy(machine->name, "web");
    machine->cpus = 4;
    machine->memory = UINT64_C(8) << 30;
    change_put(&change, RECORD_OWNER, UUID);
    commit(f, &change, time_ms, NULL);
}

static void become(struct fixture *f, enum owner_stage stage, uint64_t time_ms,
                   const struct usage_report *report)
{
    struct change change;
    change_clear(&change);
    struct owner_record *owner = &change_put(&change, RECORD_OWNER, UUID)->owner;
    // As agents and managers do it, without what was counted.
    *owner = (struct owner_record){.stage = stage, .epoch = owner_of(f)->epoch + 1};
    strcpy(owner->host, stage == OWNER_NONE ? "" : "a");
    owner->incarnation = 1;
    commit(f, &change, time_ms, report);
}

static void delete_machine(struct fixture *f, uint64_t time_ms)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_TOMBSTONE, UUID);
    change_put(&change, RECORD_OWNER, UUID)->owner = *owner_of(f);
    commit(f, &change, time_ms, NULL);
}

// All that was used in a month, by ended intervals and by the current one.
static struct usage_month_record sum_of(struct fixture *f, const char *name, uint64_t now)
{
    struct usage_month_record sum = {0};
    int month;
    ck_assert_int_eq(usage_month_parse(name, &month), 0);
    for (unsigned i = 0; i < f->count; i++)
        usage_sum_add(&sum, &f->finished[i].value.usage.usage, f->finished[i].value.usage.end_ms,
                      month);
    if (owner_of(f)->usage.since_ms)
        usage_sum_add(&sum, &owner_of(f)->usage, now, month);
    return sum;
}

static const struct usage_report disks = {.knows_disks = true, .disk_mib = 20 * 1024};

START_TEST(test_months)
{
    char text[USAGE_MONTH_SIZE];
    int month;
    ck_assert_int_eq(usage_month_parse("2026-11", &month), 0);
    ck_assert_uint_eq(usage_month_begin(month), NOVEMBER);
    ck_assert_int_eq(usage_month_at(NOVEMBER), month);
    ck_assert_int_eq(usage_month_at(NOVEMBER - 1), month - 1);
    ck_assert_uint_eq(usage_month_begin(month + 1) - NOVEMBER, 720 * HOUR);
    ck_assert_int_eq(usage_month_parse("2028-02", &month), 0);
    ck_assert_uint_eq(usage_month_begin(month + 1) - usage_month_begin(month), 29 * 24 * HOUR);
    usage_month_format(month, text);
    ck_assert_str_eq(text, "2028-02");
    static const char *const wrong[] = {"",        "2026",     "2026-13", "2026-00",
                                        "2026-1",  "2026-011", "1969-12", "2026-11x",
                                        " 2026-1", "-026-11",  "2026--1", "99999-1"};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_msg(usage_month_parse(wrong[i], &month) == -EINVAL, "'%s'", wrong[i]);
}
END_TEST

// A month of 720 hours has 720 hours, whatever happens in it.
// A disk that a stopped machine loses no longer counts, even if the machine never starts
// again.
START_TEST(test_a_removed_disk_ends)
{
    struct fixture f;
    const struct usage_report two = {.knows_disks = true, .disk_mib = 3072, .disks = "1024 2048"};
    const struct machine_config *before = &(struct machine_config){
        .disks = {{.path = (char *)"/a"}, {.path = (char *)"/b"}}, .disk_count = 2};
    const struct machine_config *after =
        &(struct machine_config){.disks = {{.path = (char *)"/b"}}, .disk_count = 1};
    struct usage_report report;
    struct change change;
    char left[DISK_SIZES_SIZE];
    create(&f, NOVEMBER);
    become(&f, OWNER_STARTED, NOVEMBER, &two);
    become(&f, OWNER_NONE, NOVEMBER + HOUR, NULL);
    ck_assert(!usage_remove_disks(&owner_of(&f)->usage, before, before, left, &report));
    ck_assert(usage_remove_disks(&owner_of(&f)->usage, before, after, left, &report));
    ck_assert_str_eq(left, "2048");
    change_clear(&change);
    change_put(&change, RECORD_OWNER, UUID)->owner = *owner_of(&f);
    commit(&f, &change, NOVEMBER + 2 * HOUR, &report);
    struct usage_month_record sum = sum_of(&f, "2026-11", NOVEMBER + 10 * HOUR);
    ck_assert_uint_eq(sum.disk, (2 * 3072 + 8 * 2048) * HOUR);
    ck_assert_uint_eq(sum.machine, HOUR);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_a_month_has_its_hours)
{
    struct fixture f;
    create(&f, NOVEMBER - 5 * HOUR);
    become(&f, OWNER_STARTED, NOVEMBER - 3 * HOUR, NULL);
    for (uint64_t i = 1; i < 6; i++) // migrations and restarts, at odd times
        become(&f, OWNER_STARTED, NOVEMBER + i * 100 * HOUR + 333 * i, &disks);
    struct usage_month_record sum = sum_of(&f, "2026-11", NOVEMBER + 900 * HOUR);
    ck_assert_uint_eq(sum.machine, 720 * HOUR);
    ck_assert_uint_eq(sum.cpus, 4 * 720 * HOUR);
    ck_assert_uint_eq(sum.memory, 8192 * 720 * HOUR);
    ck_assert_uint_eq(sum_of(&f, "2026-10", NOVEMBER + 900 * HOUR).machine, 3 * HOUR);
    ck_assert_uint_eq(sum_of(&f, "2026-12", NOVEMBER + 900 * HOUR).machine, 180 * HOUR);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_what_is_deleted_is_not_counted)
{
    struct fixture f;
    create(&f, NOVEMBER);
    become(&f, OWNER_STARTED, NOVEMBER, &disks);
    become(&f, OWNER_NONE, NOVEMBER + 10 * HOUR, NULL);
    struct usage_month_record sum = sum_of(&f, "2026-11", NOVEMBER + 15 * HOUR);
    ck_assert_uint_eq(sum.machine, 10 * HOUR);
    ck_assert_uint_eq(sum.disk, 20 * 1024 * 15 * HOUR); // also while it is stopped
    delete_machine(&f, NOVEMBER + 30 * HOUR);
    ck_assert_uint_eq(owner_of(&f)->usage.since_ms, 0);
    // Its last process may end later, or its host may be lost until then.
    become(&f, OWNER_STARTED, NOVEMBER + 31 * HOUR, &disks);
    become(&f, OWNER_NONE, NOVEMBER + 40 * HOUR, NULL);
    struct change change;
    change_clear(&change);
    change_remove(&change, RECORD_OWNER, UUID);
    commit(&f, &change, NOVEMBER + 100 * HOUR, NULL);
    sum = sum_of(&f, "2026-11", NOVEMBER + 500 * HOUR);
    ck_assert_uint_eq(sum.machine, 10 * HOUR);
    ck_assert_uint_eq(sum.disk, 20 * 1024 * 30 * HOUR);
    record_view_free(&f.view);
}
END_TEST

// Its machines had stopped by the deadline that followed from its last renewal.
START_TEST(test_a_lost_host)
{
    struct fixture f;
    create(&f, NOVEMBER);
    become(&f, OWNER_STARTED, NOVEMBER, NULL);
    struct record status = {.key = record_key_of(RECORD_HOST_STATUS, "a")};
    status.value.host_status = (struct host_status_record){
        .mod = 9, .incarnation = 1, .fenced = true, .stopped_ms = NOVEMBER + 2 * HOUR};
    ck_assert_int_eq(record_view_add(&f.view, &status), 0);
    become(&f, OWNER_ASSIGNED, NOVEMBER + 5 * HOUR, NULL);
    become(&f, OWNER_STARTED, NOVEMBER + 6 * HOUR, NULL);
    ck_assert_uint_eq(sum_of(&f, "2026-11", NOVEMBER + 7 * HOUR).machine, 3 * HOUR);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_clocks_that_differ)
{
    struct fixture f;
    create(&f, NOVEMBER + 10 * HOUR);
    become(&f, OWNER_STARTED, NOVEMBER + 5 * HOUR, &disks); // before its creation
    ck_assert_uint_eq(owner_of(&f)->usage.since_ms, NOVEMBER + 10 * HOUR);
    become(&f, OWNER_STARTED, NOVEMBER + 20 * HOUR, NULL);
    become(&f, OWNER_STARTED, NOVEMBER + 19 * HOUR, NULL);
    become(&f, OWNER_NONE, NOVEMBER + 18 * HOUR,
           &(struct usage_report){.stopped = true, .stopped_ms = 1});
    become(&f, OWNER_STARTED, NOVEMBER + 21 * HOUR, NULL);
    struct usage_month_record sum = sum_of(&f, "2026-11", NOVEMBER + 22 * HOUR);
    ck_assert_uint_eq(sum.machine, 11 * HOUR);
    ck_assert_uint_eq(sum.disk, 20 * 1024 * 12 * HOUR);
    record_view_free(&f.view);
}
END_TEST

// ---- the common time ----

// Hosts "a" to "e" renew their leases each second. `ahead` is how far their clocks are ahead.
struct hosts {
    struct record_view view;
    struct common_clock clock; // that of host "a"
    uint64_t now_ms;           // the true time
    long ahead[5];
};

static uint64_t time_of(const struct hosts *hosts, unsigned host)
{
    return hosts->now_ms + (uint64_t)hosts->ahead[host];
}

static void renew(struct hosts *hosts, unsigned host)
{
    struct change change;
    char name[2] = {(char)('a' + host)};
    change_clear(&change);
    change_put(&change, RECORD_HOST_STATUS, name)->host_status.incarnation = 1;
    change_put(&change, RECORD_RENEWAL, name)->renewal.time_ms = time_of(hosts, host);
    ck_assert_int_eq(record_view_apply(&hosts->view, &change, hosts->view.revision + 1), 0);
}

// Host "a" reads the store some time after each renewal. Returns by how much its common time is
// wrong.
static long pass_second(struct hosts *hosts, unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        renew(hosts, i);
    hosts->now_ms += 200;
    uint64_t boottime_ns = (hosts->now_ms - NOVEMBER + 5000) * NSEC_PER_MSEC;
    common_clock_learn(&hosts->clock, &hosts->view, "a", boottime_ns, time_of(hosts, 0));
    long error = (long)(boottime_ns / NSEC_PER_MSEC) + hosts->clock.offset_ms - (long)hosts->now_ms;
    hosts->now_ms += 800;
    return hosts->clock.offset_ms ? error : 0;
}

static void begin_hosts(struct hosts *hosts)
{
    struct change change;
    *hosts = (struct hosts){.now_ms = NOVEMBER};
    record_view_init(&hosts->view);
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    ck_assert_int_eq(record_view_apply(&hosts->view, &change, 1), 0);
}

START_TEST(test_a_wrong_clock_is_corrected)
{
    struct hosts hosts;
    begin_hosts(&hosts);
    for (int i = 0; i < 10; i++)
        ck_assert_int_eq(pass_second(&hosts, 5), 0);
    ck_assert_int_ne(hosts.clock.offset_ms, 0);
    hosts.ahead[0] = (long)(5000 * HOUR); // it is set while the machines run
    for (int i = 0; i < 10; i++)
        ck_assert_int_eq(pass_second(&hosts, 5), 0);
    ck_assert_int_eq(hosts.clock.error_ms, (long)(5000 * HOUR));
    hosts.ahead[0] = -(long)(5000 * HOUR);
    for (int i = 0; i < 10; i++)
        ck_assert_int_eq(pass_second(&hosts, 5), 0);
    hosts.ahead[0] = 30000; // that isn't worth a correction
    pass_second(&hosts, 5);
    ck_assert_int_eq(hosts.clock.error_ms, 0);
    ck_assert_int_eq(pass_second(&hosts, 5), 30000);
    record_view_free(&hosts.view);
}
END_TEST

// After an outage some hosts are back before the others. The records of these have old times.
START_TEST(test_times_of_before_an_outage_dont_count)
{
    struct hosts hosts;
    begin_hosts(&hosts);
    for (int i = 0; i < 10; i++)
        pass_second(&hosts, 5);
    for (int restarted = 0; restarted < 2; restarted++) {
        hosts.now_ms += 60 * HOUR;
        if (restarted)
            hosts.clock = (struct common_clock){0};
        for (int i = 0; i < 10; i++)
            ck_assert_int_eq(pass_second(&hosts, 2), 0);
        ck_assert_int_eq(hosts.clock.error_ms, 0);
        ck_assert_int_ne(hosts.clock.offset_ms, 0);
    }
    record_view_free(&hosts.view);
}
END_TEST

START_TEST(test_a_client_host_has_the_managers_time)
{
    struct hosts hosts;
    struct change change;
    begin_hosts(&hosts);
    change_clear(&change);
    change_put(&change, RECORD_HOST, "a")->host.client = true;
    ck_assert_int_eq(record_view_apply(&hosts.view, &change, 2), 0);
    hosts.ahead[0] = (long)(5000 * HOUR);
    for (int i = 0; i < 10; i++) {
        change_clear(&change);
        change_put(&change, RECORD_MANAGER, "")->manager.time_ms = hosts.now_ms;
        ck_assert_int_eq(record_view_apply(&hosts.view, &change, hosts.view.revision + 1), 0);
        ck_assert_int_le(labs(pass_second(&hosts, 0)), 200);
    }
    ck_assert_int_ne(hosts.clock.error_ms, 0);
    record_view_free(&hosts.view);
}
END_TEST

// ---- sums ----

// Adds an interval to the sums, as often as needed. Each change is tried twice.
static unsigned fold_all(struct record interval, struct record *sums, int oldest)
{
    unsigned count = 0;
    struct change change;
    while (interval.value.mod) {
        struct record sum = {.key = usage_sum_key(&interval)};
        if (count && strcmp(sums[count - 1].key.name, sum.key.name) == 0)
            sum = sums[--count];
        usage_fold(&interval, &sum, oldest, &change);
        ck_assert_uint_eq(change.compares[0].mod, interval.value.mod);
        if (change.puts[0].remove)
            interval.value.mod = 0;
        else
            interval.value.usage = change.puts[0].value.usage, interval.value.mod = 77 + count;
        if (change.put_count == 1)
            continue;
        ck_assert_uint_eq(change.compares[1].mod, sum.value.mod);
        sums[count] = (struct record){.key = change.puts[1].key};
        sums[count++].value.usage_month = change.puts[1].value.usage_month;
    }
    return count;
}

START_TEST(test_sums)
{
    struct fixture f;
    struct record sums[8];
    create(&f, NOVEMBER - HOUR);
    become(&f, OWNER_STARTED, NOVEMBER - HOUR, &disks);
    become(&f, OWNER_NONE, NOVEMBER + 721 * HOUR, NULL);
    delete_machine(&f, NOVEMBER + 730 * HOUR);
    ck_assert_uint_eq(f.count, 1);
    ck_assert_uint_eq(fold_all(f.finished[0], sums, 0), 3);
    ck_assert_str_eq(sums[0].key.name, "2026-10." UUID);
    ck_assert_str_eq(sums[1].key.name, "2026-11." UUID);
    ck_assert_str_eq(sums[1].value.usage_month.name, "web");
    ck_assert_uint_eq(sums[0].value.usage_month.machine, HOUR);
    ck_assert_uint_eq(sums[1].value.usage_month.machine, 720 * HOUR);
    ck_assert_uint_eq(sums[2].value.usage_month.machine, HOUR);
    ck_assert_uint_eq(sums[2].value.usage_month.disk, 20 * 1024 * 10 * HOUR);
    // Months that were removed don't come back.
    ck_assert_uint_eq(fold_all(f.finished[0], sums, usage_month_at(NOVEMBER) + 1), 1);
    ck_assert_str_eq(sums[0].key.name, "2026-12." UUID);
    ck_assert_uint_eq(sums[0].value.usage_month.machine, HOUR);
    ck_assert_uint_eq(fold_all(f.finished[0], sums, usage_month_at(NOVEMBER) + 2), 0);
    record_view_free(&f.view);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("usage");
    TCase *tcase = tcase_create("usage");
    tcase_add_test(tcase, test_months);
    tcase_add_test(tcase, test_a_month_has_its_hours);
    tcase_add_test(tcase, test_what_is_deleted_is_not_counted);
    tcase_add_test(tcase, test_a_lost_host);
    tcase_add_test(tcase, test_clocks_that_differ);
    tcase_add_test(tcase, test_a_wrong_clock_is_corrected);
    tcase_add_test(tcase, test_times_of_before_an_outage_dont_count);
    tcase_add_test(tcase, test_a_client_host_has_the_managers_time);
    tcase_add_test(tcase, test_sums);
    tcase_add_test(tcase, test_a_removed_disk_ends);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
