// A step of the manager visits only the unsettled machines. It must not miss anything by that.
#include <check.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/manager/manager.h"
#include "tests/unit/run_suite.h"

static unsigned seed = 1;

static unsigned pick(unsigned count)
{
    return (unsigned)rand_r(&seed) % count;
}

static bool rarely(void)
{
    return pick(5) == 0;
}

static void pick_host(char name[NAME_LIMIT + 1])
{
    static const char *const names[] = {"a", "b", "unknown", ""};
    strcpy(name, names[pick(4)]);
}

static void pick_records_of_host(struct host_entry *host)
{
    static char facts[] = "{\"pools\":[{\"name\":\"own\",\"path\":\"/own\",\"shared\":false}]}";
    host->host = (struct host_record){.mod = 1, .draining = rarely(), .facts = facts};
    host->status = (struct host_status_record){
        .mod = 1, .incarnation = 2, .fenced = rarely(), .unreported = rarely()};
}

static void pick_records_of_machine(struct machine_entry *entry)
{
    static char config_text[] = "{\"disks\":[{\"path\":\"own:disk\"}]}";
    entry->machine = (struct machine_record){.mod = !rarely(),
                                             .desired = pick(2) ? DESIRED_RUNNING : DESIRED_STOPPED,
                                             .config_text = config_text};
    entry->owner = (struct owner_record){.mod = !rarely(),
                                         .stage = pick(OWNER_STARTED + 1),
                                         .incarnation = rarely() ? 1 : 2,
                                         .ran = true,
                                         .offline = rarely(),
                                         .unbounded = rarely(),
                                         .usage.since_ms = !rarely()};
    entry->tombstone.mod = rarely();
    entry->machine.host[0] = 'a';
    pick_host(entry->owner.stage == OWNER_NONE ? entry->owner.home : entry->owner.host);
    if (rarely())
        pick_host(entry->owner.holder.host);
    if (rarely())
        pick_host(entry->machine.migrate_to);
    if (rarely())
        entry->owner.migration.stage = pick(MIGRATION_ABORTED + 1);
}

static bool place_on_b(void *opaque, const struct record_view *view,
                       const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                       char reason[RECORD_TEXT_SIZE])
{
    strcpy(host, "b");
    return true;
}

static const struct machine_entry **select_the_machine(void *opaque)
{
    const struct machine_entry **list = calloc(2, sizeof(void *));
    list[0] = opaque;
    return list;
}

static const char *some_id(void *opaque)
{
    return "id";
}

START_TEST(test_a_settled_machine_needs_no_visit)
{
    static struct manager_changes changes;
    struct host_entry hosts[] = {{.name = "a"}, {.name = "b"}};
    struct machine_entry machine = {.uuid = "machine"};
    struct record_view view = {.time_ms = 1,
                               .settings.mod = 1,
                               .manager.mod = 1,
                               .hosts = hosts,
                               .host_count = 2,
                               .machines = &machine,
                               .machine_count = 1};
    struct manager manager;
    unsigned settled = 0;
    manager_init(&manager, place_on_b, &machine);
    manager.select = select_the_machine;
    for (int round = 0; round < 50000; round++) {
        pick_records_of_host(&hosts[0]);
        pick_records_of_host(&hosts[1]);
        pick_records_of_machine(&machine);
        view.settings.held = (hosts[0].status.unreported || hosts[1].status.unreported) && pick(2);
        if (machine_is_unsettled(&view, &machine))
            continue;
        settled++;
        manager_step(&manager, &view, UINT64_MAX / 2, some_id, NULL, &changes);
        ck_assert_uint_eq(changes.count + manager.queue.under_way + manager.queue.waiting_count, 0);
    }
    ck_assert_uint_gt(settled, 5000);
    manager_free(&manager);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("unsettled");
    TCase *tc = tcase_create("unsettled");
    tcase_add_test(tc, test_a_settled_machine_needs_no_visit);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
