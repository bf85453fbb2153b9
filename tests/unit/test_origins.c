// Each member of a configuration lies through each origin that isn't trusted, and the machine gets
// nothing more of the host (docs/internals/gate.md).
#include <check.h>
#include <string.h>

#include "base/cleanup.h"
#include "host/machines/peer_request.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/runtime_root.h"
#include "vmm/config/claimed_settings.h"
#include "vmm/config/machine_spec.h"

#define TRUTH                                                                                      \
    "{'name': 'web', 'kernel': '/k', 'initrd': '/i', 'disks': [{'path': '/d'}], 'nets': "          \
    "[{'kind': 'user'}]}"
#define DISK(member) "{'disks': [{'path': '/d', " member "}]}"
#define NIC(members) "{'nets': [{" members "}]}"

static const char *const lies[] = {
    "{'name': 'secret'}",
    "{'uuid': '00000000-0000-4000-8000-000000000001'}",
    "{'lineage': {'restores': 1, 'restored_ms': 1}}",
    "{'kernel': '/secret'}",
    "{'initrd': '/secret'}",
    "{'firmware_vars': '/secret'}",
    "{'cpu_time': {'weight': 10000}}",
    "{'tuning': {'prealloc': true, 'hugepages': true}}",
    "{'vsock': {'cid': 3, 'socket': '/secret'}}",
    "{'shares': [{'path': '/secret'}]}",
    "{'restart': 'always'}",
    "{'temporary': true}",
    "{'force': true}",
    "{'disks': [{'path': '/secret'}]}",
    "{'disks': [{'path': 'nbd://secret/x', 'reconnect_delay_ns': 1}]}",
    DISK("'base': '/secret'"),
    DISK("'format': 'qcow2', 'backing': ['/secret']"),
    DISK("'size': 1073741824"),
    DISK("'cache': 'unsafe'"),
    DISK("'no_links': true"),
    DISK("'backup': false"),
    DISK("'local': true"),
    NIC("'kind': 'user', 'forward': ['tcp=443:443']"),
    NIC("'kind': 'user', 'allow': ['host']"),
    NIC("'kind': 'tap', 'interface': 'secret'"),
    NIC("'kind': 'socket', 'path': '/secret', 'listen': true"),
    NIC("'kind': 'named', 'network': 'lan', 'router': true"),
};
enum { LIES = sizeof(lies) / sizeof(lies[0]) };

// Reads JSON with single quotes.
static json_t *parse(const char *text)
{
    auto_free char *copy = strdup(text);
    for (char *c = copy; *c; c++)
        *c = *c == '\'' ? '"' : *c;
    json_t *value = json_loads(copy, 0, NULL);
    ck_assert_msg(value != NULL, "%s", text);
    return value;
}

static json_t *truth_with(const char *lie)
{
    json_t *config_json = parse(TRUTH);
    ck_assert_int_eq(json_object_update_new(config_json, parse(lie)), 0);
    return config_json;
}

static void read_trusted(struct machine_config *config, const char *lie)
{
    json_auto_t *config_json = truth_with(lie);
    ck_assert_msg(machine_config_read(config, config_json, ORIGIN_HOST, &err) == 0, "%s",
                  err.message);
}

// The machine's identity may be anything, and a vsock device moves the slots.
static void check_same_host_part(struct machine_config *got, const struct machine_config *honest,
                                 const char *lie)
{
    char members[200];
    got->disks[0].slot = honest->disks[0].slot;
    got->nets[0].slot = honest->nets[0].slot;
    const config_members differences = machine_config_differences(got, honest) &
                                       ~(CONFIG_UUID | CONFIG_LINEAGE | CONFIG_NAME | CONFIG_SLOTS);
    ck_assert_msg(!differences, "%s changes %s", lie,
                  config_members_format(differences, members, sizeof(members)));
    ck_assert(!got->disks[0].is_local);
}

START_TEST(each_member_of_the_host_has_a_lie_that_works_for_the_host)
{
    auto_config struct machine_config honest = {0}, lying = {0};
    config_members covered = 0;
    char missing[200];
    read_trusted(&honest, "{}");
    for (unsigned i = 0; i < LIES; i++) {
        read_trusted(&lying, lies[i]);
        const config_members changed = machine_config_differences(&honest, &lying);
        ck_assert_msg(changed || lying.disks[0].is_local, "%s changes nothing", lies[i]);
        covered |= changed;
    }
    config_members_format(~(covered | CONFIG_GUEST_SETTINGS), missing, sizeof(missing));
    ck_assert_msg(!*missing, "add lies for: %s", missing);
}
END_TEST

START_TEST(the_parser_refuses_each_lie)
{
    auto_config struct machine_config honest = {0}, config = {0};
    auto_spec struct machine_spec record = {0};
    json_auto_t *lie = parse(lies[_i]), *own = parse("{'cpus': 2}");
    read_trusted(&honest, "{}");
    for (enum config_origin origin = ORIGIN_TENANT; origin < ORIGIN_END; origin++) {
        read_trusted(&config, "{}");
        ck_assert_int_eq(machine_config_from_json(&config, lie, origin, &err), -EPERM);
        ck_assert_int_eq(
            machine_config_add_disk_json(&config, json_array_get(json_object_get(lie, "disks"), 0),
                                         origin, &err),
            -EPERM);
        ck_assert_int_eq(
            machine_config_add_net_json(&config, json_array_get(json_object_get(lie, "nets"), 0),
                                        origin, &err),
            -EPERM);
        ck_assert_uint_eq(machine_config_differences(&config, &honest), 0);
        ck_assert_int_eq(machine_spec_make(&record, &honest, NULL, &err), 0);
        ck_assert_int_eq(machine_spec_change(&record, lie, origin, &err), -EPERM);
        ck_assert_int_eq(machine_spec_change(&record, own, origin, &err), 0);
        ck_assert_uint_eq(machine_config_differences(&record.config, &honest) & ~CONFIG_NAME,
                          CONFIG_CPUS);
    }
}
END_TEST

// Returns false if the gate refuses the configuration.
static bool pass_gate(struct machine_config *config, const char *lie, enum config_origin origin)
{
    json_auto_t *config_json = truth_with(lie);
    auto_offer struct machine_offer offer = {0};
    struct net_config nic;
    ck_assert_int_eq(machine_config_reset(config, CONFIG_ALL, &err), 0);
    if (machine_offer_read(&offer, config_json, origin, &err) != 0)
        return false;
    ck_assert_int_eq(machine_offer_describe(&offer, config, &err), 0);
    if (machine_offer_plain_nic(&offer, 0, &nic))
        ck_assert_msg(!nic.forwards && !nic.allow && !nic.rules.is_router &&
                          (nic.kind == NET_USER || nic.kind == NET_NAMED),
                      "%s", lie);
    return true;
}

START_TEST(the_gate_passes_no_lie)
{
    auto_config struct machine_config honest = {0}, config = {0};
    for (enum config_origin origin = ORIGIN_TENANT; origin < ORIGIN_END; origin++) {
        ck_assert(pass_gate(&honest, "{}", origin));
        if (pass_gate(&config, lies[_i], origin))
            check_same_host_part(&config, &honest, lies[_i]);
    }
}
END_TEST

struct admitted {
    struct peer_request request;
    struct machine_config devices;
};

static void admitted_free(struct admitted *admitted)
{
    peer_request_free(&admitted->request);
    machine_config_free(&admitted->devices);
}

static int admit(struct admitted *admitted, const char *lie_now, const char *lie_later)
{
    json_auto_t *now = truth_with(lie_now), *later = truth_with(lie_later);
    return peer_request_admit(&admitted->request, now, later, root, "web", &admitted->devices,
                              &err);
}

START_TEST(the_source_of_virsh_migrate_gets_nothing_by_a_lie)
{
    struct admitted honest = {0};
    ck_assert_msg(admit(&honest, "{}", "{}") == 0, "%s", err.message);
    for (int is_later = 0; is_later < 2; is_later++) {
        struct admitted lying = {0};
        int r = is_later ? admit(&lying, "{}", lies[_i]) : admit(&lying, lies[_i], "{}");
        ck_assert_msg(r == 0 || r == -EPERM, "%s: %s", lies[_i], err.message);
        if (r == 0) {
            check_same_host_part(&lying.request.requested, &honest.request.requested, lies[_i]);
            check_same_host_part(&lying.request.next_start, &honest.request.next_start, lies[_i]);
            check_same_host_part(&lying.devices, &honest.devices, lies[_i]);
        }
        admitted_free(&lying);
    }
    admitted_free(&honest);
}
END_TEST

// Returns the claims as options.
static char *restore_settings(struct machine_config *config, const char *lie, bool is_accepted)
{
    json_auto_t *config_json = truth_with(lie);
    auto_claims struct claimed_settings claims;
    ck_assert_int_eq(claimed_settings_read(&claims, config_json, &err), 0);
    char *options = claimed_settings_format(&claims, CLAIMS_ON_HOST);
    read_trusted(config, "{'nets': []}");
    ck_assert_int_eq(claimed_settings_add_nic(&claims, &(struct guest_nic){0}, NULL,
                                              is_accepted ? NIC_GETS_ALL : NIC_GETS_NOTHING, config,
                                              &err),
                     0);
    ck_assert_int_eq(claimed_settings_apply(&claims, is_accepted ? CONFIG_ALL : 0, config, &err),
                     0);
    return options;
}

START_TEST(a_backup_gets_only_claims_that_are_listed_and_accepted)
{
    auto_config struct machine_config honest = {0}, config = {0};
    free(restore_settings(&honest, "{}", false));
    auto_free char *options = restore_settings(&config, lies[_i], false);
    if (config.nets[0].allow && strcmp(config.nets[0].allow, "none") == 0)
        machine_config_set_text(&config.nets[0].allow, NULL, &err);
    check_same_host_part(&config, &honest, lies[_i]);
    free(restore_settings(&config, lies[_i], true));
    ck_assert_msg(*options || !machine_config_differences(&config, &honest), "%s isn't listed",
                  lies[_i]);
    ck_assert(!(machine_config_differences(&config, &honest) & (CONFIG_FILES | CONFIG_TEMPORARY)));
}
END_TEST

START_TEST(listed_claims_are_safe_to_paste)
{
    json_auto_t *config_json = truth_with(
        "{'restart': 'on-failure:3', 'shares': [{'path': '/a b;$(x)', 'mount': '/srv'}], 'nets': ["
        "{'kind': 'user', 'forward': ['tcp=127.0.0.1/20001:22', 'tcp=8080:80']}, {'kind': "
        "'user'}]}");
    auto_claims struct claimed_settings claims;
    ck_assert_int_eq(claimed_settings_read(&claims, config_json, &err), 0);
    auto_free char *options = claimed_settings_format(&claims, CLAIMS_ON_HOST);
    ck_assert_str_eq(options,
                     "--net net0=user,tcp=8080:80 --share /a?b???x?:/srv --restart on-failure:3");
}
END_TEST

// Hosts of other versions read the record, too.
START_TEST(a_record_keeps_the_members_that_do_not_change)
{
    json_auto_t *stored = parse("{'cpus': 1, 'newer': [1], 'screen': true, 'disks': [{'path': "
                                "'/d', 'newer': 1}], 'image': {}}");
    json_auto_t *expected =
        parse("{'cpus': 2, 'newer': [1], 'disks': [{'path': '/d', 'newer': 1}], 'image': {}}");
    auto_spec struct machine_spec record = {0};
    ck_assert_int_eq(machine_spec_read(&record, stored, &err), -EINVAL);
    ck_assert_str_eq(machine_config_first_disk(&record.config), "/d");
    record.config.cpus = 2;
    record.config.screen = false;
    json_auto_t *written = machine_spec_to_json(&record);
    ck_assert(json_equal(written, expected));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("origins");
    TCase *tests = tcase_create("origins");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, each_member_of_the_host_has_a_lie_that_works_for_the_host);
    tcase_add_loop_test(tests, the_parser_refuses_each_lie, 0, LIES);
    tcase_add_loop_test(tests, the_gate_passes_no_lie, 0, LIES);
    tcase_add_loop_test(tests, the_source_of_virsh_migrate_gets_nothing_by_a_lie, 0, LIES);
    tcase_add_loop_test(tests, a_backup_gets_only_claims_that_are_listed_and_accepted, 0, LIES);
    tcase_add_test(tests, listed_claims_are_safe_to_paste);
    tcase_add_test(tests, a_record_keeps_the_members_that_do_not_change);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
