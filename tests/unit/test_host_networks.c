// The names of the cluster's machines, as the DHCP server of a network gets them.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cluster/agent/host_networks.h"
#include "tests/unit/run_suite.h"

#define ONE "00000000-0000-0000-0000-000000000001"
#define TWO "00000000-0000-0000-0000-000000000002"

static struct machine_entry machines[] = {{.uuid = ONE}, {.uuid = TWO}};
static struct record_view view = {.machines = machines, .machine_count = 2};
static struct named_machines named;

static void set_machine(unsigned index, const char *name, uint64_t revision)
{
    static char config_text[] =
        "{\"nets\":[{\"kind\":\"named\",\"network\":\"lan\",\"mac\":\"02:00:00:00:00:01\"}]}";
    machines[index].machine = (struct machine_record){.mod = revision, .config_text = config_text};
    strcpy(machines[index].machine.name, name);
}

// Lets the agent write names, and returns that in a machine's file, or "".
static const char *name_in(const char *uuid)
{
    static char name[NAME_LIMIT + 1];
    host_networks_name_machines(&view, false, &named);
    FILE *file = fopen(uuid, "r");
    if (!file)
        return "";
    ck_assert_int_eq(fscanf(file, "02:00:00:00:00:01,%40s", name), 1);
    fclose(file);
    return name;
}

START_TEST(test_only_changed_machines_are_named_again)
{
    char data[] = "/tmp/ferry-networks-XXXXXX";
    ck_assert(mkdtemp(data) && chdir(data) == 0 && setenv("FERRY_DATA_DIR", data, 1) == 0);
    set_machine(0, "one", 1);
    set_machine(1, "two", 2);
    host_networks_name_machines(&view, false, &named); // the network comes later
    ck_assert(!mkdir("networks", 0700) && !mkdir("networks/lan", 0700) &&
              !mkdir("networks/lan/description.json", 0700) &&
              !mkdir("networks/lan/cluster", 0700) && !chdir("networks/lan/cluster"));
    ck_assert_str_eq(name_in(ONE), "one");
    ck_assert_str_eq(name_in(TWO), "two");
    set_machine(0, "first", 3);
    set_machine(1, "second", 2); // without a new revision
    ck_assert_str_eq(name_in(ONE), "first");
    ck_assert_str_eq(name_in(TWO), "two");
    machines[1].machine.mod = 0;
    ck_assert_str_eq(name_in(TWO), "");
    machines[0].machine.mod = 0;
    ck_assert_str_eq(name_in(ONE), "");
    ck_assert(!chdir(data) && !rmdir("networks/lan/cluster") &&
              !rmdir("networks/lan/description.json") && !rmdir("networks/lan") &&
              !rmdir("networks") && !rmdir(data));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("host networks");
    TCase *tc = tcase_create("names");
    tcase_add_test(tc, test_only_changed_machines_are_named_again);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
