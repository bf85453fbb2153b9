// When the records may rely on a replica, and when a machine may start from it. Host "a" holds the
// disks, and "b" keeps the replica. The simulator checks the rules as a whole, where one often
// covers for another. Here, each row changes one fact of a scene, so only one check stops it.
#include <stddef.h>
#include <stdio.h>

#include "base/json_fields.h"
#include "cluster/agent/agent_step.h"
#include "cluster/api/api.h"
#include "cluster/records/replicas.h"
#include "tests/unit/run_suite.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define WEB      "11111111-1111-4111-8111-111111111111"
#define MAX_LOSS (30 * NSEC_PER_SEC)
#define NOW      (100 * NSEC_PER_SEC)

enum { HOLDER, REPLICA };

static struct world {
    struct host_entry hosts[2];
    struct machine_record machine;
    struct owner_record owner;
    struct tombstone_record tombstone;
    struct agent_self self;
    struct local_view local;
    struct agent_machine memory;
    uint64_t now;
} world;

// A new value for one member of the world.
struct fact {
    size_t offset, size;
    uint64_t number;
    const char *text;
};
enum { FACTS = 3 };
#define MEMBER(name)      offsetof(struct world, name), sizeof(world.name)
#define SET(name, value)  {MEMBER(name), .number = (value)}
#define TEXT(name, value) {MEMBER(name), .text = (value)}
#define STATE(value)      SET(owner.replica.state, value)

static struct machine_entry entry;
static struct record_view view;
static struct change change;
static struct step step;
static struct error err;

static void set_up(void)
{
    static char facts[] = "{\"pools\": [{\"name\": \"own\", \"path\": \"/own\", \"shared\": false},"
                          "{\"name\": \"all\", \"path\": \"/all\", \"shared\": true}]}";
    world = (struct world){
        .machine = {.mod = 20, .replica = REPLICA_AUTO, .max_loss_ns = MAX_LOSS},
        .owner = {.mod = 21,
                  .epoch = 5,
                  .ran = true,
                  .holder.host = "a",
                  .disks.epoch = 5,
                  .replica = {.host = "b", .state = REPLICA_CURRENT, .max_loss_ns = MAX_LOSS}},
        .self.host = "a",
        .now = NOW,
    };
    for (int i = 0; i < COUNT(world.hosts); i++)
        world.hosts[i] = (struct host_entry){.name = {(char)('a' + i)},
                                             .host = {.mod = 1, .facts = facts},
                                             .status = {.mod = 10 + i, .incarnation = 1}};
}

// Applies the facts, and then derives the view and the agent's step from the world.
static void play(const struct fact facts[FACTS])
{
    for (const struct fact *fact = facts; fact && fact < facts + FACTS && fact->size; fact++) {
        char *member = (char *)&world + fact->offset;
        if (fact->text)
            snprintf(member, fact->size, "%s", fact->text);
        else
            memcpy(member, &fact->number, fact->size); // little-endian
    }
    entry = (struct machine_entry){WEB, .machine = world.machine, .owner = world.owner,
                                   .tombstone = world.tombstone};
    view = (struct record_view){.hosts = world.hosts,
                                .host_count = COUNT(world.hosts),
                                .machines = &entry,
                                .machine_count = 1};
    step = (struct step){&world.self,  &view,         &entry,    &entry.owner,
                         &world.local, &world.memory, world.now, &change};
    change_clear(&change);
}

static void assign(enum owner_stage stage, const char *host)
{
    world.owner.stage = stage;
    world.owner.incarnation = 1;
    strcpy(world.owner.host, host);
}

// Whether the change is rejected unless the record still has this revision.
static bool compares(enum record_kind kind, uint64_t mod)
{
    for (unsigned i = 0; i < change.compare_count; i++)
        if (change.compares[i].key.kind == kind && change.compares[i].mod == mod)
            return true;
    return false;
}

struct row {
    bool holds;
    struct fact facts[FACTS];
};

// ---- failover ----

#define LOST  SET(hosts[HOLDER].status.fenced, true)
#define STOPS SET(hosts[HOLDER].host.stop_incarnation, 1)

static const struct row takeovers[] = {
    {false, {{0}}},
    {true, {LOST}},
    {true, {SET(hosts[HOLDER].status.mod, 0)}},
    {true, {TEXT(owner.holder.host, "removed")}},
    {true, {TEXT(hosts[HOLDER].status.identity, "reinstalled")}},
    {false, {TEXT(owner.holder.host, "")}},
    {false, {LOST, STATE(REPLICA_BEHIND)}},
    {false, {LOST, TEXT(machine.replica, "")}},
    {false, {LOST, SET(machine.no_ha, true)}},
    {false, {LOST, SET(machine.max_loss_ns, MAX_LOSS - 1)}},
    {true, {LOST, SET(machine.max_loss_ns, MAX_LOSS - 1), STATE(REPLICA_EXACT)}},
    // The replica has neither the machine's snapshots nor a disk that was just added.
    {false, {LOST, TEXT(machine.restore, "before")}},
    {false, {LOST, TEXT(machine.end.snapshot, "before")}},
    {false, {LOST, SET(owner.new_disks, 2)}},
    // A holder that is shutting down only counts as lost if the replica has every write.
    {false, {STATE(REPLICA_EXACT)}},
    {true, {STOPS, STATE(REPLICA_EXACT)}},
    {false, {STOPS}},
    {false, {STOPS, STATE(REPLICA_EXACT), TEXT(hosts[HOLDER].host.stop_boot_id, "cluster stop")}},
};

START_TEST(a_replica_only_takes_over_within_the_allowed_loss)
{
    play(takeovers[_i].facts);
    ck_assert_int_eq(replica_takes_over(&view, &entry), takeovers[_i].holds);
}
END_TEST

START_TEST(a_stopped_machine_is_reported_once_its_holder_is_gone_for_good)
{
    world.machine.desired = DESIRED_STOPPED;
    world.hosts[HOLDER].status.declared_dead = _i;
    play((struct fact[FACTS]){LOST, STATE(REPLICA_EXACT)});
    ck_assert_int_eq(replica_verdict(&view, &entry).kind == VERDICT_STUCK, _i);
}
END_TEST

static const struct row host_removals[] = {
    {true, {{0}}},
    {false, {LOST}},
    {true, {LOST, SET(hosts[REPLICA].status.declared_dead, true)}},
    {true, {LOST, TEXT(machine.replica, "")}},
};

START_TEST(a_host_is_not_removed_while_its_replica_may_be_the_only_copy)
{
    static struct api_call call;
    world.machine.config_text = "{}";
    play(host_removals[_i].facts);
    call.view = view;
    ck_assert_int_eq(api_check_disks(&call, &world.hosts[REPLICA]) == 0, host_removals[_i].holds);
}
END_TEST

static const struct row choices[] = {
    {true, {LOST}},
    {true, {SET(owner.stage, OWNER_NONE)}},
    {false, {{0}}},
    {false, {LOST, SET(owner.unbounded, true)}},
    {true, {LOST, SET(owner.unbounded, true), SET(hosts[HOLDER].status.declared_dead, true)}},
    {false, {LOST, TEXT(machine.replica, "")}},
    {false, {LOST, SET(hosts[REPLICA].status.mod, 0)}},
    {false, {LOST, SET(hosts[REPLICA].status.fenced, true)}},
};

START_TEST(a_user_can_only_choose_the_replica_of_a_stopped_machine)
{
    assign(OWNER_STARTED, "a");
    play(choices[_i].facts);
    ck_assert_int_eq(replica_choose(&view, &entry, &entry.machine, &change, &err),
                     choices[_i].holds ? 0 : -EBUSY);
    ck_assert_int_eq(compares(RECORD_OWNER, entry.owner.mod), choices[_i].holds);
}
END_TEST

START_TEST(an_assumed_swap_only_commits_while_the_recorded_replica_is_fenced)
{
    play((struct fact[FACTS]){SET(owner.restored, true), SET(hosts[REPLICA].status.fenced, true)});
    ck_assert_int_eq(replica_choose(&view, &entry, &entry.machine, &change, &err), 0);
    ck_assert(compares(RECORD_HOST_STATUS, world.hosts[REPLICA].status.mod));
}
END_TEST

static const struct {
    bool is_exact, accepts_any_epoch;
    struct fact facts[FACTS];
} starts[] = {
    {false, false, {{0}}},
    {false, false, {SET(owner.replica.was_exact, true)}}, // left over from an earlier choice
    {true, false, {STATE(REPLICA_EXACT)}},
    {true, false, {STATE(REPLICA_CHOSEN), SET(owner.replica.was_exact, true)}},
    {false, true, {STATE(REPLICA_CHOSEN)}},
};

// Otherwise, the old holder would discard disks that have writes which the replica is missing.
START_TEST(only_an_exact_replica_continues_the_branch)
{
    world.self.host = "b";
    play(starts[_i].facts);
    ck_assert_uint_eq(replica_least_epoch(&entry.owner), starts[_i].accepts_any_epoch ? 0 : 5);
    struct owner_record next = entry.owner;
    agent_take_over_replica(&step, &next);
    ck_assert_int_eq(next.disks.is_forced, !starts[_i].is_exact);
    ck_assert_uint_eq(next.replica.failover.exact_epoch, starts[_i].is_exact ? 5 : 0);
    ck_assert_int_eq(next.replica.state, REPLICA_BEHIND);
    ck_assert(strcmp(next.holder.host, "b") == 0 && strcmp(next.replica.host, "a") == 0);
    ck_assert(compares(RECORD_HOST_STATUS, world.hosts[HOLDER].status.mod));
    ck_assert(compares(RECORD_MACHINE, entry.machine.mod));
}
END_TEST

static const struct row assignments[] = {
    {true, {{0}}},
    {true, {STATE(REPLICA_BEHIND)}},
    {true, {TEXT(machine.replica, "")}},
    {false, {TEXT(machine.replica, ""), STATE(REPLICA_BEHIND)}},
    {false, {SET(owner.stage, OWNER_STARTED)}},
    {false, {SET(owner.offline, true)}},
    {false, {TEXT(owner.host, "a")}},
    {false, {TEXT(owner.replica.host, "a")}},
    {false, {TEXT(owner.holder.host, "b")}},
};

START_TEST(only_the_assigned_host_starts_from_its_replica)
{
    assign(OWNER_ASSIGNED, "b");
    play(assignments[_i].facts);
    ck_assert_int_eq(agent_starts_from_replica(&entry, "b"), assignments[_i].holds);
}
END_TEST

// ---- keeping the replica ----

// The user has just turned replication off.
static const struct row removals[] = {
    {true, {{0}}},
    {false, {LOST}},
    {false, {SET(owner.restored, true)}},
    {false, {SET(tombstone.mod, 1)}},
    {false, {SET(owner.stage, OWNER_ASSIGNED)}},
    {false, {SET(owner.offline, true)}},
    {false, {SET(owner.migration.stage, MIGRATION_INCOMING)}},
    {true, {TEXT(machine.replica, "c")}},
    {false, {TEXT(machine.replica, "c"), STOPS, STATE(REPLICA_EXACT)}},
};

START_TEST(a_replica_is_kept_while_it_may_be_needed)
{
    world.machine.replica[0] = 0;
    play(removals[_i].facts);
    ck_assert_int_eq(replica_is_unsettled(&view, &entry), removals[_i].holds);
}
END_TEST

// A backup must not be restored over a replica that may be newer.
static const struct row survivals[] = {
    {true, {{0}}},
    {true, {SET(hosts[REPLICA].status.fenced, true)}},
    {false, {SET(hosts[REPLICA].status.declared_dead, true)}},
    {false, {SET(hosts[REPLICA].status.mod, 0)}},
    {false, {TEXT(owner.replica.host, "removed")}},
    {false, {TEXT(machine.replica, "")}},
};

START_TEST(a_replica_may_exist_until_its_host_is_declared_dead)
{
    play(survivals[_i].facts);
    ck_assert_int_eq(replica_may_exist(&view, &entry), survivals[_i].holds);
}
END_TEST

static const struct row damages[] = {
    {true, {{0}}},
    {false, {LOST}},
    {false, {SET(self.over, true)}},
    {false, {SET(owner.stage, OWNER_ASSIGNED)}},
    {false, {STATE(REPLICA_CHOSEN)}},
    {false, {TEXT(owner.replica.host, "c")}},
};

START_TEST(a_missing_image_is_only_marked_as_behind_if_the_holder_can_resend_it)
{
    world.owner.replica.state = REPLICA_EXACT;
    world.local.is_missing_file = true;
    world.self.host = "b";
    play(damages[_i].facts);
    ck_assert_int_eq(agent_replica_is_damaged(&step), damages[_i].holds);
    ck_assert(agent_lapse_replica(&step) == AGENT_COMMIT && change.put_count == 1);
    ck_assert_int_eq(change.puts[0].value.owner.replica.state, REPLICA_BEHIND);
}
END_TEST

// ---- the limit ----

// The machine runs on its holder, whose process has just accepted the limit.
static void run_with_limit(void)
{
    assign(OWNER_STARTED, "a");
    world.local = (struct local_view){.ran = true,
                                      .is_bound = true,
                                      .can_lift = true,
                                      .lease_revision = world.owner.mod,
                                      .limit = {.replica = "b", .max_loss_ns = MAX_LOSS},
                                      .replica.confirmed_ns = NOW};
}

static const struct row limits[] = {
    {true, {{0}}},
    {false, {TEXT(local.limit.replica, "c")}},
    {false, {TEXT(local.limit.replica, "c"), SET(local.is_bound, false)}},
    {false, {TEXT(local.limit.replica, ""), SET(local.is_bound, false)}},
    {false, {SET(local.limit.max_loss_ns, MAX_LOSS + 1)}},
    {false, {TEXT(machine.replica, "")}},
    {false, {SET(hosts[REPLICA].status.fenced, true)}},
    {false, {SET(owner.migration.stage, MIGRATION_INCOMING)}},
    {false, {SET(local.replica.confirmed_ns, NOW - MAX_LOSS / 3 * 2)}},
    {false, {SET(local.replica.confirmed_ns, 0), SET(now, NSEC_PER_SEC)}}, // just after a boot
};

// Each row runs once with a replica that is behind, and once with one that is already current.
START_TEST(a_replica_is_only_current_while_the_process_enforces_its_limit)
{
    run_with_limit();
    world.owner.unbounded = _i % 2;
    world.owner.replica.state = world.owner.unbounded ? REPLICA_BEHIND : REPLICA_CURRENT;
    play(limits[_i / 2].facts);
    const struct owner_record *next =
        agent_step_deadline(&step) == AGENT_COMMIT ? &change.puts[0].value.owner : &entry.owner;
    ck_assert_int_eq(next->replica.state, limits[_i / 2].holds ? REPLICA_CURRENT : REPLICA_BEHIND);
    ck_assert(!next->unbounded || compares(RECORD_MACHINE, entry.machine.mod));
    ck_assert(next->unbounded || limits[_i / 2].holds || !world.local.limit.replica[0]);
}
END_TEST

START_TEST(a_last_update_only_counts_for_the_configuration_that_it_sent)
{
    world.local.replica.confirmed_ns = _i ? NOW : 0;
    play(NULL);
    ck_assert_int_eq(agent_step_stopped_replica(&step), AGENT_COMMIT);
    ck_assert_int_eq(change.puts[0].value.owner.replica.state, _i ? REPLICA_EXACT : REPLICA_BEHIND);
    ck_assert(compares(RECORD_MACHINE, entry.machine.mod));
}
END_TEST

START_TEST(only_a_newer_confirmation_from_the_replica_moves_the_deadline)
{
    struct loss_limit limit = {"b", MAX_LOSS, NOW};
    loss_limit_confirm(&limit, "c", NOW + 1);
    loss_limit_confirm(&limit, "b", NOW - 1);
    ck_assert_uint_eq(loss_limit_apply(&limit, UINT64_MAX), NOW + MAX_LOSS);
    loss_limit_confirm(&limit, "b", NOW + 1);
    ck_assert_uint_eq(loss_limit_apply(&limit, UINT64_MAX), NOW + 1 + MAX_LOSS);
    ck_assert_uint_eq(loss_limit_apply(&limit, NOW), NOW); // the host's lease expires first
    ck_assert_uint_eq(loss_limit_apply(&(struct loss_limit){0}, NOW), NOW);
}
END_TEST

// ---- what a replica must include ----

#define WITH_DISK(members) "{\"disks\": [{\"path\": \"own:a\"}, {" members "}]}"

static const struct {
    bool is_allowed;
    uint32_t new_disks, copied; // no job can be described if `copied` is 0
    const char *config_text;
} configs[] = {
    {true, 0, 3, WITH_DISK("\"path\": \"own:b\"")},
    {true, 2, 1, WITH_DISK("\"path\": \"own:b\"")},
    {true, 0, 3, WITH_DISK("\"path\": \"own:b\", \"base\": \"own:c\"")},
    {true, 0, 1, WITH_DISK("\"path\": \"own:b\", \"read_only\": true")},
    {true, 0, 1, WITH_DISK("\"path\": \"all:b\", \"read_only\": true")},
    {false, 0, 0, WITH_DISK("\"path\": \"all:b\"")},
    {false, 0, 0, WITH_DISK("\"path\": \"own:b\", \"format\": \"qcow2\"")},
    {false, 0, 1, WITH_DISK("\"path\": \"own:b\", \"read_only\": true, \"base\": \"own:c\"")},
    {false, 0, 1, WITH_DISK("\"path\": \"nbd+unix:///b?socket=/s\", \"read_only\": true")},
    {false, 0, 0, "{\"disks\": [{\"path\": \"own:a\", \"read_only\": true}]}"},
};

START_TEST(a_replica_includes_every_disk_that_the_machine_writes_to)
{
    const char *text = configs[_i].config_text;
    json_auto_t *facts = json_loads(world.hosts[HOLDER].host.facts, 0, NULL);
    play(NULL);
    ck_assert_int_eq(replica_check(&view, &entry, text, false, &err),
                     configs[_i].is_allowed ? 0 : -EINVAL);
    json_auto_t *job = replica_describe_job(&entry, text, configs[_i].new_disks, facts,
                                            &(struct disk_expectation){0}, &err);
    ck_assert_uint_eq(json_field_number(job, "copied"), configs[_i].copied);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("the rules of replication");
    TCase *tests = tcase_create("replica");
    tcase_add_checked_fixture(tests, set_up, NULL);
    tcase_add_loop_test(tests, a_replica_only_takes_over_within_the_allowed_loss, 0,
                        COUNT(takeovers));
    tcase_add_loop_test(tests, a_stopped_machine_is_reported_once_its_holder_is_gone_for_good, 0,
                        2);
    tcase_add_loop_test(tests, a_host_is_not_removed_while_its_replica_may_be_the_only_copy, 0,
                        COUNT(host_removals));
    tcase_add_loop_test(tests, a_user_can_only_choose_the_replica_of_a_stopped_machine, 0,
                        COUNT(choices));
    tcase_add_test(tests, an_assumed_swap_only_commits_while_the_recorded_replica_is_fenced);
    tcase_add_loop_test(tests, only_an_exact_replica_continues_the_branch, 0, COUNT(starts));
    tcase_add_loop_test(tests, only_the_assigned_host_starts_from_its_replica, 0,
                        COUNT(assignments));
    tcase_add_loop_test(tests, a_replica_is_kept_while_it_may_be_needed, 0, COUNT(removals));
    tcase_add_loop_test(tests, a_replica_may_exist_until_its_host_is_declared_dead, 0,
                        COUNT(survivals));
    tcase_add_loop_test(tests, a_missing_image_is_only_marked_as_behind_if_the_holder_can_resend_it,
                        0, COUNT(damages));
    tcase_add_loop_test(tests, a_replica_is_only_current_while_the_process_enforces_its_limit, 0,
                        2 * COUNT(limits));
    tcase_add_loop_test(tests, a_last_update_only_counts_for_the_configuration_that_it_sent, 0, 2);
    tcase_add_test(tests, only_a_newer_confirmation_from_the_replica_moves_the_deadline);
    tcase_add_loop_test(tests, a_replica_includes_every_disk_that_the_machine_writes_to, 0,
                        COUNT(configs));
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
