// What the gate of configurations lets pass must be exactly what was allowed, and restrictions must
// survive it (docs/internals/gate.md). Each row differs from a harmless one in a single member.
// test_origins.c has the members that never pass, and test_grants.c the options' messages.
#include <string.h>

#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"
#include "vmm/config/claimed_settings.h"
#include "vmm/config/machine_limits.h"
#include "vmm/grants.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

#define DISK_UUID      "'uuid': '22222222-2222-4222-8222-222222222222'"
#define OTHER_UUID     "'uuid': '33333333-3333-4333-8333-333333333333'"
#define MAC            "'mac': '02:00:00:00:00:01'"
#define DISK(members)  "{'disks': [{" members "}]}"
#define NIC(members)   "{'nets': [{" MAC ", " members "}]}"
#define USER(members)  NIC("'kind': 'user', " members)
#define NAMED(members) NIC("'kind': 'named', 'network': 'lan', " members)
#define LAN            NIC("'kind': 'named', 'network': 'lan'")
#define PLAIN_USER     NIC("'kind': 'user'")
#define PORT           "'forward': ['tcp=80:80']"

static struct machine_offer offer;
static struct machine_config record, config;
static struct grants grants;
static struct error err;

static json_t *describe(const char *members)
{
    json_t *config_json = scene_parse(
        "{'name': 'web', 'uuid': '11111111-1111-4111-8111-111111111111', 'kernel': '/k', "
        "'disks': [{'path': '@', " DISK_UUID "}], 'nets': [{" MAC
        ", 'kind': 'named', 'network': 'lan'}]}");
    json_object_update_new(config_json, scene_parse(members));
    return config_json;
}

static void read_both(const char *offered, const char *recorded)
{
    json_auto_t *theirs = describe(offered), *ours = describe(recorded);
    ck_assert_msg(!machine_offer_read(&offer, theirs, ORIGIN_STREAM, &err), "%s", err.message);
    ck_assert_msg(!machine_config_read(&record, ours, ORIGIN_HOST, &err), "%s", err.message);
}

static const char *format_nic(void)
{
    static char text[200];
    return net_config_format(&config.nets[0], text, sizeof(text));
}

// ---- a machine's process, against its host's record ----

static const struct {
    int result;
    const char *reported;
} reports[] = {
    {0, "{}"},
    {0, DISK("'path': '/elsewhere'")},
    {-EPERM, "{" OTHER_UUID "}"},
    {-EPERM, "{'cpus': 2}"},
    {-EPERM, "{'memory': 1073741824}"},
    {-EPERM, "{'vsock': {'cid': 3, 'socket': '/s'}}"},
    {-EPERM, "{'disks': []}"},
    {-EPERM, DISK("'path': '@'}, {'path': '/second'")},
    {-EPERM, DISK("'path': '@', 'id': 'disk1'")},
    {-EPERM, DISK("'path': '@', 'read_only': true")},
    {-EPERM, DISK("'path': '@', " OTHER_UUID)},
    {-EPERM, "{'nets': []}"},
    {-EPERM, NAMED("'id': 'net0'}, {'kind': 'user'")},
    {-EPERM, NAMED("'id': 'net1'")},
    {-EPERM, NAMED("'queues': 2")},
    {-EPERM, "{'nets': [{'mac': '02:00:00:00:00:02', 'kind': 'named', 'network': 'lan'}]}"},
};

START_TEST(a_process_must_report_the_recorded_hardware)
{
    read_both(reports[_i].reported, "{}");
    ck_assert_int_eq(machine_offer_confirm(&offer, &record, &err), reports[_i].result);
}
END_TEST

static const struct {
    bool is_covered, is_plain;
    const char *claimed, *recorded;
} nics[] = {
    {true, true, LAN, NAMED("'router': true, " PORT)},
    {false, true, LAN, NIC("'kind': 'named', 'network': 'other'")},
    {false, true, LAN, NIC("'kind': 'tap', 'interface': 'lan'")},
    {false, false, NAMED("'router': true"), LAN},
    {true, false, NAMED("'router': true"), NAMED("'router': true")},
    {false, false, NAMED(PORT), LAN},
    {false, true, USER("'allow': ['internet']"), PLAIN_USER},
    {false, false, USER("'allow': ['host']"), PLAIN_USER},
    {false, false, NIC("'kind': 'socket', 'path': '/s', 'listen': true"),
     NIC("'kind': 'socket', 'path': '/s'")},
};

START_TEST(a_nic_is_known_only_with_all_its_claims)
{
    read_both(nics[_i].claimed, nics[_i].recorded);
    ck_assert_int_eq(machine_offer_nic_is(&offer, 0, &record.nets[0]), nics[_i].is_covered);
    ck_assert_int_eq(machine_offer_nic_is_plain(&offer, 0), nics[_i].is_plain);
}
END_TEST

// ---- a migration, with --allow-dir allowed --allow-net user --allow-net lan ----

static int receive(const char *offered, const char *recorded)
{
    static char directory[PATH_MAX];
    read_both(offered, recorded);
    strcpy(directory, scene_path("allowed"));
    ck_assert(!grants_add_directory(&grants, directory, &err) &&
              !grants_add_net_pattern(&grants, "user", &err) &&
              !grants_add_net_pattern(&grants, "lan", &err));
    ck_assert(!machine_config_init(&config) && !machine_offer_describe(&offer, &config, &err));
    strcpy(config.name, "web");
    grants_take_settings(&record, &config);
    return grants_apply(&grants, &offer, &record, &config, "the source", "receive", &err);
}

#define SOCKET(path) NIC("'kind': 'socket', 'path': '" path "'")

static const struct {
    const char *nic; // that the machine gets. NULL: it is refused
    const char *offered, *recorded;
} arrivals[] = {
    {"lan", "{}", "{}"},
    {"lan", DISK("'path': '@', 'base': '~/allowed/base'"), "{}"},
    {NULL, DISK("'path': '@', 'base': '~/secret'"), "{}"},
    {NULL, DISK("'path': '~/allowed', 'base': '@'"), "{}"},
    // Without the comparison of the directory, the rest of these would name the allowed file.
    {NULL, DISK("'path': '~/allowee/disk'"), "{}"},
    {NULL, DISK("'path': '~/alloweddisk'"), "{}"},
    {NULL, SOCKET("~/allowed/.."), "{}"},
    {NULL, SOCKET("~/allowed/."), "{}"},
    {NULL, SOCKET("~/allowed/"), "{}"},
    {NULL, SOCKET("~/allowed/disk/wire"), "{}"},
    {NULL, SOCKET("~/wire"), "{}"},
    {NULL, NIC("'kind': 'tap', 'interface': 'lan'"), "{}"},
    // This host's restrictions stay, and the source's can't be lost silently.
    {"lan,open=tcp:22", NAMED("'router': true"), NAMED("'open': ['tcp:22']")},
    {"lan,tcp=80:80", NAMED(PORT), NAMED(PORT)},
    {NULL, NAMED(PORT), USER(PORT)},
    {NULL, USER(PORT), NAMED(PORT)},
    {"user,allow=internet", PLAIN_USER, USER("'allow': ['internet']")},
    {NULL, USER("'allow': ['internet']"), PLAIN_USER},
    {NULL, USER("'allow': ['internet']"), USER("'allow': ['internet', 'private']")},
    {NULL, USER("'allow': ['host']"), USER("'allow': ['host']")},
};

START_TEST(a_machine_gets_only_what_was_allowed)
{
    scene_put("allowed/base", "");
    scene_put("secret", "");
    ck_assert_int_eq(receive(arrivals[_i].offered, arrivals[_i].recorded),
                     arrivals[_i].nic ? 0 : -EACCES);
    if (arrivals[_i].nic)
        ck_assert_str_eq(format_nic(), arrivals[_i].nic);
}
END_TEST

START_TEST(an_option_for_a_disk_allows_no_base)
{
    scene_put("secret", "");
    ck_assert_int_eq(grants_add_disk(&grants, "disk0=/mine,format=raw", &err), 0);
    ck_assert_int_eq(receive(DISK("'path': '/theirs', 'base': '~/secret'"), "{}"), -EACCES);
}
END_TEST

#define RESTRICTED(disk)                                                                           \
    "{'disks': [{'path': '@', 'size': 1048576, 'backup': false, 'limits': "                        \
    "{'operations_per_second': 9}, " disk "}], 'nets': [{" MAC                                     \
    ", 'kind': 'named', 'network': 'lan', 'limits': {'operations_per_second': 9}}], 'restart': "   \
    "'on-failure:2', 'cpu_time': "                                                                 \
    "{'weight': 1}, 'tuning': {'prealloc': true}}"

START_TEST(a_machine_that_returns_keeps_this_hosts_limits)
{
    ck_assert_int_eq(receive("{}", _i ? RESTRICTED(OTHER_UUID) : RESTRICTED(DISK_UUID)), 0);
    ck_assert_uint_eq(machine_config_differences(&config, &record) &
                          (CONFIG_RESTART | CONFIG_CPU_TIME | CONFIG_TUNING | CONFIG_UUID),
                      0);
    ck_assert(!machine_limits_are_none(&config.disks[0].limits) && config.disks[0].no_backup);
    ck_assert(!machine_limits_are_none(&config.nets[0].limits));
    ck_assert_uint_eq(config.disks[0].size, _i ? 0 : 1 << 20);
}
END_TEST

// ---- a backup ----

static const struct {
    const char *nic, *claimed;
    enum nic_grant grant;
    const char *asked;
} restores[] = {
    {"user,allow=none", NAMED("'router': true"), NIC_GETS_NOTHING, NULL},
    {"user,allow=none", "{'nets': []}", NIC_GETS_ALL, NULL},
    {"user,allow=none", USER("'allow': 1"), NIC_GETS_ALL, NULL},
    {"user,allow=none", USER("'allow': ['host']"), NIC_GETS_NOTHING, NULL},
    {"user,allow=private", USER("'allow': ['host', 'private'], " PORT), NIC_GETS_NOTHING, NULL},
    {"lan,open=udp:53", NAMED("'router': true, 'open': ['udp:53'], " PORT), NIC_GETS_NETWORK, NULL},
    {"user,allow=none", NIC("'kind': 'tap', 'interface': 'eth0'"), NIC_GETS_NETWORK, NULL},
    {"user,allow=none", USER("'allow': ['host']"), NIC_GETS_NETWORK, NULL},
    {"user,allow=private", USER("'allow': ['host', 'private']"), NIC_GETS_ALL, "user"},
    {"user,allow=internet", USER("'allow': ['private']"), NIC_GETS_ALL, "user,allow=internet"},
    {"other,open=tcp:22-23@10.0.0.0/8", NAMED("'router': true, 'open': ['tcp:22-23@10.0.0.0/8']"),
     NIC_GETS_ALL, "other"},
    {"other,open=none", NAMED("'open': []"), NIC_GETS_ALL, "other"},
    {"other,open=none", NAMED("'open': ['tcp:22']"), NIC_GETS_ALL, "other,open=none"},
};

START_TEST(a_restored_nic_keeps_its_restrictions_and_gets_no_rights)
{
    json_auto_t *config_json = describe(restores[_i].claimed);
    auto_claims struct claimed_settings claims;
    const char *asked = restores[_i].asked;
    ck_assert(!claimed_settings_read(&claims, config_json, &err) &&
              (!asked || !machine_config_add_net(&record, asked, &err)));
    ck_assert_int_eq(claimed_settings_add_nic(&claims, &(struct guest_nic){0},
                                              asked ? &record.nets[0] : NULL, restores[_i].grant,
                                              &config, &err),
                     0);
    ck_assert_str_eq(format_nic(), restores[_i].nic);
}
END_TEST

START_TEST(a_restored_machine_keeps_its_limits)
{
    json_auto_t *config_json = describe(RESTRICTED(DISK_UUID));
    auto_claims struct claimed_settings claims;
    struct disk_config disk = {0};
    ck_assert(!claimed_settings_read(&claims, config_json, &err) &&
              !machine_config_add_net(&record, "user", &err));
    ck_assert(!claimed_settings_add_nic(&claims, &(struct guest_nic){0}, _i ? record.nets : NULL,
                                        NIC_GETS_NOTHING, &config, &err) &&
              !claimed_settings_apply(&claims, 0, &config, &err));
    claimed_settings_apply_disk(&claims, &disk);
    ck_assert(!machine_limits_are_none(&disk.limits) && disk.no_backup);
    ck_assert(!machine_limits_are_none(&config.nets[0].limits));
    ck_assert_uint_eq(config.cpu_time.machine.weight, 1);
}
END_TEST

// ---- the rules of a NIC, which become a script for nft ----

START_TEST(only_whole_rules_are_taken)
{
    static const char *const wrong[] = {
        "{'open': 'tcp:22'}",
        "{'open': [22]}",
        "{'open': ['sctp:22']}",
        "{'open': ['tcp:0']}",
        "{'open': ['tcp:x-22']}",
        "{'open': ['tcp:22-65536']}",
        "{'open': ['tcp:23-22']}",
        "{'open': ['tcp:22@/8']}",
        "{'open': ['tcp:22@any']}",
        "{'open': ['tcp:22@10.0.0.0/33']}",
        "{'open': ['tcp:22@10.0.0.1/8']}",
        "{'ip': '0.0.0.0'}",
        "{'ip': '10.0.0.1 accept'}",
        "{'router': 1}",
        "{'open': ['tcp:00000000000000000000000000000000000000000000000022']}"};
    struct nic_rules rules = {0};
    for (int i = 0; i < COUNT(wrong); i++) {
        json_auto_t *object = scene_parse(wrong[i]);
        ck_assert_msg(nic_rules_from_json(&rules, object, &err) == -EINVAL, "%s", wrong[i]);
    }
    rules = (struct nic_rules){0};
    for (unsigned i = 0; i <= NIC_OPEN_LIMIT; i++)
        ck_assert_int_eq(nic_rules_set_option(&rules, "open", "udp:1", &err),
                         i < NIC_OPEN_LIMIT ? 0 : -EINVAL);
}
END_TEST

START_TEST(rules_survive_their_config)
{
    const char *nic = _i ? "lan,open=none"
                         : "lan,ip=10.0.0.9,router,open=tcp:1-9@10.0.0.0/8,open=udp:53@10.0.0.1/32";
    ck_assert_int_eq(machine_config_add_net(&record, nic, &err), 0);
    json_auto_t *saved = net_config_to_json(&record.nets[0]);
    ck_assert_int_eq(machine_config_add_net_json(&config, saved, ORIGIN_HOST, &err), 0);
    nic_rules_override(&config.nets[0].rules, &(struct nic_rules){0});
    ck_assert_str_eq(format_nic(), nic);
    config.nets[0].rules = (struct nic_rules){0};
    nic_rules_override(&config.nets[0].rules, &record.nets[0].rules);
    ck_assert_str_eq(format_nic(), nic);
}
END_TEST

static void set_up(void)
{
    scene_begin("allowed/disk");
    ck_assert_int_eq(grants_init(&grants), 0);
}

static void tear_down(void)
{
    machine_offer_free(&offer);
    machine_config_free(&record);
    machine_config_free(&config);
    grants_free(&grants);
}

int main(void)
{
    Suite *suite = suite_create("the gate");
    TCase *tests = tcase_create("gate");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_loop_test(tests, a_process_must_report_the_recorded_hardware, 0, COUNT(reports));
    tcase_add_loop_test(tests, a_nic_is_known_only_with_all_its_claims, 0, COUNT(nics));
    tcase_add_loop_test(tests, a_machine_gets_only_what_was_allowed, 0, COUNT(arrivals));
    tcase_add_test(tests, an_option_for_a_disk_allows_no_base);
    tcase_add_loop_test(tests, a_machine_that_returns_keeps_this_hosts_limits, 0, 2);
    tcase_add_loop_test(tests, a_restored_nic_keeps_its_restrictions_and_gets_no_rights, 0,
                        COUNT(restores));
    tcase_add_loop_test(tests, a_restored_machine_keeps_its_limits, 0, 2);
    tcase_add_test(tests, only_whole_rules_are_taken);
    tcase_add_loop_test(tests, rules_survive_their_config, 0, 2);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
