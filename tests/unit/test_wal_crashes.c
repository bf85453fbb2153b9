// No crash and no torn write breaks what the write-ahead log promises.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/run_suite.h"
#include "tests/unit/wal_fixture.h"

enum { STEPS = 40 };

struct script {
    struct expected now;
    uint64_t random;
    int step;
};

static uint64_t script_random(struct script *script, uint64_t bound)
{
    script->random = script->random * 6364136223846793005u + 1442695040888963407u;
    return (script->random >> 33) % bound;
}

struct planned {
    struct raft_write write;
    struct raft_entry entries[24];
    uint8_t data[24][3000];
    struct raft_snapshot_request chunk;
    struct raft_configuration configuration;
    uint8_t chunk_data[600];
    struct expected after;
    bool take_snapshot;
};

static struct planned plan; // too large for a stack

static void plan_entries(struct script *script, uint64_t first, size_t count)
{
    uint64_t term = plan.after.hard_state.term;
    for (size_t i = 0; i < count; i++) {
        uint64_t index = first + i;
        uint32_t length = (uint32_t)script_random(script, script_random(script, 4) ? 200 : 3000);
        for (size_t b = 0; b < length; b++)
            plan.data[i][b] = data_byte(index, term, b);
        plan.entries[i] = (struct raft_entry){
            .index = index,
            .term = term,
            .type = RAFT_ENTRY_COMMAND,
            .length = length,
            .data = length ? plan.data[i] : NULL,
        };
        plan.after.term[index] = term;
        plan.after.length[index] = length;
        plan.after.last = index;
    }
    plan.write.entries = plan.entries;
    plan.write.entry_count = count;
}

static void plan_chunk(uint64_t index, uint64_t term, uint64_t offset, bool done)
{
    struct raft_snapshot snapshot = snapshot_at(index, term);
    plan.configuration = snapshot.configuration;
    for (size_t i = 0; i < sizeof(plan.chunk_data); i++)
        plan.chunk_data[i] = data_byte(index, term, offset + i);
    plan.chunk = (struct raft_snapshot_request){
        .last = snapshot.last,
        .configuration = &plan.configuration,
        .offset = offset,
        .data = plan.chunk_data,
        .length = sizeof(plan.chunk_data),
        .done = done,
    };
    plan.write.chunk = &plan.chunk;
    if (done) {
        plan.after.snapshot = snapshot.last;
        plan.after.last = index;
        plan.after.term[index] = term;
    }
}

static void plan_new_term(struct script *script)
{
    plan.write.has_hard_state = true;
    plan.after.hard_state.term += 1 + script_random(script, 2);
    plan.after.hard_state.voted_for = script_random(script, 3);
    plan.write.hard_state = plan.after.hard_state;
}

// Most members hear of a term first and vote in it later.
static void plan_vote(struct script *script)
{
    if (plan.after.hard_state.term == 0 || plan.after.hard_state.voted_for != RAFT_NONE) {
        plan_new_term(script);
        return;
    }
    plan.write.has_hard_state = true;
    plan.after.hard_state.voted_for = 1 + script_random(script, 2);
    plan.write.hard_state = plan.after.hard_state;
}

// The next thing that a member does to its log: writes of all kinds, and snapshots.
static void plan_step(struct script *script)
{
    struct expected *now = &script->now;
    int step = script->step++;
    plan.write = (struct raft_write){.number = (uint64_t)step + 1};
    plan.after = *now;
    plan.take_snapshot = false;
    if (step == 17) { // a snapshot from the leader, far ahead, in two chunks
        plan_chunk(now->last + 5, now->hard_state.term, 0, false);
        return;
    }
    if (step == 18) {
        plan_chunk(plan.chunk.last.index, plan.chunk.last.term, 600, true);
        plan_new_term(script);
        plan_entries(script, plan.after.last + 1, 3);
        return;
    }
    if (step % 5 == 0)
        plan_vote(script);
    if (step % 7 == 6) {
        plan.take_snapshot = true;
        plan.after = *now;
        return;
    }
    uint64_t first = now->last + 1;
    if (step % 9 == 5 && now->last > now->snapshot.index + 2) { // overwrites a suffix
        if (plan.after.hard_state.term == now->hard_state.term)
            plan_new_term(script);
        first = now->last - script_random(script, 2);
    }
    plan_entries(script, first, 1 + script_random(script, script_random(script, 3) ? 4 : 20));
}

static bool entries_match(struct wal *wal, const struct raft_stored *stored,
                          const struct expected *expected)
{
    const struct raft_storage *storage = wal_storage(wal);
    bool match = true;
    for (uint64_t index = stored->before.index + 1; match && index <= stored->last_index; index++) {
        struct raft_entry entry;
        size_t one = 1;
        // Plain comparisons: an assertion of check's is a system call, and these are many.
        if (storage->read(storage->context, index, index, 1, &entry, &one) != 0 ||
            entry.index != index)
            ck_abort_msg("entry %lu can't be read", index);
        match = entry.term == expected->term[index] && entry.length == expected->length[index];
        for (size_t b = 0; b < entry.length; b++)
            if (entry.data[b] != data_byte(index, entry.term, b))
                ck_abort_msg("entry %lu has other data", index);
        storage->release(storage->context);
    }
    return match;
}

static bool same_state(struct raft_hard_state a, struct raft_hard_state b)
{
    return a.term == b.term && a.voted_for == b.voted_for;
}

// The log shows `before`, or that with a prefix of the planned write done to it.
static void judge(struct wal *wal, const struct expected *before, bool planned)
{
    const struct expected *after = &plan.after;
    struct raft_stored stored = load(wal);
    bool unchanged = same_state(stored.hard_state, before->hard_state) &&
                     stored.last_index == before->last && entries_match(wal, &stored, before);
    ck_assert(unchanged || planned);
    if (!unchanged) {
        size_t count = plan.write.entry_count;
        uint64_t first = count ? plan.write.entries[0].index : after->last + 1;
        ck_assert(same_state(stored.hard_state, after->hard_state));
        if (!plan.write.has_hard_state || plan.write.chunk || count)
            ck_assert_uint_ge(stored.last_index, first - (plan.write.chunk || count == 0));
        ck_assert_uint_le(stored.last_index, after->last);
        ck_assert(entries_match(wal, &stored, after));
    }
    ck_assert_uint_le(stored.before.index, stored.snapshot.last.index);
    ck_assert_uint_le(stored.snapshot.last.index, stored.last_index);
    ck_assert_uint_ge(stored.snapshot.last.index, before->snapshot.index);
    struct wal_snapshot_reader *reader;
    ck_assert_int_eq(wal_snapshot_load(wal, stored.snapshot.last, &reader, NULL), 0);
    wal_snapshot_reader_free(reader);
}

static int run_step(struct wal *wal, struct script *script)
{
    plan_step(script);
    int error = plan.take_snapshot ? take_snapshot(wal, &plan.after) : commit(wal, &plan.write);
    if (error)
        return error;
    script->now = plan.after;
    return wal_maintain(wal);
}

// Runs the script on a new disk until the crash, if there is one.
static bool run_until_crash(uint64_t crash_at, size_t torn, struct script *script, bool *created)
{
    struct wal_options options = test_options();
    struct wal *wal = NULL;

    fresh_disk(crash_at + torn * 7919);
    disk.crash_at = crash_at;
    disk.torn_bytes = torn;
    *script = (struct script){.random = 42};
    plan = (struct planned){0};
    *created = create(&options) == 0;
    if (!*created || wal_open(&wal, &options, NULL))
        return true;
    bool crashed = false;
    while (script->step < STEPS && !crashed)
        crashed = run_step(wal, script) != 0;
    if (!crashed)
        judge(wal, &script->now, false);
    wal_close(wal);
    return crashed;
}

// After the restart: the log opens, shows what it must, and works on.
static void check_recovery(struct script *script, bool created)
{
    struct wal_options options = test_options();
    struct error err = {0};
    struct wal *wal;
    int error = wal_open(&wal, &options, &err);
    if (!created && error == -ENOENT) {
        ck_assert_int_eq(create(&options), 0);
        error = wal_open(&wal, &options, &err);
    }
    ck_assert_msg(error == 0, "%s", err.message);
    judge(wal, &script->now, true);

    // It can be written again, and a second crash right then loses nothing.
    struct raft_stored stored = load(wal);
    struct raft_write write = {.number = 1, .has_hard_state = true, .entry_count = 1};
    write.hard_state = (struct raft_hard_state){stored.hard_state.term + 1, 9};
    struct raft_entry entry = {
        .index = stored.last_index + 1,
        .term = write.hard_state.term,
        .length = 5,
        .data = (const uint8_t *)"again",
    };
    write.entries = &entry;
    ck_assert_int_eq(commit(wal, &write), 0);
    wal_close(wal);
    model_disk_restart(&disk, MODEL_KEEP_NONE);
    wal = open_log(&options);
    stored = load(wal);
    ck_assert_uint_eq(stored.last_index, entry.index);
    ck_assert(same_state(stored.hard_state, write.hard_state));
    wal_close(wal);
    model_disk_free(&disk);
}

static uint64_t operations_of_script(void)
{
    struct script script;
    bool created;
    ck_assert(!run_until_crash(0, 0, &script, &created));
    uint64_t operations = disk.operations;
    model_disk_free(&disk);
    return operations;
}

START_TEST(test_crash_between_any_two_operations)
{
    writes_are_begun = _i;
    struct script script;
    bool created;
    uint64_t operations = operations_of_script();
    ck_assert_uint_gt(operations, writes_are_begun ? 100 : 150);
    for (uint64_t at = 1; at <= operations; at++) {
        for (int way = 0; way < 7; way++) {
            run_until_crash(at, SIZE_MAX, &script, &created);
            disk.random += (uint64_t)way * 104729;
            model_disk_restart(&disk, way < 2 ? (enum model_keep)way : MODEL_KEEP_SECTORS);
            check_recovery(&script, created);
        }
    }
}
END_TEST

START_TEST(test_torn_write_at_every_sector)
{
    writes_are_begun = _i;
    struct script script;
    bool created;
    uint64_t operations = operations_of_script();
    for (uint64_t at = 1; at <= operations; at++) {
        size_t length = 1;
        for (size_t torn = 0; torn < length; torn += MODEL_SECTOR) {
            run_until_crash(at, torn, &script, &created);
            length = disk.last_was_write ? disk.last_length : 0;
            model_disk_restart(&disk, MODEL_KEEP_ALL);
            check_recovery(&script, created);
        }
    }
}
END_TEST

START_TEST(test_crash_in_recovery)
{
    struct wal_options options = test_options();
    struct script script;
    bool created;
    uint64_t operations = operations_of_script();
    for (uint64_t at = 3; at <= operations; at += 7) {
        for (uint64_t again = 1; again < 10; again++) {
            struct wal *wal;
            run_until_crash(at, 600, &script, &created);
            model_disk_restart(&disk, MODEL_KEEP_SECTORS);
            disk.crash_at = again;
            if (wal_open(&wal, &options, NULL) == 0)
                wal_close(wal);
            model_disk_restart(&disk, MODEL_KEEP_SECTORS);
            check_recovery(&script, created);
        }
    }
}
END_TEST

// One frame, cut at every byte of it.
START_TEST(test_torn_write_at_every_byte)
{
    struct wal_options options = test_options();
    uint8_t data[700];
    memset(data, 0xa5, sizeof(data));
    struct raft_entry entry = {.index = 1, .term = 1, .length = sizeof(data), .data = data};
    struct raft_write write = {.number = 1,
                               .has_hard_state = true,
                               .hard_state = {1, 77},
                               .entries = &entry,
                               .entry_count = 1};
    for (size_t torn = 0; torn < WAL_BLOCK; torn++) {
        struct wal *wal = create_and_open(&options);
        disk.torn_bytes = torn;
        disk.crash_at = disk.operations + 1;
        ck_assert_int_ne(commit(wal, &write), 0);
        wal_close(wal);
        model_disk_restart(&disk, MODEL_KEEP_ALL);
        wal = open_log(&options);
        bool whole = torn >= WAL_FRAME_HEADER + WAL_HARD_STATE_BYTES + WAL_ENTRY_HEADER + 700;
        ck_assert_uint_eq(load(wal).last_index, whole ? 1 : 0);
        ck_assert_uint_eq(load(wal).hard_state.term, whole ? 1 : 0);
        wal_close(wal);
        model_disk_free(&disk);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("wal crashes");
    TCase *tests = tcase_create("wal crashes");
    tcase_set_timeout(tests, 240);
    tcase_add_loop_test(tests, test_crash_between_any_two_operations, 0, 2);
    tcase_add_loop_test(tests, test_torn_write_at_every_sector, 0, 2);
    tcase_add_test(tests, test_torn_write_at_every_byte);
    tcase_add_test(tests, test_crash_in_recovery);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
