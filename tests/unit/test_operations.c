// What has become of an operation, by the records of its machine and host.
#include <stdio.h>
#include <string.h>

#include "cluster/manager/operations.h"
#include "tests/unit/run_suite.h"

static void add(struct record_view *view, enum record_kind kind, const char *name,
                union record_value value)
{
    struct record record = {.key = record_key_of(kind, name), .value = value};
    record.value.mod = 1;
    ck_assert_int_eq(record_view_add(view, &record), 0);
}

// A machine on host "a" that should be running since its third change.
struct situation {
    enum desired_state desired;
    uint64_t version; // of the desired state
    enum owner_stage stage;
    const char *host, *state, *migrate_to;
    enum migration_stage migration;
    const char *migration_id;
    uint64_t kept_epoch; // the epoch is 2
    bool offline;
};

static void make_view(struct record_view *view, const struct situation *s)
{
    union record_value machine = {
        .machine = {.name = "web", .desired = s->desired, .desired_version = s->version}};
    union record_value owner = {
        .owner = {.stage = s->stage,
                  .incarnation = 1,
                  .epoch = 2,
                  .kept_epoch = s->kept_epoch,
                  .offline = s->offline,
                  .pending_cleanup = {.count = 1, .hosts = {{.host = "a"}}},
                  .migration = {.stage = s->migration, .reason = "refused"}}};
    union record_value state = {.state = {.reason = "why"}};
    snprintf(machine.machine.migrate_to, NAME_LIMIT, "%s", s->migrate_to ? s->migrate_to : "");
    snprintf(owner.owner.host, NAME_LIMIT, "%s", s->host);
    snprintf(owner.owner.migration.target, NAME_LIMIT, "b");
    snprintf(owner.owner.migration.id, UUID_TEXT_SIZE, "%s",
             s->migration_id ? s->migration_id : "");
    snprintf(state.state.state, sizeof(state.state.state), "%s", s->state);
    snprintf(state.state.host, NAME_LIMIT, "%s", s->host);
    record_view_init(view);
    add(view, RECORD_HOST, "a", (union record_value){.host = {.draining = true}});
    add(view, RECORD_HOST_STATUS, "a", (union record_value){.host_status = {.incarnation = 1}});
    add(view, RECORD_HOST_STATUS, "b", (union record_value){.host_status = {.incarnation = 1}});
    add(view, RECORD_MACHINE, "u", machine);
    add(view, RECORD_OWNER, "u", owner);
    add(view, RECORD_STATE, "u", state);
}

#define ON_A .stage = OWNER_STARTED, .host = "a", .state = "running"
#define ON_B .stage = OWNER_STARTED, .host = "b", .state = "running"
#define RUNS .desired = DESIRED_RUNNING, .version = 3

static const struct {
    const char *method;
    struct situation situation;
    enum operation_state state;
    const char *text; // a part of it; NULL: ""
} cases[] = {
    {"vm.start", {RUNS, ON_A}, OPERATION_DONE, NULL},
    {"vm.start", {RUNS, .host = "", .state = "pending"}, OPERATION_RUNNING, "pending: why"},
    {"vm.start", {.version = 4, ON_A}, OPERATION_CANCELLED, "should now be stopped"},
    {"vm.stop", {.version = 3, ON_A}, OPERATION_RUNNING, "stopping"},
    {"vm.stop", {.version = 3, .host = "", .state = "stopped"}, OPERATION_DONE, NULL},
    {"vm.stop",
     {.desired = DESIRED_RUNNING, .version = 4, ON_A},
     OPERATION_CANCELLED,
     "should now be running"},
    {"vm.delete", {RUNS, ON_A}, OPERATION_RUNNING, "deleting"},
    {"vm.migrate", {RUNS, ON_A, .migrate_to = "b"}, OPERATION_RUNNING, "waiting to migrate"},
    {"vm.migrate",
     {RUNS, ON_A, .migration = MIGRATION_INCOMING},
     OPERATION_RUNNING,
     "destination is ready"},
    {"vm.migrate",
     {RUNS, ON_A, .migration = MIGRATION_SWITCHING},
     OPERATION_RUNNING,
     "transferring"},
    {"vm.migrate", {RUNS, ON_B, .migration = MIGRATION_DONE}, OPERATION_DONE, NULL},
    {"vm.migrate", {RUNS, ON_B, .kept_epoch = 1}, OPERATION_DONE, NULL},
    {"vm.migrate", {RUNS, ON_B, .kept_epoch = 2}, OPERATION_FAILED, "rebooting"},
    {"vm.migrate",
     {RUNS, ON_A, .migration = MIGRATION_ABORTED, .migration_id = "new"},
     OPERATION_FAILED,
     "to 'b' failed: refused"},
    // An earlier migration was aborted, and this request was withdrawn.
    {"vm.migrate",
     {RUNS, ON_A, .migration = MIGRATION_ABORTED, .migration_id = "old"},
     OPERATION_CANCELLED,
     "request was canceled"},
    {"cluster.drain", {RUNS, ON_A}, OPERATION_RUNNING, "1 of 4 machines"},
    {"cluster.drain", {RUNS, ON_B}, OPERATION_DONE, NULL},
    {"cluster.drain", {ON_B, .offline = true}, OPERATION_RUNNING, "1 of 4 machines"},
    {"cluster.drain", {RUNS, ON_B, .kept_epoch = 1}, OPERATION_DONE, NULL},
    {"cluster.drain", {RUNS, ON_B, .kept_epoch = 2}, OPERATION_DONE, "rebooting: web"},
    {"cluster.drain", {RUNS, .host = "", .state = "pending"}, OPERATION_DONE, "rebooting: web"},
    {"vm.set", {RUNS, ON_A}, OPERATION_DONE, NULL},
};

START_TEST(test_state_follows_from_records)
{
    struct operation_record operation = {
        .host = "b", .before = "old", .desired_version = 3, .machines = 4};
    struct record_view view;
    bool drain = strcmp(cases[_i].method, "cluster.drain") == 0;
    snprintf(operation.method, sizeof(operation.method), "%s", cases[_i].method);
    snprintf(operation.name, sizeof(operation.name), "%s", drain ? "a" : "web");
    snprintf(operation.uuid, sizeof(operation.uuid), "%s", drain ? "" : "u");
    if (strcmp(cases[_i].method, "vm.set") == 0) // it was done immediately
        operation.state = OPERATION_DONE;
    make_view(&view, &cases[_i].situation);
    struct operation_status status = operation_check(&view, &operation);
    ck_assert_msg(status.state == cases[_i].state, "%s: %s", cases[_i].method, status.text);
    ck_assert_msg(cases[_i].text ? strstr(status.text, cases[_i].text) != NULL : !status.text[0],
                  "%s: %s", cases[_i].method, status.text);
    ck_assert_int_eq(status.percent, !drain                           ? status.percent
                                     : status.state == OPERATION_DONE ? 100
                                                                      : 75);
    record_view_free(&view);
}
END_TEST

// The owner's record also changes without a boot, for example when the machine loses its deadline.
START_TEST(test_machine_that_was_on_the_target_keeps_its_memory)
{
    const struct operation_record operation = {
        .uuid = "u", .method = "vm.migrate", .host = "b", .begun_ms = 1000};
    struct record_view view;
    make_view(&view, &(struct situation){RUNS, ON_B, .kept_epoch = 2});
    ck_assert_int_eq(operation_check(&view, &operation).state, OPERATION_DONE);
    record_view_free(&view);
}
END_TEST

START_TEST(test_abandoned_resize_fails)
{
    const struct operation_record operation = {
        .uuid = "u", .method = "vm.set", .begun_ms = 1000, .reason = "unconfirmed"};
    struct record_view view;
    make_view(&view, &(struct situation){RUNS, ON_A});
    view.time_ms = operation.begun_ms + 60000;
    ck_assert_int_eq(operation_check(&view, &operation).state, OPERATION_RUNNING);
    view.time_ms = operation.begun_ms + 600000;
    const struct operation_status status = operation_check(&view, &operation);
    ck_assert_int_eq(status.state, OPERATION_FAILED);
    ck_assert_str_eq(status.text, "unconfirmed");
    record_view_free(&view);
}
END_TEST

START_TEST(test_machine_is_gone)
{
    struct record_view view;
    struct operation_record operation = {.uuid = "u", .method = "vm.delete"};
    record_view_init(&view);
    ck_assert_int_eq(operation_check(&view, &operation).state, OPERATION_DONE);
    strcpy(operation.method, "vm.start");
    ck_assert_int_eq(operation_check(&view, &operation).state, OPERATION_CANCELLED);
    record_view_free(&view);
}
END_TEST

START_TEST(test_long_failure_keeps_its_cause_and_whole_characters)
{
    struct migration_record migration = {.target = "b"};
    char text[RECORD_TEXT_SIZE], reason[400];
    snprintf(reason, sizeof(reason), "connecting%*s: Connection refused", 300, "");
    migration_abort(&migration, reason);
    migration_describe_failure(&migration, text, sizeof(text));
    ck_assert_ptr_eq(strstr(text, "migration to 'b' failed: connecting"), text);
    ck_assert_ptr_nonnull(strstr(text, ": Connection refused"));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("operations");
    TCase *tcase = tcase_create("operations");
    tcase_add_loop_test(tcase, test_state_follows_from_records, 0,
                        sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tcase, test_machine_that_was_on_the_target_keeps_its_memory);
    tcase_add_test(tcase, test_abandoned_resize_fails);
    tcase_add_test(tcase, test_machine_is_gone);
    tcase_add_test(tcase, test_long_failure_keeps_its_cause_and_whole_characters);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
