// Each way in which a single host deletes or replaces a disk, with evidence that is old, damaged or
// unreadable. A row changes one fact of a scene in which the disk may go, so only one check stops
// it. The model of disks (tests/machine/disks/random_commands.py) tries the commands around this.
#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/path_links.h"
#include "devices/block/block_create.h"
#include "host/disks/disk_files.h"
#include "host/disks/incoming_disks.h"
#include "host/disks/inventory_templates.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define UUID            "11111111-1111-4111-8111-111111111111"
#define STATES(list)    "'uuid': '" UUID "', 'history': [" list "]"
#define OTHER_DISK      "'uuid': '22222222-2222-4222-8222-222222222222', 'history': [1]"
#define DISKS(members)  "{'disks': [{" members "}]}"
#define COPIES(members) "{'version': 1, 'copies': [{" members "}]}"
#define OWN(state)      "'path': '@', 'made_by_ferry': true, 'state': '" state "', "
#define USERS(state)    "'path': '@', 'made_by_ferry': false, 'state': '" state "', "
#define LEFT(members)   "migrated \n{'version': 1, 'target': 'b', 'copies': [{" members "}]}"
#define COPIED(list)    LEFT("'copied': true, $, " STATES(list))
#define SHARED          LEFT("'copied': false, " STATES("1"))
#define SNAPSHOT(disk)  "{'description': " DISKS(disk) "}"
#define QCOW2_ON_IT     "'path': '~/top', 'format': 'qcow2', 'backing': ['@']"

#define WEB          "machines/web/description.json"
#define WEB_DISKS    "machines/web/disks.json"
#define WEB_RECORD   "machines/web/migration"
#define WEB_DISK     "machines/web/disk"
#define DB           "machines/db/description.json"
#define DB_DISKS     "machines/db/disks.json"
#define DB_RECORD    "machines/db/migration"
#define WEB_SNAPSHOT "machines/web/snapshots/s/snapshot.json"
#define DB_SNAPSHOT  "machines/db/snapshots/s/snapshot.json"

static struct inventory inventory;
static struct inventory_machine *web;
static struct error err;

// Reads the inventory again, and returns web's entry for the subject, or NULL.
static struct inventory_disk *refresh(void)
{
    inventory_close(&inventory);
    ck_assert_int_eq(
        inventory_open(&inventory, scene_path("machines"), "web", INVENTORY_EVERYTHING, &err), 0);
    web = inventory_find_machine(&inventory, "web");
    return inventory_find_file(web, scene_path("@"));
}

static void prune(void)
{
    refresh();
    for (size_t i = 0; i < web->disk_count; i++)
        inventory_delete(&inventory, web, &web->disks[i], false, &err);
}

static void describe(struct machine_config *config, const char *name, const char *text)
{
    json_auto_t *config_json = scene_parse(text);
    ck_assert_msg(!machine_config_read(config, config_json, ORIGIN_HOST, &err), "%s", err.message);
    strcpy(config->name, name);
}

// ---- ferry prune disks, and ferry disk rm ----

enum fate { PRUNED, ON_REQUEST, KEPT };

static const struct {
    enum fate fate;
    struct scene_step steps[SCENE_STEPS];
} deletions[] = {
    {PRUNED, {{0}}},
    {PRUNED, {{WEB_DISKS, COPIES(OWN("old") "$, " STATES("1, 2"))}}},
    {PRUNED, {{WEB_RECORD, "stopped  \n"}}},
    // The copy has changed, or is no earlier state of the machine's disk.
    {ON_REQUEST, {{"@", SCENE_APPENDED}}},
    {ON_REQUEST, {{"@", SCENE_REWRITTEN}}},
    {ON_REQUEST, {{"@", SCENE_TOUCHED}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("old") STATES("1"))}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("old") "$, " STATES("1, 3"))}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("old") "$, " STATES("1, 2, 3"))}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("old") "$, " OTHER_DISK)}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("old") "$")}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("unknown") "$, " STATES("1"))}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("detached") "$, " STATES("1"))}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("current") "$, " STATES("1"))}}},
    // The newer copy isn't certain.
    {ON_REQUEST, {{WEB_DISK, SCENE_GONE}}},
    {ON_REQUEST, {{WEB_RECORD, "migrating\n"}}},
    {ON_REQUEST, {{WEB_RECORD, "migrated \n"}}},
    {ON_REQUEST, {{WEB_RECORD, "her"}}},
    {ON_REQUEST, {{WEB_RECORD, SCENE_UNREADABLE}}},
    {ON_REQUEST, {{WEB, SCENE_GONE}}},
    // Nothing of a damaged disks.json counts.
    {ON_REQUEST, {{WEB_DISKS, SCENE_GONE}}},
    {ON_REQUEST, {{WEB_DISKS, SCENE_UNREADABLE}}},
    {ON_REQUEST, {{WEB_DISKS, "{'version': 1, 'copies': [{" OWN("old") "$, " STATES("1") "}"}}},
    {ON_REQUEST, {{WEB_DISKS, "{'version': 2, 'copies': [{" OWN("old") "$, " STATES("1") "}]}"}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("old") "$, " STATES("1") "}, {'path': '~/x'")}}},
    {KEPT, {{WEB, "{'disks': ["}}},
    {KEPT, {{WEB, "{}"}}},
    {KEPT, {{WEB, "{'disks': 1}"}}},
    {KEPT, {{WEB, SCENE_UNREADABLE}}},
    // An incomplete copy goes, unless the configuration says that its migration has finished.
    {PRUNED, {{WEB_DISKS, COPIES(OWN("incomplete") "'next_state': 3, " STATES("1, 2, 3"))}}},
    {KEPT, {{WEB_DISKS, COPIES(USERS("incomplete") STATES("1"))}}},
    {ON_REQUEST, {{WEB_DISKS, COPIES(OWN("incomplete") STATES("1"))}, {WEB, SCENE_GONE}}},
    {KEPT,
     {{WEB_DISKS, COPIES(OWN("incomplete") "'next_state': 1, " STATES("1"))},
      {WEB, DISKS("'path': '@', " STATES("1"))}}},
    {ON_REQUEST,
     {{WEB_DISKS, COPIES(OWN("incomplete") "'next_state': 1, " STATES("1"))},
      {WEB, DISKS("'path': '@', " STATES("1"))},
      {WEB_RECORD, "migrated \n"}}},
    {PRUNED,
     {{WEB, DISKS("'path': '@', " STATES("1"))},
      {WEB_RECORD, "arriving \n"},
      {WEB_DISKS, COPIES(OWN("incomplete") "'next_state': 1, " STATES("1"))}}},
    // The snapshots that arrived with an incomplete copy don't keep it, but another machine's do.
    {PRUNED,
     {{WEB_RECORD, "arriving \n"},
      {WEB_DISKS, COPIES(OWN("incomplete") STATES("1"))},
      {WEB_SNAPSHOT, SNAPSHOT("'path': '@', 'read_only': true")},
      {WEB, DISKS("'path': '@'")}}},
    {PRUNED,
     {{WEB_RECORD, "migrated \n"},
      {WEB_DISKS, COPIES(OWN("incomplete") STATES("1"))},
      {WEB_SNAPSHOT, SNAPSHOT("'path': '@', 'read_only': true")},
      {WEB, DISKS("'path': '@'")}}},
    {KEPT,
     {{WEB_RECORD, "arriving \n"},
      {WEB_DISKS, COPIES(OWN("incomplete") STATES("1"))},
      {DB_SNAPSHOT, SNAPSHOT("'path': '@', 'read_only': true")},
      {WEB, DISKS("'path': '@'")}}},
    // Somebody needs the file, or may need it.
    {KEPT, {{WEB_DISKS, COPIES(USERS("old") "$, " STATES("1"))}}},
    {KEPT, {{"@", SCENE_LOCKED}}},
    {KEPT, {{DB, DISKS("'path': '@'")}}},
    {KEPT, {{DB, DISKS("'path': '~/link'")}, {"link", SCENE_LINK}}},
    {KEPT, {{DB, DISKS("'path': '~/top', 'base': '@'")}}},
    {KEPT, {{DB, DISKS(QCOW2_ON_IT)}}},
    {KEPT, {{DB, "{'disks': [], 'kernel': '@'}"}}},
    {KEPT, {{DB, "{'disks': [], 'initrd': '@'}"}}},
    {KEPT, {{DB, "{'disks': [], 'firmware_vars': '@'}"}}},
    {KEPT, {{DB, "{"}}},
    {KEPT, {{DB, SCENE_UNREADABLE}}},
    {KEPT, {{DB, DISKS("'path': '@'")}, {DB_RECORD, "migrating\n"}}},
    {KEPT, {{DB, DISKS("'path': '@'")}, {DB_RECORD, "damaged"}}},
    {KEPT, {{DB, DISKS("'path': '@', " STATES("1"))}, {DB_RECORD, SHARED}}},
    {PRUNED, {{DB, DISKS("'path': '@', " STATES("1"))}, {DB_RECORD, COPIED("1")}}},
    {KEPT,
     {{DB_DISKS,
       COPIES("'path': '~/top', 'base': '@', 'state': 'detached', 'made_by_ferry': false")}}},
    {KEPT,
     {{"top", "data"},
      {DB_DISKS,
       COPIES("'path': '~/top', 'backing': ['@'], 'state': 'detached', 'made_by_ferry': false")}}},
    {KEPT, {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '@'")}}},
    {KEPT, {{DB_SNAPSHOT, SNAPSHOT("'path': '@', 'read_only': true")}}},
    {KEPT, {{DB_SNAPSHOT, SNAPSHOT(QCOW2_ON_IT ", 'read_only': true")}}},
    {KEPT, {{DB_SNAPSHOT, "{"}}},
    {KEPT, {{DB_SNAPSHOT, SCENE_UNREADABLE}}},
    {KEPT, {{"machines/db/snapshots", "no directory"}}},
    {PRUNED, {{DB_SNAPSHOT, SNAPSHOT("'path': '@'")}}},
    {PRUNED, {{DB_SNAPSHOT, SNAPSHOT(QCOW2_ON_IT)}}},
    {PRUNED,
     {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '@'")},
      {"machines/db/snapshots/s/removed", ""}}},
};

START_TEST(an_old_copy_is_deleted_only_with_proof_or_on_request)
{
    scene_begin(WEB_DISK ".2");
    scene_put(WEB_DISK, "current");
    scene_put(WEB, DISKS("'path': '~/" WEB_DISK "', " STATES("1, 2")));
    scene_put(WEB_DISKS, COPIES(OWN("old") "$, " STATES("1")));
    scene_play(deletions[_i].steps);
    const bool has_current = scene_has(WEB_DISK);
    struct inventory_disk *copy = refresh();
    inventory_delete(&inventory, web, copy, false, &err);
    ck_assert_int_eq(scene_has("@"), deletions[_i].fate != PRUNED);
    inventory_delete(&inventory, web, copy, true, &err);
    ck_assert_int_eq(scene_has("@"), deletions[_i].fate == KEPT);
    prune();
    ck_assert_int_eq(scene_has(WEB_DISK), has_current);
}
END_TEST

START_TEST(a_later_file_at_the_path_of_a_deleted_disk_is_the_users)
{
    scene_begin("pool/disk");
    scene_put(WEB, DISKS("'path': '@', " STATES("1")));
    scene_put(WEB_DISKS, COPIES(OWN("current") STATES("1")));
    scene_put(WEB_RECORD, COPIED("1"));
    scene_put("pool/disk.map", "of another program");
    struct inventory_disk *copy = refresh();
    ck_assert_int_eq(inventory_delete(&inventory, web, copy, true, &err), 0);
    ck_assert(!scene_has("@") && scene_has("pool/disk.map"));
    scene_put("@", "the user's");
    refresh();
    ck_assert_int_eq(inventory_remove_machine(&inventory, web, NULL, &err), 0);
    ck_assert(scene_has("@"));
}
END_TEST

START_TEST(a_users_disk_is_not_forgotten_while_it_is_used)
{
    scene_begin("user.img");
    scene_put(WEB, _i ? "{'disks': []}" : DISKS("'path': '@'"));
    scene_put(WEB_DISKS, COPIES(USERS("current") STATES("1")));
    if (_i) // by a live-only hot plug
        scene_put("@", SCENE_LOCKED);
    struct inventory_disk *disk = refresh();
    ck_assert_int_eq(inventory_delete(&inventory, web, disk, true, &err), -EBUSY);
}
END_TEST

START_TEST(a_name_that_fits_two_files_names_none)
{
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    scene_begin(WEB_DISK ".2");
    scene_put(WEB, DISKS("'path': '~/" WEB_DISK "', " STATES("1, 2")));
    scene_put(WEB_DISKS, COPIES(OWN("old") "$, " STATES("1")));
    struct inventory_disk *copy = refresh();
    ck_assert_int_eq(inventory_find(&inventory, UUID, &machine, &disk, &err), -EINVAL);
    ck_assert(!inventory_find(&inventory, "web/disk.2", &machine, &disk, &err) && disk == copy);
    ck_assert(!inventory_find(&inventory, copy->path, &machine, &disk, &err) && disk == copy);
    ck_assert_int_eq(inventory_delete(&inventory, web, copy, true, &err), 0);
    ck_assert(!inventory_find(&inventory, UUID, &machine, &disk, &err) && disk != copy);
}
END_TEST

// The entry is all that protects the overlay's base until the file system is back.
START_TEST(a_disk_that_is_not_mounted_is_not_forgotten)
{
    scene_begin("base");
    scene_put(WEB, "{'disks': []}");
    scene_put(WEB_DISKS, COPIES("'base': '@', 'state': 'detached', 'made_by_ferry': true, "
                                "'path': '~/machines/web/disk5'"));
    refresh();
    ck_assert_int_eq(inventory_check_not_base(&inventory, scene_path("@"), &err), 0);
    scene_put(WEB_DISKS, COPIES("'base': '@', 'state': 'detached', 'made_by_ferry': true, "
                                "'path': '~/not-mounted/top'"));
    refresh();
    ck_assert_int_eq(inventory_save(&inventory, web, &err), 0);
    refresh();
    ck_assert_int_eq(inventory_check_not_base(&inventory, scene_path("@"), &err), -EBUSY);
}
END_TEST

START_TEST(a_file_is_known_by_its_inode_and_its_birth)
{
    scene_begin("disk");
    scene_put(WEB, DISKS("'path': '@'"));
    struct inventory_disk *disk = refresh();
    const struct inventory_file_id now = inventory_read_file_id(disk->path);
    disk->file = now;
    ck_assert(!inventory_is_other_file(web, disk));
    disk->file.inode++;
    ck_assert(inventory_is_other_file(web, disk));
    disk->file = (struct inventory_file_id){.inode = now.inode, .born_ns = now.born_ns + 1};
    ck_assert(inventory_is_other_file(web, disk));
    // Version 0.3.0 has recorded no file, so the time of the last start decides.
    disk->file = (struct inventory_file_id){0};
    scene_put(WEB_RECORD, "");
    ck_assert(!inventory_is_other_file(web, disk));
    ck_assert_int_eq(utimensat(AT_FDCWD, WEB_RECORD, (struct timespec[]){{1, 0}, {1, 0}}, 0), 0);
    ck_assert_int_eq(inventory_is_other_file(web, disk), now.born_ns != 0);
}
END_TEST

// In the first run the mount point has an older copy of the disk, and in the second one nothing.
START_TEST(a_mount_point_is_remembered_while_nothing_is_mounted)
{
    scene_begin("point/disk");
    if (_i)
        scene_put("@", SCENE_GONE);
    scene_put(WEB, DISKS("'path': '@'"));
    struct inventory_disk *disk = refresh();
    free(disk->mount);
    disk->mount = strdup(scene_path("point"));
    ck_assert(!inventory_update_mounts(web));
    ck_assert_int_eq(inventory_check_storage(disk, &err), -ENODEV);
}
END_TEST

static const struct {
    int image, contents; // the results for deleting the file as an image, and for changing it
    struct scene_step steps[SCENE_STEPS];
} images[] = {
    {0, 0, {{WEB, DISKS("'path': '~/top', 'base': '~/before/other/disk'")}}},
    {-EBUSY, 0, {{WEB, DISKS("'path': '~/link'")}, {"link", SCENE_LINK}}},
    {-EBUSY, -EBUSY, {{WEB, DISKS("'path': '~/top', 'base': '@'")}}},
    {-EBUSY, 0, {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '~/before/digest/disk'")}}},
    {-EBUSY, -EBUSY, {{DB_SNAPSHOT, "{"}}},
};

START_TEST(an_image_stays_while_it_may_be_needed)
{
    scene_begin("images/digest/disk");
    scene_play(images[_i].steps);
    refresh();
    ck_assert_int_eq(inventory_check_image(&inventory, scene_path("@"), &err), images[_i].image);
    ck_assert_int_eq(inventory_check_not_base(&inventory, scene_path("@"), &err),
                     images[_i].contents);
}
END_TEST

START_TEST(a_change_of_the_inventory_excludes_others)
{
    scene_begin(WEB_DISK);
    auto_close int root = open("machines", O_RDONLY);
    ck_assert_int_eq(inventory_open(&inventory, "machines", "web", INVENTORY_LOCK, &err), 0);
    ck_assert_int_ne(flock(root, LOCK_SH | LOCK_NB), 0);
}
END_TEST

// ---- ferry rm ----

static const struct {
    bool is_removed;
    struct scene_step steps[SCENE_STEPS];
} removals[] = {
    {true, {{0}}},
    {true, {{DB, DISKS("'path': '~/user.img'")}}},
    {true, {{DB, DISKS("'path': '~/machines/web2/disk'")}, {"machines/web2/disk", "data"}}},
    {false, {{"machines/web/notes.txt", "the user's"}}},
    {false, {{"machines/web/disk.img", "the user's"}}},
    {false, {{"@", SCENE_LOCKED}}},
    {false, {{DB, DISKS("'path': '@'")}}},
    {false, {{DB, DISKS("'path': '~/top', 'base': '~/link'")}, {"link", SCENE_LINK}}},
    {false, {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '@'")}}},
    {false,
     {{DB, "{'disks': [], 'kernel': '~/machines/web/kernel'}"}, {"machines/web/kernel", "data"}}},
    {false,
     {{DB, DISKS("'path': '~/machines/web/snapshots/s/disk0'")},
      {"machines/web/snapshots/s/disk0", "data"}}},
    {false,
     {{WEB_DISKS,
       COPIES("'path': '~/machines/web/disk7', 'made_by_ferry': false, 'state': 'detached'")},
      {"machines/web/disk7", "the user's"}}},
};

// The subject is the last disk, so a late check would have deleted the first one.
START_TEST(a_machine_is_removed_completely_or_not_at_all)
{
    scene_begin("pool/disk");
    scene_put(WEB_DISK, "own");
    scene_put("user.img", "the user's");
    scene_put(WEB, DISKS("'path': '~/" WEB_DISK "'}, {'path': '~/user.img'"));
    scene_put(WEB_DISKS, COPIES("'path': '~/" WEB_DISK "', 'made_by_ferry': true, 'state': "
                                "'current'}, {" OWN("detached") STATES("1")));
    scene_play(removals[_i].steps);
    refresh();
    const bool is_removed = inventory_remove_machine(&inventory, web, NULL, &err) == 0;
    ck_assert_int_eq(is_removed, removals[_i].is_removed);
    ck_assert_int_eq(scene_has(WEB) + scene_has(WEB_DISK) + scene_has("@"), is_removed ? 0 : 3);
    ck_assert(scene_has("user.img"));
}
END_TEST

// ---- templates ----

#define TEMPLATE "machines/" TEMPLATES_DIRECTORY "/0123456789ab"
#define OF_SNAPSHOT                                                                                \
    "{'template': {'version': 1, 'kind': 'snapshot', 'machine': 'db', 'snapshot': 's', "           \
    "'snapshot_ns': 5}}"
#define TAKEN_AT(time) "{'created_ns': " #time ", 'description': {'disks': []}}"

static const struct {
    enum fate fate;
    struct scene_step steps[SCENE_STEPS];
} templates[] = {
    {PRUNED, {{0}}},
    {PRUNED, {{DB, DISKS("'path': '~/top', 'base': '~/other'")}}},
    {KEPT, {{"@", SCENE_LOCKED}}},
    {KEPT, {{DB, DISKS("'path': '~/top', 'base': '@'")}}},
    {KEPT, {{DB, DISKS("'path': '~/top', 'base': '~/link'")}, {"link", SCENE_LINK}}},
    {KEPT, {{DB, DISKS("'path': '~/top', 'base': '/before/" TEMPLATE "/disk0'")}}},
    {KEPT, {{DB, "{'disks': [], 'kernel': '~/" TEMPLATE "/kernel'}"}}},
    {KEPT, {{DB, SCENE_UNREADABLE}}},
    {KEPT, {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '@'")}}},
    {KEPT, {{DB_SNAPSHOT, "{"}}},
    {ON_REQUEST, {{TEMPLATE "/" TEMPLATE_RECORD, OF_SNAPSHOT}, {DB_SNAPSHOT, TAKEN_AT(5)}}},
    {PRUNED, {{TEMPLATE "/" TEMPLATE_RECORD, OF_SNAPSHOT}, {DB_SNAPSHOT, TAKEN_AT(6)}}},
};

START_TEST(a_template_stays_while_it_may_be_needed)
{
    scene_begin(TEMPLATE "/disk0");
    scene_put("machines/" TEMPLATES_DIRECTORY "/my-own-files/notes", "the user's");
    scene_play(templates[_i].steps);
    inventory_templates_collect(scene_path("machines"), NULL, &err);
    ck_assert_int_eq(scene_has("@"), templates[_i].fate != PRUNED);
    inventory_templates_remove(scene_path("machines"), "0123456789ab", &err);
    ck_assert_int_eq(scene_has("@"), templates[_i].fate == KEPT);
    ck_assert(scene_has("machines/" TEMPLATES_DIRECTORY "/my-own-files/notes"));
}
END_TEST

START_TEST(a_template_stays_for_a_clone_without_records)
{
    scene_begin(TEMPLATE "/disk0");
    ck_assert(truncate(scene_path("@"), 1 << 20) == 0 && mkdir("machines/web", 0700) == 0);
    auto_close int directory = open(TEMPLATE, O_RDONLY);
    if (_i) // a command is still making the clone
        ck_assert_int_eq(flock(directory, LOCK_SH), 0);
    else
        ck_assert_int_eq(block_create(scene_path(WEB_DISK), scene_path("@"), 0, true, &err), 1);
    inventory_templates_remove(scene_path("machines"), "0123456789ab", &err);
    ck_assert(scene_has("@") || !inventory_needs_base(scene_path(WEB_DISK), scene_path("@")));
}
END_TEST

// ---- a machine returns ----

enum { REPLACED = INCOMING_STAGED, BESIDE = INCOMING_NEW, REFUSED = -1 };

static const struct {
    enum disk_state state;
    int own, users; // the outcome for a file that ferry has made, and for a user's file
    struct scene_step steps[SCENE_STEPS];
} returns[] = {
    {DISK_STATE_OLD, REPLACED, REPLACED, {{0}}},
    {DISK_STATE_OLD, REPLACED, REPLACED, {{WEB_DISKS, "{"}}},
    {DISK_STATE_DIVERGED, REFUSED, REFUSED, {{"@", SCENE_APPENDED}}},
    {DISK_STATE_DIVERGED, REFUSED, REFUSED, {{"@", SCENE_REWRITTEN}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{"@", SCENE_TOUCHED}}},
    {DISK_STATE_SHARED, BESIDE, BESIDE, {{WEB_RECORD, SHARED}}},
    // The record is of an earlier migration, of another disk, or damaged.
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, COPIED("")}}},
    {DISK_STATE_DETACHED, REFUSED, REFUSED, {{WEB_RECORD, LEFT("'copied': true, $, " OTHER_DISK)}}},
    {DISK_STATE_DIVERGED, REFUSED, REFUSED, {{WEB_RECORD, LEFT("'copied': true, " STATES("1"))}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, LEFT("$, " STATES("1"))}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, COPIED("1, -1")}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, "migrated \n{'version': 1, 'tar"}}},
    {DISK_STATE_UNKNOWN,
     BESIDE,
     REFUSED,
     {{WEB_RECORD, "migrated \n{'version': 1, 'target': 'b'}"}}},
    {DISK_STATE_UNKNOWN,
     BESIDE,
     REFUSED,
     {{WEB_RECORD, "migrated \n{'version': 2, 'target': 'b', 'copies': []}"}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, "migrating\n"}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, "migr"}}},
    {DISK_STATE_UNKNOWN, BESIDE, REFUSED, {{WEB_RECORD, SCENE_UNREADABLE}}},
    {DISK_STATE_CURRENT, REFUSED, REFUSED, {{WEB_RECORD, SCENE_GONE}}},
    // The disk that arrives doesn't descend from this copy.
    {DISK_STATE_OLD,
     REFUSED,
     REFUSED,
     {{WEB, DISKS("'path': '@', " STATES("1, 2, 3"))}, {WEB_RECORD, COPIED("1, 2, 3")}}},
    {DISK_STATE_OLD,
     REFUSED,
     REFUSED,
     {{WEB, DISKS("'path': '@', " STATES("1, 3"))}, {WEB_RECORD, COPIED("1, 3")}}},
    {DISK_STATE_UNKNOWN, REFUSED, REFUSED, {{WEB, DISKS("'path': '@', " STATES("1, 3"))}}},
    {DISK_STATE_OLD,
     BESIDE,
     BESIDE,
     {{WEB, DISKS("'path': '@', " OTHER_DISK)},
      {WEB_RECORD, LEFT("'copied': true, $, " OTHER_DISK)}}},
    // Somebody needs the file, or may need it.
    {DISK_STATE_OLD, BESIDE, REFUSED, {{DB, DISKS("'path': '~/top', 'base': '@'")}}},
    {DISK_STATE_OLD, BESIDE, REFUSED, {{DB, "{"}}},
};

static struct incoming_disks incoming;
static struct machine_config arriving;

static void leave(const char *disk)
{
    scene_begin(disk);
    scene_put(WEB, DISKS("'path': '@', " STATES("1")));
    scene_put(WEB_RECORD, COPIED("1"));
}

// Returns an enum incoming_way, or REFUSED.
static int choose(const char *config_text)
{
    char path[PATH_MAX];
    describe(&arriving, "web", config_text);
    refresh();
    strcpy(path, scene_path(WEB_DISK));
    if (incoming_disks_choose(&incoming, &inventory, web, &arriving, 0, false, path, &err) != 0)
        return REFUSED;
    ck_assert_int_eq(strcmp(path, scene_path("@")) != 0, incoming.ways[0] == INCOMING_NEW);
    ck_assert_uint_gt(arriving.disks[0].identity.state_count, 2);
    machine_config_set_text(&arriving.disks[0].path, path, &err);
    return (int)incoming.ways[0];
}
#define DESCENDANT DISKS("'path': '/far', " STATES("1, 2"))

START_TEST(only_a_proven_old_copy_is_overwritten)
{
    const bool is_own = _i % 2;
    leave(is_own ? WEB_DISK : "user.img");
    scene_play(returns[_i / 2].steps);
    ck_assert_int_eq(refresh()->state, returns[_i / 2].state);
    ck_assert_int_eq(choose(DESCENDANT), is_own ? returns[_i / 2].own : returns[_i / 2].users);
    prune(); // no newer copy is on this host
    ck_assert(scene_has("@"));
}
END_TEST

START_TEST(a_read_only_file_of_the_user_is_never_overwritten)
{
    leave(_i ? WEB_DISK : "user.iso");
    scene_put(WEB, DISKS("'path': '@', 'read_only': true, " STATES("1")));
    const char *medium = DISKS("'path': '/far', 'read_only': true, " STATES("1, 2"));
    ck_assert_int_eq(choose(medium), _i ? REPLACED : BESIDE);
    scene_put("@", SCENE_APPENDED);
    ck_assert_int_eq(choose(medium), BESIDE);
    ck_assert_int_eq(choose(DESCENDANT), _i ? REFUSED : BESIDE);
}
END_TEST

START_TEST(an_outdated_copy_is_overwritten_unless_it_changes_again)
{
    leave("user.img");
    scene_put("@", SCENE_APPENDED);
    scene_put(WEB_RECORD, "migrating\n");
    struct inventory_disk *copy = refresh();
    ck_assert_int_eq(inventory_outdate(&inventory, web, copy, &err), -EBUSY);
    scene_put(WEB_RECORD, SHARED);
    copy = refresh();
    ck_assert_int_eq(inventory_outdate(&inventory, web, copy, &err), -EINVAL);
    scene_put(WEB_RECORD, "migrated \n");
    copy = refresh();
    ck_assert_int_eq(inventory_outdate(&inventory, web, copy, &err), 0);
    const char *diverged = DISKS("'path': '/far', " STATES("7, 8"));
    ck_assert_int_eq(choose(diverged), REPLACED);
    if (_i == 0) {
        scene_put("@", SCENE_APPENDED);
    } else { // the machine runs here in between
        describe(&arriving, "web", DISKS("'path': '@'"));
        ck_assert_int_eq(inventory_take(scene_path("machines"), &arriving, &err), 0);
        ck_assert_int_eq(inventory_take_back(scene_path("machines"), &arriving, &err), 0);
    }
    ck_assert_int_eq(choose(diverged), REFUSED);
}
END_TEST

START_TEST(a_users_file_with_hard_links_keeps_them)
{
    leave("user.img");
    ck_assert_int_eq(link("user.img", "other.img"), 0);
    scene_put(WEB_RECORD, COPIED("1"));
    ck_assert_int_eq(choose(DESCENDANT), INCOMING_IN_PLACE);
    ck_assert_int_eq(incoming_disks_begin(&incoming, &inventory, web, &arriving, &err), 0);
    incoming_disks_abort(&incoming, scene_path("machines"), &arriving);
    ck_assert_int_eq(refresh()->state, DISK_STATE_INCOMPLETE);
    incoming_disks_clear(&inventory, web);
    ck_assert(scene_has("@"));
    // Half of it may be overwritten, so nobody may start from it.
    ck_assert_int_eq(inventory_take(scene_path("machines"), &arriving, &err), -ESTALE);
    describe(&arriving, "db", DISKS("'path': '@', 'read_only': true"));
    ck_assert_int_eq(inventory_check_usable(scene_path("machines"), &arriving, true, &err),
                     -ESTALE);
}
END_TEST

// Returns the staged copy's name in the scene.
static const char *receive(void)
{
    static char staged[PATH_MAX];
    ck_assert_int_eq(choose(DESCENDANT), REPLACED);
    ck_assert_int_eq(incoming_disks_begin(&incoming, &inventory, web, &arriving, &err), 0);
    const char *name =
        incoming_disks_path(&incoming, &arriving, 0, staged) + strlen(scene_path(""));
    scene_put(name, "arrived");
    return name;
}

static const char *const accidents[] = {SCENE_APPENDED, SCENE_TOUCHED, SCENE_LOCKED};

START_TEST(an_old_copy_that_is_used_during_the_migration_stays)
{
    int fds[MACHINE_DISKS_LIMIT];
    leave("user.img");
    const char *staged = receive();
    ck_assert_int_eq(incoming_disks_begin(&incoming, &inventory, web, &arriving, &err), -EEXIST);
    ck_assert_int_eq(incoming_disks_claim_old(&incoming, &arriving, fds, &err), 0);
    close(fds[0]);
    scene_put("@", accidents[_i]);
    ck_assert_int_lt(incoming_disks_claim_old(&incoming, &arriving, fds, &err), 0);
    close(fds[0]);
    incoming_disks_abort(&incoming, scene_path("machines"), &arriving);
    ck_assert(scene_reads("@", "subject") && !scene_has(staged));
    ck_assert_int_lt(incoming_disks_begin(&incoming, &inventory, web, &arriving, &err), 0);
}
END_TEST

START_TEST(a_crash_leaves_a_staged_copy_only_if_that_is_the_disk)
{
    enum { BEFORE_COMMIT, AFTER_COMMIT, AND_AN_EDIT };
    leave("user.img");
    const char *staged = receive();
    json_auto_t *config_json = machine_config_to_json(&arriving);
    ck_assert(_i == BEFORE_COMMIT || json_dump_file(config_json, WEB, 0) == 0);
    prune();
    ck_assert_int_eq(scene_has(staged), _i != BEFORE_COMMIT);
    if (_i == AND_AN_EDIT)
        scene_put("@", SCENE_TOUCHED);
    const int r = inventory_take(scene_path("machines"), &arriving, &err);
    ck_assert_int_eq(r, _i == AND_AN_EDIT ? -ESTALE : 0);
    ck_assert(scene_reads("@", _i == AFTER_COMMIT ? "arrived" : "subject"));
}
END_TEST

START_TEST(a_link_stays_and_its_target_is_replaced)
{
    leave("far/user.img");
    scene_put("link", SCENE_LINK);
    setenv("FERRY_DATA_DIR", scene_path("links"), 1);
    ck_assert_int_eq(path_links_record_stable(scene_path("link")), 0); // as when a user names it
    scene_put(WEB, DISKS("'path': '~/link', " STATES("1")));
    char path[PATH_MAX], staged[PATH_MAX];
    describe(&arriving, "web", DESCENDANT);
    refresh();
    strcpy(path, scene_path(WEB_DISK));
    ck_assert(!incoming_disks_choose(&incoming, &inventory, web, &arriving, 0, true, path, &err));
    machine_config_set_text(&arriving.disks[0].path, path, &err);
    scene_put(incoming_disks_path(&incoming, &arriving, 0, staged) + strlen(scene_path("")), "new");
    ck_assert_int_eq(incoming_disks_commit(&incoming, &arriving, &err), 0);
    ck_assert(scene_reads("@", "new") && scene_reads("link", "new"));
}
END_TEST

START_TEST(an_iso_that_appears_during_the_migration_is_kept)
{
    char staged[PATH_MAX];
    leave("user.img");
    describe(&arriving, "web", DISKS("'path': '~/a.iso', 'read_only': true"));
    incoming = (struct incoming_disks){.ways = {INCOMING_STAGED}};
    scene_put(incoming_disks_path(&incoming, &arriving, 0, staged) + strlen(scene_path("")), "new");
    scene_put("a.iso", "other");
    ck_assert_int_eq(incoming_disks_commit(&incoming, &arriving, &err), -EEXIST);
    ck_assert(scene_reads("a.iso", "other"));
    ck_assert_int_eq(unlink(scene_path("a.iso")), 0);
    ck_assert_int_eq(incoming_disks_commit(&incoming, &arriving, &err), 0);
    ck_assert(scene_reads("a.iso", "new"));
}
END_TEST

// Of several old copies, the others may be all that is left of their states.
START_TEST(only_the_last_used_copy_is_replaced)
{
#define EARLIER "'path': '~/earlier', 'made_by_ferry': true, 'state': 'old', " STATES("")
#define LATER   OWN("old") "$, " STATES("1")
    leave("user.img");
    scene_put("earlier", "data");
    scene_put(WEB_DISKS, _i & 1 ? COPIES(EARLIER "}, {" LATER) : COPIES(LATER "}, {" EARLIER));
    if (_i & 2)
        scene_put(WEB, "{'disks': []}");
    ck_assert_int_eq(choose(DESCENDANT), REPLACED);
}
END_TEST

START_TEST(a_file_that_the_user_has_taken_back_is_not_replaced)
{
    leave("user.img");
    struct inventory_disk *copy = refresh();
    ck_assert_int_eq(inventory_delete(&inventory, web, copy, true, &err), 0);
    ck_assert_int_eq(choose(DESCENDANT), BESIDE);
    describe(&arriving, "new", DISKS("'path': '@'"));
    ck_assert_int_eq(inventory_admit(scene_path("machines"), &arriving, 0, &err), 0);
}
END_TEST

// The configuration has been saved, but the machine stays at the source.
START_TEST(a_copy_that_never_ran_becomes_an_old_one)
{
    leave(WEB_DISK);
    receive();
    ck_assert_int_eq(incoming_disks_commit(&incoming, &arriving, &err), 0);
    scene_put(WEB, DISKS("'path': '@', " STATES("1, 2")));
    describe(&arriving, "web", DISKS("'path': '@', " STATES("1, 2")));
    ck_assert_int_eq(incoming_disks_end(&incoming, scene_path("machines"), &arriving, _i, &err), 0);
    ck_assert_int_eq(refresh()->state, _i ? DISK_STATE_OLD : DISK_STATE_UNKNOWN);
}
END_TEST

static const struct {
    enum disk_state state;
    const char *record, *described;
} arrivals[] = {
    {DISK_STATE_CURRENT, "here     \n", DISKS("'path': '@', " STATES("1, 2"))},
    {DISK_STATE_INCOMPLETE, "here     \n", DISKS("'path': '@', " STATES("1"))},
    {DISK_STATE_INCOMPLETE, "here     \n", DISKS("'path': '@', " STATES("1, 2, 3"))},
    {DISK_STATE_INCOMPLETE, "arriving \n", DISKS("'path': '@', " STATES("1, 2"))},
    {DISK_STATE_INCOMPLETE, "damaged", DISKS("'path': '@', " STATES("1, 2"))},
};

START_TEST(a_copy_is_complete_only_when_all_records_say_so)
{
    scene_begin(WEB_DISK);
    scene_put(WEB, arrivals[_i].described);
    scene_put(WEB_RECORD, arrivals[_i].record);
    scene_put(WEB_DISKS, COPIES(OWN("incomplete") "'next_state': 2, " STATES("1, 2")));
    ck_assert_int_eq(refresh()->state, arrivals[_i].state);
    describe(&arriving, "web", arrivals[_i].described);
    ck_assert_int_eq(inventory_take(scene_path("machines"), &arriving, &err), _i ? -ESTALE : 0);
    scene_put(WEB_RECORD, "arriving \n");
    scene_put(WEB_DISKS, SCENE_GONE);
    ck_assert_int_eq(refresh()->state, DISK_STATE_INCOMPLETE);
}
END_TEST

// Version 0.2.0 took no stamps. Only the time of its record says whether a file has changed since.
START_TEST(a_file_that_an_older_version_has_left_needs_an_intact_time)
{
    enum { UNCHANGED, CHANGED_LATER, RECORD_COPIED, OTHER_MACHINE, OF_FERRY, UNDECIDED };
    struct statx record;
    scene_begin(_i == OF_FERRY ? WEB_DISK : "user.img");
    scene_put(WEB, DISKS("'path': '@'"));
    scene_put(WEB_RECORD, _i == UNDECIDED ? "migrating\n" : "migrated \n");
    ck_assert_int_eq(statx(AT_FDCWD, WEB_RECORD, 0, STATX_BTIME, &record), 0);
    struct timespec left = {.tv_sec = time(NULL) + (_i == CHANGED_LATER ? -3600 : 3600)};
    if (_i == RECORD_COPIED) // without a time of birth, this is like CHANGED_LATER
        left = (struct timespec){record.stx_btime.tv_sec, record.stx_btime.tv_nsec};
    ck_assert_int_eq(utimensat(AT_FDCWD, WEB_RECORD, (struct timespec[]){left, left}, 0), 0);
    describe(&arriving, "web", DISKS("'path': '/far'"));
    const struct uuid source = {{_i == OTHER_MACHINE}};
    arriving.disks[0].identity = incoming_disks_derive_identity(&source, 0, scene_path("@"));
    const struct inventory_disk *copy = refresh();
    incoming_disks_recognise(web, &arriving);
    ck_assert_int_eq(copy->state, _i == UNCHANGED ? DISK_STATE_OLD : DISK_STATE_UNKNOWN);
    ck_assert_int_eq(incoming_disks_find_copy(web, &arriving.disks[0]) == copy,
                     _i <= RECORD_COPIED);
    const bool is_in_doubt = _i == CHANGED_LATER || _i == RECORD_COPIED;
    ck_assert_int_eq(incoming_disks_check_variables(&inventory, web, copy->path, &err),
                     is_in_doubt ? -EEXIST : 0);
    scene_put(DB, "{'disks': [], 'firmware_vars': '@'}");
    refresh();
    ck_assert_int_lt(incoming_disks_check_variables(&inventory, web, scene_path("@"), &err), 0);
}
END_TEST

// ---- starts ----

START_TEST(a_forced_start_diverges_from_the_disk_that_has_left)
{
    auto_config struct machine_config there = {0};
    leave(WEB_DISK);
    describe(&there, "web", DESCENDANT);
    describe(&arriving, "web", DISKS("'path': '@', " STATES("1")));
    ck_assert_int_eq(inventory_take(scene_path("machines"), &arriving, &err), 0);
    ck_assert_int_eq(disk_identity_compare(&arriving.disks[0].identity, &there.disks[0].identity),
                     DISK_DIVERGED);
    ck_assert_int_eq(inventory_take_back(scene_path("machines"), &arriving, &err), 0);
    ck_assert_int_eq(choose(DESCENDANT), REFUSED); // even if the record is no longer written
}
END_TEST

// Whether the machine "new" may write to a user's file.
static const struct {
    int result;
    struct scene_step steps[SCENE_STEPS];
} writers[] = {
    {0, {{WEB, DISKS("'path': '@'")}}},
    {-EBUSY, {{WEB, DISKS("'path': '@', " STATES("1"))}, {WEB_RECORD, COPIED("1")}}},
    {-EBUSY, {{WEB, DISKS("'path': '@'")}, {WEB_RECORD, "migrating\n"}}},
    {-EBUSY, {{WEB, DISKS("'path': '@'")}, {WEB_RECORD, "damaged"}}},
    {0, {{WEB, DISKS("'path': '@', " STATES("1"))}, {WEB_RECORD, SHARED}}},
    {0, {{WEB, DISKS("'path': '@', 'read_only': true")}, {WEB_RECORD, "migrating\n"}}},
    {0, {{WEB, DISKS("'path': '~/top', 'base': '~/other'")}, {"top", "data"}}},
    {-EBUSY, {{WEB, DISKS("'path': '~/top', 'base': '@'")}, {"top", "data"}}},
    {-EBUSY, {{WEB, DISKS("'path': '~/not-mounted/top', 'base': '@'")}}},
    {-EBUSY, {{WEB, DISKS(QCOW2_ON_IT)}, {"top", "a damaged header"}}},
    {-EBUSY,
     {{WEB_DISKS,
       COPIES("'path': '~/top', 'base': '@', 'state': 'detached', 'made_by_ferry': false")},
      {"top", "data"}}},
    {-EBUSY, {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '@'")}}},
    {0, {{DB_SNAPSHOT, SNAPSHOT("'path': '~/top', 'base': '~/other'")}}},
    {0, {{DB_SNAPSHOT, SNAPSHOT("'path': '@', 'read_only': true")}}},
};

START_TEST(nobody_writes_to_an_old_copy_or_to_a_base)
{
    scene_begin("user.img");
    scene_play(writers[_i].steps);
    describe(&arriving, "new", DISKS("'path': '@'"));
    ck_assert_int_eq(inventory_admit(scene_path("machines"), &arriving, 0, &err),
                     writers[_i].result);
    arriving.disks[0].read_only = true;
    ck_assert_int_eq(inventory_admit(scene_path("machines"), &arriving, 0, &err), 0);
}
END_TEST

START_TEST(a_machine_does_not_write_to_the_base_of_its_other_disk)
{
    scene_begin("user.img");
    describe(&arriving, "new", DISKS("'path': '@'}, {'path': '~/top', 'base': '@'"));
    ck_assert_int_eq(inventory_admit(scene_path("machines"), &arriving, 0, &err), -EBUSY);
}
END_TEST

static const struct {
    bool is_same_disk;
    struct scene_step steps[SCENE_STEPS];
} comebacks[] = {
    {true, {{0}}},
    {true, {{WEB_DISKS, COPIES(OWN("detached") STATES("1"))}}},
    {true, {{WEB, DISKS("'path': '@'")}, {"@", SCENE_APPENDED}}},
    {false, {{"@", SCENE_APPENDED}}},
    {false, {{"@", SCENE_TOUCHED}}},
    {false, {{WEB_DISKS, COPIES(USERS("old") "$, " STATES("1"))}}},
    {false, {{WEB_DISKS, COPIES(USERS("detached") "'forgotten': true, $, " STATES("1"))}}},
    {false, {{WEB_DISKS, COPIES(OWN("detached") STATES("1"))}, {"@", SCENE_GONE}}},
};

START_TEST(only_the_same_file_gets_a_detached_disks_identity)
{
    char text[UUID_TEXT_SIZE];
    scene_begin("user.img");
    scene_put(WEB, "{'disks': []}");
    scene_put(WEB_DISKS, COPIES(USERS("detached") "$, " STATES("1")));
    scene_play(comebacks[_i].steps);
    describe(&arriving, "web", DISKS("'path': '@'"));
    ck_assert_int_eq(inventory_admit(scene_path("machines"), &arriving, ADMIT_FORCE, &err), 0);
    ck_assert(disk_identity_is_set(&arriving.disks[0].identity));
    ck_assert_int_eq(strcmp(uuid_format(&arriving.disks[0].identity.uuid, text), UUID) == 0,
                     comebacks[_i].is_same_disk);
}
END_TEST

START_TEST(a_disk_keeps_its_identity_and_its_maker_when_it_is_moved_or_detached)
{
    char root[PATH_MAX];
    auto_config struct machine_config without = {0};
    scene_begin("pool/moved");
    strcpy(root, scene_path("machines"));
    scene_put(_i ? WEB_DISK : "user.img", "data");
    scene_put(WEB, _i ? DISKS("'path': '~/" WEB_DISK "', 'needs_consent': true, " STATES("1"))
                      : DISKS("'path': '~/user.img', 'needs_consent': true, " STATES("1")));
    // A disk of the other maker had this path before.
    scene_put(WEB_DISKS, _i ? COPIES(USERS("old") OTHER_DISK) : COPIES(OWN("old") OTHER_DISK));
    refresh();
    const struct disk_identity identity = web->disks[1].identity;
    ck_assert_int_eq(inventory_note_move(root, "web", &web->disks[1], scene_path("@"), &err), 0);
    scene_put(WEB, DISKS("'path': '@'"));
    scene_put("@", SCENE_APPENDED);
    describe(&without, "web", "{'disks': []}");
    ck_assert_int_eq(inventory_detach_others(root, &without, &err), 0);
    scene_put(WEB, "{'disks': []}");
    const struct inventory_disk *disk = refresh();
    ck_assert(disk->made_by_ferry == _i && disk->state == DISK_STATE_DETACHED);
    ck_assert_uint_eq(web->disk_count, 1 + (size_t)_i); // the former file is still there, unlisted
    describe(&arriving, "web", DISKS("'path': '@'"));
    ck_assert_int_eq(inventory_admit(root, &arriving, 0, &err), 0);
    ck_assert_int_eq(disk_identity_compare(&arriving.disks[0].identity, &identity), DISK_SAME);
    ck_assert(arriving.disks[0].identity.needs_consent);
}
END_TEST

START_TEST(an_overlay_is_never_used_without_its_base)
{
    char root[PATH_MAX];
    scene_begin("base");
    strcpy(root, scene_path("machines"));
    ck_assert_int_eq(truncate("base", 1 << 20), 0);
    ck_assert_int_eq(block_create(scene_path("top"), scene_path("@"), 0, true, &err), 1);
    if (!inventory_needs_base(scene_path("top"), scene_path("@")))
        return; // this file system has reflinks
    if (_i)
        scene_put("top.map", SCENE_GONE);
    scene_put(WEB, "{'disks': []}");
    describe(&arriving, "web", DISKS("'path': '~/top'"));
    ck_assert_int_eq(inventory_admit(root, &arriving, 0, &err), -EINVAL);
    describe(&arriving, "web", DISKS("'path': '~/top', 'base': '@', " STATES("1")));
    ck_assert_int_eq(inventory_attach(root, "web", &arriving, &err), 0);
    describe(&arriving, "web", DISKS("'path': '~/top'"));
    ck_assert_int_eq(inventory_admit(root, &arriving, 0, &err), 0);
    ck_assert_str_eq(arriving.disks[0].base, scene_path("@"));
    ck_assert_uint_eq(disk_identity_state(&arriving.disks[0].identity), 1);
}
END_TEST

// ---- single files ----

START_TEST(undoing_takes_no_data)
{
    scene_begin("disk");
    ck_assert_int_eq(truncate("disk", 1 << 20), 0);
    disk_files_undo_growth(scene_path("@"), 0);
    ck_assert(scene_reads("@", "subject"));
    disk_files_undo_growth(scene_path("@"), 2 << 20);
    ck_assert_uint_eq(disk_stamp_read("disk").size, 1 << 20);
    scene_put("@", SCENE_LOCKED);
    disk_files_undo_growth(scene_path("@"), 1 << 19);
    disk_files_undo_creation(scene_path("@"));
    ck_assert_int_eq(disk_files_delete_medium(scene_path("@"), &err), -EAGAIN);
    ck_assert_uint_eq(disk_stamp_read("disk").size, 1 << 20);
}
END_TEST

// A migration sends no zeroes to such a file.
START_TEST(a_file_that_is_overwritten_in_place_keeps_nothing)
{
    scene_begin("disk");
    ck_assert_int_eq(close(disk_files_open_in_place(scene_path("@"), 4096, _i, &err)), 0);
    ck_assert_int_eq(scene_reads("@", "subject"), _i);
    ck_assert_uint_eq(disk_stamp_read("disk").size, 4096);
}
END_TEST

START_TEST(moves_and_deletions_spare_other_files)
{
    scene_begin("disk");
    scene_put("other", "other");
    scene_put("other.map", "of another program");
    scene_put("link", SCENE_LINK);
    ck_assert_int_eq(disk_files_move(scene_path("other"), scene_path("@"), &err), -EEXIST);
    ck_assert_int_eq(disk_files_delete_moved(scene_path("other"), false, &err), 0);
    ck_assert(scene_has("other"));
    ck_assert_int_eq(disk_files_delete_moved(scene_path("other"), true, &err), 0);
    disk_files_undo_creation(scene_path("link"));
    ck_assert(scene_reads("@", "subject") && scene_has("other.map") && !scene_has("other"));
}
END_TEST

static void tear_down(void)
{
    inventory_close(&inventory);
    machine_config_free(&arriving);
}

int main(void)
{
    Suite *suite = suite_create("inventory");
    TCase *tests = tcase_create("inventory");
    tcase_add_checked_fixture(tests, NULL, tear_down);
    tcase_add_loop_test(tests, an_old_copy_is_deleted_only_with_proof_or_on_request, 0,
                        COUNT(deletions));
    tcase_add_test(tests, a_later_file_at_the_path_of_a_deleted_disk_is_the_users);
    tcase_add_loop_test(tests, a_users_disk_is_not_forgotten_while_it_is_used, 0, 2);
    tcase_add_loop_test(tests, a_machine_is_removed_completely_or_not_at_all, 0, COUNT(removals));
    tcase_add_loop_test(tests, only_a_proven_old_copy_is_overwritten, 0, 2 * COUNT(returns));
    tcase_add_loop_test(tests, a_read_only_file_of_the_user_is_never_overwritten, 0, 2);
    tcase_add_loop_test(tests, an_outdated_copy_is_overwritten_unless_it_changes_again, 0, 2);
    tcase_add_test(tests, a_users_file_with_hard_links_keeps_them);
    tcase_add_loop_test(tests, an_old_copy_that_is_used_during_the_migration_stays, 0,
                        COUNT(accidents));
    tcase_add_loop_test(tests, a_crash_leaves_a_staged_copy_only_if_that_is_the_disk, 0, 3);
    tcase_add_test(tests, a_forced_start_diverges_from_the_disk_that_has_left);
    tcase_add_loop_test(tests, nobody_writes_to_an_old_copy_or_to_a_base, 0, COUNT(writers));
    tcase_add_test(tests, a_machine_does_not_write_to_the_base_of_its_other_disk);
    tcase_add_loop_test(tests, only_the_same_file_gets_a_detached_disks_identity, 0,
                        COUNT(comebacks));
    tcase_add_test(tests, undoing_takes_no_data);
    tcase_add_test(tests, moves_and_deletions_spare_other_files);
    tcase_add_test(tests, a_name_that_fits_two_files_names_none);
    tcase_add_test(tests, a_disk_that_is_not_mounted_is_not_forgotten);
    tcase_add_test(tests, a_file_is_known_by_its_inode_and_its_birth);
    tcase_add_loop_test(tests, a_mount_point_is_remembered_while_nothing_is_mounted, 0, 2);
    tcase_add_loop_test(tests, an_image_stays_while_it_may_be_needed, 0, COUNT(images));
    tcase_add_test(tests, a_change_of_the_inventory_excludes_others);
    tcase_add_test(tests, a_link_stays_and_its_target_is_replaced);
    tcase_add_test(tests, an_iso_that_appears_during_the_migration_is_kept);
    tcase_add_loop_test(tests, only_the_last_used_copy_is_replaced, 0, 4);
    tcase_add_test(tests, a_file_that_the_user_has_taken_back_is_not_replaced);
    tcase_add_loop_test(tests, a_copy_that_never_ran_becomes_an_old_one, 0, 2);
    tcase_add_loop_test(tests, a_copy_is_complete_only_when_all_records_say_so, 0, COUNT(arrivals));
    tcase_add_loop_test(tests, a_file_that_an_older_version_has_left_needs_an_intact_time, 0, 6);
    tcase_add_loop_test(tests, a_disk_keeps_its_identity_and_its_maker_when_it_is_moved_or_detached,
                        0, 2);
    tcase_add_loop_test(tests, an_overlay_is_never_used_without_its_base, 0, 2);
    tcase_add_loop_test(tests, a_file_that_is_overwritten_in_place_keeps_nothing, 0, 2);
    tcase_add_loop_test(tests, a_template_stays_while_it_may_be_needed, 0, COUNT(templates));
    tcase_add_loop_test(tests, a_template_stays_for_a_clone_without_records, 0, 2);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
