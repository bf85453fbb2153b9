// The class of each kind of resource, and which hosts can run its machine. The machine last ran on
// host "a". Host "b" declares and shares almost everything, and "c" only has a copy of one pool.
#include <fnmatch.h>

#include "cluster/records/verdict.h"
#include "cluster/records/whereabouts.h"
#include "tests/unit/run_suite.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))
#define JSON(...)    #__VA_ARGS__

// clang-format off
#define POOLS JSON({"name": "all", "path": "/srv", "shared": true},                                \
                   {"name": "own", "path": "/srv/own/", "shared": false},                          \
                   {"name": "copy", "path": "/copy", "shared": true},                              \
                   {"name": "san", "path": "/dev/san", "shared": true, "type": "lvm"},             \
                   {"name": "vg", "path": "/dev/vg", "shared": false, "type": "lvm"})
// clang-format on
#define FACTS(nets) "{\"pools\": [" POOLS "], \"nets\": [" nets "]}"
#define PROVED(key, directory, proof)                                                              \
    "\"" key "\": {\"directory\": \"" directory "\", \"marker\": \"m\", \"proof\": \"" proof "\"}"
#define STORAGE(all, copy)                                                                         \
    "{\"directories\": {" PROVED("all:", "/srv", all) ", " PROVED("copy:", "/copy", copy) "}}"

static struct host_entry hosts[3];
static struct record_view view;
static struct machine_entry entry;

static void set_up(void)
{
    static char facts[][600] = {
        FACTS("\"lan\", \"lab\""), FACTS("\"lan\""),
        "{\"pools\": [{\"name\": \"all\", \"path\": \"/mnt\", \"shared\": true}]}"};
    static char storage[][300] = {STORAGE("p1", "p2"), STORAGE("p1", "p3"), STORAGE("p4", "p5")};
    for (int i = 0; i < COUNT(hosts); i++)
        hosts[i] = (struct host_entry){.name = {(char)('a' + i)},
                                       .host = {.mod = 1, .facts = facts[i], .storage = storage[i]},
                                       .status.mod = 1};
    view = (struct record_view){.hosts = hosts, .host_count = COUNT(hosts)};
    entry = (struct machine_entry){.machine.mod = 1, .owner = {.mod = 1, .ran = true, .home = "a"}};
    entry.owner.disks.protection = DISK_NEVER_PROTECTED;
}

#define DISK(path)           "{\"disks\": [{\"path\": \"" path "\"}]}"
#define ISO(path)            "{\"disks\": [{\"path\": \"" path "\", \"read_only\": true}]}"
#define MEMBER(key, path)    "{\"" key "\": \"" path "\"}"
#define NIC(kind, key, name) "{\"nets\": [{\"kind\": \"" kind "\", \"" key "\": \"" name "\"}]}"
#define PORT(entry)          "{\"nets\": [{\"kind\": \"user\", \"forward\": [\"" entry "\"]}]}"
#define HAS                  true
#define NO                   false

static const struct {
    const char *config_text;
    enum resource_kind kind; // of the last resource
    enum resource_class class;
    bool on_b, on_c;
} rows[] = {
    {DISK("all:x"), RESOURCE_DISK, RESOURCE_SHARED, HAS, NO},
    {DISK("copy:x"), RESOURCE_DISK, RESOURCE_PINNED, NO, NO},
    {DISK("own:x"), RESOURCE_DISK, RESOURCE_LOCAL, NO, NO},
    {DISK("all:own/x"), RESOURCE_DISK, RESOURCE_LOCAL, NO, NO},
    {DISK("/srv/own/x"), RESOURCE_DISK, RESOURCE_LOCAL, NO, NO},
    {DISK("/var/x"), RESOURCE_DISK, RESOURCE_PINNED, NO, NO},
    {DISK("san:x"), RESOURCE_DISK, RESOURCE_SHARED, HAS, NO},
    {DISK("vg:x"), RESOURCE_DISK, RESOURCE_PINNED, NO, NO},
    {DISK("/dev/sdb"), RESOURCE_DISK, RESOURCE_PINNED, NO, NO},
    {ISO("all:x"), RESOURCE_ISO, RESOURCE_SHARED, HAS, HAS},
    {ISO("copy:x"), RESOURCE_ISO, RESOURCE_SHARED, HAS, NO},
    {ISO("/srv/owner/x"), RESOURCE_ISO, RESOURCE_SHARED, HAS, NO},
    {ISO("/srv2/x"), RESOURCE_ISO, RESOURCE_PINNED, NO, NO},
    {ISO("/srv/../x"), RESOURCE_ISO, RESOURCE_PINNED, NO, NO},
    {ISO("nbd://server/x"), RESOURCE_ISO, RESOURCE_SHARED, HAS, HAS},
    {ISO("nbd+unix:///x?socket=/s"), RESOURCE_ISO, RESOURCE_PINNED, NO, NO},
    {DISK("all:x\", \"base\": \"/var/x"), RESOURCE_BASE, RESOURCE_PINNED, NO, NO},
    {MEMBER("kernel", "/boot/x"), RESOURCE_KERNEL, RESOURCE_PINNED, NO, NO},
    {MEMBER("initrd", "own:x"), RESOURCE_KERNEL, RESOURCE_LOCAL, NO, NO},
    {MEMBER("firmware_vars", "all:x"), RESOURCE_VARIABLES, RESOURCE_SHARED, HAS, NO},
    {MEMBER("firmware_vars", "/var/x"), RESOURCE_VARIABLES, RESOURCE_PINNED, NO, NO},
    {NIC("named", "network", "lan"), RESOURCE_NIC, RESOURCE_SHARED, HAS, NO},
    {NIC("named", "network", "lab"), RESOURCE_NIC, RESOURCE_PINNED, NO, NO},
    {NIC("macvtap", "interface", "lan"), RESOURCE_NIC, RESOURCE_SHARED, HAS, NO},
    {NIC("tap", "interface", "tap0"), RESOURCE_NIC, RESOURCE_PINNED, NO, NO},
    {PORT("tcp=192.0.2.7/80"), RESOURCE_NIC, RESOURCE_PINNED, NO, NO},
    {PORT("tcp=0.0.0.0%lan/80"), RESOURCE_NIC, RESOURCE_SHARED, HAS, NO},
    {NIC("socket", "path", "/srv/s"), RESOURCE_SOCKET, RESOURCE_PINNED, NO, NO},
};

static void classify(struct whereabouts *where, const char *config_text)
{
    entry.machine.config_text = (char *)config_text;
    whereabouts_of(where, &view, &entry);
}

// The second half of the runs shows that the answers don't depend on which hosts are alive.
START_TEST(each_resource_has_a_class)
{
    auto_whereabouts struct whereabouts where = {0};
    const int row = _i % COUNT(rows);
    hosts[0].status.fenced = hosts[1].status.fenced = _i != row;
    classify(&where, rows[row].config_text);
    ck_assert_uint_gt(where.count, 0);
    const struct resource *last = &where.resources[where.count - 1];
    ck_assert_int_eq(last->kind, rows[row].kind);
    ck_assert_int_eq(last->class, rows[row].class);
    ck_assert_int_eq(whereabouts_host_has(&where, &hosts[0], RESOURCES_ALL), HAS);
    ck_assert_int_eq(whereabouts_host_has(&where, &hosts[1], RESOURCES_ALL), rows[row].on_b);
    ck_assert_int_eq(whereabouts_host_has(&where, &hosts[2], RESOURCES_ALL), rows[row].on_c);
    ck_assert_ptr_eq(whereabouts_tie(&where, RESOURCES_ALL), rows[row].on_b ? NULL : last);
    ck_assert_int_eq(whereabouts_host_has(&where, &hosts[1], RESOURCES_ALL & ~last->kind), HAS);
    ck_assert(!where.is_lost);
}
END_TEST

START_TEST(protection_is_only_lost_with_the_same_resources)
{
    auto_whereabouts struct whereabouts where = {0};
    strcpy(entry.owner.disks.proofs, "p1");
    classify(&where, DISK("all:x"));
    entry.owner.disks.protection = where.protection;
    classify(&where, DISK("/var/x"));
    ck_assert(!where.is_lost);
    hosts[1].host.storage = NULL;
    classify(&where, DISK("all:x"));
    ck_assert(where.is_lost);
    entry.owner.disks.protection = where.protection;
    classify(&where, DISK("all:x\"}, {\"path\": \"all:added"));
    ck_assert(where.is_lost);
}
END_TEST

START_TEST(an_old_record_was_protected_if_its_proof_was_shared)
{
    auto_whereabouts struct whereabouts where = {0};
    entry.owner.disks.protection = 0;
    strcpy(entry.owner.disks.proofs, _i ? "p1" : "p2");
    classify(&where, DISK("/var/vms/mail-1f2e3d4c/disk"));
    ck_assert_int_eq(where.is_lost, _i);
    const struct tie_text text = whereabouts_explain(&where, where.resources);
    ck_assert_ptr_nonnull(strstr(text.fix, "=/var/vms`"));
}
END_TEST

START_TEST(a_removed_host_leaves_only_its_recorded_proofs)
{
    auto_whereabouts struct whereabouts where = {0};
    view = (struct record_view){.hosts = hosts + 1, .host_count = 2};
    strcpy(entry.owner.disks.proofs, _i ? "p2" : "p1");
    classify(&where, _i ? DISK("copy:x") : DISK("all:x"));
    ck_assert_int_eq(where.resources[0].class, _i ? RESOURCE_PINNED : RESOURCE_SHARED);
    ck_assert_int_eq(whereabouts_host_has(&where, &hosts[1], RESOURCES_DATA), _i ? NO : HAS);
}
END_TEST

START_TEST(a_storage_outage_ties_no_machine)
{
    auto_whereabouts struct whereabouts where = {0};
    hosts[1].host.storage = (char *)STORAGE("p1\", \"error\": \"I/O error", "p3");
    classify(&where, DISK("all:x"));
    ck_assert_ptr_null(whereabouts_tie(&where, RESOURCES_ALL));
    ck_assert(!whereabouts_host_has(&where, &hosts[1], RESOURCES_ALL));
}
END_TEST

START_TEST(a_waived_tie_hides_no_other)
{
    auto_whereabouts struct whereabouts where = {0};
    strcpy(entry.machine.host, "b");
    classify(&where, JSON({"kernel" : "/x/k", "initrd" : "own:i"}));
    ck_assert_ptr_eq(whereabouts_tie_to(&where, &view, &entry, "a"), &where.resources[1]);
}
END_TEST

static const char *const proposals[][2] = {
    {MEMBER("kernel", "/boot/k"), "*attach the copy*"},
    {ISO("/home/anna/x"), "*attach the copy*"},
    {DISK("/var/lib/x"), "*attach the copy*"},
    {DISK("/all/x"), "*add `host-pool = all1=/all` to *overwrite*"},
    {DISK("/vm/x\", \"base\": \"/vm/y"), "*add `host-pool = vm=/vm` to *"},
    {DISK("/vm/x\", \"base\": \"/b/vm/y"), "*add `host-pool = vm=/vm`, `host-pool = vm?*=/b/vm` *"},
};

START_TEST(the_fix_lists_each_harmless_pool_once)
{
    auto_whereabouts struct whereabouts where = {0};
    classify(&where, proposals[_i][0]);
    const struct tie_text text = whereabouts_explain(&where, where.resources);
    ck_assert_msg(fnmatch(proposals[_i][1], text.fix, 0) == 0, "%s", text.fix);
}
END_TEST

START_TEST(a_stopped_machine_reports_what_the_upgrade_cost)
{
    entry.machine.config_text = (char *)MEMBER("kernel", "/vm/k");
    entry.machine.desired = DESIRED_STOPPED;
    ck_assert_int_eq(verdict_of_machine(&view, &entry).kind, VERDICT_FINE);
    entry.owner.disks.protection = 0;
    ck_assert_ptr_nonnull(strstr(verdict_of_machine(&view, &entry).reason, "vm=/vm"));
}
END_TEST

START_TEST(only_a_lost_disk_calls_for_a_backup)
{
    entry.machine.config_text = (char *)(_i ? DISK("own:x") : ISO("own:x"));
    hosts[0].status.fenced = hosts[0].status.declared_dead = true;
    const struct verdict verdict = verdict_of_machine(&view, &entry);
    ck_assert_ptr_nonnull(strstr(verdict.reason, _i ? "Restore a backup" : "no backup"));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("whereabouts");
    TCase *tests = tcase_create("whereabouts");
    tcase_add_checked_fixture(tests, set_up, NULL);
    tcase_add_loop_test(tests, each_resource_has_a_class, 0, 2 * COUNT(rows));
    tcase_add_test(tests, protection_is_only_lost_with_the_same_resources);
    tcase_add_loop_test(tests, a_removed_host_leaves_only_its_recorded_proofs, 0, 2);
    tcase_add_loop_test(tests, an_old_record_was_protected_if_its_proof_was_shared, 0, 2);
    tcase_add_test(tests, a_storage_outage_ties_no_machine);
    tcase_add_test(tests, a_waived_tie_hides_no_other);
    tcase_add_loop_test(tests, the_fix_lists_each_harmless_pool_once, 0, COUNT(proposals));
    tcase_add_test(tests, a_stopped_machine_reports_what_the_upgrade_cost);
    tcase_add_loop_test(tests, only_a_lost_disk_calls_for_a_backup, 0, 2);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
