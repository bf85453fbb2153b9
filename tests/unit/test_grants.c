// A machine from elsewhere gets only the files and networks that the user allows.
#include <check.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tests/unit/run_suite.h"
#include "tests/unit/runtime_root.h"
#include "vmm/grants.h"

static struct grants options;
static struct machine_offer offer;
static struct machine_config config;

// A machine as the other side describes it. "%ROOT" in `text` is the test's directory.
static void describe(const char *text)
{
    char whole[8192] = "";
    const char *at;
    while ((at = strstr(text, "%ROOT"))) {
        snprintf(whole + strlen(whole), sizeof(whole) - strlen(whole), "%.*s%.80s",
                 (int)(at - text), text, root);
        text = at + 5;
    }
    snprintf(whole + strlen(whole), sizeof(whole) - strlen(whole), "%s", text);
    json_t *object = json_loads(whole, 0, NULL);
    ck_assert_msg(object != NULL, "%s", whole);
    machine_offer_free(&offer);
    ck_assert_msg(machine_offer_read(&offer, object, ORIGIN_STREAM, &err) == 0, "%s", err.message);
    json_decref(object);
}

static const char *in_root(const char *name)
{
    static char path[2][PATH_MAX];
    static int turn;
    turn = !turn;
    snprintf(path[turn], sizeof(path[turn]), "%.80s/%s", root, name);
    return path[turn];
}

static void make_file(const char *name)
{
    FILE *file = fopen(in_root(name), "w");
    ck_assert_ptr_nonnull(file);
    fclose(file);
}

static void begin(void)
{
    set_up();
    ck_assert_int_eq(grants_init(&options), 0);
    ck_assert_int_eq(mkdir(in_root("images"), 0700), 0);
    make_file("images/web.img");
    make_file("secret");
}

static void end(void)
{
    machine_config_free(&config);
    machine_offer_free(&offer);
    grants_free(&options);
    tear_down();
}

static int apply(void)
{
    err = (struct error){0};
    const struct machine_config *record = options.config ? &options.devices : NULL;
    machine_config_free(&config);
    ck_assert_int_eq(machine_config_init(&config), 0);
    ck_assert_int_eq(machine_offer_describe(&offer, &config, &err), 0);
    strcpy(config.name, "web");
    grants_take_settings(record, &config);
    return grants_apply(&options, &offer, record, &config, "the source", "receive", &err);
}

static void refused(const char *wanted)
{
    ck_assert_int_eq(apply(), -EACCES);
    ck_assert_msg(strstr(err.message, wanted) != NULL, "'%s' is not in: %s", wanted, err.message);
}

#define MACHINE "\"name\": \"web\", \"kernel\": \"/boot/theirs\""

START_TEST(a_machine_without_files_needs_nothing)
{
    describe("{" MACHINE "}");
    ck_assert_int_eq(apply(), 0);
}
END_TEST

START_TEST(what_nobody_allowed_is_refused_with_the_options)
{
    describe("{" MACHINE ", \"disks\": [{\"path\": \"/srv/a,b.img\"}, {\"path\": \"/srv/c d\"}],"
             "\"nets\": [{\"kind\": \"tap\", \"interface\": \"tap3\"}, {\"kind\": \"user\","
             "\"forward\": [\"tcp=8080:80\"]}], \"vsock\": {\"cid\": 5, \"socket\": \"/run/v\"}}");
    refused(" --disk disk0=/srv/a,,b.img --disk 'disk1=/srv/c d' --net net0=tap=tap3 "
            "--net net1=user,tcp=8080:80 --vsock cid=5,socket=/run/v");
}
END_TEST

// Who pastes the options runs no command of the other side's, and its terminal takes no orders.
START_TEST(hostile_names_are_not_pasted)
{
    describe("{" MACHINE ", \"disks\": [{\"path\": \"/$(reboot)\"}, {\"path\": \"/'; reboot '\"},"
             "{\"path\": \"/\\u001b]2;x\"}]}");
    refused("--disk 'disk0=/$(reboot)' --disk disk1=FILE --disk disk2=FILE");
}
END_TEST

START_TEST(options_replace_what_the_config_names)
{
    describe("{" MACHINE ", \"disks\": [{\"id\": \"disk2\", \"path\": \"/etc/shadow\","
             "\"cache\": \"unsafe\"}], \"nets\": [{\"kind\": \"tap\", \"interface\": \"theirs\","
             "\"queues\": 4}], \"vsock\": {\"cid\": 5, \"socket\": \"/etc/passwd\"}}");
    ck_assert_int_eq(grants_add_disk(&options, "disk2=/srv/mine,cache=none", &err), 0);
    refused("--net net0=tap=theirs");
    ck_assert_int_eq(grants_add_net(&options, "net0=tap=mine", &err), 0);
    ck_assert_int_eq(grants_set_vsock(&options, "cid=5,socket=/run/mine", &err), 0);
    ck_assert_msg(apply() == 0, "%s", err.message);
    ck_assert_str_eq(config.disks[0].path, "/srv/mine");
    ck_assert_int_eq(config.disks[0].cache, BLOCK_CACHE_NONE);
    ck_assert_str_eq(config.nets[0].interface, "mine");
    ck_assert_uint_eq(config.nets[0].queues, 4);
    ck_assert_str_eq(config.vsock.socket, "/run/mine");
}
END_TEST

// Otherwise the other side could have any file created or overwritten.
START_TEST(uefi_variables_need_an_option)
{
    describe("{\"name\": \"web\", \"firmware\": \"uefi\", \"firmware_vars\": \"/etc/theirs\"}");
    ck_assert_int_eq(grants_add_directory(&options, "/etc", &err), 0);
    refused("--firmware-vars /etc/theirs");
    ck_assert_int_eq(grants_set_firmware_vars(&options, "/srv/mine", &err), 0);
    ck_assert_msg(apply() == 0, "%s", err.message);
    ck_assert_str_eq(config.firmware_vars, "/srv/mine");
}
END_TEST

START_TEST(a_machine_starts_with_something)
{
    describe("{\"name\": \"web\", \"disks\": [{\"path\": \"/theirs\"}]}");
    ck_assert_int_eq(grants_add_disk(&options, "disk0=/srv/mine", &err), 0);
    ck_assert_int_eq(apply(), -EINVAL);
    ck_assert_ptr_nonnull(strstr(err.message, "doesn't specify a kernel or firmware"));
}
END_TEST

START_TEST(options_name_a_device)
{
    ck_assert_int_eq(grants_add_disk(&options, "/srv/mine", &err), -EINVAL);
    ck_assert_ptr_nonnull(strstr(err.message, "disk0="));
    ck_assert_int_eq(grants_add_net(&options, "tap=tap0", &err), -EINVAL);
    ck_assert_int_eq(grants_add_net_pattern(&options, "socket=*", &err), -EINVAL);
    ck_assert_int_eq(grants_add_directory(&options, in_root("nowhere"), &err), -ENOENT);
}
END_TEST

START_TEST(a_read_only_disk_stays_so)
{
    describe("{" MACHINE ", \"disks\": [{\"path\": \"/theirs\", \"read_only\": false}]}");
    ck_assert_int_eq(grants_add_disk(&options, "disk0=/srv/mine,ro", &err), 0);
    refused("read-only here");
}
END_TEST

START_TEST(an_allowed_directory_is_not_left)
{
    static const char *const outside[] = {
        "%ROOT/secret",           "%ROOT/images/../secret", "%ROOT/images/link",
        "%ROOT/images/up/secret", "%ROOT/images-2/x",       "%ROOT/images",
        "%ROOT/images/nothing",   "nbd://127.0.0.1/x",      "%ROOT/images/pipe",
        "images/web.img",         "/proc/self/fd/0",        "%ROOT/images//../secret"};
    static char top[PATH_MAX];
    snprintf(top, sizeof(top), "%s", in_root("images"));
    ck_assert_int_eq(symlink("../secret", in_root("images/link")), 0);
    ck_assert_int_eq(symlink("..", in_root("images/up")), 0);
    ck_assert_int_eq(mkfifo(in_root("images/pipe"), 0600), 0);
    ck_assert_int_eq(grants_add_directory(&options, top, &err), 0);
    for (size_t i = 0; i < sizeof(outside) / sizeof(outside[0]); i++) {
        char text[400];
        snprintf(text, sizeof(text), "{" MACHINE ", \"disks\": [{\"path\": \"%s\"}]}", outside[i]);
        describe(text);
        ck_assert_msg(apply() == -EACCES, "%s was allowed", outside[i]);
        machine_config_free(&config);
    }
    describe("{" MACHINE ", \"disks\": [{\"path\": \"%ROOT/images/web.img\"}],"
             "\"nets\": [{\"kind\": \"socket\", \"path\": \"%ROOT/images/wire\"}],"
             "\"vsock\": {\"cid\": 5, \"socket\": \"%ROOT/images/../v\"}}");
    refused("`ferry receive` with: --vsock cid=5,socket=");
    strcpy(strstr(offer.vsock.unchecked, "/../v"), "/v");
    ck_assert_msg(apply() == 0, "%s", err.message);
    ck_assert_str_eq(config.disks[0].path, in_root("images/web.img"));
    ck_assert_str_eq(config.vsock.socket, in_root("images/v"));
}
END_TEST

START_TEST(allowed_networks)
{
    describe("{" MACHINE ", \"nets\": [{\"kind\": \"tap\", \"interface\": \"web1\"},"
             "{\"kind\": \"tap\", \"interface\": \"lan\"}, {\"kind\": \"user\"}]}");
    ck_assert_int_eq(grants_add_net_pattern(&options, "tap=web*", &err), 0);
    refused("`ferry receive` with: --net net1=tap=lan --net net2=user");
    ck_assert_int_eq(grants_add_net_pattern(&options, "user", &err), 0);
    refused("`ferry receive` with: --net net1=tap=lan");
    ck_assert_int_eq(grants_add_net_pattern(&options, "tap=lan", &err), 0);
    ck_assert_int_eq(apply(), 0);
}
END_TEST

START_TEST(only_an_option_publishes_ports)
{
    ck_assert_int_eq(grants_add_net_pattern(&options, "user", &err), 0);
    describe("{" MACHINE
             ", \"nets\": [{\"kind\": \"user\", \"forward\": [\"tcp=127.0.0.1/20022:22\"]}]}");
    ck_assert_int_eq(apply(), 0);
    ck_assert_ptr_null(config.nets[0].forwards);
    describe("{" MACHINE ", \"nets\": [{\"kind\": \"user\", \"forward\": [\"tcp=443\"]}]}");
    refused("--net net0=user,tcp=443");
    ck_assert_int_eq(grants_add_net(&options, "net0=user,tcp=8443:443", &err), 0);
    ck_assert_int_eq(apply(), 0);
    ck_assert_str_eq(config.nets[0].forwards, "tcp=8443:443");
}
END_TEST

START_TEST(an_option_for_ports_lifts_no_rule)
{
    describe("{" MACHINE ", \"nets\": [{\"kind\": \"user\", \"allow\": [\"none\"]}]}");
    ck_assert_int_eq(grants_add_net(&options, "net0=user,tcp=8443:443", &err), 0);
    refused("net0 has allow rules");
    grants_free(&options);
    ck_assert_int_eq(grants_init(&options), 0);
    ck_assert_int_eq(grants_add_net(&options, "net0=user,tcp=8443:443,allow=internet", &err), 0);
    ck_assert_int_eq(apply(), 0);
    ck_assert_str_eq(config.nets[0].allow, "internet");
    // The option replaces a NIC that has rules, as that of --config may have.
    ck_assert_int_eq(grants_add_net(&options, "net0=user,tcp=9443:443", &err), 0);
    ck_assert_str_eq(options.devices.nets[0].allow, "internet");
}
END_TEST

START_TEST(the_gate_checks_each_value)
{
    static const char *const invalid[] = {"[]",
                                          "{\"cpus\": 65}",
                                          "{\"memory\": 4096}",
                                          "{\"rng\": 1}",
                                          "{\"disks\": {}}",
                                          "{\"disks\": [1]}",
                                          "{\"disks\": [{\"slot\": 99}]}",
                                          "{\"nets\": [{\"mac\": \"x\"}]}",
                                          "{\"vsock\": {\"cid\": 2}}"};
    for (size_t i = 0; i < sizeof(invalid) / sizeof(invalid[0]); i++) {
        json_auto_t *config_json = json_loads(invalid[i], 0, NULL);
        auto_hardware struct guest_hardware hardware;
        ck_assert_ptr_nonnull(config_json);
        ck_assert_msg(guest_hardware_read(&hardware, config_json, ORIGIN_STREAM, &err) == -EINVAL,
                      "%s", invalid[i]);
    }
}
END_TEST

START_TEST(allowed_named_networks)
{
    describe("{" MACHINE ", \"nets\": [{\"kind\": \"named\", \"network\": \"lan\", \"queues\": 2},"
             "{\"kind\": \"tap\", \"interface\": \"lan\"}, {\"kind\": \"user\"}]}");
    refused("--net net0=lan --net net1=tap=lan --net net2=user");
    ck_assert_int_eq(grants_add_net_pattern(&options, "*", &err), 0);
    refused("`ferry receive` with: --net net1=tap=lan --net net2=user");
    ck_assert_int_eq(grants_add_net(&options, "net1=other", &err), 0);
    ck_assert_int_eq(grants_add_net(&options, "net2=none", &err), 0);
    refused("`ferry receive` with: --net net2=user");
}
END_TEST

// A configuration of this side, as a cluster's record is one.
START_TEST(a_config_of_this_side_decides)
{
    static char file[PATH_MAX];
    snprintf(file, sizeof(file), "%s", in_root("web.json"));
    FILE *out = fopen(file, "w");
    fputs("{\"kernel\": \"/boot/ours\", \"memory\": \"64M\", \"disks\": [{\"path\": \"/ours\"}]}",
          out);
    fclose(out);
    ck_assert_msg(grants_read_config(&options, file, &err) == 0, "%s", err.message);
    describe("{" MACHINE ", \"initrd\": \"/theirs\", \"memory\": \"64M\","
             "\"disks\": [{\"path\": \"/theirs\"}]}");
    ck_assert_msg(apply() == 0, "%s", err.message);
    ck_assert_str_eq(config.kernel, "/boot/ours");
    ck_assert_ptr_null(config.initrd);
    ck_assert_str_eq(config.disks[0].path, "/ours");
    describe("{" MACHINE ", \"memory\": \"64G\"}");
    refused("65536 MiB of memory");
    describe("{" MACHINE ", \"memory\": \"64M\", \"cpu\": \"host,+vmx\"}");
    refused("nested virtualization");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("grants");
    TCase *tests = tcase_create("grants");
    tcase_add_checked_fixture(tests, begin, end);
    tcase_add_test(tests, a_machine_without_files_needs_nothing);
    tcase_add_test(tests, what_nobody_allowed_is_refused_with_the_options);
    tcase_add_test(tests, hostile_names_are_not_pasted);
    tcase_add_test(tests, options_replace_what_the_config_names);
    tcase_add_test(tests, uefi_variables_need_an_option);
    tcase_add_test(tests, a_machine_starts_with_something);
    tcase_add_test(tests, options_name_a_device);
    tcase_add_test(tests, a_read_only_disk_stays_so);
    tcase_add_test(tests, an_allowed_directory_is_not_left);
    tcase_add_test(tests, allowed_networks);
    tcase_add_test(tests, only_an_option_publishes_ports);
    tcase_add_test(tests, an_option_for_ports_lifts_no_rule);
    tcase_add_test(tests, the_gate_checks_each_value);
    tcase_add_test(tests, allowed_named_networks);
    tcase_add_test(tests, a_config_of_this_side_decides);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
