// The beginning of a migration to another cluster replaces the record of the last migration.
#include <check.h>

#include "cluster/records/cross_cluster.h"
#include "cluster/records/pending_cleanup.h"
#include "tests/unit/run_suite.h"

START_TEST(the_target_of_an_aborted_copy_still_has_to_clean_up)
{
    static struct machine_entry entry;
    static struct record_view view;
    static struct change change;
    entry.owner.migration = (struct migration_record){
        .stage = MIGRATION_ABORTED, .target = "host2", .target_incarnation = 3, .copies = true};
    outbound_begin(&view, &entry, "paris:", "1", &change);
    ck_assert_uint_eq(change.put_count, 1);
    ck_assert_str_eq(change.puts[0].value.owner.migration.target, "paris:");
    ck_assert(cleanup_hosts_has(&change.puts[0].value.owner.pending_cleanup, "host2", 3));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("outbound");
    TCase *tc = tcase_create("outbound");
    tcase_add_test(tc, the_target_of_an_aborted_copy_still_has_to_clean_up);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
