// What an agent does about one machine (cluster/agent/agent.h), where the time that a deadline
// leaves decides. The rules as a whole are the simulator's: tests/sim/never_twice.
#include <check.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "cluster/agent/agent.h"
#include "cluster/agent/local_machines.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "vmm/runtime_dir.h"

#define UUID     "6a0e4d6e-3a51-4a5a-9a7f-2b7c3c1d5e01"
#define DEADLINE (1500 * NSEC_PER_MSEC)

// One machine, assigned to this host and wanted.
struct fixture {
    struct record_view view;
    struct agent_self self;
    struct agent_machine machine;
    struct local_view local;
    struct change change;
    uint64_t now;
};

static void add(struct fixture *f, struct record *record)
{
    record->value.mod = ++f->view.revision;
    ck_assert_int_eq(record_view_add(&f->view, record), 0);
}

static void setup(struct fixture *f)
{
    *f = (struct fixture){.now = 100 * NSEC_PER_SEC,
                          .self = {.host = "h1", .incarnation = 3, .status_mod = 7, .pid_ns = ""}};
    record_view_init(&f->view);
    struct record settings = {.key = record_key_of(RECORD_SETTINGS, "")};
    settings_default(&settings.value.settings);
    settings.value.settings.deadline_ns = DEADLINE;
    add(f, &settings);
    struct record machine = {.key = record_key_of(RECORD_MACHINE, UUID)};
    machine.value.machine.desired = DESIRED_RUNNING;
    machine.value.machine.restart = CLUSTER_RESTART_ALWAYS;
    add(f, &machine);
    struct record owner = {.key = record_key_of(RECORD_OWNER, UUID)};
    owner.value.owner =
        (struct owner_record){.stage = OWNER_ASSIGNED, .host = "h1", .incarnation = 3, .epoch = 5};
    add(f, &owner);
}

static enum agent_action step(struct fixture *f, uint64_t left)
{
    f->self.deadline = f->now + left;
    return agent_machine_step(&f->self, &f->view, record_view_machine(&f->view, UUID), &f->local,
                              &f->machine, f->now, &f->change);
}

static void end_commit(struct fixture *f, enum change_outcome outcome)
{
    agent_machine_outcome(&f->machine, outcome);
    if (outcome == CHANGE_COMMITTED)
        ck_assert_int_eq(record_view_apply(&f->view, &f->change, f->view.revision + 1), 0);
}

START_TEST(test_a_start_has_time_to_come_up)
{
    struct fixture f;
    setup(&f);
    ck_assert_int_eq(step(&f, DEADLINE / 2 - 1), AGENT_WAIT);
    ck_assert_int_eq(step(&f, DEADLINE / 2), AGENT_COMMIT);
    ck_assert_uint_eq(f.change.puts[0].value.owner.epoch, 6);
    end_commit(&f, CHANGE_COMMITTED);
    // The commit took long: the process waits for a renewal, under the same epoch.
    ck_assert_int_eq(step(&f, DEADLINE / 2 - 1), AGENT_WAIT);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_SPAWN);
    ck_assert_uint_eq(f.machine.to_start, 6);
    ck_assert_uint_eq(f.machine.failures, 0);
    record_view_free(&f.view);
}
END_TEST

// With _i, the machine is still starting on the other host, and may come back.
START_TEST(test_failures_are_reset_once_the_machine_runs_elsewhere)
{
    struct fixture f;
    setup(&f);
    struct record owner = {.key = record_key_of(RECORD_OWNER, UUID)};
    owner.value.owner = (struct owner_record){
        .stage = OWNER_STARTED, .host = "h2", .epoch = 7, .disks.epoch = _i ? 5 : 7};
    add(&f, &owner);
    agent_machine_failed(&f.machine, f.now);
    step(&f, DEADLINE);
    ck_assert_uint_eq(f.machine.failures, _i);
    record_view_free(&f.view);
}
END_TEST

// The machine is assigned to this host again before its process, of version 0.2.0, has paused.
START_TEST(test_an_old_process_keeps_its_memory)
{
    struct fixture f;
    setup(&f);
    struct record owner = {.key = record_key_of(RECORD_OWNER, UUID)};
    owner.value.owner = record_view_machine(&f.view, UUID)->owner;
    owner.value.owner.kept_epoch = 3;
    add(&f, &owner);
    f.local = (struct local_view){.process = LOCAL_LIVE, .epoch = 3, .ran = true};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.local.is_lifted = true; // no deadline would end the wait
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_DESTROY);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_a_start_waits_for_the_disk)
{
    struct fixture f;
    setup(&f);
    f.local.unprepared = true;
    // That takes no epoch, and needs no deadline.
    ck_assert_int_eq(step(&f, 0), AGENT_PREPARE);
    agent_machine_failed(&f.machine, f.now);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.now = f.machine.not_before;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_PREPARE);
    f.self.over = true; // another host may have the machine
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.self.over = false;
    f.local.unprepared = false;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    ck_assert_uint_eq(f.change.puts[0].value.owner.epoch, 6);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_a_changed_record_ends_the_backoff)
{
    struct fixture f;
    setup(&f);
    ck_assert_int_eq(step(&f, 0), AGENT_WAIT);
    agent_machine_failed(&f.machine, f.now);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    struct record machine = {.key = record_key_of(RECORD_MACHINE, UUID)};
    machine.value.machine = record_view_machine(&f.view, UUID)->machine;
    add(&f, &machine);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_a_start_of_unknown_outcome_starts_nothing)
{
    struct fixture f;
    setup(&f);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_UNKNOWN);
    // Even if it was committed: another start may have been meant by it.
    ck_assert_int_eq(record_view_apply(&f.view, &f.change, f.view.revision + 1), 0);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    ck_assert_uint_eq(f.change.puts[0].value.owner.epoch, 7);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_a_start_that_was_not_carried_out_is_no_end)
{
    struct fixture f;
    setup(&f);
    struct record machine = {.key = record_key_of(RECORD_MACHINE, UUID)};
    machine.value.machine.desired = DESIRED_RUNNING;
    machine.value.machine.restart = CLUSTER_RESTART_NEVER;
    strcpy(machine.value.machine.restore, "/snapshot");
    add(&f, &machine);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    struct change first = f.change;
    end_commit(&f, CHANGE_UNKNOWN);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_REFUSED); // because the first attempt has succeeded in the end
    ck_assert_int_eq(record_view_apply(&f.view, &first, f.view.revision + 1), 0);
    for (int i = 0; i < 2; i++) {
        ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
        ck_assert_int_eq(f.change.puts[0].value.owner.stage, OWNER_STARTED);
        ck_assert_uint_eq(f.change.puts[0].value.owner.epoch, 7);
        end_commit(&f, i == 0 ? CHANGE_UNKNOWN : CHANGE_COMMITTED); // the first one has failed
    }
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_SPAWN);
    agent_machine_started(&f.machine, f.now);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT); // this one has stopped
    ck_assert_int_eq(f.change.puts[0].value.owner.stage, OWNER_NONE);
    record_view_free(&f.view);
}
END_TEST

// The machine runs on host h2, and migrates to this one.
START_TEST(test_a_migration_that_cant_be_received_is_aborted)
{
    struct fixture f;
    setup(&f);
    f.view.time_ms = 5000;
    struct record host = {.key = record_key_of(RECORD_HOST_STATUS, "h2")};
    host.value.host_status.incarnation = 1;
    add(&f, &host);
    struct record owner = {.key = record_key_of(RECORD_OWNER, UUID)};
    owner.value.owner = (struct owner_record){
        .stage = OWNER_STARTED,
        .host = "h2",
        .incarnation = 1,
        .epoch = 5,
        .migration = {.stage = MIGRATION_RESERVED,
                      .id = "one",
                      .target = "h1",
                      .target_incarnation = 3},
        .usage = {.since_ms = 1000, .epoch = 5, .cpus = 1},
    };
    add(&f, &owner);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_SPAWN_INCOMING);
    // From here on, this host may keep a copy of its disks that gets old.
    f.local = (struct local_view){.process = LOCAL_INCOMING,
                                  .epoch = 6,
                                  .migration_id = "one",
                                  .address = "h1",
                                  .copies = true};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    const struct owner_record *after = &f.change.puts[0].value.owner;
    ck_assert(after->copied);
    end_commit(&f, CHANGE_REFUSED);
    // A receiver whose deadline has passed may have the guest, unless the view is current.
    f.local = (struct local_view){.process = LOCAL_LOST, .epoch = 6};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_REFUSED);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_DESTROY);
    f.local = (struct local_view){.migration_id = "one", .failure = "its receiver has failed"};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    ck_assert_uint_eq(f.change.put_count, 1);
    ck_assert_int_eq(after->migration.stage, MIGRATION_ABORTED);
    ck_assert_str_eq(after->migration.reason, f.local.failure);
    ck_assert_str_eq(after->host, "h2");
    ck_assert_uint_eq(after->epoch, 5);
    ck_assert_uint_eq(after->usage.stopped_ms, 0); // it runs on
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    record_view_free(&f.view);
}
END_TEST

// The manager begins a migration just after the start. If this host is lost while the disks are
// copied, the next start must not make new ones.
START_TEST(test_a_machine_has_run_before_it_migrates)
{
    struct fixture f;
    setup(&f);
    struct record target = {.key = record_key_of(RECORD_HOST_STATUS, "h2")};
    target.value.host_status.incarnation = 1;
    add(&f, &target);
    struct record owner = {.key = record_key_of(RECORD_OWNER, UUID)};
    owner.value.owner = (struct owner_record){
        .stage = OWNER_STARTED,
        .host = "h1",
        .incarnation = 3,
        .epoch = 6,
        .migration = {
            .stage = MIGRATION_INCOMING, .id = "m", .target = "h2", .target_incarnation = 1}};
    add(&f, &owner);
    f.local = (struct local_view){.process = LOCAL_LIVE, .epoch = 6};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.local.ran = true;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert(record_view_machine(&f.view, UUID)->owner.ran);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    ck_assert_int_eq(f.change.puts[0].value.owner.migration.stage, MIGRATION_SWITCHING);
    record_view_free(&f.view);
}
END_TEST

// The agent reads the store first, and then looks at the machine's process. In between the source
// may have made the switch.
START_TEST(test_a_machine_that_has_just_arrived_runs_on)
{
    struct fixture f;
    setup(&f);
    struct record owner = {.key = record_key_of(RECORD_OWNER, UUID)};
    owner.value.owner = (struct owner_record){
        .stage = OWNER_STARTED,
        .host = "h2",
        .incarnation = 1,
        .epoch = 5,
        .migration = {
            .stage = MIGRATION_SWITCHING, .id = "m", .target = "h1", .target_incarnation = 3}};
    add(&f, &owner);
    f.local = (struct local_view){.process = LOCAL_LIVE, .epoch = 6, .ran = true};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.local.epoch = 5; // of an earlier migration
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_DESTROY);
    f.local =
        (struct local_view){.process = LOCAL_LIVE, .epoch = 6}; // a receiver that was forgotten
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_DESTROY);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_who_was_fenced_meanwhile_starts_nothing)
{
    struct fixture f;
    setup(&f);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    f.self.incarnation++;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.self.incarnation--;
    f.self.over = true;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    record_view_free(&f.view);
}
END_TEST

static const struct machine_record *machine_of(const struct fixture *f)
{
    return &record_view_machine(&f->view, UUID)->machine;
}

#define CHANGED "{\"disks\":[{\"path\":\"/a\"},{\"path\":\"/b\"}]}"

static void change_next_start(struct fixture *f)
{
    struct record machine = {.key = record_key_of(RECORD_MACHINE, UUID)};
    machine.value.machine.desired = DESIRED_RUNNING;
    machine.value.machine.restart = CLUSTER_RESTART_ALWAYS;
    machine.value.machine.memory = 64;
    machine.value.machine.config_text = strdup("{\"disks\":[{\"path\":\"/a\"}]}");
    machine.value.machine.next = strdup(CHANGED);
    machine.value.machine.next_memory = 96;
    add(f, &machine);
}

START_TEST(test_changes_are_valid_from_the_next_start_on)
{
    struct fixture f;
    setup(&f);
    change_next_start(&f);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_str_eq(machine_of(&f)->config_text, CHANGED);
    ck_assert_uint_eq(machine_of(&f)->memory, 96);
    ck_assert_ptr_null(machine_of(&f)->next);
    // The added disk is new until the machine has run with it.
    ck_assert_uint_eq(record_view_machine(&f.view, UUID)->owner.new_disks, 2);
    f.local = (struct local_view){.process = LOCAL_LIVE, .epoch = 6, .ran = true};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_uint_eq(record_view_machine(&f.view, UUID)->owner.new_disks, 0);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    record_view_free(&f.view);
}
END_TEST

START_TEST(test_a_disk_is_new_only_until_the_machine_has_run_with_it)
{
    struct machine_record machine = {.config_text = CHANGED, .next = CHANGED};
    // The change was made while the second disk was new. The machine has run with it since.
    ck_assert_uint_eq(machine_record_new_disks(&machine, 2), 2);
    ck_assert_uint_eq(machine_record_new_disks(&machine, 0), 0);
    machine.next = NULL;
    ck_assert_uint_eq(machine_record_new_disks(&machine, 2), 2);
}
END_TEST

START_TEST(test_a_paused_process_continues_as_it_was_started)
{
    struct fixture f;
    setup(&f);
    step(&f, DEADLINE);
    end_commit(&f, CHANGE_COMMITTED);
    agent_machine_started(&f.machine, f.now);
    change_next_start(&f);
    f.local = (struct local_view){.process = LOCAL_LOST, .epoch = 6};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_CONTINUE);
    ck_assert_uint_eq(machine_of(&f)->memory, 64);
    ck_assert_ptr_nonnull(machine_of(&f)->next);
    // Once the process is gone, the machine restarts here without its growth.
    f.view.machines[0].owner.ran = true;
    f.local = (struct local_view){.process = LOCAL_NONE};
    agent_machine_started(&f.machine, f.now);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    f.now = f.machine.not_before;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    ck_assert_int_eq(f.change.puts[0].value.owner.stage, OWNER_STARTED);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_uint_eq(machine_of(&f)->memory, 64); // nobody requested this restart
    ck_assert_uint_eq(machine_of(&f)->next_memory, 96);
    ck_assert_int_eq(machine_of(&f)->desired, DESIRED_RUNNING);
    record_view_free(&f.view);
}
END_TEST

// A machine is given up only when its process is gone, and that it can't be looked at isn't that.
START_TEST(test_what_cant_be_looked_at_is_not_gone)
{
    char root[] = "/tmp/ferry-unit-XXXXXX", command[64];
    struct error err = {0};
    struct local_machines machines;
    struct runtime_machine held;
    struct local_report report = {0};
    struct rlimit limit;
    ck_assert_ptr_nonnull(mkdtemp(root));
    ck_assert_int_eq(local_open(&machines, root, "/bin/true", "a-boot", &err), 0);
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(report.view.process, LOCAL_NONE);
    ck_assert_str_eq(report.reason, ""); // it never had a process
    ck_assert_int_eq(runtime_machine_claim(&machines.dir, UUID, &held, &err), 0);
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(report.view.process, LOCAL_STARTING);

    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &limit), 0);
    rlim_t before = limit.rlim_cur;
    int next = dup(0);
    ck_assert_int_ge(next, 0);
    close(next);
    // One after another: what the first files that are opened for it say isn't all.
    for (int more = 0; more < 4; more++) {
        limit.rlim_cur = (rlim_t)(next + more);
        ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &limit), 0);
        local_query(&machines, UUID, &report);
        ck_assert_int_eq(report.view.process, LOCAL_STARTING);
    }
    // Without its directory, its process is searched in /proc, which can be opened, but not read.
    runtime_machine_release(&machines.dir, &held, true);
    limit.rlim_cur = (rlim_t)(next + 1);
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &limit), 0);
    local_reap(&machines);
    report = (struct local_report){0};
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(report.view.process, LOCAL_STARTING);
    ck_assert_ptr_nonnull(strstr(report.reason, "cannot check whether its process exited"));
    limit.rlim_cur = before;
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &limit), 0);
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(report.view.process, LOCAL_NONE);
    local_close(&machines);
    snprintf(command, sizeof(command), "rm -rf '%s'", root);
    ck_assert_int_eq(system(command), 0);
}
END_TEST

// A machine's process, as far as the agent sees it. It counts what it is asked.
static struct {
    int listener, connection;
    atomic_int connections, queries;
} process;

static void *answer_calls(void *opaque)
{
    char line[512];
    int fd;
    while ((fd = accept(process.listener, NULL, NULL)) >= 0) {
        FILE *lines = fdopen(fd, "r");
        process.connection = fd;
        atomic_fetch_add(&process.connections, 1);
        dprintf(fd, "{\"hello\": {\"protocol\": \"2.0\"}}\n");
        while (fgets(line, sizeof(line), lines)) {
            json_t *request = json_loads(line, 0, NULL);
            bool query =
                strcmp(json_string_value(json_object_get(request, "method")), "query") == 0;
            atomic_fetch_add(&process.queries, query);
            dprintf(fd, "{\"id\": %d, \"result\": %s}\n",
                    (int)json_integer_value(json_object_get(request, "id")),
                    query ? "{\"state\": \"running\", \"lease\": {\"epoch\": 7}}" : "{}");
            json_decref(request);
        }
        fclose(lines);
    }
    return NULL;
}

START_TEST(test_a_machine_that_reports_nothing_is_not_asked)
{
    char root[] = "/tmp/ferry-unit-XXXXXX", path[PATH_MAX], command[64];
    struct error err = {0};
    struct local_machines machines;
    struct runtime_machine held;
    struct local_report report = {0};
    pthread_t thread;
    ck_assert_ptr_nonnull(mkdtemp(root));
    ck_assert_int_eq(local_open(&machines, root, "/bin/true", "a-boot", &err), 0);
    ck_assert_int_eq(runtime_machine_claim(&machines.dir, UUID, &held, &err), 0);
    process.listener = local_socket_listen(runtime_machine_path(&held, "control.sock", path), &err);
    ck_assert_int_ge(process.listener, 0);
    ck_assert_int_eq(fcntl(process.listener, F_SETFL, 0), 0); // wait for connections
    ck_assert_int_eq(pthread_create(&thread, NULL, answer_calls, NULL), 0);
    for (int i = 0; i < 100; i++) {
        local_query(&machines, UUID, &report);
        ck_assert_int_eq(report.view.process, LOCAL_LIVE);
        ck_assert_uint_eq(report.view.epoch, 7);
        ck_assert(report.settled);
    }
    ck_assert_int_eq(process.connections, 1);
    ck_assert_int_eq(process.queries, 1);
    // An event says that something has changed.
    dprintf(process.connection, "{\"event\": \"paused\", \"data\": {}}\n");
    local_query(&machines, UUID, &report);
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(process.connections, 1);
    ck_assert_int_eq(process.queries, 2);
    // The end of the connection isn't that of the process.
    shutdown(process.connection, SHUT_RDWR);
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(report.view.process, LOCAL_LIVE);
    ck_assert_int_eq(process.connections, 2);
    shutdown(process.listener, SHUT_RDWR);
    shutdown(process.connection, SHUT_RDWR);
    AWAIT_CALL(pthread_join(thread, NULL));
    close(process.listener);
    runtime_machine_release(&machines.dir, &held, true);
    local_query(&machines, UUID, &report);
    ck_assert_int_eq(report.view.process, LOCAL_NONE);
    local_close(&machines);
    snprintf(command, sizeof(command), "rm -rf '%s'", root);
    ck_assert_int_eq(system(command), 0);
}
END_TEST

static void query_receiver(const char *script, struct local_report *report)
{
    char root[] = "/tmp/ferry-unit-XXXXXX", program[64], command[64];
    const struct local_start start = {.uuid = UUID, .name = "a", .config_text = "{}"};
    struct error err = {0};
    struct local_machines machines;
    siginfo_t exited;
    ck_assert_ptr_nonnull(mkdtemp(root));
    snprintf(program, sizeof(program), "%s/ferry", root);
    FILE *file = fopen(program, "w");
    ck_assert_ptr_nonnull(file);
    fprintf(file, "#!/bin/sh\n%s\n", script);
    fclose(file);
    ck_assert_int_eq(chmod(program, 0700), 0);
    ck_assert_int_eq(local_open(&machines, root, program, "a-boot", &err), 0);
    machines.listen = "tcp://127.0.0.1:0";
    ck_assert_int_eq(local_receive(&machines, &start, "one", "", &err), 0);
    ck_assert_int_eq(waitid(P_ALL, 0, &exited, WEXITED | WNOWAIT), 0);
    local_reap(&machines);
    local_query(&machines, UUID, report);
    local_close(&machines);
    snprintf(command, sizeof(command), "rm -rf '%s'", root);
    ck_assert_int_eq(system(command), 0);
}

START_TEST(test_a_receiver_that_cant_start_is_reported)
{
    struct local_report report = {0};
    query_receiver("echo '{\"code\": 2, \"text\": \"no such network\"}'; exit 1", &report);
    ck_assert_int_eq(report.view.process, LOCAL_NONE);
    ck_assert_str_eq(report.view.migration_id, "one");
    ck_assert_str_eq(report.reason, "no such network");
    // This one has started, and ended later.
    query_receiver("echo '{\"code\": 0, \"address\": \"tcp://127.0.0.1:1\", \"token\": \"x\"}'",
                   &report);
    ck_assert_int_eq(report.view.process, LOCAL_NONE);
    ck_assert_str_eq(report.view.migration_id, "");
}
END_TEST

// Without the place where it receives the machine, the request would be one for a new start.
START_TEST(test_a_receiver_without_a_place_starts_nothing)
{
    char root[] = "/tmp/ferry-unit-XXXXXX", command[64];
    const struct local_start start = {.uuid = UUID, .name = "a", .config_text = "{}"};
    struct error err = {0};
    struct local_machines machines;
    ck_assert_ptr_nonnull(mkdtemp(root));
    ck_assert_int_eq(local_open(&machines, root, "/bin/true", "a-boot", &err), 0);
    ck_assert_int_ne(local_receive(&machines, &start, "one", "", &err), 0);
    ck_assert_int_eq(wait(NULL), -1); // there is no child
    local_close(&machines);
    snprintf(command, sizeof(command), "rm -rf '%s'", root);
    ck_assert_int_eq(system(command), 0);
}
END_TEST

// Otherwise its next start could be on another host, with new and empty disks.
START_TEST(test_a_guest_that_ends_at_once_has_used_its_disks)
{
    struct fixture f;
    setup(&f);
    struct record host = {.key = record_key_of(RECORD_HOST_STATUS, "h1")};
    add(&f, &host);
    f.view.machines[0].owner.stage = OWNER_STARTED;
    f.view.machines[0].machine.restart = CLUSTER_RESTART_NEVER;
    f.local = (struct local_view){.epoch = 5, .end = END_CLEAN, .has_own_disks = true};
    while (f.view.machines[0].owner.stage != OWNER_NONE) {
        ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
        end_commit(&f, CHANGE_COMMITTED);
    }
    ck_assert(f.view.machines[0].owner.ran);
    ck_assert_str_eq(f.view.machines[0].owner.holder.host, "h1");
    record_view_free(&f.view);
}
END_TEST

// Otherwise the cluster would keep expecting the disks from before the failover.
START_TEST(test_a_failover_is_recorded_even_if_its_guest_stops_immediately)
{
    struct fixture f;
    setup(&f);
    struct record host = {.key = record_key_of(RECORD_HOST_STATUS, "h1")};
    add(&f, &host);
    struct owner_record *owner = &f.view.machines[0].owner;
    owner->stage = OWNER_STARTED;
    owner->ran = true;
    owner->disks.epoch = 3;
    owner->replica.failover.epoch = owner->epoch;
    strcpy(owner->holder.host, "h1");
    f.view.machines[0].machine.restart = CLUSTER_RESTART_NEVER;
    f.local = (struct local_view){.epoch = 5, .end = END_CLEAN, .has_own_disks = true};
    while (f.view.machines[0].owner.stage != OWNER_NONE) {
        ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
        end_commit(&f, CHANGE_COMMITTED);
    }
    ck_assert_uint_eq(f.view.machines[0].owner.disks.epoch, 5);
    record_view_free(&f.view);
}
END_TEST

// Its next host makes new ones. Those here stay until the machine is deleted.
START_TEST(test_a_machine_that_never_ran_leaves_disks)
{
    struct fixture f;
    setup(&f);
    f.view.machines[0].machine.desired = DESIRED_STOPPED;
    f.local.has_own_disks = _i != 0;
    f.view.machines[0].owner.ran = _i == 2;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_int_eq(f.view.machines[0].owner.stage, OWNER_NONE);
    ck_assert_uint_eq(f.view.machines[0].owner.pending_cleanup.count, _i == 1);
    f.local.has_files = true;
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    record_view_free(&f.view);
}
END_TEST

// The machine migrates with its disks from this host to h2.
static struct owner_record *begin_copy(struct fixture *f, enum migration_stage stage)
{
    struct record target = {.key = record_key_of(RECORD_HOST_STATUS, "h2")};
    target.value.host_status.incarnation = 1;
    add(f, &target);
    struct owner_record *owner = &f->view.machines[0].owner;
    owner->ran = true;
    owner->migration = (struct migration_record){
        .stage = stage, .id = "one", .target = "h2", .target_incarnation = 1, .copies = true};
    return owner;
}

START_TEST(test_a_shutdown_cancels_a_copy_of_disks)
{
    struct fixture f;
    setup(&f);
    begin_copy(&f, MIGRATION_SWITCHING)->stage = OWNER_STARTED;
    strcpy(f.view.machines[0].owner.disks.last_host, "h1");
    f.local = (struct local_view){
        .process = LOCAL_LIVE, .epoch = 5, .ran = true, .migration_id = "one", .migrating = true};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_WAIT);
    struct record host = {.key = record_key_of(RECORD_HOST, "h1")};
    host.value.host.stop_incarnation = 3;
    add(&f, &host);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_CANCEL_MIGRATION);
    record_view_free(&f.view);
}
END_TEST

// The machine is to run always, and has no deadline. Neither concerns this process.
START_TEST(test_an_offline_migration_uses_nothing_and_never_starts_again)
{
    struct fixture f;
    setup(&f);
    f.view.time_ms = 5000;
    f.view.machines[0].machine.no_ha = true;
    struct owner_record *owner = begin_copy(&f, MIGRATION_RESERVED);
    owner->offline = true;
    owner->usage = (struct usage){.since_ms = 1000, .stopped_ms = 2000};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    const struct owner_record *after = &f.change.puts[0].value.owner;
    ck_assert_int_eq(after->migration.stage, MIGRATION_RESERVED);
    ck_assert(!after->unbounded);
    ck_assert_uint_eq(after->usage.stopped_ms, 2000);
    end_commit(&f, CHANGE_COMMITTED);
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_SPAWN);
    agent_machine_started(&f.machine, f.now);
    f.local = (struct local_view){.process = LOCAL_LOST, .epoch = 6};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_DESTROY);
    f.local = (struct local_view){.epoch = 6, .end = END_FAILED};
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
    ck_assert_int_eq(after->stage, OWNER_NONE);
    ck_assert(!after->offline);
    ck_assert_int_eq(after->migration.stage, MIGRATION_ABORTED);
    record_view_free(&f.view);
}
END_TEST

// The record doesn't name the holder, h2. This host may have a copy that was given up.
START_TEST(test_a_start_does_not_make_its_host_the_holder)
{
    struct fixture f;
    setup(&f);
    f.view.machines[0].owner.ran = true;
    strcpy(f.view.machines[0].owner.home, "h2");
    f.local.has_own_disks = _i;
    while (f.view.machines[0].owner.stage != OWNER_STARTED) {
        ck_assert_int_eq(step(&f, DEADLINE), AGENT_COMMIT);
        end_commit(&f, CHANGE_COMMITTED);
    }
    ck_assert_int_eq(step(&f, DEADLINE), AGENT_SPAWN);
    ck_assert_str_eq(f.view.machines[0].owner.holder.host, _i ? "h2" : "");
    ck_assert_str_eq(f.view.machines[0].owner.disks.last_host, "h2");
    record_view_free(&f.view);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("agent");
    TCase *tcase = tcase_create("agent");
    tcase_add_test(tcase, test_a_machine_that_reports_nothing_is_not_asked);
    tcase_add_test(tcase, test_a_start_has_time_to_come_up);
    tcase_add_test(tcase, test_a_changed_record_ends_the_backoff);
    tcase_add_test(tcase, test_an_old_process_keeps_its_memory);
    tcase_add_test(tcase, test_a_start_waits_for_the_disk);
    tcase_add_test(tcase, test_a_start_of_unknown_outcome_starts_nothing);
    tcase_add_test(tcase, test_a_machine_has_run_before_it_migrates);
    tcase_add_test(tcase, test_a_machine_that_has_just_arrived_runs_on);
    tcase_add_test(tcase, test_who_was_fenced_meanwhile_starts_nothing);
    tcase_add_test(tcase, test_a_start_that_was_not_carried_out_is_no_end);
    tcase_add_test(tcase, test_a_migration_that_cant_be_received_is_aborted);
    tcase_add_test(tcase, test_a_guest_that_ends_at_once_has_used_its_disks);
    tcase_add_test(tcase, test_a_failover_is_recorded_even_if_its_guest_stops_immediately);
    tcase_add_loop_test(tcase, test_a_machine_that_never_ran_leaves_disks, 0, 3);
    tcase_add_loop_test(tcase, test_a_start_does_not_make_its_host_the_holder, 0, 2);
    tcase_add_loop_test(tcase, test_failures_are_reset_once_the_machine_runs_elsewhere, 0, 2);
    tcase_add_test(tcase, test_a_shutdown_cancels_a_copy_of_disks);
    tcase_add_test(tcase, test_an_offline_migration_uses_nothing_and_never_starts_again);
    tcase_add_test(tcase, test_changes_are_valid_from_the_next_start_on);
    tcase_add_test(tcase, test_a_disk_is_new_only_until_the_machine_has_run_with_it);
    tcase_add_test(tcase, test_a_paused_process_continues_as_it_was_started);
    tcase_add_test(tcase, test_what_cant_be_looked_at_is_not_gone);
    tcase_add_test(tcase, test_a_receiver_that_cant_start_is_reported);
    tcase_add_test(tcase, test_a_receiver_without_a_place_starts_nothing);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
