// The write-ahead log: what it promises, also with damaged, failing and full disks.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/run_suite.h"
#include "tests/unit/wal_fixture.h"

START_TEST(test_failed_sync_ends_the_member)
{
    struct wal_options options = test_options();
    struct raft_entry entry = {.index = 1, .term = 1, .length = 4, .data = (const uint8_t *)"lost"};
    struct raft_write write = {.number = 1,
                               .has_hard_state = true,
                               .hard_state = {1, 77},
                               .entries = &entry,
                               .entry_count = 1};
    struct wal *wal = create_and_open(&options);
    disk.fail_sync_at = disk.operations + 2;
    ck_assert_int_eq(commit(wal, &write), -EIO);
    ck_assert_int_eq(commit(wal, &write), -EIO); // no second try may seem to succeed
    wal_close(wal);

    // The process starts again while the page cache still shows the lost frame, as if it were good.
    model_disk_process_died(&disk);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 1);
    wal_close(wal);
    // So it must be on the disk now.
    model_disk_restart(&disk, MODEL_KEEP_NONE);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 1);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

static struct model_file *file_named(const char *name)
{
    int at = model_find(model_seen(&disk), name);
    ck_assert_int_ge(at, 0);
    return &disk.files[model_seen(&disk)->file[at]];
}

static void write_many(struct wal *wal, uint64_t from, uint64_t to)
{
    for (uint64_t index = from; index <= to; index++) {
        struct raft_entry entry = {
            .index = index, .term = 1, .length = 8, .data = (const uint8_t *)"recorded"};
        struct raft_write write = {.number = index,
                                   .has_hard_state = index == 1,
                                   .hard_state = {1, 77},
                                   .entries = &entry,
                                   .entry_count = 1};
        ck_assert_int_eq(commit(wal, &write), 0);
        ck_assert_int_eq(wal_maintain(wal), 0);
    }
}

// Frames are at blocks 1 to 7 of a segment; the fourth frame of segment 2 is the last one.
static const struct {
    const char *name;
    size_t offset;
    bool refused;
} damage_cases[] = {
    {"wal-0000000000000001", 20, true},                  // header
    {"wal-0000000000000001", WAL_BLOCK + 40, true},      // first frame
    {"wal-0000000000000001", 7 * WAL_BLOCK + 40, true},  // last frame of a full segment
    {"wal-0000000000000002", 100, true},                 // header
    {"wal-0000000000000002", 3 * WAL_BLOCK + 8, true},   // salt of a frame before the last
    {"wal-0000000000000002", 3 * WAL_BLOCK + 4, true},   // its length
    {"wal-0000000000000002", 4 * WAL_BLOCK + 40, false}, // the very last: as if torn
    {"wal-0000000000000002", 5 * WAL_BLOCK + 40, false}, // nothing there
};

START_TEST(test_damage_in_the_middle_is_refused)
{
    struct wal_options options = test_options();
    size_t offset = damage_cases[_i].offset;
    struct error err = {0};
    char where[64];
    struct wal *wal = create_and_open(&options);
    write_many(wal, 1, 11);
    wal_close(wal);
    file_named(damage_cases[_i].name)->cache.data[offset] ^= 0x10;
    int error = wal_open(&wal, &options, &err);
    ck_assert_int_eq(error, damage_cases[_i].refused ? -EBADMSG : 0);
    if (error) {
        snprintf(where, sizeof(where), "offset %zu",
                 offset < WAL_BLOCK ? 0 : offset / WAL_BLOCK * WAL_BLOCK);
        ck_assert_msg(strstr(err.message, damage_cases[_i].name) != NULL, "%s", err.message);
        ck_assert_msg(strstr(err.message, where) != NULL, "%s", err.message);
    } else {
        wal_close(wal);
    }
    model_disk_free(&disk);
}
END_TEST

START_TEST(test_missing_segment_is_refused)
{
    struct wal_options options = test_options();
    struct wal *wal = create_and_open(&options);
    write_many(wal, 1, 20);
    wal_close(wal);
    ck_assert_int_eq(model_remove(&disk, "wal-0000000000000002"), 0);
    ck_assert_int_eq(wal_open(&wal, &options, NULL), -EBADMSG);
    model_disk_free(&disk);
}
END_TEST

// What a recycled file held before never counts, even though its frames are whole.
START_TEST(test_recycled_segment_holds_no_old_frames)
{
    struct wal_options options = test_options();
    struct wal_status status;
    struct wal *wal = create_and_open(&options);
    struct expected now = {0};
    for (uint64_t round = 0; round < 6; round++) {
        write_many(wal, round * 20 + 1, round * 20 + 20);
        now.last = round * 20 + 20;
        now.term[now.last] = 1;
        ck_assert_int_eq(take_snapshot(wal, &now), 0);
    }
    wal_inspect(wal, &status);
    ck_assert_uint_gt(status.first_segment, 10);
    wal_close(wal);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 120);
    ck_assert_uint_eq(load(wal).snapshot.last.index, 120);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

// Retired segments are used again, unless the size of segments has changed.
START_TEST(test_retired_segments_need_no_zeroes)
{
    struct wal_options options = test_options();
    struct wal_status status;
    struct wal *wal = create_and_open(&options);
    struct expected now = {.last = 20, .term[20] = 1};
    write_many(wal, 1, 20);
    wal_close(wal);
    options.segment_bytes += (size_t)_i * WAL_BLOCK;
    wal = open_log(&options);
    ck_assert_int_eq(take_snapshot(wal, &now), 0);
    wal_inspect(wal, &status);
    ck_assert_uint_gt(status.first_segment, 2);
    if (_i)
        ck_assert_uint_eq(status.spares, 1);
    else
        ck_assert_uint_ge(status.spares, status.first_segment - 1);
    write_many(wal, 21, 40);
    wal_close(wal);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 40);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

START_TEST(test_full_disk_does_no_damage)
{
    struct wal_options options = test_options();
    struct wal_batch *batch = NULL;
    uint64_t index = 0;
    int error = 0;
    bool warned = false;
    struct wal *wal = create_and_open(&options);
    disk.capacity = 4 * SEGMENT;
    while (!error) {
        struct raft_entry entry = {
            .index = ++index, .term = 1, .length = 8, .data = (const uint8_t *)"recorded"};
        struct raft_write write = {.entries = &entry, .entry_count = 1};
        ck_assert_uint_lt(index, 100);
        wal_maintain(wal);
        warned |= wal_is_full(wal, WAL_BLOCK * 2);
        ck_assert_int_eq(wal_batch_prepare(wal, &write, &batch), 0);
        error = wal_batch_commit(batch);
        if (!error)
            ck_assert_int_eq(wal_batch_finish(batch), 0);
    }
    ck_assert_int_eq(error, -ENOSPC);
    ck_assert(warned);
    ck_assert_int_eq(wal_batch_commit(batch), -ENOSPC);
    disk.capacity = 0; // there is space again
    ck_assert_int_eq(wal_batch_commit(batch), 0);
    ck_assert_int_eq(wal_batch_finish(batch), 0);
    wal_close(wal);
    model_disk_restart(&disk, MODEL_KEEP_NONE);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, index);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

// Nothing can be measured on a full disk, and that is no reason not to start.
START_TEST(test_opened_on_a_full_disk)
{
    struct wal_options options = test_options();
    struct wal *wal = create_and_open(&options);
    write_many(wal, 1, 3);
    wal_close(wal);
    disk.capacity = model_used(&disk);
    ck_assert_int_eq(wal_options_measure(&options, NULL), 0);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 3);
    struct raft_entry entry = {.index = 4, .term = 1, .length = 1, .data = (const uint8_t *)"x"};
    struct raft_write write = {.number = 4, .entries = &entry, .entry_count = 1};
    ck_assert_int_eq(commit(wal, &write), 0); // the segment has space
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

START_TEST(test_creation)
{
    struct wal_options options = test_options();
    struct wal *wal;
    fresh_disk(1);
    ck_assert_int_eq(wal_open(&wal, &options, NULL), -ENOENT);
    ck_assert_int_eq(create(&options), 0);
    ck_assert_int_eq(create(&options), -EEXIST);
    wal = open_log(&options);
    ck_assert_uint_eq(wal_identity(wal)->member, 77);
    ck_assert_int_eq(wal_identity(wal)->cluster[2], 3);
    wal_close(wal);
    options.segment_bytes = WAL_BLOCK;
    ck_assert_int_eq(wal_open(&wal, &options, NULL), -EINVAL);
    model_disk_free(&disk);
}
END_TEST

static void write_snapshot(struct wal *wal, const struct raft_snapshot *snapshot, size_t total)
{
    struct wal_snapshot_writer *writer;
    uint8_t piece[1000];
    ck_assert_int_eq(wal_snapshot_begin(wal, snapshot, &writer), 0);
    for (size_t at = 0; at < total; at += sizeof(piece)) {
        for (size_t i = 0; i < sizeof(piece); i++)
            piece[i] = data_byte(snapshot->last.index, snapshot->last.term, at + i);
        ck_assert_int_eq(wal_snapshot_append(writer, piece, sizeof(piece)), 0);
    }
    ck_assert_int_eq(wal_snapshot_finish(writer), 0);
    wal_snapshot_writer_free(writer);
    ck_assert_int_eq(wal_snapshot_adopt(wal, snapshot), 0);
}

START_TEST(test_snapshot_in_pieces)
{
    struct wal_options options = test_options();
    struct wal *wal = create_and_open(&options);
    const struct raft_storage *storage = wal_storage(wal);
    struct raft_snapshot snapshot = snapshot_at(3, 1);
    uint8_t back[777];
    size_t at = 0, length;
    bool done = false;
    write_many(wal, 1, 3);
    write_snapshot(wal, &snapshot, 150000);
    for (; !done; at += length) {
        ck_assert_int_eq(storage->read_snapshot(storage->context, snapshot.last, at, back,
                                                sizeof(back), &length, &done),
                         0);
        for (size_t i = 0; i < length; i++)
            ck_assert_uint_eq(back[i], data_byte(3, 1, at + i));
    }
    ck_assert_uint_eq(at, 150000);
    ck_assert_int_eq(storage->read_snapshot(storage->context, (struct raft_position){2, 1}, 0, back,
                                            sizeof(back), &length, &done),
                     -ENOENT);
    // Rot in the payload shows when it is read, and only there.
    char name[FILES_NAME_SIZE];
    struct wal_snapshot_reader *reader;
    wal_snapshot_name(name, snapshot.last);
    file_named(name)->cache.data[WAL_BLOCK + 70000] ^= 1;
    ck_assert_int_eq(wal_snapshot_open(&reader, &files, name, NULL), 0);
    ck_assert_int_eq(wal_snapshot_read(reader, 0, back, sizeof(back), &length), 0);
    ck_assert_int_eq(wal_snapshot_read(reader, 70000, back, sizeof(back), &length), -EIO);
    wal_snapshot_reader_free(reader);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

START_TEST(test_a_term_s_last_vote_counts)
{
    struct wal_options options = test_options();
    struct wal *wal = create_and_open(&options);
    struct raft_write write = {.number = 1, .has_hard_state = true, .hard_state = {5, RAFT_NONE}};
    ck_assert_int_eq(commit(wal, &write), 0);
    write = (struct raft_write){.number = 2, .has_hard_state = true, .hard_state = {5, 77}};
    ck_assert_int_eq(commit(wal, &write), 0);
    wal_close(wal);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).hard_state.term, 5);
    ck_assert_uint_eq(load(wal).hard_state.voted_for, 77);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

// Received from a leader, whole, but not yet installed as the member died: its log went another
// way.
START_TEST(test_a_snapshot_that_the_log_contradicts)
{
    struct wal_options options = test_options();
    struct wal *wal = create_and_open(&options);
    struct raft_snapshot own = snapshot_at(3, 1), other = snapshot_at(4, 2);
    struct wal_snapshot_writer *writer;
    write_many(wal, 1, 6);
    write_snapshot(wal, &own, 1000);
    ck_assert_int_eq(wal_snapshot_begin(wal, &other, &writer), 0);
    ck_assert_int_eq(wal_snapshot_append(writer, "state", 5), 0);
    ck_assert_int_eq(wal_snapshot_finish(writer), 0);
    wal_snapshot_writer_free(writer);
    wal_close(wal);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).snapshot.last.index, 3);
    ck_assert_uint_eq(load(wal).snapshot.last.term, 1);
    ck_assert_uint_eq(load(wal).last_index, 6);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

// What the disk may say at the end of a write that was begun.
START_TEST(test_commits_that_are_begun)
{
    writes_are_begun = true;
    struct wal_options options = test_options();
    struct wal *wal = create_and_open(&options);
    write_many(wal, 1, 20); // segments follow each other: not all commits can be begun
    ck_assert_uint_gt(begun_commits, 10);
    ck_assert_uint_lt(begun_commits, 20);
    begun.outcome = -EAGAIN; // it is committed anew
    write_many(wal, 21, 21);
    ck_assert_uint_eq(load(wal).last_index, 21);
    wal_close(wal);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 21);
    write_many(wal, 22, 22);
    struct raft_entry entry = {.index = 23, .term = 1, .length = 1, .data = (const uint8_t *)"x"};
    struct raft_write write = {.number = 1, .entries = &entry, .entry_count = 1};
    begun.outcome = -ENOSPC; // of space that was there before: the disk is broken
    ck_assert_int_eq(commit(wal, &write), -EIO);
    ck_assert_int_eq(commit(wal, &write), -EIO); // for good
    wal_close(wal);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 22);
    wal_close(wal);
    model_disk_free(&disk);
}
END_TEST

// The real files, with writes that are begun where this host can do that.
START_TEST(test_a_real_disk)
{
    char path[] = "/tmp/ferry-wal.XXXXXX", command[64];
    ck_assert_ptr_nonnull(mkdtemp(path));
    ck_assert_int_eq(files_posix_open(&files, path), 0);
    struct wal_options options = test_options();
    options.write_through = options.direct = true;
    ck_assert_int_eq(create(&options), 0);
    struct wal *wal = open_log(&options);
    write_many(wal, 1, 30);
    wal_close(wal);
    files_posix_close(&files);
    ck_assert_int_eq(files_posix_open(&files, path), 0);
    ck_assert_int_eq(wal_options_measure(&options, NULL), 0);
    wal = open_log(&options);
    ck_assert_uint_eq(load(wal).last_index, 30);
    wal_close(wal);
    files_posix_close(&files);
    snprintf(command, sizeof(command), "rm -rf '%s'", path);
    ck_assert_int_eq(system(command), 0);
}
END_TEST

// As Linux counts them for this process; 0 if it doesn't.
static unsigned long bytes_written(void)
{
    char line[80];
    unsigned long bytes = 0;
    FILE *file = fopen("/proc/self/io", "re");
    while (file && fgets(line, sizeof(line), file))
        if (strncmp(line, "write_bytes:", 12) == 0)
            bytes = strtoul(line + 12, NULL, 10);
    if (file)
        fclose(file);
    return bytes;
}

// A new segment must not be in the page cache, where its pages may be large.
START_TEST(test_small_writes_count_as_small)
{
    char path[] = "/tmp/ferry-wal.XXXXXX", command[64];
    ck_assert_ptr_nonnull(mkdtemp(path));
    ck_assert_int_eq(files_posix_open(&files, path), 0);
    struct wal_options options = test_options();
    options.segment_bytes = 4 << 20;
    ck_assert_int_eq(create(&options), 0);
    struct wal *wal = open_log(&options);
    ck_assert_int_eq(wal_maintain(wal), 0); // fills a spare segment
    unsigned long before = bytes_written();
    write_many(wal, 1, 100);
    unsigned long written = bytes_written() - before;
    wal_close(wal);
    files_posix_close(&files);
    snprintf(command, sizeof(command), "rm -rf '%s'", path);
    ck_assert_int_eq(system(command), 0);
    ck_assert_uint_le(written, 100 * 8 * WAL_BLOCK);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("wal");
    TCase *tests = tcase_create("wal");
    tcase_set_timeout(tests, 240);
    tcase_add_test(tests, test_creation);
    tcase_add_test(tests, test_commits_that_are_begun);
    tcase_add_test(tests, test_a_real_disk);
    tcase_add_test(tests, test_small_writes_count_as_small);
    tcase_add_test(tests, test_failed_sync_ends_the_member);
    tcase_add_loop_test(tests, test_damage_in_the_middle_is_refused, 0,
                        sizeof(damage_cases) / sizeof(damage_cases[0]));
    tcase_add_test(tests, test_missing_segment_is_refused);
    tcase_add_test(tests, test_recycled_segment_holds_no_old_frames);
    tcase_add_loop_test(tests, test_retired_segments_need_no_zeroes, 0, 2);
    tcase_add_test(tests, test_full_disk_does_no_damage);
    tcase_add_test(tests, test_opened_on_a_full_disk);
    tcase_add_test(tests, test_snapshot_in_pieces);
    tcase_add_test(tests, test_a_term_s_last_vote_counts);
    tcase_add_test(tests, test_a_snapshot_that_the_log_contradicts);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
