// What is removed from a repository, if its backups are damaged or unreadable, or of another copy
// of the machine. The test plays the repository and restic. test_backup_history.c has the rules.
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "host/backups/backup.h"
#include "host/backups/backup_programs.h"
#include "host/backups/stale_locks.h"
#include "host/machines/removal_proof.h"
#include "tests/unit/run_suite.h"
#include "vmm/machine_lease.h"

#define WEB    "11111111-1111-4111-8111-111111111111"
#define DB     "22222222-2222-4222-8222-222222222222"
#define DAY    (24 * 3600)
#define MONDAY 1577664000 // 2019-12-30 00:00 UTC, in the first week of 2020

static json_t *backups, *rules;
static char commands[8192]; // restic's, without options
static int open_result, forget_result;

// A summary also says what reading its backup gives.
static json_t *add(const char *uuid, const char *id, uint64_t seconds)
{
    json_t *summary = json_pack("{s:s, s:s, s:s, s:I}", "id", id, "machine", "name", "uuid", uuid,
                                "time_ns", (json_int_t)(seconds * NSEC_PER_SEC));
    json_array_append_new(backups, summary);
    return summary;
}

static int fail_if_told(const json_t *summary, const char *key, struct error *err)
{
    const int code = (int)json_field_number(summary, key);
    return code ? error_set(err, code, "%s fails", key) : 0;
}

__typeof__(backup_open_for_writing) __wrap_backup_open_for_writing;
int __wrap_backup_open_for_writing(struct backup *backup, const struct backup_target *target,
                                   const char *uuid, const struct backup_observer *observer,
                                   struct error *err)
{
    *backup = (struct backup){.list = json_incref(backups)};
    return open_result;
}

__typeof__(backup_select) __wrap_backup_select;
int __wrap_backup_select(struct backup *backup, json_t *summary, struct error *err)
{
    json_decref(backup->summary);
    json_decref(backup->files);
    json_decref(backup->record);
    backup->summary = json_incref(summary);
    backup->files = json_pack("{s:i, s:i}", "disk0.raw", 1, "disk1.raw", 1);
    backup->record = json_incref(summary);
    return fail_if_told(summary, "record", err);
}

__typeof__(backup_check_file) __wrap_backup_check_file;
int __wrap_backup_check_file(const struct backup *backup, const char *file, struct error *err)
{
    return fail_if_told(backup->summary, file, err);
}

__typeof__(backup_route_open) __wrap_backup_route_open;
int __wrap_backup_route_open(struct backup_route *route, const struct backup_target *target,
                             struct error *err)
{
    *route = (struct backup_route){.rclone_log = -1};
    return 0;
}

__typeof__(backup_route_run_restic) __wrap_backup_route_run_restic;
int __wrap_backup_route_run_restic(const struct backup_route *route, const char *const *arguments,
                                   struct error *err)
{
    for (const char *const *word = arguments + 1; *word; word++)
        if (**word != '-')
            text_list_add(commands, sizeof(commands), " ", "%s", *word);
    return strcmp(arguments[1], "forget") == 0 ? forget_result : 0;
}

static int remove_old(bool always_prunes)
{
    *commands = 0;
    return backup_remove_old(&(struct backup_target){0}, rules, always_prunes, &(struct error){0});
}

static const struct {
    const char *key;
    int code;
} faults[] = {{"record", EBADMSG},
              {"record", EIO},
              {"disk0.raw", EBADMSG},
              {"disk1.raw", EBADMSG},
              {"disk0.raw", EIO}};

START_TEST(old_backups_stay_unless_the_newest_one_is_whole)
{
    json_t *older = add(WEB, "w1", MONDAY);
    add(DB, "d1", MONDAY + 1);
    json_t *newest = add(WEB, "w2", MONDAY + 2);
    add(DB, "d2", MONDAY + 3);
    backup_rules_add(rules, WEB, "1", "", NULL);
    json_object_set_new(older, faults[_i].key, json_integer(faults[_i].code));
    ck_assert_int_eq(remove_old(false), 0);
    ck_assert_str_eq(commands, "forget w1 prune");
    json_object_set_new(newest, faults[_i].key, json_integer(faults[_i].code));
    ck_assert_int_eq(remove_old(true), -faults[_i].code);
    ck_assert_str_eq(commands, "");
    backup_rules_add(rules, DB, "1", "", NULL);
    ck_assert_int_eq(remove_old(false), -faults[_i].code);
    ck_assert_str_eq(commands, "forget d1 prune");
}
END_TEST

START_TEST(a_failure_ends_the_removal)
{
    add(WEB, "w1", MONDAY);
    add(WEB, "w2", MONDAY + 1);
    backup_rules_add(rules, WEB, "1", "", NULL);
    forget_result = -EIO;
    ck_assert_int_eq(remove_old(true), -EIO);
    ck_assert_str_eq(commands, "forget w1");
    open_result = -EACCES;
    ck_assert(remove_old(true) == -EACCES && !*commands);
}
END_TEST

START_TEST(nothing_goes_by_a_wrong_date_or_rule)
{
    static const char *const wrong[] = {"",    "0",   "0d",    "1x",        "1d,2d",
                                        "1d,", "1dd", "1d;1w", "4294967296"};
    add(WEB, "w1", MONDAY);
    add(WEB, "w2", MONDAY + 1);
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++) {
        backup_rules_add(rules, WEB, wrong[i], "", NULL);
        ck_assert_msg(remove_old(true) == -EINVAL && !*commands, "%s", wrong[i]);
    }
    add(WEB, "w3", clock_realtime_ns() / NSEC_PER_SEC + DAY);
    backup_rules_add(rules, WEB, "1", "", NULL);
    ck_assert(remove_old(true) == -ERANGE && !*commands);
}
END_TEST

START_TEST(the_rule_of_a_stale_copy_removes_nothing)
{
    auto_config struct machine_config copy = {0};
    ck_assert(!machine_config_init(&copy) && !machine_config_add_disk(&copy, "/disk", NULL));
    ck_assert_int_eq(disk_identity_create(&copy.disks[0].identity, NULL), 0);
    add(WEB, "w1", MONDAY);
    json_t *newest = add(WEB, "w2", MONDAY + 1);
    backup_rules_add(rules, WEB, "1", "", &copy);
    ck_assert(remove_old(false) == 0 && *commands);
    ck_assert_int_eq(disk_identity_advance(&copy.disks[0].identity, 0, NULL), 0);
    if (_i)
        json_object_set_new(newest, "description",
                            machine_config_part_to_json(&copy, CONFIG_DISKS));
    else
        json_object_set_new(newest, "line", json_string("1.1999999999999.1999999999999"));
    ck_assert(remove_old(true) == -ESTALE && !*commands);
}
END_TEST

// Two backups, of which the first one goes if both are in one period.
static const struct {
    const char *keep;
    uint64_t first, second;
    bool is_one_period;
} periods[] = {
    {"2h", MONDAY, MONDAY + 3599, true},
    {"2h", MONDAY - 1, MONDAY, false},
    {"2h", MONDAY, MONDAY + DAY, false},
    {"2d", MONDAY, MONDAY + DAY - 1, true},
    {"2d", MONDAY, MONDAY + 31 * DAY, false},
    {"2d", MONDAY, MONDAY + 366 * DAY, false},
    {"2w", MONDAY, MONDAY + 7 * DAY - 1, true},
    {"2w", MONDAY - 1, MONDAY, false},
    {"2w", MONDAY - 362 * DAY, MONDAY, false}, // both are in 2019, and in a week 1
    {"2m", MONDAY - 29 * DAY, MONDAY + 2 * DAY - 1, true},
    {"2m", MONDAY, MONDAY + 366 * DAY, false},
    {"2y", MONDAY - 362 * DAY, MONDAY + 2 * DAY - 1, true},
    {"2y", MONDAY, MONDAY + 2 * DAY, false},
    {"2", MONDAY, MONDAY, false},
};

START_TEST(periods_end_where_the_calendar_says)
{
    add(WEB, "w1", periods[_i].first);
    add(WEB, "w2", periods[_i].second);
    backup_rules_add(rules, WEB, periods[_i].keep, "", NULL);
    ck_assert_int_eq(remove_old(false), 0);
    ck_assert_str_eq(commands, periods[_i].is_one_period ? "forget w1 prune" : "");
}
END_TEST

// A prune deletes the blocks of a running backup whose lock is gone.
START_TEST(only_a_lock_that_is_proven_stale_is_removed)
{
    char host[RESTIC_LOCK_HOST_SIZE], boot[40], notes[32], text[100];
    const pid_t exited = INT_MAX; // above the kernel's limit
    stale_locks_name_host(host);
    json_auto_t *locks = json_pack(
        "{s:{s:s, s:i}, s:{s:s, s:i}, s:{s:s, s:i}, s:{s:s, s:I}}", "ended", "hostname", host,
        "pid", exited, "running", "hostname", host, "pid", 1, "far", "hostname", "ferry-other",
        "pid", exited, "huge", "hostname", host, "pid", (json_int_t)exited + (INT64_C(1) << 32));
    ck_assert_int_eq(machine_lease_boot_id(boot, sizeof(boot)), 0);
    snprintf(notes, sizeof(notes), ".locks-%08x", crc32c(0, "/repo", strlen("/repo")));
    enum { DAMAGED, OF_ANOTHER_BOOT, EXPIRED };
    snprintf(text, sizeof(text), "{\"%s\": {\"far\": 1}%s", _i == OF_ANOTHER_BOOT ? "other" : boot,
             _i == DAMAGED ? "" : "}");
    ck_assert_int_eq(replace_file_in(getenv("FERRY_RUNTIME_DIR"), notes, text, 0600), 0);
    for (unsigned round = 0; round < 2; round++) {
        json_auto_t *stale = stale_locks_choose("/repo", locks);
        ck_assert(json_list_has(stale, "ended"));
        ck_assert_int_eq(json_list_has(stale, "far"), _i == EXPIRED);
        ck_assert_uint_eq(json_array_size(stale), 1 + (_i == EXPIRED));
    }
}
END_TEST

// With the proof, a restore gives the machine's UUID and addresses to a new machine.
START_TEST(only_a_removal_on_this_host_proves_that_a_machine_is_gone)
{
    struct machine_config config = {.name = "web", .lineage = {2, 77}};
    struct machine_lineage found;
    ck_assert_int_eq(uuid_generate_random(&config.uuid), 0);
    ck_assert_int_eq(removal_proof_watch(NULL, &config), 0);
    ck_assert(!removal_proof_find(NULL, &config.uuid, &found));
    removal_proof_record(NULL, &config, false);
    ck_assert(!removal_proof_find(NULL, &config.uuid, &found));
    removal_proof_record(NULL, &config, true); // a later machine of that name
    ck_assert(!removal_proof_find(NULL, &config.uuid, &found));
    ck_assert_int_eq(removal_proof_watch(NULL, &config), 0);
    const struct machine_config twin = {.name = "twin", .uuid = config.uuid};
    ck_assert_int_eq(removal_proof_watch(NULL, &twin), 0);
    removal_proof_record(NULL, &twin, true);
    ck_assert(!removal_proof_find(NULL, &config.uuid, &found));
    removal_proof_record(NULL, &config, true);
    ck_assert(removal_proof_find(NULL, &config.uuid, &found));
    ck_assert_int_eq(machine_lineage_compare(&found, &config.lineage), 0);
    if (_i)
        removal_proof_void(NULL, &config.uuid, config.name);
    else
        removal_proof_watch(NULL, &config);
    ck_assert(!removal_proof_find(NULL, &config.uuid, &found));
}
END_TEST

static void set_up(void)
{
    backups = json_array();
    rules = json_object();
}

static void tear_down(void)
{
    json_decref(backups);
    json_decref(rules);
}

int main(void)
{
    Suite *suite = suite_create("removals from a repository");
    TCase *tests = tcase_create("retention");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_loop_test(tests, old_backups_stay_unless_the_newest_one_is_whole, 0,
                        sizeof(faults) / sizeof(faults[0]));
    tcase_add_test(tests, a_failure_ends_the_removal);
    tcase_add_test(tests, nothing_goes_by_a_wrong_date_or_rule);
    tcase_add_loop_test(tests, the_rule_of_a_stale_copy_removes_nothing, 0, 2);
    tcase_add_loop_test(tests, periods_end_where_the_calendar_says, 0,
                        sizeof(periods) / sizeof(periods[0]));
    tcase_add_loop_test(tests, only_a_lock_that_is_proven_stale_is_removed, 0, 3);
    tcase_add_loop_test(tests, only_a_removal_on_this_host_proves_that_a_machine_is_gone, 0, 2);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
