// Tests the safety properties of the state machine that records where a machine is.
#include <check.h>

#include "host/disks/migration_record.h"
#include "tests/unit/run_suite.h"

enum { EVENTS = MIGRATION_EVENT_ARRIVED_OFFLINE + 1 };

static bool brings_machine_here(enum saved_migration state, enum migration_event event)
{
    return migration_record_is_here(migration_record_next(state, event));
}

START_TEST(only_a_start_or_an_abort_brings_a_machine_back)
{
    const bool is_start = _i == MIGRATION_EVENT_CREATED || _i == MIGRATION_EVENT_GUEST_STARTED ||
                          _i == MIGRATION_EVENT_ARRIVED_OFFLINE;
    const bool is_abort = _i == MIGRATION_EVENT_ABORTED || _i == MIGRATION_EVENT_ABORTED_OFFLINE;
    ck_assert(brings_machine_here(SAVED_MIGRATED, _i) == is_start);
    ck_assert(brings_machine_here(SAVED_DAMAGED, _i) == is_start);
    ck_assert(brings_machine_here(SAVED_IN_DOUBT, _i) == (is_start || is_abort));
    ck_assert(!brings_machine_here(SAVED_ARRIVING, _i));
}
END_TEST

START_TEST(a_failed_offline_migration_keeps_a_machine_stopped)
{
    const enum migration_event aborted = MIGRATION_EVENT_ABORTED_OFFLINE;
    ck_assert_int_eq(migration_record_next(SAVED_STOPPED, aborted), -1);
    ck_assert_int_eq(migration_record_next(SAVED_CREATED, aborted), -1);
    ck_assert_int_eq(migration_record_next(SAVED_IN_DOUBT, aborted), SAVED_STOPPED);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("migration_record");
    TCase *tests = tcase_create("transitions");
    tcase_add_loop_test(tests, only_a_start_or_an_abort_brings_a_machine_back, 0, EVENTS);
    tcase_add_test(tests, a_failed_offline_migration_keeps_a_machine_stopped);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
