// What the changes of a manager compare, and which hosts a host relies on in the failsafe mode.
#include <check.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/heartbeat/failsafe.h"
#include "cluster/manager/manager.h"
#include "cluster/records/pending_cleanup.h"
#include "tests/unit/run_suite.h"

static bool place_at_home(void *opaque, const struct record_view *view,
                          const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                          char reason[RECORD_TEXT_SIZE])
{
    strcpy(host, "a");
    return true;
}

static bool compares(const struct change *change, enum record_kind kind, const char *name,
                     uint64_t mod)
{
    for (unsigned i = 0; i < change->compare_count; i++)
        if (change->compares[i].key.kind == kind && strcmp(change->compares[i].key.name, name) == 0)
            return change->compares[i].mod == mod;
    return false;
}

// Each record has a revision of its own, so that a comparison with another one is noticed.
static void put_at(struct record_view *view, uint64_t revision, enum record_kind kind,
                   const char *name, union record_value value)
{
    struct change change;
    change_clear(&change);
    *change_put(&change, kind, name) = value;
    ck_assert_int_eq(record_view_apply(view, &change, revision), 0);
}

// Whatever a fence is based on must still be so when it is committed.
START_TEST(test_a_fence_compares_all_that_it_is_based_on)
{
    static struct manager_changes changes;
    for (int failsafe = 0; failsafe < 2; failsafe++) {
        struct manager manager;
        struct record_view view;
        uint64_t now = 1000 * NSEC_PER_SEC;
        union record_value value = {.manager = {.host = "b"}};
        record_view_init(&view);
        manager_init(&manager, place_at_home, NULL);
        put_at(&view, 2, RECORD_MANAGER, "", value);
        settings_default(&value.settings);
        value.settings.failsafe = failsafe ? FAILSAFE_ON : FAILSAFE_NEVER;
        put_at(&view, 3, RECORD_SETTINGS, "", value);
        value = (union record_value){.host_status = {.incarnation = 1}};
        put_at(&view, 4, RECORD_HOST_STATUS, "a", value);
        put_at(&view, 5, RECORD_HOST_STATUS, "b", value);
        value = (union record_value){.renewal = {.incarnation = 1, .seen = 5}};
        put_at(&view, 6, RECORD_RENEWAL, "a", value);
        for (int i = 0; i <= 10; i++, now += NSEC_PER_SEC) {
            put_at(&view, 10 + (uint64_t)i, RECORD_RENEWAL, "b", value);
            ck_assert_int_eq(manager_observe(&manager, &view, now), 0);
            manager_step(&manager, &view, now, NULL, NULL, &changes);
        }
        ck_assert_uint_eq(changes.count, 1);
        const struct change *fence = &changes.changes[0];
        ck_assert(compares(fence, RECORD_MANAGER, "", 2));
        ck_assert(compares(fence, RECORD_SETTINGS, "", 3));
        ck_assert(compares(fence, RECORD_HOST_STATUS, "a", 4));
        ck_assert(compares(fence, RECORD_RENEWAL, "a", 6));
        ck_assert_int_eq(compares(fence, RECORD_HOST_STATUS, "b", 5), failsafe);
        manager_free(&manager);
        record_view_free(&view);
    }
}
END_TEST

// Returns the only change that a manager makes for a machine with this owner, which shall run. Its
// host "a" is in incarnation 9.
static const struct change *change_for_owner(struct owner_record owner)
{
    static struct manager_changes changes;
    struct manager manager;
    struct record_view view;
    union record_value value = {.host_status = {.incarnation = 9}};
    record_view_init(&view);
    manager_init(&manager, place_at_home, NULL);
    put_at(&view, 2, RECORD_MANAGER, "", (union record_value){0});
    put_at(&view, 4, RECORD_HOST_STATUS, "a", value);
    settings_default(&value.settings);
    put_at(&view, 3, RECORD_SETTINGS, "", value);
    put_at(&view, 5, RECORD_MACHINE, "u",
           (union record_value){.machine = {.desired = DESIRED_RUNNING}});
    put_at(&view, 6, RECORD_OWNER, "u", (union record_value){.owner = owner});
    manager_step(&manager, &view, NSEC_PER_SEC, NULL, NULL, &changes);
    ck_assert_uint_eq(changes.count, 1);
    manager_free(&manager);
    record_view_free(&view);
    return &changes.changes[0];
}

START_TEST(test_a_placement_compares_all_that_it_is_based_on)
{
    const struct change *made = change_for_owner((struct owner_record){.epoch = 7});
    ck_assert(compares(made, RECORD_MANAGER, "", 2));
    ck_assert(compares(made, RECORD_HOST_STATUS, "a", 4));
    ck_assert(compares(made, RECORD_OWNER, "u", 6));
    ck_assert_uint_eq(made->puts[0].value.owner.epoch, 8);
    ck_assert_uint_eq(made->puts[0].value.owner.incarnation, 9);
}
END_TEST

// Begins a view of hosts "a" (this one), "b" and "c", and the client host "d".
static void view_of_peers(struct record_view *view, uint32_t generation)
{
    union record_value value;
    record_view_init(view);
    settings_default(&value.settings);
    value.settings.failsafe = FAILSAFE_ON;
    value.settings.generation = generation;
    strcpy(value.settings.cluster, "k");
    put_at(view, 2, RECORD_SETTINGS, "", value);
    for (char name[2] = "a"; name[0] <= 'd'; name[0]++)
        put_at(view, 3, RECORD_HOST_STATUS, name,
               (union record_value){.host_status = {.incarnation = 4}});
    put_at(view, 4, RECORD_HOST, "d", (union record_value){.host = {.client = true}});
}

START_TEST(test_confirmations_belong_to_one_incarnation_and_store)
{
    struct failsafe failsafe = {0};
    struct record_view view, restored;
    view_of_peers(&view, 1);
    view_of_peers(&restored, 2);
    ck_assert_int_eq(failsafe_learn(&failsafe, &view, "a", 4), 0);
    ck_assert(failsafe.on);
    ck_assert_str_eq(failsafe.store, "k/1");
    ck_assert_uint_eq(failsafe.count, 2); // not itself, and no client host
    failsafe_confirmed(&failsafe, "b", 50);
    failsafe_confirmed(&failsafe, "x", 60);
    ck_assert_uint_eq(failsafe_since(&failsafe, 100), 0); // c is missing
    failsafe_confirmed(&failsafe, "c", 70);
    ck_assert_uint_eq(failsafe_since(&failsafe, 100), 50);
    ck_assert_int_eq(failsafe_learn(&failsafe, &view, "a", 4), 0);
    ck_assert_uint_eq(failsafe_since(&failsafe, 100), 50); // kept
    // A view of another generation is no older state, whatever its revision is.
    view.revision = 9;
    ck_assert_int_eq(failsafe_learn(&failsafe, &view, "a", 4), 0);
    ck_assert_int_eq(failsafe_learn(&failsafe, &restored, "a", 4), 0);
    ck_assert_str_eq(failsafe.store, "k/2");
    ck_assert_uint_eq(failsafe.seen, 4);
    // What was confirmed to one incarnation says nothing about the next one.
    failsafe_confirmed(&failsafe, "b", 80);
    failsafe_confirmed(&failsafe, "c", 80);
    ck_assert_uint_eq(failsafe_since(&failsafe, 100), 80);
    put_at(&restored, 9, RECORD_HOST_STATUS, "a",
           (union record_value){.host_status = {.incarnation = 5}});
    ck_assert_int_eq(failsafe_learn(&failsafe, &restored, "a", 5), 0);
    ck_assert(failsafe.on);
    ck_assert_uint_eq(failsafe_since(&failsafe, 100), 0);
    ck_assert_int_eq(failsafe_learn(&failsafe, &restored, "a", 3), 0);
    ck_assert(!failsafe.on);
    put_at(&restored, 10, RECORD_HOST_STATUS, "a",
           (union record_value){.host_status = {.incarnation = 4, .fenced = true}});
    ck_assert_int_eq(failsafe_learn(&failsafe, &restored, "a", 4), 0);
    ck_assert(!failsafe.on);
    ck_assert_uint_eq(failsafe_since(&failsafe, 100), 0);
    failsafe_free(&failsafe);
    record_view_free(&view);
    record_view_free(&restored);
}
END_TEST

// The machine was started during its offline migration, and its host was fenced and is back.
START_TEST(test_the_process_of_an_offline_migration_never_continues)
{
    for (int offline = 0; offline < 2; offline++) {
        const struct change *made = change_for_owner((struct owner_record){
            .stage = OWNER_STARTED, .host = "a", .incarnation = 8, .epoch = 7, .offline = offline});
        ck_assert_uint_eq(made->puts[0].value.owner.kept_epoch, offline ? 0 : 7);
    }
}
END_TEST

// The host may have made the machine's first disks. Those of a machine that has run have a holder.
START_TEST(test_a_host_that_is_lost_before_the_first_start_has_to_clean_up)
{
    for (int ran = 0; ran < 2; ran++) {
        const struct change *made = change_for_owner((struct owner_record){
            .stage = OWNER_ASSIGNED, .host = "a", .incarnation = 8, .epoch = 7, .ran = ran});
        ck_assert_int_eq(cleanup_hosts_has(&made->puts[0].value.owner.pending_cleanup, "a", 8),
                         !ran);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("fences");
    TCase *tc = tcase_create("fences");
    tcase_add_test(tc, test_a_fence_compares_all_that_it_is_based_on);
    tcase_add_test(tc, test_a_placement_compares_all_that_it_is_based_on);
    tcase_add_test(tc, test_the_process_of_an_offline_migration_never_continues);
    tcase_add_test(tc, test_a_host_that_is_lost_before_the_first_start_has_to_clean_up);
    tcase_add_test(tc, test_confirmations_belong_to_one_incarnation_and_store);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
