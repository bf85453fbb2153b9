// Which copy of a machine may add to a repository, what a name means, and which backups are kept.
#include "base/clock.h"
#include "base/json_fields.h"
#include "host/backups/backup.h"
#include "tests/unit/run_suite.h"

#define SUNDAY_MS    UINT64_C(1797724800000) // 2026-12-20 00:00 UTC
#define HOURS(count) (SUNDAY_MS + (uint64_t)(count) * 3600000)
#define ONE          "11111111-1111-4111-8111-111111111111"
#define TWO          "22222222-2222-4222-8222-222222222222"

// Appends a summary, whose ID is six times a digit or letter: its position.
static json_t *add(json_t *list, const char *name, const char *uuid, unsigned hour,
                   struct backup_line line)
{
    char id[7] = "", text[BACKUP_LINE_SIZE];
    memset(id, "0123456789abcdef"[json_array_size(list)], 6);
    json_array_append_new(list,
                          json_pack("{s:s, s:s, s:s, s:I, s:s}", "id", id, "machine", name, "uuid",
                                    uuid, "time_ns", (json_int_t)(HOURS(hour) * NSEC_PER_MSEC),
                                    "line", backup_line_format(&line, text)));
    return json_array_get(list, json_array_size(list) - 1);
}

static bool may_add(const json_t *list, struct machine_lineage lineage, struct backup_line *line)
{
    const struct backup_head head = {.summary = backup_choose(list, NULL, NULL)};
    const struct machine_config copy = {.lineage = lineage};
    return backup_line_continue(&head, &copy, line, &(struct error){0}) == 0;
}

START_TEST(a_restore_replaces_the_original_until_a_person_says_otherwise)
{
    const struct machine_lineage original = {0};
    json_auto_t *list = json_array();
    struct backup_line line;
    json_t *first = add(list, "db", ONE, 0, (struct backup_line){0});
    const struct machine_lineage drill = backup_next_lineage(first, &original, HOURS(1));
    const struct machine_lineage heir = backup_next_lineage(first, &original, HOURS(2));
    ck_assert(may_add(list, original, &line) && may_add(list, drill, &line));
    add(list, "db", ONE, 3, line);
    ck_assert(!may_add(list, original, &line) && may_add(list, heir, &line));
    json_t *newest = add(list, "db", ONE, 4, line);
    add(list, "db", ONE, 5, (struct backup_line){0}); // it had begun before
    ck_assert_ptr_eq(backup_choose(list, NULL, NULL), newest);
    ck_assert(!may_add(list, drill, &line) && !may_add(list, original, &line));
    ck_assert(!backup_original_is_gone(newest, &(struct backup_removal){UINT64_MAX, original}));
    ck_assert(!backup_original_is_gone(newest, &(struct backup_removal){1, heir}));
    ck_assert(backup_original_is_gone(newest, &(struct backup_removal){UINT64_MAX, heir}));
    newest = add(list, "db", ONE, 6, backup_line_take_over(newest, &original, HOURS(6)));
    ck_assert(!may_add(list, heir, &line) && may_add(list, original, &line));
    ck_assert_uint_eq(line.rank.restores, backup_line_of(newest).rank.restores);
}
END_TEST

START_TEST(restores_without_a_backup_do_not_outrank_a_later_one)
{
    const struct machine_lineage original = {0};
    json_auto_t *list = json_array();
    struct backup_line line;
    json_t *first = add(list, "db", ONE, 0, (struct backup_line){0});
    const struct machine_lineage once = backup_next_lineage(first, &original, HOURS(2));
    const struct machine_lineage twice = backup_next_lineage(first, &once, HOURS(1));
    const struct machine_lineage heir = backup_next_lineage(first, &original, HOURS(3));
    ck_assert_int_gt(machine_lineage_compare(&twice, &once), 0);
    ck_assert(may_add(list, heir, &line));
    add(list, "db", ONE, 4, line);
    ck_assert(!may_add(list, twice, &line));
}
END_TEST

static bool disk_may_add(struct disk_identity disk, struct disk_identity backed_up)
{
    auto_config struct machine_config config = {0};
    json_auto_t *list = json_array();
    struct error err = {0};
    ck_assert_int_eq(machine_config_add_disk(&config, "/disk", &err), 0);
    config.disks[0].identity = backed_up;
    json_auto_t *config_json = machine_config_part_to_json(&config, CONFIG_DISKS);
    const json_t *summary = add(list, "db", ONE, 0, (struct backup_line){0});
    const struct backup_head head = {summary, config_json};
    config.disks[0].identity = disk;
    return backup_line_continue(&head, &config, &(struct backup_line){0}, &err) == 0;
}

// A disk migrates between two hosts, until its history is full and beyond.
START_TEST(an_old_copy_of_a_disk_is_stale_and_a_migrated_one_is_not)
{
    struct disk_identity copies[2 * DISK_HISTORY_LIMIT];
    struct error err = {0};
    ck_assert_int_eq(disk_identity_create(&copies[0], &err), 0);
    for (unsigned i = 1; i < 2 * DISK_HISTORY_LIMIT; i++) {
        struct disk_identity forced = copies[i] = copies[i - 1];
        disk_identity_advance(&copies[i], i > 1 ? disk_identity_state(&copies[i - 2]) : 0, &err);
        disk_identity_advance(&forced, 0, &err);
        for (unsigned earlier = 0; earlier <= i; earlier++)
            ck_assert_msg(disk_may_add(copies[i], copies[earlier]), "%u after %u", i, earlier);
        ck_assert_msg(!disk_may_add(copies[i - 1], copies[i]), "old copy %u", i);
        ck_assert_msg(!disk_may_add(forced, copies[i]), "forced copy %u", i);
    }
}
END_TEST

START_TEST(a_name_means_one_machine)
{
    static const struct {
        struct backup_choice choice;
        const char *uuid; // NULL: refused
    } cases[] = {
        {{.machine = "db"}, NULL},
        {{"db", .at = "2030-01-01"}, NULL},
        {{"db", .at = "111111"}, TWO},
        {{"db", .uuid = ONE}, ONE},
        {{.machine = TWO}, TWO},
        {{.machine = "web"}, TWO},
        {{"web", .uuid = ONE}, ONE},
        {{"web", .uuid = "other"}, NULL},
        {{"web", .uuid = "other", .takes_namesake = true}, TWO},
        {{"db", .uuid = "other", .takes_namesake = true}, NULL},
        {{.machine = "mail"}, NULL},
    };
    json_auto_t *list = json_array();
    char uuid[UUID_TEXT_SIZE];
    add(list, "db", ONE, 0, (struct backup_line){0});
    add(list, "db", TWO, 1, (struct backup_line){0});
    add(list, "web", TWO, 2, (struct backup_line){0});
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const int r = backup_resolve(list, &cases[i].choice, uuid, &(struct error){0});
        ck_assert_msg(cases[i].uuid ? !r && strcmp(uuid, cases[i].uuid) == 0 : r, "case %zu", i);
    }
}
END_TEST

// `expected` has the positions of the backups that go, the newest first.
static void check_removed(const json_t *list, const char *keep, const char *zone,
                          const char *expected)
{
    json_auto_t *ids = json_array();
    char found[17] = "";
    ck_assert_int_eq(backup_choose_old(list, keep, zone, ids, &(struct error){0}), 0);
    for (size_t i = 0; i < json_array_size(ids); i++)
        found[i] = json_string_value(json_array_get(ids, i))[0];
    ck_assert_str_eq(found, expected);
}

START_TEST(rules_count_local_days)
{
    json_auto_t *list = json_array();
    const unsigned hours[] = {18, 26, 42, 24 * 8, 24 * 13};
    for (size_t i = 0; i < sizeof(hours) / sizeof(hours[0]); i++)
        add(list, "db", ONE, hours[i], (struct backup_line){0});
    check_removed(list, "7d", "", "1");
    check_removed(list, "7d", "-0800", "0");
    check_removed(list, "2", "", "210");
    check_removed(list, "2w", "", "310");
    check_removed(list, "1d,2m", "", "210");
    check_removed(list, "9y,3h", "", "10");
}
END_TEST

START_TEST(the_last_backup_of_another_copy_stays)
{
    const struct backup_line original = {0}, heir = {{1, HOURS(2)}, HOURS(2)};
    json_auto_t *list = json_array();
    add(list, "db", ONE, 0, original);
    add(list, "db", ONE, 1, original);
    json_t *newest = add(list, "db", ONE, 3, heir);
    check_removed(list, "1", "", "10"); // the restore has seen those
    add(list, "db", ONE, 4, original);
    check_removed(list, "1", "", "10");
    add(list, "db", ONE, 5, backup_line_take_over(newest, &original.rank, HOURS(5)));
    check_removed(list, "1", "", "10");
    add(list, "db", ONE, 7, (struct backup_line){{3, HOURS(6)}, HOURS(6)});
    check_removed(list, "1", "", "10"); // also when the real machine has been restored
}
END_TEST

// Each of these backups has only one reason to stay.
START_TEST(each_reason_alone_keeps_a_backup)
{
    const struct backup_line original = {0}, heir = {{1, HOURS(2)}, HOURS(2)};
    json_auto_t *late = json_array(), *foreign = json_array(), *declared = json_array();
    // The original had begun its backup before the restore, and the heir's clock is behind.
    add(late, "db", ONE, 0, heir);
    add(late, "db", ONE, 1, original);
    check_removed(late, "1", "", "");
    // Another copy's backup doesn't count as one of the two.
    add(foreign, "db", ONE, 3, heir);
    add(foreign, "db", ONE, 4, heir);
    add(foreign, "db", ONE, 5, original);
    check_removed(foreign, "2", "", "");
    // The first heir was declared the real one after a second restore, so it lacks backup 1.
    add(declared, "db", ONE, 1, original);
    add(declared, "db", ONE, 3, original);
    add(declared, "db", ONE, 5, (struct backup_line){{2, HOURS(4)}, HOURS(4)});
    add(declared, "db", ONE, 6, (struct backup_line){{3, HOURS(6)}, HOURS(2)});
    check_removed(declared, "1", "", "0");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("the history in a repository");
    TCase *tcase = tcase_create("history");
    tcase_add_test(tcase, a_restore_replaces_the_original_until_a_person_says_otherwise);
    tcase_add_test(tcase, restores_without_a_backup_do_not_outrank_a_later_one);
    tcase_add_test(tcase, an_old_copy_of_a_disk_is_stale_and_a_migrated_one_is_not);
    tcase_add_test(tcase, a_name_means_one_machine);
    tcase_add_test(tcase, rules_count_local_days);
    tcase_add_test(tcase, the_last_backup_of_another_copy_stays);
    tcase_add_test(tcase, each_reason_alone_keeps_a_backup);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
