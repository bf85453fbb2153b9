// The verdicts of machines, hosts and backup schedules, as tables of records.
#include <check.h>

#include "cluster/api/verdicts/host_verdict.h"
#include "cluster/records/backup_records.h"
#include "cluster/records/machine_counts.h"
#include "tests/unit/run_suite.h"

#define RUNS     .desired = DESIRED_RUNNING
#define ON_A     .stage = OWNER_STARTED, .host = "a", .incarnation = 1
#define SAYS(it) .state = it, .host = "a" // NOLINT(bugprone-macro-parentheses): a string literal
#define COUNT(a) ((int)(sizeof(a) / sizeof((a)[0])))

static void check_verdict(struct verdict verdict, enum verdict_kind kind, const char *words)
{
    ck_assert_str_eq(verdict_name(verdict.kind), verdict_name(kind));
    ck_assert_int_eq(verdict.reason[0] != 0, kind != VERDICT_FINE);
    ck_assert_msg(strstr(verdict.reason, words), "the reason is: %s", verdict.reason);
}

// A cluster of the one host "a".
static struct record_view view_of(struct host_entry *host)
{
    strcpy(host->name, "a");
    host->host.mod = host->status.mod = host->status.incarnation = 1;
    return (struct record_view){.hosts = host, .host_count = 1};
}

static char rule_a[] = "{\"rules\":[{\"away\":\"host:a\"}]}";
static char rule_gone[] = "{\"rules\":[{\"away\":\"host:gone\",\"strict\":false}]}";

static const struct {
    enum verdict_kind kind;
    const char *words;
    struct machine_entry entry;
    struct host_entry host;
} machines[] = {
    {VERDICT_FINE, "", .entry = {.state.state = "stopped"}},
    {VERDICT_FINE, "", .entry = {.machine = {RUNS}, .owner = {ON_A}, .state = {SAYS("running")}}},
    {VERDICT_FINE, "", .entry = {.machine = {RUNS}, .owner = {ON_A}, .state = {SAYS("paused")}}},
    {VERDICT_FINE, "", .entry = {.machine = {.host = "a", .placement = rule_a}}},
    // Its earlier failures are over.
    {VERDICT_FINE, "",
     .entry = {.machine = {RUNS}, .owner = {ON_A}, .state = {SAYS("running"), .restarts = 9}}},
    // An operator has stopped it.
    {VERDICT_FINE, "",
     .entry = {.machine.desired_version = 3, .state = {.state = "failed", .given_up_version = 2}}},
    {VERDICT_IN_PROGRESS, "waiting for a host",
     .entry = {.machine = {RUNS}, .state.state = "stopped"}},
    {VERDICT_IN_PROGRESS, "starting", .entry = {.machine = {RUNS}, .owner = {ON_A}}},
    {VERDICT_IN_PROGRESS, "stopping", .entry = {.owner = {ON_A}, .state = {SAYS("running")}}},
    {VERDICT_IN_PROGRESS, "is restarting",
     .entry = {.machine = {RUNS}, .owner = {ON_A}, .state = {SAYS("failed"), .restarts = 1}}},
    {VERDICT_IN_PROGRESS,
     "waiting for a host",
     .entry = {.machine = {RUNS}, .owner = {ON_A}},
     {.status.fenced = true}},
    {VERDICT_UNKNOWN,
     "ferryd",
     .entry = {.machine = {RUNS}, .owner = {ON_A}, .state = {SAYS("running")}},
     {.host.unattended = true}},
    {VERDICT_UNKNOWN,
     "lease",
     .entry = {.owner = {ON_A}, .state = {SAYS("running")}},
     {.host.silent = true}},
    {VERDICT_STUCK, "no room",
     .entry = {.machine = {RUNS}, .state = {.state = "pending", .reason = "no room"}}},
    {VERDICT_STUCK, "keeps failing",
     .entry = {.machine = {RUNS}, .owner = {ON_A}, .state = {SAYS("starting"), .restarts = 3}}},
    {VERDICT_STUCK, "keeps failing",
     .entry = {.machine = {RUNS}, .owner = {ON_A, .failed_hosts = "b"}}},
    {VERDICT_STUCK, "a lock",
     .entry = {.machine = {RUNS},
               .owner = {ON_A},
               .state = {SAYS("starting"), .reason = "a lock", .is_blocked = true}}},
    {VERDICT_STUCK, "no answer",
     .entry = {.owner = {ON_A}, .state = {SAYS("hung"), .reason = "no answer"}}},
    {VERDICT_STUCK, "won't restart",
     .entry = {.machine.desired_version = 2, .state = {.state = "failed", .given_up_version = 2}}},
    {VERDICT_STUCK,
     "declare-dead",
     .entry = {.machine = {RUNS}, .owner = {ON_A, .unbounded = true}},
     {.status.fenced = true}},
    {VERDICT_STUCK, "--max-loss",
     .entry = {.machine = {RUNS, .replica = "b"}, .owner = {ON_A}, .state = {SAYS("lease-lost")}}},
    {VERDICT_STUCK, "was reinstalled",
     .entry = {.machine.replica = "b",
               .owner = {.holder = {.host = "a", .identity = "old"}, .replica.host = "b"}}},
    {VERDICT_STUCK, "bound to host 'gone'", .entry = {.machine.host = "gone"}},
    {VERDICT_STUCK, "refers to host 'gone'", .entry = {.machine.placement = rule_gone}},
};

START_TEST(test_machines)
{
    struct host_entry host = machines[_i].host;
    struct machine_entry entry = machines[_i].entry;
    struct record_view view = view_of(&host);
    strcpy(entry.uuid, "uuid");
    entry.machine.mod = entry.owner.mod = entry.state.mod = entry.owner.usage.since_ms = 1;
    view.machines = &entry;
    view.machine_count = 1;
    check_verdict(verdict_of_machine(&view, &entry), machines[_i].kind, machines[_i].words);
    ck_assert_int_eq(strcmp(machine_state_of(&view, &entry), "unknown") == 0,
                     machines[_i].kind == VERDICT_UNKNOWN);
    // The status visits only these machines.
    json_auto_t *doubtful = machine_counts_of(&view).doubtful;
    ck_assert_uint_eq(json_object_size(doubtful), machines[_i].kind != VERDICT_FINE);
}
END_TEST

static const struct {
    enum verdict_kind kind;
    const char *words;
    struct host_entry host;
    const char *member_problem;
} hosts[] = {
    {VERDICT_FINE, "", .host = {.host.draining = true}},
    {VERDICT_FINE, "", .host = {.renewal = {.time_ms = 1000, .common_ms = 2000}}},
    {VERDICT_UNKNOWN, "revoke-lease a", .host = {.host.silent = true}},
    {VERDICT_STUCK, "can't be monitored", .host = {.host.unattended = true}},
    {VERDICT_STUCK, "degraded", .host = {.host.failed_pools = "nfs"}},
    {VERDICT_STUCK, "no metrics", .host = {.host.problems = "no metrics"}},
    {VERDICT_STUCK, "9 days ahead",
     .host = {.renewal = {.time_ms = 9 * BACKUP_DAY_MS + 1, .common_ms = 1}}},
    {VERDICT_STUCK, "60 minutes behind",
     .host = {.renewal = {.time_ms = 1, .common_ms = BACKUP_HOUR_MS + 1}}},
    {VERDICT_STUCK, "expired. Also, it lost its lease", .host = {.status.fenced = true}, "expired"},
};

START_TEST(test_hosts)
{
    struct host_entry host = hosts[_i].host;
    const struct record_view view = view_of(&host);
    json_auto_t *store = json_pack("{s:[{s:s, s:[s*]}]}", "members", "name", "a", "problems",
                                   hosts[_i].member_problem);
    check_verdict(verdict_of_host(&view, &host, store), hosts[_i].kind, hosts[_i].words);
}
END_TEST

// An hourly schedule. Times are hours.
static const struct {
    enum verdict_kind kind;
    const char *words, *failure, *job;
    uint64_t good, now;
} duties[] = {
    {VERDICT_FINE, "", "of a backup by hand", "", 100, 100},
    {VERDICT_IN_PROGRESS, "is due", "", "", 0, 100},
    {VERDICT_IN_PROGRESS, "is due", "", "", 100, 101},
    {VERDICT_IN_PROGRESS, "is due", "", "job", 100, 105},
    {VERDICT_STUCK, "no mount", "no mount", "job", 100, 101},
    {VERDICT_STUCK, "missed a scheduled backup", "", "", 100, 102},
    {VERDICT_STUCK, "taking too long", "", "job", 100, 130},
};

START_TEST(test_duties)
{
    struct backup_record backup = {.begun_ms = 101 * BACKUP_HOUR_MS};
    strcpy(backup.job, duties[_i].job);
    const struct backup_duty duty = {
        .schedule = &(struct schedule_record){.every_ms = BACKUP_HOUR_MS},
        .backup = &backup,
        .history.good_ms = duties[_i].good * BACKUP_HOUR_MS,
        .failure = duties[_i].failure,
        .is_due = duties[_i].now > duties[_i].good,
    };
    check_verdict(verdict_of_duty(&duty, duties[_i].now * BACKUP_HOUR_MS), duties[_i].kind,
                  duties[_i].words);
}
END_TEST

START_TEST(test_a_reason_is_valid_text)
{
    ck_assert_str_eq(verdict_make(VERDICT_STUCK, "%s", "\xc3\xa4 \xc3").reason, "\xc3\xa4 ?");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("verdicts");
    TCase *tables = tcase_create("tables");
    tcase_add_loop_test(tables, test_machines, 0, COUNT(machines));
    tcase_add_loop_test(tables, test_hosts, 0, COUNT(hosts));
    tcase_add_loop_test(tables, test_duties, 0, COUNT(duties));
    tcase_add_test(tables, test_a_reason_is_valid_text);
    suite_add_tcase(suite, tables);
    return run_suite(suite);
}
