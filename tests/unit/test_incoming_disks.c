// What an incoming migration does to the other files on a single host. Each row changes one fact.
// test_inventory.c covers the replacement of old copies.
#include <string.h>

#include "host/disks/incoming_disks.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define STATES(list)   "'uuid': '11111111-1111-4111-8111-111111111111', 'history': [" list "]"
#define OTHER_DISK     "'uuid': '22222222-2222-4222-8222-222222222222', 'history': [1]"
#define DISKS(members) "{'disks': [{" members "}]}"
#define FILE_IS(state, made_by_ferry, members)                                                     \
    "{'version': 1, 'copies': [{'path': '@', 'state': '" state                                     \
    "', 'made_by_ferry': " #made_by_ferry ", " members STATES("1") "}]}"
#define DESCENDANT DISKS("'path': '~/new', " STATES("1, 2"))

static struct error err;

static void describe(struct machine_config *config, const char *text)
{
    json_auto_t *config_json = scene_parse(text);
    ck_assert_msg(!machine_config_read(config, config_json, ORIGIN_HOST, &err), "%s", err.message);
    strcpy(config->name, "web");
}

static const struct {
    enum disk_state state;
    const char *file, *config;
    bool has_failed; // the machine keeps running at the source
} returns[] = {
    {DISK_STATE_OLD, FILE_IS("shared", false, ""), .config = DESCENDANT},
    {DISK_STATE_UNKNOWN, FILE_IS("shared", true, ""), .config = DESCENDANT},
    {DISK_STATE_DETACHED, FILE_IS("shared", false, "'read_only': true, "), .config = DESCENDANT},
    {DISK_STATE_DETACHED, FILE_IS("shared", false, ""),
     .config = DISKS("'path': '~/new', " OTHER_DISK)},
    {DISK_STATE_DETACHED, FILE_IS("detached", false, ""), .config = DESCENDANT},
    {DISK_STATE_SHARED, FILE_IS("shared", false, ""),
     .config = DISKS("'path': '~/new', " STATES("1"))},
    {DISK_STATE_SHARED, FILE_IS("shared", false, ""), DESCENDANT, .has_failed = true},
};

// The machine may have written to the file while it was away, so no later return may replace it.
START_TEST(a_shared_file_that_the_machine_returns_without_is_kept)
{
    const struct incoming_disks incoming = {0};
    auto_config struct machine_config config = {0};
    auto_inventory struct inventory inventory = {0};
    scene_begin("shared.img");
    scene_put("new", "data");
    scene_put("machines/web/description.json", returns[_i].config);
    scene_put("machines/web/disks.json", returns[_i].file);
    describe(&config, returns[_i].config);
    const char *root = scene_path("machines");
    ck_assert_int_eq(incoming_disks_end(&incoming, root, &config, returns[_i].has_failed, &err), 0);
    ck_assert_int_eq(inventory_open(&inventory, root, "web", INVENTORY_EVERYTHING, &err), 0);
    const struct inventory_disk *file =
        inventory_find_file(inventory_find_machine(&inventory, "web"), scene_path("@"));
    ck_assert_int_eq(file->state, returns[_i].state);
    ck_assert(file->state != DISK_STATE_OLD ||
              disk_identity_compare(&file->identity, &config.disks[0].identity) == DISK_DIVERGED);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("incoming disks");
    TCase *tests = tcase_create("returns");
    tcase_add_loop_test(tests, a_shared_file_that_the_machine_returns_without_is_kept, 0,
                        COUNT(returns));
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
