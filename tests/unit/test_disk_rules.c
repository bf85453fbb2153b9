// The histories of disks, and which copies may be deleted.
#include "host/disks/disk_rules.h"
#include "tests/unit/run_suite.h"

static struct disk_identity copy_of(struct disk_identity disk, uint32_t spare)
{
    ck_assert_int_eq(disk_identity_advance(&disk, spare, NULL), 0);
    return disk;
}

START_TEST(copies_are_compared_by_their_histories)
{
    struct disk_identity first, other, none = {0};
    ck_assert(!disk_identity_create(&first, NULL) && !disk_identity_create(&other, NULL));
    struct disk_identity second = copy_of(first, 0), third = copy_of(second, 0);
    struct disk_identity forced = copy_of(second, 0);
    ck_assert_int_eq(disk_identity_compare(&second, &second), DISK_SAME);
    ck_assert_int_eq(disk_identity_compare(&first, &third), DISK_OLDER);
    ck_assert_int_eq(disk_identity_compare(&third, &second), DISK_NEWER);
    ck_assert_int_eq(disk_identity_compare(&third, &forced), DISK_DIVERGED);
    ck_assert_int_eq(disk_identity_compare(&other, &third), DISK_UNRELATED);
    ck_assert_int_eq(disk_identity_compare(&none, &none), DISK_UNRELATED);
}
END_TEST

START_TEST(a_full_history_keeps_the_states_of_old_copies)
{
    struct disk_identity first;
    ck_assert(!disk_identity_create(&first, NULL));
    struct disk_identity left = copy_of(first, 0), hosts[2] = {copy_of(left, 0), first};
    for (unsigned i = 1; i <= 4 * DISK_HISTORY_LIMIT; i++) {
        ck_assert_int_eq(disk_identity_compare(&hosts[i % 2], &hosts[!(i % 2)]), DISK_OLDER);
        hosts[i % 2] = copy_of(hosts[!(i % 2)], disk_identity_state(&hosts[i % 2]));
    }
    ck_assert_int_eq(disk_identity_compare(&left, &hosts[0]), DISK_OLDER);
}
END_TEST

START_TEST(invalid_histories_are_refused)
{
    static const char *const histories[] = {
        "[0]",     "[-1]", "[4294967296]",
        "[\"1\"]", "{}",   "[1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17]",
        NULL};
    struct disk_identity disk;
    for (const char *const *text = histories; *text; text++) {
        json_auto_t *object =
            json_pack("{s:s, s:o}", "uuid", "11111111-1111-4111-8111-111111111111", "history",
                      json_loads(*text, 0, NULL));
        ck_assert_int_eq(disk_identity_from_json(&disk, object, NULL), -EINVAL);
    }
}
END_TEST

START_TEST(only_proof_or_a_request_deletes_a_copy)
{
    for (enum disk_state state = 0; disk_state_names[state]; state++) {
        for (enum disk_relation relation = 0; relation <= DISK_DIVERGED; relation++) {
            struct disk_facts facts = {.state = state, .relation = relation, .made_by_ferry = true};
            bool is_proven =
                state == DISK_STATE_INCOMPLETE ||
                (state == DISK_STATE_OLD && (relation == DISK_OLDER || relation == DISK_SAME));
            ck_assert_int_eq(!disk_rules_refuse_deletion(&facts), is_proven);
            facts.is_requested = true;
            ck_assert(!disk_rules_refuse_deletion(&facts));
            facts.made_by_ferry = false;
            ck_assert(disk_rules_refuse_deletion(&facts));
            facts.made_by_ferry = facts.is_needed = true;
            ck_assert(disk_rules_refuse_deletion(&facts));
        }
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("disk rules");
    TCase *tests = tcase_create("disk rules");
    tcase_add_test(tests, copies_are_compared_by_their_histories);
    tcase_add_test(tests, a_full_history_keeps_the_states_of_old_copies);
    tcase_add_test(tests, invalid_histories_are_refused);
    tcase_add_test(tests, only_proof_or_a_request_deletes_a_copy);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
