// Each way in which a host of a cluster deletes a disk or starts from one, with evidence that is
// old, damaged or unreadable. A row changes one fact of a scene, so only one check stops it.
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "cluster/records/disk_users.h"
#include "cluster/worker/cluster_disk.h"
#include "cluster/worker/cluster_inventory.h"
#include "devices/block/block_create.h"
#include "host/disks/managed_disks.h"
#include "host/pools/incoming_volumes.h"
#include "host/pools/volumes.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define WEB                "11111111-1111-4111-8111-111111111111"
#define DB                 "22222222-2222-4222-8222-222222222222"
#define DISK               "33333333-3333-4333-8333-333333333333"
#define EPOCH_FILE         "pool/web.img.epoch"
#define SNAPSHOTS          "pool/web.img.ferry-" WEB
#define MACHINE(members)   "{'machines': {'" WEB "': {" members "}}}"
#define EXPECTED(members)  MACHINE("'expected': {" members "}")
#define RECORD(members)    EXPECTED("'record': {" members "}")
#define LIST(uuid, branch) "'list': [{'number': 0, 'uuid': '" uuid "', 'branch': " #branch "}]"
#define USE(machine, members)                                                                      \
    "{'machine': '" machine "', 'path': 'p:web.img', 'file': '@', " members "}"
#define WEBS_USE         USE(WEB, "'number': 0, 'local': true, 'writes': true")
#define UNKNOWN_OWNER    "{'machines': null, 'uses': []}"
#define UNNAMED(members) "{'uses': [], 'machines': {'" WEB "': {" members "}}}"
#define ATTACHED(uuid, epoch)                                                                      \
    UNNAMED("'attached': ['" uuid "'], 'expected': {'record': {'epoch': " #epoch "}}")

static struct uuid web;
static struct error err;

static void label(bool made_by_ferry)
{
    struct disk_label written = {.branch = 3, .made_by_ferry = made_by_ferry};
    uuid_parse(DISK, &written.uuid);
    ck_assert_int_eq(disk_epoch_write_label(scene_path("@"), &written, &err), 0);
}

static int claim(uint64_t epoch, uint64_t most)
{
    auto_close int fd = disk_epoch_open(-1, scene_path("@"), true, &err);
    return disk_epoch_claim(fd, scene_path("@"), &web, epoch, most, true, &err);
}

// The machine has used the file under epoch 5, and a migration has marked it then.
static void leave_copy_at(const char *file, enum disk_copy copy)
{
    uuid_parse(WEB, &web);
    scene_begin(file);
    label(true);
    ck_assert_int_eq(claim(5, 5), 0);
    ck_assert(!copy || managed_disk_mark(scene_path("@"), &web, copy, 5, &err) == 0);
}

static void leave_copy(enum disk_copy copy)
{
    leave_copy_at("pool/web.img", copy);
}

// Without a change, the machine runs on host b under epoch 9.
static json_t *make_request(const char *change)
{
    json_t *request = scene_parse(
        "{'path': 'p:web.img', 'pools': [{'name': 'p', 'path': '~/pool'}], 'uses': [" WEBS_USE "],"
        "'machines': {'" DB "': {'name': 'db', 'home': true}, '" WEB "': {'name': 'web', "
        "'epoch': 9, 'alive': true, 'expected': {'machine': '" WEB "', 'holder': 'b', "
        "'in_use': true, 'record': {'epoch': 9, " LIST(DISK, 3) "}}}}}");
    json_auto_t *changes = scene_parse(change ? change : "{}");
    ck_assert_int_eq(json_object_update_recursive(request, changes), 0);
    return request;
}

static int ask(const char *action, bool takes_old, const char *change)
{
    json_auto_t *request = make_request(change), *result = NULL;
    json_object_set_new(request, "action", json_string(action));
    json_object_set_new(request, "old", json_boolean(takes_old));
    if (strcmp(action, "prune") == 0)
        json_object_del(request, "path"); // it would limit the pruning to that file
    return cluster_inventory_ask(request, &result, &err);
}

static struct disk_expectation expect(const char *change)
{
    struct disk_expectation expected;
    json_auto_t *request = make_request(change);
    const json_t *machine = json_object_get(json_object_get(request, "machines"), WEB);
    disk_expectation_from_json(&expected, json_object_get(machine, "expected"));
    return expected;
}

// ---- prune, prune --old, and rm ----

enum fate { PRUNED, WITH_OLD, ON_REQUEST, KEPT };

static const struct {
    enum fate fate;
    enum disk_copy copy;
    const char *change;
    struct scene_step step;
} deletions[] = {
    {PRUNED, .copy = DISK_COPY_OLD},
    {PRUNED, .copy = DISK_COPY_UNDECIDED},
    {PRUNED, .copy = DISK_COPY_INCOMPLETE},
    {PRUNED, DISK_COPY_OLD, .change = RECORD("'epoch': 4")}, // the mark of a migration's target
    {WITH_OLD, DISK_COPY_OLD, .change = EXPECTED("'in_use': false")},
    {ON_REQUEST, DISK_COPY_OLD, .change = MACHINE("'alive': false, 'expected': {'in_use': false}")},
    // The file may have data that the holder lacks.
    {ON_REQUEST, .copy = DISK_COPY_NONE},
    {ON_REQUEST, DISK_COPY_OLD, .step = {"@", SCENE_APPENDED}},
    {ON_REQUEST, DISK_COPY_OLD, .step = {"@", SCENE_REWRITTEN}},
    {ON_REQUEST, DISK_COPY_OLD, .step = {"@", SCENE_TOUCHED}},
    {ON_REQUEST, DISK_COPY_OLD, .change = RECORD(LIST(DISK, 4))},
    {ON_REQUEST, DISK_COPY_OLD, .change = RECORD(LIST(DB, 3))},
    {ON_REQUEST, DISK_COPY_OLD, .change = RECORD("'list': []")},
    // The record is older than the file.
    {ON_REQUEST, DISK_COPY_OLD, .change = RECORD("'epoch': 3")},
    {ON_REQUEST, DISK_COPY_OLD, .change = EXPECTED("'restored': true")},
    {ON_REQUEST, DISK_COPY_OLD, .change = RECORD("'epoch': 4294967297, 'forgotten_from': 5")},
    {PRUNED, DISK_COPY_OLD, .change = RECORD("'epoch': 4294967297, 'forgotten_from': 6")},
    {PRUNED, DISK_COPY_OLD, .change = RECORD("'epoch': 4294967297")},
    {ON_REQUEST, DISK_COPY_OLD, .change = EXPECTED("'machine': '" DB "'")},
    {KEPT, DISK_COPY_OLD, .change = MACHINE("'epoch': 3, 'expected': {'record': {'epoch': 3}}")},
    {ON_REQUEST, DISK_COPY_OLD,
     .change = MACHINE("'epoch': 4, 'expected': {'record': {'epoch': 3}}")},
    {PRUNED, DISK_COPY_OLD, .change = RECORD("'forgotten_from': 5")}, // of the same generation
    // No description names the file.
    {ON_REQUEST, DISK_COPY_OLD, .change = "{'uses': []}"},
    {ON_REQUEST, DISK_COPY_NONE, .change = "{'uses': []}"},
    {PRUNED, DISK_COPY_INCOMPLETE, .change = "{'uses': []}"},
    {KEPT, DISK_COPY_INCOMPLETE, .change = "{'uses': [], 'machines': {'" WEB "': {'busy': true}}}"},
    {ON_REQUEST, DISK_COPY_INCOMPLETE, .change = UNKNOWN_OWNER},
    {ON_REQUEST, DISK_COPY_OLD, .change = UNKNOWN_OWNER},
    // The machine uses the disk under another path or pool name.
    {KEPT, DISK_COPY_NONE, .change = ATTACHED(DISK, 5)},
    {ON_REQUEST, DISK_COPY_NONE, .change = ATTACHED(DISK, 6)},
    {ON_REQUEST, DISK_COPY_NONE, .change = ATTACHED(DB, 5)},
    {KEPT, DISK_COPY_NONE, .change = UNNAMED("'unresolved': {':web.img': true}")},
    // The file is a replica, or used to be one.
    {KEPT, DISK_COPY_REPLICA, .change = EXPECTED("'replica': true")},
    {KEPT, DISK_COPY_REPLICA, .change = EXPECTED("'restored': true")},
    {ON_REQUEST, DISK_COPY_REPLICA, .change = RECORD("'epoch': 3")},
    {ON_REQUEST, DISK_COPY_REPLICA, .change = UNNAMED("'expected': {'replica': true}")},
    {PRUNED, DISK_COPY_REPLICA, .change = RECORD(LIST(DISK, 4))},
    {KEPT, DISK_COPY_OLD, .change = EXPECTED("'replica': true")},  // the receiver will adopt it
    {KEPT, DISK_COPY_NONE, .change = EXPECTED("'replica': true")}, // left by a failover
    // Nothing says that ferry has made the file.
    {KEPT, DISK_COPY_OLD, .step = {EPOCH_FILE, SCENE_GONE}},
    {KEPT, DISK_COPY_OLD, .step = {EPOCH_FILE, "damaged"}},
    {KEPT, DISK_COPY_OLD, .step = {EPOCH_FILE, SCENE_UNREADABLE}},
    // Somebody needs the file.
    {KEPT, DISK_COPY_OLD, .step = {"@", SCENE_LOCKED}},
    {KEPT, DISK_COPY_INCOMPLETE, .step = {EPOCH_FILE, SCENE_LOCKED}},
    {KEPT, DISK_COPY_OLD, .change = MACHINE("'busy': true")},
    {KEPT, DISK_COPY_OLD, .change = EXPECTED("'holder': ''")},
    {KEPT, DISK_COPY_OLD, .change = "{'uses': [" USE(WEB, "'number': 0, 'writes': true") "]}"},
    {KEPT, DISK_COPY_OLD, .change = "{'uses': [" USE(WEB, "'number': 0, 'local': true") "]}"},
    {KEPT, DISK_COPY_OLD, .change = "{'uses': [" WEBS_USE ", " USE(DB, "'local': true") "]}"},
    {KEPT,
     DISK_COPY_OLD,
     "{'uses': [" WEBS_USE ", {'machine': '" DB "', 'path': '~/link', 'file': '~/link'}]}",
     {"link", SCENE_LINK}},
};

START_TEST(a_copy_is_deleted_only_with_proof_or_on_request)
{
    const char *change = deletions[_i].change;
    leave_copy(deletions[_i].copy);
    scene_play((struct scene_step[SCENE_STEPS]){deletions[_i].step});
    ck_assert_int_eq(ask("prune", false, change), 0);
    ck_assert_int_eq(scene_has("@"), deletions[_i].fate > PRUNED);
    ck_assert_int_eq(ask("prune", true, change), 0);
    ck_assert_int_eq(scene_has("@"), deletions[_i].fate > WITH_OLD);
    ask("remove", false, change);
    ck_assert_int_eq(scene_has("@"), deletions[_i].fate > ON_REQUEST);
    ck_assert(scene_has("@") || !scene_has(EPOCH_FILE));
}
END_TEST

START_TEST(the_base_of_an_overlay_is_never_deleted)
{
    leave_copy(DISK_COPY_OLD);
    ck_assert_int_eq(block_create(scene_path("pool/top.img"), scene_path("@"), 0, false, &err), 1);
    ck_assert_int_eq(ask("prune", true, NULL), 0);
    ck_assert_int_eq(ask("remove", false, NULL), -EBUSY);
    ck_assert(scene_has("@"));
}
END_TEST

static const struct {
    bool is_pruned;
    const char *change;
} limited_prunes[] = {
    {true, "{'action': 'prune'}"},
    {false, "{'action': 'prune', 'path': 'p:other.img'}"},
    {false, "{'action': 'prune', 'dry_run': true}"},
};

START_TEST(a_prune_only_deletes_what_it_was_asked_to)
{
    leave_copy(DISK_COPY_OLD);
    json_auto_t *request = make_request(limited_prunes[_i].change), *result = NULL;
    ck_assert_int_eq(cluster_inventory_ask(request, &result, &err), 0);
    ck_assert_int_eq(!scene_has("@"), limited_prunes[_i].is_pruned);
}
END_TEST

START_TEST(a_users_file_is_never_deleted)
{
    leave_copy(_i ? DISK_COPY_OLD : DISK_COPY_INCOMPLETE);
    label(false);
    ck_assert_int_eq(ask("prune", true, NULL), 0);
    ck_assert_int_eq(ask("remove", false, NULL), 0);
    ck_assert(scene_has("@") && !scene_has(EPOCH_FILE));
}
END_TEST

START_TEST(only_a_file_that_a_start_has_created_counts_as_ferrys)
{
    char made[PATH_MAX], named[PATH_MAX];
    struct disk_evidence found;
    leave_copy(DISK_COPY_OLD); // of which only the epoch file was left
    scene_put("pool/user.img", "the user's");
    strcpy(made, scene_path("@"));
    strcpy(named, scene_path("pool/user.img"));
    const struct machine_config config = {.disks = {{.path = named}, {.path = made}},
                                          .disk_count = 2};
    ck_assert_int_eq(managed_disks_label_created(&config, 2, &err), 0);
    disk_epoch_examine(named, &found);
    ck_assert(!disk_evidence_is_made_by_ferry(&found));
    disk_epoch_examine(made, &found);
    ck_assert(disk_evidence_is_made_by_ferry(&found) && found.copy == DISK_COPY_NONE);
}
END_TEST

// Version 0.2.0 wrote no labels, but a file whose name has the machine's UUID.
START_TEST(a_marker_file_speaks_only_for_its_machine)
{
    leave_copy(DISK_COPY_OLD);
    label(false);
    scene_put(_i ? "pool/web.img.machine-" WEB : "pool/web.img.machine-" DB, "");
    ck_assert_int_eq(ask("prune", false, NULL), 0);
    ck_assert_int_eq(scene_has("@"), !_i);
}
END_TEST

START_TEST(a_marked_directory_speaks_only_for_ferrys_names)
{
    static const char *const files[] = {"own/disk",           "own/uefi-variables", "own/seed.iso",
                                        "own/copied-kernel",  "own/data.img",       "other/disk",
                                        "other/copied-kernel"};
    leave_copy(DISK_COPY_NONE);
    scene_put("own/machine-" WEB, "");
    scene_put("other/machine-" DB, "");
    for (int i = 0; i < COUNT(files); i++)
        ck_assert_msg(pool_was_made_for(scene_path(files[i]), &web) == (i < 4), "%s", files[i]);
}
END_TEST

// Its callers check the same, so only this test notices if the rule itself is wrong.
START_TEST(the_agent_deletes_only_copies_of_failed_migrations)
{
    const struct disk_facts unfinished = {.state = DISK_STATE_INCOMPLETE, .made_by_ferry = true};
    const struct disk_evidence undecided = {.copy = DISK_COPY_UNDECIDED},
                               migrated = {.copy = DISK_COPY_UNDECIDED, .epoch = 2},
                               incomplete = {.copy = DISK_COPY_INCOMPLETE},
                               old = {.copy = DISK_COPY_OLD};
    const struct disk_expectation other = {.record.epoch = 2},
                                  replica = {.record.epoch = 2, .is_replica = true};
    ck_assert(disk_evidence_is_stale_copy(&undecided, &other, &unfinished));
    ck_assert(!disk_evidence_is_stale_copy(&undecided, &replica, &unfinished));
    ck_assert(disk_evidence_is_stale_copy(&incomplete, &replica, &unfinished));
    ck_assert(disk_evidence_is_stale_copy(&migrated, &replica, &unfinished));
    ck_assert(!disk_evidence_is_stale_copy(&old, &other, &unfinished));
    ck_assert(!disk_evidence_is_stale_copy(&undecided, &other, &(struct disk_facts){0}));
}
END_TEST

static void flip(int fd, off_t at)
{
    uint8_t byte;
    ck_assert_int_eq(pread(fd, &byte, 1, at), 1);
    byte ^= 1;
    ck_assert_int_eq(pwrite(fd, &byte, 1, at), 1);
}

// The places are those of vmm/disks/disk_epoch.h.
START_TEST(no_byte_of_a_mark_or_label_may_be_wrong)
{
    const off_t first = _i ? 8192 : 4096, end = first + (_i ? 36 : 72);
    leave_copy(DISK_COPY_OLD);
    auto_close int fd = open(EPOCH_FILE, O_RDWR);
    for (off_t at = first; at < end; at++) {
        flip(fd, at);
        ck_assert(ask("prune", true, NULL) == 0 && scene_has("@"));
        flip(fd, at);
    }
    ck_assert_int_eq(ftruncate(fd, end - 1), 0);
    ck_assert(ask("prune", true, NULL) == 0 && scene_has("@"));
}
END_TEST

static const struct {
    int result;
    enum disk_copy copy;
    const char *change;
} outdatings[] = {
    {0, DISK_COPY_NONE, NULL},
    {-EINVAL, DISK_COPY_INCOMPLETE, NULL},
    {-EINVAL, DISK_COPY_OLD, RECORD(LIST(DB, 3))},
    {-EINVAL, DISK_COPY_NONE, "{'uses': []}"},
    {-EBUSY, DISK_COPY_NONE, RECORD("'list': []")},
    {-EBUSY, DISK_COPY_NONE, EXPECTED("'restored': true")},
    {-EBUSY, DISK_COPY_NONE, EXPECTED("'holder': ''")},
    {-EBUSY, DISK_COPY_NONE, MACHINE("'alive': false")},
};

START_TEST(a_copy_is_outdated_only_while_a_newer_one_exists)
{
    leave_copy(outdatings[_i].copy);
    ck_assert_int_eq(ask("outdate", false, outdatings[_i].change), outdatings[_i].result);
    if (!outdatings[_i].result)
        ck_assert(ask("prune", false, NULL) == 0 && !scene_has("@"));
}
END_TEST

static const struct {
    bool is_pruned;
    const char *change;
    struct scene_step step;
} snapshots[] = {
    {.is_pruned = true},
    {false, .step = {"@", SCENE_APPENDED}}, // the machine may run from a backup
    {false, .step = {"@", SCENE_TOUCHED}},
    {false, .step = {SNAPSHOTS "/snapshots", "no directory"}},
    {false, .step = {SNAPSHOTS "/snapshots/first/snapshot.json", "{"}},
    {false, .change = MACHINE("'alive': false")},
    {false, .change = MACHINE("'home': true")},
    {false, .change = MACHINE("'busy': true")},
    {false, .change = "{'uses': [], 'machines': {'" WEB "': {'expected': {'restored': true}}}}"},
    {false, .change = "{'pools': [{'name': 'p', 'path': '~/pool', 'shared': true}]}"},
    {false, .change = UNKNOWN_OWNER},
};

START_TEST(snapshots_are_pruned_only_if_another_host_has_them)
{
    leave_copy(DISK_COPY_OLD);
    scene_put(SNAPSHOTS "/note", "");
    scene_play((struct scene_step[SCENE_STEPS]){snapshots[_i].step});
    ck_assert(ask("prune", false, snapshots[_i].change) == 0 && scene_has(SNAPSHOTS));
    ck_assert_int_eq(ask("prune", true, snapshots[_i].change), 0);
    ck_assert_int_eq(!scene_has(SNAPSHOTS), snapshots[_i].is_pruned);
}
END_TEST

// The machine runs on this host.
static const struct {
    bool is_stranded;
    const char *change;
} homes[] = {
    {.is_stranded = false},
    {true, "{'uses': []}"},
    {true, "{'uses': [" USE(DB, "'writes': true") "]}"},
    {true, "{'uses': [" USE(WEB, "'writes': false") "]}"},
    {true, "{'uses': [{'machine': '" WEB "', 'path': '~/a', 'file': '~/a', 'writes': true}]}"},
    {true, "{'uses': [{'machine': '" WEB
           "', 'path': '~/a', 'file': '~/a', 'writes': true}, " USE(WEB, "'writes': true") "]}"},
    {false, UNNAMED("'unresolved': {':web.img': true}")},
    {false, "{'uses': [], 'pools': [{'name': 'p', 'path': '~/pool', 'shared': true}]}"},
};

START_TEST(snapshots_are_only_removed_if_their_machine_cannot_find_them)
{
    leave_copy(DISK_COPY_NONE);
    scene_put(SNAPSHOTS "/note", "");
    json_auto_t *request = make_request(homes[_i].change), *result = NULL;
    json_auto_t *removal =
        scene_parse("{'action': 'remove', 'path': 'p:web.img.ferry-" WEB "', "
                    "'machines': {'" WEB "': {'home': true, 'expected': {'holder': ''}}}}");
    ck_assert_int_eq(json_object_update_recursive(request, removal), 0);
    ck_assert_int_eq(cluster_inventory_ask(request, &result, &err),
                     homes[_i].is_stranded ? 0 : -EBUSY);
    ck_assert_int_eq(!scene_has(SNAPSHOTS), homes[_i].is_stranded);
}
END_TEST

// ---- migrations to this host ----

static int choose(const char *uuid, uint32_t branch)
{
    char path[PATH_MAX];
    struct incoming_disks incoming;
    struct machine_config config = {
        .disks = {{.path = path, .identity = {.states = {branch}, .state_count = 1}}}};
    const struct disk_expectation expected = expect(NULL);
    strcpy(path, scene_path("@"));
    uuid_parse(uuid, &config.disks[0].identity.uuid);
    const int r = incoming_volumes_choose(&incoming, &config, 0, &expected, &err);
    return r ? -1 : (int)incoming.ways[0];
}

START_TEST(only_a_copy_of_the_arriving_disk_is_overwritten)
{
    leave_copy(DISK_COPY_OLD);
    ck_assert_int_eq(choose(DISK, 3), INCOMING_STAGED);
    ck_assert(choose(DISK, 4) < 0 && choose(DB, 3) < 0);
    ck_assert_int_eq(link(scene_path("@"), "kept.img"), 0);
    label(false);
    ck_assert_int_eq(managed_disk_mark(scene_path("@"), &web, DISK_COPY_OLD, 5, &err), 0);
    ck_assert_int_eq(choose(DISK, 3), INCOMING_IN_PLACE);
    ck_assert_int_eq(managed_disk_mark(scene_path("@"), &web, DISK_COPY_INCOMPLETE, 5, &err), 0);
    ck_assert_int_eq(choose(DISK, 3), INCOMING_IN_PLACE); // a new file would lose the link
    label(true);
    ck_assert_int_eq(choose(DISK, 3), INCOMING_NEW);
}
END_TEST

START_TEST(an_abort_deletes_only_this_machines_unfinished_copy)
{
    enum { UNFINISHED, FINISHED, OF_ANOTHER, DAMAGED };
    const char *staged = "pool/web.img.incoming-00000003";
    struct uuid owner;
    leave_copy(DISK_COPY_OLD);
    scene_put(staged, "arrived");
    uuid_parse(_i == OF_ANOTHER ? DB : WEB, &owner);
    const enum disk_copy copy = _i == FINISHED ? DISK_COPY_UNDECIDED : DISK_COPY_INCOMPLETE;
    ck_assert_int_eq(managed_disk_mark(scene_path(staged), &owner, copy, 10, &err), 0);
    if (_i == DAMAGED)
        scene_put("pool/web.img.incoming-00000003.epoch", "damaged");
    ck_assert_int_eq(incoming_volumes_abort(scene_path("@"), &web, &err), 0);
    ck_assert(scene_has("@") && scene_has(staged) == (_i != UNFINISHED));
}
END_TEST

// The target can be killed after it has made the epoch file, and before it has written the mark.
START_TEST(an_abort_deletes_an_empty_epoch_file_without_a_copy)
{
    const char *staged = "pool/web.img.incoming-00000003";
    const char *epoch_file = "pool/web.img.incoming-00000003.epoch";
    const bool has_users_file = _i;
    leave_copy(DISK_COPY_OLD);
    scene_put(epoch_file, "");
    if (has_users_file)
        scene_put(staged, "the user's");
    ck_assert_int_eq(incoming_volumes_abort(scene_path("@"), &web, &err), 0);
    ck_assert(scene_has("@") && scene_has(staged) == has_users_file);
    ck_assert(scene_has(epoch_file) == has_users_file);
}
END_TEST

START_TEST(no_disk_arrives_in_a_file_that_is_being_deleted)
{
    leave_copy(DISK_COPY_INCOMPLETE);
    auto_close int fd = open(EPOCH_FILE, O_RDWR);
    scene_put(EPOCH_FILE, _i ? SCENE_LOCKED : SCENE_GONE);
    ck_assert_int_eq(managed_disk_hold(fd, scene_path("@"), &err), -EBUSY);
}
END_TEST

// ---- deleted machines ----

static const struct {
    enum disk_state state;
    enum disk_copy copy;
    const char *change;
    struct scene_step step;
} stale_copies[] = {
    {DISK_STATE_CURRENT, DISK_COPY_NONE, .change = RECORD("'epoch': 5")},
    {DISK_STATE_DIVERGED, DISK_COPY_NONE, .change = RECORD("'epoch': 6")},
    {DISK_STATE_CURRENT, .step = {EPOCH_FILE, SCENE_GONE}},
    {DISK_STATE_UNKNOWN, .step = {EPOCH_FILE, "damaged"}},
    {DISK_STATE_UNKNOWN, .step = {EPOCH_FILE, SCENE_UNREADABLE}},
    {DISK_STATE_UNKNOWN, DISK_COPY_OLD, .change = EXPECTED("'machine': '" DB "'")},
    {DISK_STATE_INCOMPLETE, .copy = DISK_COPY_INCOMPLETE},
    {DISK_STATE_INCOMPLETE, .copy = DISK_COPY_REPLICA},
    {DISK_STATE_OLD, DISK_COPY_OLD, .change = RECORD(LIST(DB, 4))},
    {DISK_STATE_OLD, DISK_COPY_OLD, .change = RECORD("'epoch': 5, " LIST(DISK, 4))},
    {DISK_STATE_DIVERGED, DISK_COPY_OLD, .step = {"@", SCENE_REWRITTEN}},
    {DISK_STATE_UNKNOWN, DISK_COPY_OLD, .step = {"@", SCENE_TOUCHED}},
};

START_TEST(files_of_a_deleted_machine_are_judged)
{
    struct disk_evidence found;
    leave_copy(stale_copies[_i].copy);
    scene_play((struct scene_step[SCENE_STEPS]){stale_copies[_i].step});
    const struct disk_expectation expected = expect(stale_copies[_i].change);
    disk_epoch_examine(scene_path("@"), &found);
    ck_assert_int_eq(disk_evidence_judge_deleted(&found, &expected), stale_copies[_i].state);
}
END_TEST

#define VOLUME   "pool/web-0a1b2c3d"
#define OWN_DISK "pool/web-99999999/disk"

static const struct {
    bool is_deleted;
    enum disk_copy copy;
    const char *change, *of_image, *of_epoch_file;
} removals[] = {
    {.is_deleted = true},
    {true, .copy = DISK_COPY_OLD},
    {true, .of_epoch_file = SCENE_GONE},                         // it was never used
    {false, .change = "{'expected': {'record': {'epoch': 6}}}"}, // the machine ran from a backup
    {true, .change = "{'expected': {'record': {'epoch': 6}}, 'keys': ''}"}, // with all its disks
    {false, .change = "{'keys': '0a1b2c3 0a1b2c3d0 disk1'}"},               // it was detached
    {false, .change = "{'uuid': '" DB "'}"},
    {false, DISK_COPY_OLD, .of_image = SCENE_APPENDED},
    {false, DISK_COPY_OLD, .of_image = SCENE_TOUCHED},
    {false, .of_image = SCENE_LOCKED},
    {false, .of_epoch_file = "damaged"},
    {false, .change = "{'keys': ''}", .of_epoch_file = "damaged"},
    // Of a machine that went to another cluster, only what was copied goes.
    {true, DISK_COPY_OLD, .change = "{'departed': true, 'keys': ''}"},
    {false, .change = "{'departed': true, 'keys': ''}"},
};

// Once for a volume, and once for a machine from an image. The agent repeats a failed removal.
START_TEST(a_deleted_machine_takes_only_its_own_known_disks)
{
    const bool is_volume = _i % 2;
    const __typeof__(removals[0]) *row = &removals[_i / 2];
    leave_copy_at(is_volume ? VOLUME : OWN_DISK, row->copy);
    scene_put(is_volume ? VOLUME ".machine-" WEB : "pool/web-99999999/machine-" WEB, "");
    scene_put("pool/db-0a1b2c3d", "never used, so no epoch file protects it");
    scene_put("pool/db-0a1b2c3d.machine-44444444-4444-4444-8444-444444444444", "");
    scene_put("pool/web-99999999/disk1", "the user's");
    scene_put("pool/web-99999999/seed.iso", "the guest's keys");
    if (row->of_image)
        scene_put("@", row->of_image);
    if (row->of_epoch_file)
        scene_put(is_volume ? VOLUME ".epoch" : OWN_DISK ".epoch", row->of_epoch_file);
    json_auto_t *made = scene_parse(
        "{'uuid': '" WEB
        "', 'keys': 'disk 0a1b2c3d', 'disks': ['@'], 'expected': {'record': {'epoch': 5}},"
        "'pools': [{'name': 'p', 'type': 'dir', 'path': '~/pool'}], 'directories': "
        "['~/pool/web-99999999']}");
    json_object_update_new(made, scene_parse(row->change ? row->change : "{}"));
    cluster_disk_remove(made, &err);
    cluster_disk_remove(made, &err);
    ck_assert_int_eq(!scene_has("@"), row->is_deleted);
    ck_assert_int_eq(!scene_has("pool/web-99999999/seed.iso"), row->is_deleted && !is_volume);
    ck_assert(scene_has("pool/web-99999999/disk1") && scene_has("pool/db-0a1b2c3d"));
}
END_TEST

START_TEST(a_deleted_machine_frees_only_its_own_unused_disk)
{
    enum { OF_ANOTHER, DAMAGED, IN_USE };
    leave_copy(DISK_COPY_NONE);
    ck_assert_int_eq(volumes_may_remove(scene_path("@"), &web, &err), 0);
    if (_i == OF_ANOTHER)
        uuid_parse(DB, &web);
    else
        scene_put(_i == DAMAGED ? EPOCH_FILE : "@", _i == DAMAGED ? "damaged" : SCENE_LOCKED);
    ck_assert_int_lt(volumes_may_remove(scene_path("@"), &web, &err), 0);
    volumes_give_up(scene_path("@"), &web, &err);
    ck_assert(disk_epoch_exists(scene_path("@")));
}
END_TEST

// ---- starts ----

#define AT_HOME(record) EXPECTED("'holder': '', 'record': {'epoch': 5, " record "}")
#define RESTORED(holder, forced)                                                                   \
    EXPECTED("'holder': '" holder "', 'restored': true, 'record': {'epoch': 5, 'forced': " #forced \
             "}")

static const struct {
    enum disk_verdict verdict;
    enum disk_copy copy;
    const char *change, *epoch_file;
    bool is_new, is_shared;
} starts[] = {
    {DISK_VERDICT_CONTINUES, .change = AT_HOME(LIST(DISK, 3))},
    {DISK_VERDICT_CONTINUES, .change = AT_HOME("'list': []")},
    {DISK_VERDICT_OTHER_DISK, .change = AT_HOME(LIST(DB, 3))},
    {DISK_VERDICT_DIVERGED, .change = AT_HOME(LIST(DISK, 4))},
    {DISK_VERDICT_OLDER, .change = EXPECTED("'holder': '', 'record': {'epoch': 6}")},
    {DISK_VERDICT_FORKS, .change = AT_HOME("'forced': true")},
    {DISK_VERDICT_FORKS, .change = AT_HOME("'list': []"), .is_new = true},
    {DISK_VERDICT_FORKS, .change = NULL}, // an operator has named this host
    {DISK_VERDICT_OLDER, .is_shared = true},
    {DISK_VERDICT_CONTINUES, .change = RESTORED("b", false)},
    {DISK_VERDICT_UNCLAIMABLE, DISK_COPY_OLD, .change = AT_HOME("'forced': true")},
    {DISK_VERDICT_UNCLAIMABLE, DISK_COPY_INCOMPLETE, .change = AT_HOME("'forced': true")},
    {DISK_VERDICT_UNCLAIMABLE, DISK_COPY_REPLICA, .change = AT_HOME("'forced': true")},
    {DISK_VERDICT_UNCLAIMABLE, .change = EXPECTED("'machine': '" DB "'")},
    {DISK_VERDICT_UNCLAIMABLE, .epoch_file = "damaged", .is_new = true},
    {DISK_VERDICT_UNCLAIMABLE, .epoch_file = SCENE_GONE},
    {DISK_VERDICT_CONTINUES, .epoch_file = SCENE_GONE, .is_new = true},
    {DISK_VERDICT_UNPROVEN, .change = RESTORED("", false), .epoch_file = SCENE_GONE},
    {DISK_VERDICT_UNCLAIMABLE, .change = RESTORED("", true), .epoch_file = SCENE_GONE},
    {DISK_VERDICT_MAY_BE_LOST,
     .change = EXPECTED("'holder': '', 'restored': true, 'has_replica': true")},
    {DISK_VERDICT_FORKS, .change = EXPECTED("'holder': '', 'restored': true, 'has_replica': true"),
     .is_new = true},
    {DISK_VERDICT_CONTINUES,
     .change = EXPECTED("'holder': '', 'has_replica': true, 'record': {'epoch': 5}")},
    {DISK_VERDICT_GIVEN_UP, .copy = DISK_COPY_UNDECIDED},
    {DISK_VERDICT_UNDECIDED, DISK_COPY_UNDECIDED, .change = RESTORED("", false)},
};

// A fork must get another branch. Otherwise the newer copy on another host would count as old.
START_TEST(a_start_continues_forks_or_is_refused)
{
    struct disk_evidence before, after;
    const enum disk_verdict verdict = starts[_i].verdict;
    leave_copy(starts[_i].copy);
    if (starts[_i].epoch_file)
        scene_put(EPOCH_FILE, starts[_i].epoch_file);
    const struct disk_expectation expected = expect(starts[_i].change);
    const struct disk_slot slot = {0, !starts[_i].is_shared, starts[_i].is_new};
    disk_epoch_examine(scene_path("@"), &before);
    ck_assert_int_eq(disk_evidence_judge_start(&before, &expected, slot), verdict);

    char path[PATH_MAX];
    struct machine_config config = {.disks = {{.path = path, .is_local = slot.is_local}},
                                    .disk_count = 1};
    strcpy(path, scene_path("@"));
    ck_assert_int_eq(managed_disks_check(&config, &expected, slot.is_new, &err),
                     verdict > DISK_VERDICT_UNCLAIMABLE ? -ESTALE : 0);
    // An owner that has been replaced changes nothing.
    ck_assert(!before.epoch || !managed_disks_identify(&config, &expected, slot.is_new, 4, &err));
    ck_assert(!before.epoch || disk_identity_state(&config.disks[0].identity) == 3);
    ck_assert_int_eq(managed_disks_identify(&config, &expected, slot.is_new, 10, &err), 0);
    disk_epoch_examine(path, &after);
    ck_assert_int_eq(after.label.branch != before.label.branch, verdict == DISK_VERDICT_FORKS);
    ck_assert_int_eq(after.label.made_by_ferry, before.label.made_by_ferry);
    ck_assert_int_eq(uuid_equal(&after.label.uuid, &before.label.uuid),
                     before.epoch || verdict != DISK_VERDICT_CONTINUES);
}
END_TEST

// Its memory relies on the contents that the disk had.
START_TEST(no_guest_continues_on_a_disk_that_was_used_by_force)
{
    leave_copy(DISK_COPY_NONE);
    scene_put("link", SCENE_LINK);
    ck_assert(disk_epoch_exists(scene_path("link")));
    ck_assert_int_eq(disk_epoch_mark_forced(scene_path(_i ? "link" : "@"), &err), 0);
    ck_assert_int_eq(claim(5, 5), -ESTALE);
    ck_assert_int_eq(claim(6, 5), -ESTALE);
    ck_assert_int_eq(claim(7, 7), 0); // it boots
    ck_assert_int_eq(claim(8, 7), 0);
}
END_TEST

// A snapshot's memory is restored only if the disk has this epoch.
START_TEST(only_the_machines_own_disk_has_an_epoch)
{
    uint64_t epoch;
    leave_copy(DISK_COPY_NONE);
    ck_assert(disk_epoch_read(scene_path("@"), &web, &epoch, &err) == 0 && epoch == 5);
    ck_assert_int_eq(disk_epoch_read(scene_path("@"), &(struct uuid){{9}}, &epoch, &err), -ESTALE);
    ck_assert_int_eq(managed_disk_mark(scene_path("@"), &web, DISK_COPY_UNDECIDED, 5, &err), 0);
    ck_assert_int_eq(disk_epoch_read(scene_path("@"), &web, &epoch, &err), -ESTALE);
}
END_TEST

// Version 0.2.0 writes neither a label nor the epoch of a mark.
START_TEST(copies_of_an_older_version_need_a_complete_record)
{
    uuid_parse(WEB, &web);
    scene_begin("pool/web.img");
    struct disk_expectation expected = expect(RECORD(LIST(DISK, 0)));
    struct disk_evidence found = {
        .status = DISK_EVIDENCE_CLAIMED, .machine = web, .copy = DISK_COPY_UNDECIDED};
    ck_assert_int_eq(disk_evidence_judge_copy(&found, &expected, 0).state, DISK_STATE_OLD);
    expected.record.forgotten_from = 7;
    ck_assert_int_eq(disk_evidence_judge_copy(&found, &expected, 0).state, DISK_STATE_UNKNOWN);
    found.copy = DISK_COPY_OLD;
    ck_assert_int_eq(disk_evidence_judge_copy(&found, &expected, 0).state, DISK_STATE_OLD);
    found.epoch = 5; // so this version has lost the label
    ck_assert_int_eq(disk_evidence_judge_copy(&found, &expected, 0).state, DISK_STATE_UNKNOWN);
}
END_TEST

// What host "a" tells its workers about a machine whose disks host "b" holds.
static const struct {
    struct owner_record owner;
    bool is_fenced, is_busy, is_alive;
} users[] = {
    {.is_alive = true},
    {.is_fenced = true},
    {.owner.host = "a", .is_busy = true, .is_alive = true},
    {.owner.migration.stage = MIGRATION_INCOMING, .is_busy = true, .is_alive = true},
    {.owner.migration.stage = MIGRATION_DONE, .is_busy = true, .is_alive = true},
};

START_TEST(workers_learn_which_machines_may_need_their_copies)
{
    struct host_entry holder = {"b", .status = {.mod = 1, .fenced = users[_i].is_fenced}};
    struct machine_entry entry = {WEB, .machine.mod = 1, .owner = users[_i].owner};
    strcpy(entry.owner.holder.host, "b");
    const struct record_view view = {
        .hosts = &holder, .host_count = 1, .machines = &entry, .machine_count = 1};
    json_auto_t *request = disk_users_describe(&view, "a", NULL, "/run");
    const json_t *machine = json_object_get(json_object_get(request, "machines"), WEB);
    ck_assert_int_eq(json_is_true(json_object_get(machine, "busy")), users[_i].is_busy);
    ck_assert_int_eq(json_is_true(json_object_get(machine, "alive")), users[_i].is_alive);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("the disks of a cluster's host");
    TCase *tests = tcase_create("inventory");
    tcase_add_loop_test(tests, a_copy_is_deleted_only_with_proof_or_on_request, 0,
                        COUNT(deletions));
    tcase_add_loop_test(tests, a_users_file_is_never_deleted, 0, 2);
    tcase_add_test(tests, the_base_of_an_overlay_is_never_deleted);
    tcase_add_loop_test(tests, a_prune_only_deletes_what_it_was_asked_to, 0, COUNT(limited_prunes));
    tcase_add_loop_test(tests, no_byte_of_a_mark_or_label_may_be_wrong, 0, 2);
    tcase_add_loop_test(tests, a_copy_is_outdated_only_while_a_newer_one_exists, 0,
                        COUNT(outdatings));
    tcase_add_loop_test(tests, snapshots_are_pruned_only_if_another_host_has_them, 0,
                        COUNT(snapshots));
    tcase_add_loop_test(tests, snapshots_are_only_removed_if_their_machine_cannot_find_them, 0,
                        COUNT(homes));
    tcase_add_loop_test(tests, files_of_a_deleted_machine_are_judged, 0, COUNT(stale_copies));
    tcase_add_loop_test(tests, a_deleted_machine_frees_only_its_own_unused_disk, 0, 3);
    tcase_add_loop_test(tests, a_start_continues_forks_or_is_refused, 0, COUNT(starts));
    tcase_add_loop_test(tests, no_guest_continues_on_a_disk_that_was_used_by_force, 0, 2);
    tcase_add_test(tests, copies_of_an_older_version_need_a_complete_record);
    tcase_add_test(tests, only_a_file_that_a_start_has_created_counts_as_ferrys);
    tcase_add_loop_test(tests, a_marker_file_speaks_only_for_its_machine, 0, 2);
    tcase_add_test(tests, the_agent_deletes_only_copies_of_failed_migrations);
    tcase_add_test(tests, only_a_copy_of_the_arriving_disk_is_overwritten);
    tcase_add_loop_test(tests, an_abort_deletes_only_this_machines_unfinished_copy, 0, 4);
    tcase_add_loop_test(tests, an_abort_deletes_an_empty_epoch_file_without_a_copy, 0, 2);
    tcase_add_loop_test(tests, no_disk_arrives_in_a_file_that_is_being_deleted, 0, 2);
    tcase_add_test(tests, only_the_machines_own_disk_has_an_epoch);
    tcase_add_loop_test(tests, a_deleted_machine_takes_only_its_own_known_disks, 0,
                        2 * COUNT(removals));
    tcase_add_test(tests, a_marked_directory_speaks_only_for_ferrys_names);
    tcase_add_loop_test(tests, workers_learn_which_machines_may_need_their_copies, 0, COUNT(users));
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
