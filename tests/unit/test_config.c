// The machine description: JSON both ways, option strings, and what is refused with which words.
#include <check.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "devices/net/net_mac.h"
#include "tests/unit/run_suite.h"
#include "vmm/config/machine_config.h"
#include "vmm/helpers/port_forward.h"

static struct machine_config config;
static struct error err;

static void set_up(void)
{
    err = (struct error){0};
    ck_assert_int_eq(machine_config_init(&config), 0);
    strcpy(config.name, "web");
    config.kernel = strdup("/boot/vmlinuz");
}

static void tear_down(void)
{
    machine_config_free(&config);
}

static int overlay(const char *text)
{
    json_t *object = json_loads(text, JSON_DECODE_ANY, NULL);
    ck_assert_msg(object != NULL, "test data is not JSON: %s", text);
    int r = machine_config_from_json(&config, object, ORIGIN_USER, &err);
    json_decref(object);
    return r;
}

START_TEST(defaults)
{
    ck_assert_uint_eq(config.cpus, 1);
    ck_assert_uint_eq(config.memory, 512u << 20);
    ck_assert_str_eq(config.cpu_model, "host");
    ck_assert_str_eq(config.append, "");
    ck_assert(config.virtio_console && config.rng && !config.debug_exit && !config.force);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
}
END_TEST

START_TEST(json_round_trip)
{
    ck_assert_int_eq(
        overlay(
            "{\"uuid\": \"01234567-89ab-cdef-0123-456789abcdef\", \"initrd\": \"/i\","
            "\"append\": \"a \\u00e4 b\", \"cpus\": 64, \"memory\": \"3G\", "
            "\"cpu\": \"x86-64-v3,+avx2\", \"disks\": [{\"path\": \"/a,b\"}, "
            "{\"path\": \"/c\", \"read_only\": true, \"cache\": \"none\"}], \"nets\": [{\"kind\": "
            "\"tap\", "
            "\"interface\": \"tap0\", \"mac\": \"52:54:00:12:34:5f\"}, {\"kind\": \"tap\", "
            "\"interface\": \"tap1\", \"queues\": 4}], \"virtio_console\": false, \"rng\": false,"
            "\"balloon\": true, "
            "\"on_reboot\": \"exit\", \"on_triple_fault\": \"reset\", \"debug_exit\": true, "
            "\"force\": true}"),
        0);
    json_t *first = machine_config_to_json(&config);
    machine_config_free(&config);
    machine_config_init(&config);
    ck_assert_int_eq(machine_config_from_json(&config, first, ORIGIN_USER, &err), 0);
    json_t *second = machine_config_to_json(&config);
    ck_assert(json_equal(first, second));
    ck_assert_uint_eq(config.memory, UINT64_C(3) << 30);
    ck_assert_uint_eq(config.disk_count, 2);
    ck_assert_str_eq(config.disks[0].path, "/a,b");
    ck_assert(!config.disks[0].read_only && config.disks[1].read_only);
    ck_assert_int_eq(config.disks[1].cache, BLOCK_CACHE_NONE);
    ck_assert_uint_eq(config.nets[0].mac[5], 0x5f);
    ck_assert_uint_eq(config.nets[0].queues, 1);
    ck_assert_uint_eq(config.nets[1].queues, 4);
    ck_assert(config.balloon);
    ck_assert_int_eq(config.on_reboot, ON_REBOOT_EXIT);
    ck_assert_int_eq(config.on_triple_fault, ON_TRIPLE_FAULT_RESET);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    json_decref(first);
    json_decref(second);
}
END_TEST

START_TEST(overlay_keeps_the_rest)
{
    overlay("{\"disks\": [{\"path\": \"/a\"}], \"cpus\": 3}");
    ck_assert_int_eq(overlay("{\"append\": \"quiet\"}"), 0);
    ck_assert_uint_eq(config.cpus, 3);
    ck_assert_uint_eq(config.disk_count, 1);
    ck_assert_str_eq(config.kernel, "/boot/vmlinuz");
    ck_assert_int_eq(overlay("{\"disks\": []}"), 0);
    ck_assert_uint_eq(config.disk_count, 0);
}
END_TEST

static const struct {
    const char *json, *part; // of the sentence
} refused[] = {
    {"[]", "object"},
    {"7", "object"},
    {"{\"cpuz\": 1}", "'cpuz'"},
    {"{\"cpus\": \"2\"}", "cpus: must be a number"},
    {"{\"cpus\": 0}", "cpus: must be"},
    {"{\"cpus\": 65}", "cpus: must be"},
    {"{\"cpus\": -1}", "cpus: must be"},
    {"{\"memory\": \"12Q\"}", "memory: must be a size"},
    {"{\"memory\": -5}", "memory: must be a size"},
    {"{\"memory\": 1.5}", "memory: must be a size"},
    {"{\"name\": \"Web\"}", "name: invalid machine name 'Web'"},
    {"{\"name\": \"../x\"}", "name: "},
    {"{\"name\": 5}", "name: must be a string"},
    {"{\"uuid\": \"xyz\"}", "uuid: must be a UUID"},
    {"{\"kernel\": 1}", "kernel: must be a string"},
    {"{\"append\": null}", "append: must be a string"},
    {"{\"rng\": 1}", "rng: must be true or false"},
    {"{\"on_reboot\": \"reset\"}", "on_reboot: must be \"restart\" or \"exit\""},
    {"{\"on_panic\": 1}", "on_panic: must be \"crash\", \"reset\", \"pause\" or \"ignore\""},
    {"{\"disks\": {}}", "disks: must be an array"},
    {"{\"disks\": [1]}", "disks: item 0: must be an object"},
    {"{\"disks\": [{}]}", "disks: item 0: missing path"},
    {"{\"disks\": [{\"path\": \"/a\"}, {\"path\": \"/b\", \"ro\": true}]}",
     "item 1: unknown key 'ro'"},
    {"{\"disks\": [{\"path\": \"/a\", \"read_only\": 1}]}", "read_only: must be"},
    {"{\"nets\": [{\"kind\": \"users\"}]}", "kind: must be \"named\""},
    {"{\"nets\": [{\"kind\": \"user\", \"forward\": [\"80\"]}]}", "forward: each entry must be"},
    {"{\"nets\": [{\"kind\": \"user\", \"interface\": \"a\"}]}", "'interface'"},
    {"{\"nets\": [{\"kind\": \"socket\"}]}", "missing path"},
    {"{\"nets\": [{\"kind\": \"socket\", \"path\": \"a\", \"listen\": 1}]}", "listen: must be"},
    {"{\"nets\": [{\"kind\": \"tap\"}]}", "missing interface"},
    {"{\"nets\": [{\"kind\": \"named\"}]}", "missing network"},
    {"{\"nets\": [{\"kind\": \"named\", \"network\": \"../x\"}]}", "invalid network name '../x'"},
    {"{\"nets\": [{\"kind\": \"none\", \"interface\": \"a\"}]}", "'interface'"},
    // Parts of keys, which others would overlook that read the description.
    {"{\"nets\": [{\"kind\": \"tap\", \"nterface\": \"a\"}]}", "'nterface'"},
    {"{\"nets\": [{\"kind\": \"socket\", \"ath\": \"/run/a\"}]}", "'ath'"},
    {"{\"nets\": [{\"kind\": \"tap\", \"interface\": \"a\", \"mac\": \"1\"}]}",
     "mac: invalid MAC address '1'"},
    {"{\"nets\": [{\"kind\": 5}]}", "kind: must be a string"},
    {"{\"nets\": [{\"kind\": \"tap\", \"interface\": \"a\", \"queues\": 9}]}", "queues: must be"},
    {"{\"disks\": [{\"path\": \"/a\", \"cache\": \"fast\"}]}", "cache: must be"},
};

START_TEST(json_is_strict)
{
    ck_assert_int_eq(overlay(refused[_i].json), -EINVAL);
    ck_assert_msg(strstr(err.message, refused[_i].part) != NULL, "%s: the message is '%s'",
                  refused[_i].json, err.message);
}
END_TEST

START_TEST(nets_without_taps)
{
    ck_assert_int_eq(
        machine_config_add_net(&config, "user,tcp=8080:80,udp=53,tcp=127.0.0.1/22", &err), 0);
    ck_assert_int_eq(
        machine_config_add_net(&config, "socket=/run/x,listen,mac=02:00:00:00:00:09", &err), 0);
    ck_assert_int_eq(machine_config_add_net(&config, "socket=/run/x", &err), 0);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    for (int pass = 0; pass < 2; pass++) {
        ck_assert_int_eq(config.nets[0].kind, NET_USER);
        ck_assert_str_eq(config.nets[0].forwards, "tcp=8080:80,udp=53,tcp=127.0.0.1/22");
        ck_assert_int_eq(config.nets[1].kind, NET_SOCKET);
        ck_assert_str_eq(config.nets[1].interface, "/run/x");
        ck_assert(config.nets[1].listens && !config.nets[2].listens);
        ck_assert_uint_eq(config.nets[1].mac[5], 9);
        json_t *json = machine_config_to_json(&config);
        machine_config_free(&config);
        machine_config_init(&config);
        ck_assert_int_eq(machine_config_from_json(&config, json, ORIGIN_USER, &err), 0);
        json_decref(json);
    }
}
END_TEST

// strtoul() takes signs and spaces, and numbers modulo 2^64.
START_TEST(numbers_out_of_range)
{
    static const char *const queues[] = {"0", "9", " 1", "+1", "-18446744073709551615", ""};
    static const char *const cids[] = {"2", "4294967295", "4294967299", "-18446744073709551613"};
    char text[100];
    for (size_t i = 0; i < sizeof(queues) / sizeof(queues[0]); i++) {
        snprintf(text, sizeof(text), "tap=t0,queues=%s", queues[i]);
        ck_assert_msg(machine_config_add_net(&config, text, &err) == -EINVAL, "%s", text);
    }
    for (size_t i = 0; i < sizeof(cids) / sizeof(cids[0]); i++) {
        snprintf(text, sizeof(text), "cid= %s,socket=/run/v", cids[i]);
        ck_assert_msg(machine_config_set_vsock(&config, text, &err) == -EINVAL, "%s", text);
        snprintf(text, sizeof(text), "cid=%s,socket=/run/v", cids[i]);
        ck_assert_msg(machine_config_set_vsock(&config, text, &err) == -EINVAL, "%s", text);
    }
}
END_TEST

// As many as a network can have; more are refused, not forgotten.
START_TEST(too_many_forwards)
{
    char text[2000] = "user";
    for (unsigned port = 1; port <= PORT_FORWARDS_LIMIT; port++)
        snprintf(text + strlen(text), sizeof(text) - strlen(text), ",tcp=%u", port);
    ck_assert_int_eq(machine_config_add_net(&config, text, &err), 0);
    strcat(text, ",udp=53");
    ck_assert_int_eq(machine_config_add_net(&config, text, &err), -E2BIG);
}
END_TEST

START_TEST(vsock_option)
{
    ck_assert_int_eq(machine_config_set_vsock(&config, "cid=7,socket=/run/v,x", &err), 0);
    ck_assert_uint_eq(config.vsock.cid, 7);
    ck_assert_str_eq(config.vsock.socket, "/run/v,x");
    json_t *json = machine_config_to_json(&config);
    machine_config_free(&config);
    machine_config_init(&config);
    ck_assert_int_eq(machine_config_from_json(&config, json, ORIGIN_USER, &err), 0);
    ck_assert_uint_eq(config.vsock.cid, 7);
    json_decref(json);
    ck_assert_int_eq(overlay("{\"vsock\": null}"), 0);
    ck_assert_ptr_null(config.vsock.socket);
    static const char *const bad[] = {"",
                                      "cid=3",
                                      "cid=2,socket=/a",
                                      "cid=,socket=/a",
                                      "cid=-5,socket=/a",
                                      "cid=4294967295,socket=/a",
                                      "cid=3,socket=",
                                      "socket=/a,cid=3",
                                      "cid=3x,socket=/a"};
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(machine_config_set_vsock(&config, bad[i], &err) == -EINVAL, "%s", bad[i]);
    ck_assert_int_eq(overlay("{\"vsock\": {\"cid\": 3}}"), -EINVAL);
    ck_assert_int_eq(overlay("{\"vsock\": {\"cid\": 1, \"socket\": \"/a\"}}"), -EINVAL);
}
END_TEST

START_TEST(places_are_kept)
{
    uint8_t mac[6], other[6];
    ck_assert_int_eq(
        overlay("{\"disks\": [{\"path\": \"/a\"}, {\"path\": \"/b\", \"id\": \"disk7\", "
                "\"slot\": 9}, {\"path\": \"/c\"}]}"),
        0);
    ck_assert_uint_eq(config.disks[0].number, 0);
    ck_assert_uint_eq(config.disks[1].number, 7);
    ck_assert_uint_eq(config.disks[1].slot, 9);
    ck_assert_uint_eq(config.disks[2].number, 1);
    machine_config_remove_disk(&config, 0);
    ck_assert_uint_eq(config.disk_count, 2);
    ck_assert_str_eq(config.disks[0].path, "/b");
    ck_assert_int_eq(machine_config_add_disk(&config, "/d", &err), 0);
    ck_assert_uint_eq(config.disks[2].number, 0); // the lowest that is free
    json_t *json = disk_config_to_json(&config.disks[0]);
    ck_assert_str_eq(json_string_value(json_object_get(json, "id")), "disk7");
    ck_assert_int_eq(json_integer_value(json_object_get(json, "slot")), 9);
    json_decref(json);
    // An address goes with the number, not with the place in the list.
    machine_config_add_net(&config, "tap=a", &err);
    machine_config_add_net(&config, "tap=b", &err);
    net_mac_derive(config.name, 1, mac);
    machine_config_remove_net(&config, 0);
    net_mac_derive(config.name, config.nets[0].number, other);
    ck_assert_mem_eq(mac, other, 6);
    static const char *const bad[] = {
        "{\"disks\": [{\"path\": \"/a\", \"id\": \"disk\"}]}",
        "{\"disks\": [{\"path\": \"/a\", \"id\": \"net0\"}]}",
        "{\"disks\": [{\"path\": \"/a\", \"id\": \"disk100\"}]}",
        "{\"disks\": [{\"path\": \"/a\", \"id\": \"disk-1\"}]}",
        "{\"disks\": [{\"path\": \"/a\", \"id\": \"disk1x\"}]}",
        "{\"disks\": [{\"path\": \"/a\", \"slot\": 32}]}",
        "{\"disks\": [{\"path\": \"/a\", \"id\": \"disk1\"}, {\"path\": \"/b\", \"id\": "
        "\"disk1\"}]}",
        "{\"nets\": [{\"kind\": \"tap\", \"interface\": \"a\", \"id\": \"disk0\"}]}",
    };
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(overlay(bad[i]) == -EINVAL, "%s", bad[i]);
}
END_TEST

// A description without an address derives it from the name, and keeps it with another name.
// New ones get addresses that depend on the host: here, on its data directory.
START_TEST(addresses_are_kept)
{
    char directory[2][32] = {"/tmp/ferry-macs.XXXXXX", "/tmp/ferry-macs.XXXXXX"};
    uint8_t old[6], chosen[3][6], none[6] = {0};
    snprintf(config.name, sizeof(config.name), "web");
    ck_assert_int_eq(machine_config_add_net(&config, "lan", &err), 0);
    net_mac_derive("web", 0, old);
    machine_config_rename(&config, "copy");
    machine_config_choose_macs(&config); // it has one
    ck_assert_mem_eq(config.nets[0].mac, old, 6);
    snprintf(config.name, sizeof(config.name), "web");
    for (int i = 0; i < 3; i++) {
        if (i < 2)
            ck_assert_ptr_nonnull(mkdtemp(directory[i]));
        setenv("FERRY_DATA_DIR", directory[i % 2], 1);
        memcpy(config.nets[0].mac, none, 6);
        machine_config_choose_macs(&config);
        memcpy(chosen[i], config.nets[0].mac, 6);
        ck_assert_mem_ne(chosen[i], old, 6);
    }
    ck_assert_mem_ne(chosen[0], chosen[1], 6);
    ck_assert_mem_eq(chosen[0], chosen[2], 6); // made again on the same host
    for (int i = 0; i < 2; i++) {
        char file[64];
        snprintf(file, sizeof(file), "%s/mac-seed", directory[i]);
        unlink(file);
        rmdir(directory[i]);
    }
}
END_TEST

START_TEST(too_many_disks_in_json)
{
    json_t *disks = json_array();
    for (int i = 0; i <= MACHINE_DISKS_LIMIT; i++)
        json_array_append_new(disks, json_pack("{s:s}", "path", "/x"));
    json_t *object = json_pack("{s:o}", "disks", disks);
    ck_assert_int_eq(machine_config_from_json(&config, object, ORIGIN_USER, &err), -EINVAL);
    ck_assert_ptr_nonnull(strstr(err.message, "disks (maximum: 16)"));
    json_decref(object);
}
END_TEST

static const struct {
    const char *text, *path;
    bool read_only;
} disks[] = {
    {"/a", "/a", false},
    {"/a,ro", "/a", true},
    {"/a,,b", "/a,b", false},
    {"/a,,ro", "/a,ro", false},
    {"/a,,,ro", "/a,", true},
    {",,", ",", false},
    {"/a,cache=none", "/a", false},
    {"/a,cache=unsafe,ro", "/a", true},
    {"/a,size=20G,base=/b,,c", "/a", false},
};

START_TEST(disk_options)
{
    ck_assert_int_eq(machine_config_add_disk(&config, disks[_i].text, &err), 0);
    ck_assert_str_eq(config.disks[0].path, disks[_i].path);
    ck_assert_int_eq(config.disks[0].read_only, disks[_i].read_only);
}
END_TEST

static const char *const bad_disks[] = {"",
                                        ",ro",
                                        "/a,rw",
                                        "/a,",
                                        "/a,ro,x",
                                        "/a,ros",
                                        "/a,cache=",
                                        "/a,cache=x",
                                        "/a,cache=noneno",
                                        "/a,size=",
                                        "/a,size=0",
                                        "/a,size=much",
                                        "/a,base=",
                                        "/a,basement=/b",
                                        "/a,iops=x",
                                        "/a,iops=",
                                        "/a,bps=fast",
                                        "/a,burst=1us",
                                        "/a,burst=2h",
                                        "/a,iops=-1"};

START_TEST(limits_of_disks_and_networks)
{
    ck_assert_int_eq(machine_config_add_disk(&config, "/a,bps=2M,iops=500,burst=250ms,ro", &err),
                     0);
    ck_assert_int_eq(machine_config_add_disk(&config, "/b", &err), 0);
    ck_assert_int_eq(machine_config_add_net(&config, "tap=t0,iops=7,queues=2,bps=0", &err), 0);
    ck_assert_uint_eq(config.nets[0].limits.operations_per_second, 7);
    ck_assert_uint_eq(config.nets[0].queues, 2);
    json_t *json = machine_config_to_json(&config);
    struct machine_config copy;
    ck_assert_int_eq(machine_config_init(&copy), 0);
    ck_assert_msg(machine_config_from_json(&copy, json, ORIGIN_USER, &err) == 0, "%s", err.message);
    ck_assert_uint_eq(copy.disks[0].limits.bytes_per_second, 2 << 20);
    ck_assert_uint_eq(copy.disks[0].limits.operations_per_second, 500);
    ck_assert_uint_eq(copy.disks[0].limits.burst_ns, 250000000);
    ck_assert(copy.disks[0].read_only);
    ck_assert_uint_eq(copy.disks[1].limits.bytes_per_second, 0);
    ck_assert_uint_eq(copy.nets[0].limits.operations_per_second, 7);
    machine_config_free(&copy);
    json_decref(json);
    static const char *const bad[] = {
        "{\"disks\": [{\"path\": \"/a\", \"limits\": 5}]}",
        "{\"disks\": [{\"path\": \"/a\", \"limits\": {\"bps\": 5}}]}",
        "{\"disks\": [{\"path\": \"/a\", \"limits\": {\"bytes_per_second\": -5}}]}",
        "{\"disks\": [{\"path\": \"/a\", \"limits\": {\"burst_ns\": 999}}]}",
        "{\"nets\": [{\"kind\": \"tap\", \"interface\": \"t\", \"limits\": []}]}",
    };
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(overlay(bad[i]) == -EINVAL, "%s", bad[i]);
}
END_TEST

START_TEST(size_and_base_of_disks)
{
    ck_assert_int_eq(machine_config_add_disk(&config, "/a,base=/b,,c,size=20G", &err), 0);
    ck_assert_str_eq(config.disks[0].base, "/b,c");
    ck_assert_uint_eq(config.disks[0].size, UINT64_C(20) << 30);
    json_t *json = machine_config_to_json(&config);
    struct machine_config copy;
    ck_assert_int_eq(machine_config_init(&copy), 0);
    ck_assert_msg(machine_config_from_json(&copy, json, ORIGIN_USER, &err) == 0, "%s", err.message);
    ck_assert_str_eq(copy.disks[0].base, "/b,c");
    ck_assert_uint_eq(copy.disks[0].size, UINT64_C(20) << 30);
    machine_config_free(&copy);
    json_decref(json);
}
END_TEST

static const struct {
    const char *disk, *complaint;
} bad_bases[] = {
    {"/a,base=/a", "a different image"},
    {"/a,size=1000", "a multiple of 512"},
    {"/a,ro,size=1G", "size= and ro"},
    {"nbd://host,size=1G", "only supported for files"},
    {"/a,base=nbd://host", "only supported for files"},
};

START_TEST(bad_sizes_and_bases)
{
    snprintf(config.name, sizeof(config.name), "a");
    free(config.kernel);
    config.kernel = strdup("/k");
    ck_assert_int_eq(machine_config_add_disk(&config, bad_bases[_i].disk, &err), 0);
    ck_assert_int_eq(machine_config_check(&config, &err), -EINVAL);
    ck_assert_msg(strstr(err.message, bad_bases[_i].complaint), "%s", err.message);
}
END_TEST

START_TEST(bad_disk_options)
{
    ck_assert_int_eq(machine_config_add_disk(&config, bad_disks[_i], &err), -EINVAL);
    ck_assert_uint_eq(config.disk_count, 0);
}
END_TEST

START_TEST(net_options)
{
    static const uint8_t mac[6] = {2, 0, 0, 0xab, 0xCD, 1};
    ck_assert_int_eq(machine_config_add_net(&config, "tap=t0,mac=02:00:00:ab:CD:01", &err), 0);
    ck_assert_int_eq(machine_config_add_net(&config, "tap=t1,queues=2", &err), 0);
    ck_assert_int_eq(machine_config_add_net(&config, "users,queues=3", &err), 0);
    ck_assert_int_eq(config.nets[0].kind, NET_TAP);
    ck_assert_str_eq(config.nets[0].interface, "t0");
    ck_assert_mem_eq(config.nets[0].mac, mac, 6);
    ck_assert_str_eq(config.nets[1].interface, "t1");
    ck_assert_uint_eq(config.nets[1].queues, 2);
    ck_assert_int_eq(config.nets[2].kind, NET_NAMED);
    ck_assert_str_eq(config.nets[2].interface, "users");
    ck_assert_uint_eq(config.nets[2].queues, 3);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
}
END_TEST

static const char *const bad_nets[] = {
    "",
    "Users",
    "a-long-name",
    "lan,allow=internet",
    "bridge=br0",
    "user=x",
    "user,tcp=",
    "user,tcp=80;rm",
    "user,queues=2",
    "socket=",
    "socket",
    "socket=x,listen=1",
    "socket=x,tcp=1",
    "tap=a,tcp=1",
    "macvtap=",
    "macvtap=eth0,tcp=1",
    "lan,tcp=all",
    "lan,tcp=::1/80",
    "none,mac=02:00:00:00:00:01",
    "tap",
    "tap=",
    "tap=,mac=02:00:00:00:00:01",
    "tap=a,mac=",
    "tap=a,mac=02:00:00:00:00",
    "tap=a,mac=02:00:00:00:00:0g",
    "tap=a,mac=01:00:00:00:00:01",
    "tap=a,mac=00:00:00:00:00:00",
    "tap=a,mac=02:00:00:00:00:011",
    "tap=a,x=1",
    "tap=a,queues=0",
    "tap=a,queues=9",
    "tap=a,queues=2x",
    "tap=a,mac= 2:00:00:00:00:01",
    "none,x",
};

START_TEST(bad_net_options)
{
    ck_assert_int_eq(machine_config_add_net(&config, bad_nets[_i], &err), -EINVAL);
    ck_assert_uint_eq(config.net_count, 0);
}
END_TEST

static void expect_refusal(const char *part)
{
    err = (struct error){0};
    ck_assert_int_eq(machine_config_check(&config, &err), -EINVAL);
    ck_assert_msg(strstr(err.message, part) != NULL, "the message is '%s', not '%s'", err.message,
                  part);
}

START_TEST(check_numbers)
{
    config.cpus = 65;
    expect_refusal("vCPU count 65");
    config.cpus = 64;
    config.memory = (16 << 20) - 4096;
    expect_refusal("16 MiB and 64 TiB");
    config.memory = (16 << 20) + 1;
    expect_refusal("multiple of 4096");
    config.memory = (UINT64_C(1) << 46) + 4096;
    expect_refusal("64 TiB");
    config.memory = UINT64_C(1) << 46;
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
}
END_TEST

START_TEST(check_texts)
{
    free(config.kernel);
    config.kernel = NULL;
    expect_refusal("nothing to boot");
    config.kernel = strdup("k");
    free(config.append);
    config.append = malloc(65537);
    memset(config.append, 'x', 65536);
    config.append[65536] = 0;
    expect_refusal("command line is too long");
    config.append[65535] = 0;
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    strcpy(config.name, "");
    expect_refusal("invalid machine name");
}
END_TEST

START_TEST(firmware_round_trip)
{
    free(config.kernel);
    config.kernel = NULL;
    json_t *plain = machine_config_to_json(&config);
    ck_assert(!json_object_get(plain, "firmware") && !json_object_get(plain, "boot"));
    json_decref(plain);
    ck_assert_int_eq(overlay("{\"firmware\": \"uefi\", \"firmware_vars\": \"/v\", "
                             "\"disks\": [{\"path\": \"/a\"}, {\"path\": \"/b\"}], "
                             "\"boot\": [\"disk1\"], \"oem_strings\": [\"a=b\", \"c\"]}"),
                     0);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    json_t *first = machine_config_to_json(&config);
    machine_config_free(&config);
    machine_config_init(&config);
    ck_assert_int_eq(machine_config_from_json(&config, first, ORIGIN_USER, &err), 0);
    json_t *second = machine_config_to_json(&config);
    ck_assert(json_equal(first, second));
    json_decref(first);
    json_decref(second);
    ck_assert_int_eq(config.firmware, FIRMWARE_UEFI);
    ck_assert_str_eq(config.firmware_vars, "/v");
    ck_assert_uint_eq(config.boot_count, 1);
    ck_assert_uint_eq(config.boot[0], 1);
    ck_assert_str_eq(config.oem_strings[1], "c");
    machine_config_remove_disk(&config, 1);
    ck_assert_uint_eq(config.boot_count, 0);
}
END_TEST

START_TEST(shares)
{
    ck_assert_int_eq(machine_config_add_share(&config, "/a", &err), 0);
    ck_assert_int_eq(machine_config_add_share(&config, "b,,c:/srv/x,,y,ro", &err), 0);
    ck_assert_str_eq(config.shares[0].tag, "share0");
    ck_assert_str_eq(config.shares[0].mount, "/mnt/share0");
    ck_assert(!config.shares[0].read_only && config.shares[1].read_only);
    ck_assert_str_eq(config.shares[1].path, "b,c");
    ck_assert_str_eq(config.shares[1].mount, "/srv/x,y");
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    ck_assert_int_eq(machine_config_check_no_shares(&config, "no", &err), -ENOTSUP);
    ck_assert_ptr_nonnull(strstr(err.message, "'/a'"));
    json_t *first = machine_config_to_json(&config);
    ck_assert_int_eq(machine_config_from_json(&config, first, ORIGIN_USER, &err), 0);
    json_t *second = machine_config_to_json(&config);
    ck_assert(json_equal(first, second));
    json_decref(first);
    json_decref(second);

    static const char *const bad[] = {"", ":/srv", ",ro", "/a,rw", "/a,ro,ro", "/a:/b:ro"};
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(machine_config_add_share(&config, bad[i], &err) == -EINVAL, "%s", bad[i]);
    ck_assert_int_eq(machine_config_add_share(&config, "/c:/mnt/share0", &err), 0);
    expect_refusal("have the same guest mount point");
    overlay("{\"shares\": [{\"path\": \"/a\", \"tag\": \"a b\"}]}");
    expect_refusal("invalid tag 'a b'");
    overlay("{\"shares\": [{\"path\": \"/a\", \"mount\": \"/a\\nb\"}]}");
    expect_refusal("invalid guest mount point");
    ck_assert_int_eq(overlay("{\"shares\": [{\"tag\": \"a\"}]}"), -EINVAL);
    ck_assert_int_eq(overlay("{\"shares\": []}"), 0);
    ck_assert_int_eq(machine_config_check_no_shares(&config, "no", &err), 0);
}
END_TEST

START_TEST(firmware_checks)
{
    config.firmware = FIRMWARE_UEFI;
    expect_refusal("kernel and firmware cannot be used together");
    free(config.kernel);
    config.kernel = NULL;
    machine_config_add_disk(&config, "/a", &err);
    ck_assert_int_eq(machine_config_set_boot(&config, "disk0,disk7", &err), 0);
    expect_refusal("disk7 not found");
    ck_assert_int_eq(machine_config_set_boot(&config, "disk0,disk0", &err), 0);
    expect_refusal("disk0 is listed twice");
    ck_assert_int_eq(machine_config_set_boot(&config, "disk0,", &err), -EINVAL);
    ck_assert_int_eq(machine_config_set_boot(&config, "net0", &err), -EINVAL);
    ck_assert_int_eq(machine_config_set_boot(&config, "disk0", &err), 0);
    machine_config_add_oem_string(&config, "", &err);
    expect_refusal("string 0 is empty");
    ck_assert_int_eq(overlay("{\"oem_strings\": []}"), 0);
    config.firmware_vars = strdup("/v");
    config.firmware = FIRMWARE_BIOS;
    expect_refusal("requires UEFI firmware");
    config.firmware = FIRMWARE_NONE; // to be chosen by the disks
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
}
END_TEST

START_TEST(check_duplicates)
{
    machine_config_add_disk(&config, "/a,ro", &err);
    machine_config_add_disk(&config, "/a,ro", &err);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    machine_config_add_disk(&config, "/a", &err);
    expect_refusal("duplicate disk '/a'");
    overlay("{\"disks\": []}");
    machine_config_add_net(&config, "tap=a", &err);
    machine_config_add_net(&config, "tap=a", &err);
    expect_refusal("duplicate tap device 'a'");
    overlay("{\"nets\": []}");
    machine_config_add_net(&config, "tap=a,mac=02:00:00:00:00:01", &err);
    machine_config_add_net(&config, "tap=b,mac=02:00:00:00:00:01", &err);
    expect_refusal("same MAC address");
    overlay("{\"nets\": []}");
    machine_config_add_net(&config, "none", &err);
    ck_assert_int_eq(machine_config_check(&config, &err), 0);
    machine_config_add_net(&config, "tap=b", &err);
    expect_refusal("cannot be combined");
    overlay("{\"nets\": []}");
    machine_config_add_net(&config, "tap=an-interface-with-a-long-name", &err);
    expect_refusal("invalid network interface name");
}
END_TEST

#define COUNT(array) (int)(sizeof(array) / sizeof((array)[0]))

int main(void)
{
    Suite *suite = suite_create("config");
    TCase *tests = tcase_create("config");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, defaults);
    tcase_add_test(tests, json_round_trip);
    tcase_add_test(tests, overlay_keeps_the_rest);
    tcase_add_loop_test(tests, json_is_strict, 0, COUNT(refused));
    tcase_add_test(tests, nets_without_taps);
    tcase_add_test(tests, vsock_option);
    tcase_add_test(tests, numbers_out_of_range);
    tcase_add_test(tests, too_many_forwards);
    tcase_add_test(tests, places_are_kept);
    tcase_add_test(tests, addresses_are_kept);
    tcase_add_test(tests, too_many_disks_in_json);
    tcase_add_test(tests, limits_of_disks_and_networks);
    tcase_add_test(tests, size_and_base_of_disks);
    tcase_add_loop_test(tests, bad_sizes_and_bases, 0, COUNT(bad_bases));
    tcase_add_loop_test(tests, disk_options, 0, COUNT(disks));
    tcase_add_loop_test(tests, bad_disk_options, 0, COUNT(bad_disks));
    tcase_add_test(tests, net_options);
    tcase_add_loop_test(tests, bad_net_options, 0, COUNT(bad_nets));
    tcase_add_test(tests, check_numbers);
    tcase_add_test(tests, check_texts);
    tcase_add_test(tests, firmware_round_trip);
    tcase_add_test(tests, firmware_checks);
    tcase_add_test(tests, shares);
    tcase_add_test(tests, check_duplicates);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
