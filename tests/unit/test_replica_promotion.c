// A replica that was promoted for a failover stays complete if that failover is canceled.
#include <sys/wait.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "cluster/worker/replica/replica_files.h"
#include "host/disks/managed_disks.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"

#define WEB  "11111111-1111-4111-8111-111111111111"
#define DISK "33333333-3333-4333-8333-333333333333"

enum { FIRST_EPOCH = 5, FAILOVER_EPOCH = 6, LATER_EPOCH = 8 };

static struct replica_files replica;
static struct error err;
static json_t *job, *reply;

static int begin_update(void)
{
    json_auto_t *request = scene_parse("{'images': [{'index': 0, 'size': 4, 'uuid': '" DISK "'}]}");
    return replica_files_open(&replica, job, &err)
               ?: replica_files_begin(&replica, request, &reply, &err);
}

static int copy_disk(void)
{
    const struct replica_frame frame = {.type = REPLICA_DATA, .length = 4};
    json_auto_t *commit = scene_parse("{'time_ms': 1000, 'points': ['p']}");
    if (begin_update() || replica_files_write(&replica, &frame, (const uint8_t *)"data", &err) ||
        replica_files_commit(&replica, commit, &reply, &err))
        return -err.code;
    return replica_files_apply(&replica, &err);
}

static int promote(void)
{
    uint64_t time_ms;
    return replica_files_promote(job, &time_ms, &(bool){0}, &err);
}

// A worker only releases the replica by exiting, so each one needs a process. Returns its errno.
static int run_worker(int (*work)(void), uint64_t epoch)
{
    int status;
    json_field_set_number(job, "epoch", epoch);
    const pid_t pid = fork();
    if (pid == 0)
        _exit(-work());
    ck_assert_int_eq(waitpid(pid, &status, 0), pid);
    ck_assert(WIFEXITED(status));
    return WEXITSTATUS(status);
}

static void begin_with_promoted_replica(void)
{
    scene_begin("pool/web.img");
    scene_put("@", SCENE_GONE);
    job = scene_parse("{'description': {'uuid': '" WEB "', 'kernel': '~/kernel', 'disks': "
                      "[{'path': '@'}]}, 'copied': 1, 'directory': '~/pool/.replicas/" WEB "', "
                      "'expected': {'machine': '" WEB "', 'replica': true}}");
    ck_assert_int_eq(run_worker(copy_disk, FIRST_EPOCH), 0);
    ck_assert_int_eq(run_worker(promote, FAILOVER_EPOCH), 0);
}

static enum disk_copy find_mark(void)
{
    struct uuid web;
    uuid_parse(WEB, &web);
    return disk_epoch_find_copy(scene_path("@"), &web);
}

START_TEST(the_old_epoch_leaves_it_ready_for_a_start)
{
    begin_with_promoted_replica();
    ck_assert_int_eq(run_worker(begin_update, FIRST_EPOCH), EAGAIN);
    ck_assert_int_eq(find_mark(), DISK_COPY_UNDECIDED);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH), 0);
}
END_TEST

START_TEST(a_later_epoch_takes_it_back_without_a_gap)
{
    begin_with_promoted_replica();
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    ck_assert_int_eq(find_mark(), DISK_COPY_REPLICA);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), 0);
    ck_assert(scene_reads("@", "data"));
}
END_TEST

static int begin_oversized_copy(void)
{
    json_auto_t *request = scene_parse("{'images': [{'index': 0, 'size': 4, "
                                       "'stored': 1000000000000000000, 'uuid': '" DISK "'}]}");
    return replica_files_open(&replica, job, &err)
               ?: replica_files_begin(&replica, request, &reply, &err);
}

START_TEST(a_new_copy_only_starts_if_it_fits)
{
    begin_with_promoted_replica();
    ck_assert_int_eq(run_worker(begin_oversized_copy, LATER_EPOCH), 0); // only an update
    scene_put("@", SCENE_GONE);
    ck_assert_int_eq(run_worker(begin_oversized_copy, LATER_EPOCH), ENOSPC);
}
END_TEST

START_TEST(a_modified_image_is_no_longer_complete)
{
    begin_with_promoted_replica();
    scene_put("@", SCENE_APPENDED);
    ck_assert_int_eq(run_worker(begin_update, LATER_EPOCH), 0);
    ck_assert_int_eq(run_worker(promote, LATER_EPOCH + 1), ENOENT);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("replica_promotion");
    TCase *tests = tcase_create("canceled failovers");
    tcase_add_test(tests, the_old_epoch_leaves_it_ready_for_a_start);
    tcase_add_test(tests, a_later_epoch_takes_it_back_without_a_gap);
    tcase_add_test(tests, a_modified_image_is_no_longer_complete);
    tcase_add_test(tests, a_new_copy_only_starts_if_it_fits);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
