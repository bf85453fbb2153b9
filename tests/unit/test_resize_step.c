// Reservations during a live resize (cluster/agent/resize_step.h): some examples, and a simulation
// with stale views, late commits, agent restarts and a guest that takes whatever it can get.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/clock.h"
#include "cluster/agent/resize_step.h"
#include "tests/sim/random.h"
#include "tests/unit/run_suite.h"
#include "vmm/config/machine_size.h"

#define UUID  "6a0e4d6e-3a51-4a5a-9a7f-2b7c3c1d5e01"
#define BLOCK MEMORY_BLOCK_SIZE

static struct {
    struct record_view store, view;
    struct process_size size;
    struct resize_state state;
    struct change late; // a commit whose outcome was unknown
    struct record_view late_view;
    char *late_text;
    uint64_t now;
    unsigned intervals;
} world;

static const struct machine_entry *entry_in(const struct record_view *view)
{
    return record_view_machine(view, UUID);
}

static const struct machine_record *stored(void)
{
    return &entry_in(&world.store)->machine;
}

static char *text_of(uint32_t cpus, uint64_t memory, char text[64])
{
    snprintf(text, 64, "{\"cpus\":%u,\"memory\":%lu}", cpus, memory);
    return text;
}

static void copy_view(struct record_view *to, const struct record_view *from)
{
    record_view_clear(to);
    ck_assert_int_eq(record_view_copy_machine(to, entry_in(from)), 0);
}

static bool commit(const struct change *change)
{
    const struct machine_entry *entry = entry_in(&world.store);
    for (unsigned i = 0; i < change->compare_count; i++)
        if (change->compares[i].mod !=
            (change->compares[i].key.kind == RECORD_OWNER ? entry->owner.mod : entry->machine.mod))
            return false;
    for (unsigned i = 0; i < change->put_count; i++)
        world.intervals += change->puts[i].key.kind == RECORD_USAGE;
    return record_view_apply(&world.store, change, ++world.store.revision) == 0;
}

// Changes the record as vm.set does.
static void user_sets(uint32_t cpus, uint64_t memory)
{
    struct change change;
    char texts[2][64];
    change_clear(&change);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, UUID)->machine;
    *machine = *stored();
    machine->desired = DESIRED_RUNNING;
    resize_set_target(machine, cpus, memory);
    machine->config_text = text_of(machine->cpus, machine->memory, texts[0]);
    machine->next = text_of(cpus, memory, texts[1]);
    machine->next_cpus = cpus;
    machine->next_memory = memory;
    if (strcmp(texts[0], texts[1]) == 0)
        machine_record_advance(machine);
    commit(&change);
}

static void set_migration(enum migration_stage stage)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_OWNER, UUID)->owner = (struct owner_record){
        .stage = OWNER_STARTED, .migration.stage = stage, .usage.since_ms = 1};
    commit(&change);
}

static void setup(void)
{
    memset(&world, 0, sizeof(world));
    record_view_init(&world.store);
    record_view_init(&world.view);
    record_view_init(&world.late_view);
    set_migration(MIGRATION_NONE);
    user_sets(4, 4 * BLOCK);
    world.size = (struct process_size){4, 4, 4 * BLOCK, 4 * BLOCK};
    copy_view(&world.view, &world.store);
}

static void teardown(void)
{
    record_view_free(&world.store);
    record_view_free(&world.view);
    record_view_free(&world.late_view);
    free(world.late_text);
}

// If `fails` is set, a request is rejected, and a commit is delayed.
static void agent_steps(bool fails)
{
    struct change change;
    char *text = NULL;
    const struct machine_entry *entry = entry_in(&world.view);
    world.now += NSEC_PER_SEC / 5;
    world.view.time_ms = world.now / NSEC_PER_MSEC;
    const enum resize_action action =
        resize_step(&world.view, entry, &world.size, &world.state, world.now, &change, &text);
    if (action == RESIZE_REQUEST && fails) {
        world.state.rejected = entry->machine.mod;
    } else if (action == RESIZE_REQUEST) {
        world.size.requested_cpus = resize_target_cpus(&entry->machine);
        world.size.requested_memory = resize_target_memory(&entry->machine);
    } else if (action != RESIZE_WAIT && fails) {
        // The change borrows from the view, so keep that view alive.
        record_view_free(&world.late_view);
        world.late_view = world.view;
        record_view_init(&world.view);
        copy_view(&world.view, &world.late_view);
        world.late = change;
        free(world.late_text);
        world.late_text = text;
        return;
    } else if (action != RESIZE_WAIT && commit(&change) && action == RESIZE_CONFIRM) {
        world.state.confirmed = entry->machine.mod;
    }
    free(text);
}

static void agent_settles(void)
{
    for (int i = 0; i < 4; i++) {
        copy_view(&world.view, &world.store);
        agent_steps(false);
    }
}

static void guest_complies(void)
{
    world.size.actual_cpus = world.size.requested_cpus;
    world.size.actual_memory = world.size.requested_memory;
}

#define assert_reserved(count, bytes)                                                              \
    do {                                                                                           \
        char text[64];                                                                             \
        ck_assert_uint_eq(stored()->cpus, count);                                                  \
        ck_assert_uint_eq(stored()->memory, bytes);                                                \
        ck_assert_str_eq(stored()->config_text, text_of(count, bytes, text));                      \
    } while (0)

START_TEST(test_only_what_the_guest_returned_is_released)
{
    user_sets(1, BLOCK);
    agent_settles();
    assert_reserved(4, 4 * BLOCK);
    world.size.actual_memory = 3 * BLOCK;
    agent_settles();
    assert_reserved(4, 3 * BLOCK);
    world.size.actual_memory = 2 * BLOCK;
    agent_settles();
    assert_reserved(4, 3 * BLOCK); // partial releases are batched
    guest_complies();
    agent_settles();
    assert_reserved(1, BLOCK);
    ck_assert_ptr_null(stored()->next);
    ck_assert_uint_eq(world.intervals, 2);
    ck_assert_uint_eq(entry_in(&world.store)->owner.usage.cpus, 1);
}
END_TEST

START_TEST(test_a_rejected_size_waits_for_the_next_start)
{
    user_sets(8, 8 * BLOCK);
    world.state.rejected = stored()->mod;
    agent_settles();
    assert_reserved(4, 4 * BLOCK);
    ck_assert_uint_eq(stored()->next_memory, 8 * BLOCK);
}
END_TEST

START_TEST(test_a_process_cannot_raise_its_reservation)
{
    world.size = (struct process_size){9, 9, 9 * BLOCK, 9 * BLOCK};
    world.state.rejected = stored()->mod;
    agent_settles();
    assert_reserved(4, 4 * BLOCK);
}
END_TEST

START_TEST(test_a_migration_keeps_its_size)
{
    user_sets(1, BLOCK);
    agent_settles();
    set_migration(MIGRATION_INCOMING);
    guest_complies();
    agent_settles();
    assert_reserved(4, 4 * BLOCK);
}
END_TEST

static void simulate_event(struct sim_random *random, struct record_view *old)
{
    const uint64_t event = sim_random_below(random, 20);
    const uint32_t cpus = (uint32_t)sim_random_between(random, 1, 3);
    const uint64_t memory = sim_random_between(random, 1, 3) * BLOCK;
    struct process_size *size = &world.size;
    if (event == 0) {
        user_sets(cpus, memory);
    } else if (event == 1) {
        copy_view(old, &world.store);
    } else if (event == 2) { // a restarted agent's first view can be outdated
        world.state = (struct resize_state){0};
        copy_view(&world.view, old);
    } else if (event == 3) {
        commit(&world.late);
    } else if (event < 7) {
        size->actual_cpus = MIN(cpus, MAX(size->actual_cpus, size->requested_cpus));
        size->actual_memory = MIN(memory, MAX(size->actual_memory, size->requested_memory));
    } else if (event < 11) {
        copy_view(&world.view, &world.store);
    } else {
        agent_steps(event < 14);
    }
}

START_TEST(test_a_guest_never_exceeds_its_reservation)
{
    struct sim_random random;
    struct record_view old;
    sim_random_seed(&random, (uint64_t)_i, 1);
    record_view_init(&old);
    copy_view(&old, &world.store);
    for (int i = 0; i < 5000; i++) {
        simulate_event(&random, &old);
        if (MAX(world.size.requested_cpus, world.size.actual_cpus) > stored()->cpus ||
            MAX(world.size.requested_memory, world.size.actual_memory) > stored()->memory)
            ck_abort_msg("the guest exceeds its reservation after event %d", i);
    }
    ck_assert_uint_gt(world.intervals, 20);
    user_sets(2, 2 * BLOCK);
    agent_settles();
    guest_complies();
    agent_settles();
    assert_reserved(2, 2 * BLOCK);
    record_view_free(&old);
}
END_TEST

START_TEST(test_a_resumed_guest_only_keeps_settings_for_its_own_vcpus)
{
    const struct machine_config saved = {
        .cpus = 1, .memory = BLOCK, .boot_size = {1, 2, BLOCK, BLOCK}};
    struct machine_config config = {.cpus = 2, .max_cpus = 4, .memory = BLOCK};
    config.cpu_time.vcpu[1].weight = config.cpu_time.vcpu[2].weight = 50;
    ck_assert_int_eq(machine_size_resume(&config, &saved, &(struct error){0}), 0);
    ck_assert_uint_eq(config.cpu_time.vcpu[1].weight, 50);
    ck_assert_uint_eq(config.cpu_time.vcpu[2].weight, 0);
    machine_config_free(&config);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("resize_step");
    TCase *tcase = tcase_create("resize_step");
    tcase_add_checked_fixture(tcase, setup, teardown);
    tcase_add_test(tcase, test_only_what_the_guest_returned_is_released);
    tcase_add_test(tcase, test_a_rejected_size_waits_for_the_next_start);
    tcase_add_test(tcase, test_a_process_cannot_raise_its_reservation);
    tcase_add_test(tcase, test_a_migration_keeps_its_size);
    tcase_add_test(tcase, test_a_resumed_guest_only_keeps_settings_for_its_own_vcpus);
    tcase_add_loop_test(tcase, test_a_guest_never_exceeds_its_reservation, 0, 10);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
