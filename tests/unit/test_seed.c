// The cloud-init seed: what is in it, with hostile names and keys.
#include <check.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/text/base64.h"
#include "host/images/seed.h"
#include "host/images/user_data.h"
#include "tests/unit/run_suite.h"
#include "vmm/boot/smbios_tables.h"
#include "vmm/layout.h"

static char directory[] = "/tmp/ferry-seed-XXXXXX";
static char path[64], shell[200];

static const char *keys[] = {"ssh-ed25519 AAAA a\"b\\c: #'{}\t\xc3\xbc",
                             "ssh-rsa BBBB $(id) `id` %s", NULL};
static const struct seed_network nics[] = {{{0x52, 0x54, 0, 0xab, 0xcd, 0xef}, false},
                                           {{0x52, 0x54, 0, 0xab, 0xcd, 0xf0}, true}};

static struct seed make_seed(void)
{
    return (struct seed){.name = "web_1.test-",
                         .uuid = {{0x12, 0x34}},
                         .user = "anna",
                         .keys = keys,
                         .host_key = "-----BEGIN-----\nab\"c\n-----END-----\n",
                         .public_host_key = "ssh-ed25519 CCCC",
                         .networks = nics,
                         .network_count = 2};
}

static void setup(void)
{
    strcpy(directory + sizeof(directory) - 7, "XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(path, sizeof(path), "%s/seed", directory);
}

static void teardown(void)
{
    unlink(path);
    rmdir(directory);
}

// Reads a file of the seed with another program.
static char *read_file(const char *name, size_t *length)
{
    static char text[65536];
    snprintf(shell, sizeof(shell), "bsdtar -xOf %s %s 2>&1", path, name);
    FILE *pipe = popen(shell, "r");
    *length = fread(text, 1, sizeof(text) - 1, pipe);
    text[*length] = 0;
    ck_assert_msg(pclose(pipe) == 0, "%s: %s", name, text);
    return text;
}

static json_t *read_json(const char *name)
{
    size_t length;
    json_error_t error;
    const char *text = read_file(name, &length);
    if (*text == '#')
        text = strchr(text, '\n');
    json_t *value = json_loads(text, 0, &error);
    ck_assert_msg(value != NULL, "%s: %s", name, error.text);
    return value;
}

static void write_seed(const struct seed *seed)
{
    struct error err = {0};
    ck_assert_msg(seed_write(seed, path, &err) == 0, "%s", err.message);
}

START_TEST(who_may_log_in)
{
    struct seed seed = make_seed();
    write_seed(&seed);
    json_t *metadata = read_json("meta-data");
    ck_assert_str_eq(json_string_value(json_object_get(metadata, "instance-id")),
                     "12340000-0000-0000-0000-000000000000");
    ck_assert_str_eq(json_string_value(json_object_get(metadata, "local-hostname")), "web-1-test");
    json_t *allowed = json_object_get(metadata, "public-keys");
    ck_assert_uint_eq(json_array_size(allowed), 2);
    for (size_t i = 0; i < 2; i++)
        ck_assert_str_eq(json_string_value(json_array_get(allowed, i)), keys[i]);
    json_decref(metadata);

    json_t *parts = read_json("vendor-data");
    const char *content = json_string_value(json_object_get(json_array_get(parts, 0), "content"));
    json_t *configuration = json_loads(content, 0, NULL);
    const char *user, *host_key, *public_host_key;
    int disable_root;
    ck_assert_int_eq(json_unpack(configuration, "{s:{s:s}, s:{s:s, s:s}, s:b}", "user", "name",
                                 &user, "ssh_keys", "ed25519_private", &host_key, "ed25519_public",
                                 &public_host_key, "disable_root", &disable_root),
                     0);
    ck_assert_str_eq(user, "anna");
    ck_assert_str_eq(
        json_string_value(json_object_get(json_object_get(configuration, "user"), "primary_group")),
        "anna");
    ck_assert_str_eq(host_key, seed.host_key);
    ck_assert_str_eq(public_host_key, seed.public_host_key);
    ck_assert(disable_root);
    json_decref(configuration);
    json_decref(parts);
}
END_TEST

START_TEST(guests_can_make_their_own_host_key)
{
    struct seed seed = make_seed();
    char *credentials[SEED_CREDENTIALS];
    seed.host_key = seed.public_host_key = NULL;
    write_seed(&seed);
    json_t *parts = read_json("vendor-data");
    const char *content = json_string_value(json_object_get(json_array_get(parts, 0), "content"));
    ck_assert_ptr_nonnull(strstr(content, "anna"));
    ck_assert_ptr_null(strstr(content, "ssh_keys"));
    json_decref(parts);
    ck_assert_int_eq(seed_credentials(&seed, credentials), 0);
    ck_assert_ptr_null(credentials[2]);
    free(credentials[0]);
    free(credentials[1]);
}
END_TEST

START_TEST(networks)
{
    struct seed seed = make_seed();
    write_seed(&seed);
    json_t *network = read_json("network-config");
    const char *mac, *name;
    int optional;
    ck_assert_int_eq(json_unpack(network, "{s:{s:{s:{s:s}, s:s, s:b}}}", "ethernets", "eth1",
                                 "match", "macaddress", &mac, "set-name", &name, "optional",
                                 &optional),
                     0);
    ck_assert_str_eq(mac, "52:54:00:ab:cd:f0");
    ck_assert_str_eq(name, "eth1");
    ck_assert(optional);
    json_decref(network);
}
END_TEST

START_TEST(one_nic_is_required)
{
    struct seed seed = make_seed();
    seed.networks = (const struct seed_network[]){{.optional = true}, {.optional = true}};
    write_seed(&seed);
    json_auto_t *network = read_json("network-config");
    int first, second;
    ck_assert_int_eq(json_unpack(network, "{s:{s:{s:b}, s:{s:b}}}", "ethernets", "eth0", "optional",
                                 &first, "eth1", "optional", &second),
                     0);
    ck_assert(!first && second);
}
END_TEST

// Saves the SMBIOS tables of a machine with these folders, as the guest's kernel presents them.
static void save_smbios(const struct share_config *shares, unsigned count, const char *file_name)
{
    struct guest_memory memory;
    uint8_t *ram = aligned_alloc(GUEST_PAGE_SIZE, LAYOUT_ONE_MIB);
    const uint8_t *anchor = ram + LAYOUT_SMBIOS_TABLES;
    const struct smbios_config config = {
        .uuid = &(struct uuid){{0}}, .shares = shares, .share_count = count};
    guest_memory_init(&memory);
    ck_assert_int_eq(guest_memory_add(&memory, 0, ram, LAYOUT_ONE_MIB), 0);
    ck_assert_int_eq(smbios_tables_write(&memory, &config, NULL), 0);
    FILE *file = fopen(file_name, "w");
    fwrite(ram + bytes_get_u32(anchor + 24), 1, bytes_get_u16(anchor + 22), file);
    fclose(file);
    guest_memory_destroy(&memory);
    free(ram);
}

// The script that mounts folders, run with commands that only print their arguments. The seed was
// written before the machine had these folders.
START_TEST(shares)
{
    static const struct share_config shared[] = {
        {.tag = "a", .mount = "/srv/a 'b' $(id) \\ %s/io.ferry.share:\xff "},
        {.tag = "share-1", .mount = "/srv/a 'b' $(id) \\ %s"}};
    const struct seed seed = make_seed();
    char script[80], tables[80], output[500];
    write_seed(&seed);
    json_t *parts = read_json("vendor-data"), *part = json_array_get(parts, 2);
    ck_assert_str_eq(json_string_value(json_object_get(part, "type")), "text/cloud-boothook");
    snprintf(tables, sizeof(tables), "%s/DMI", directory);
    save_smbios(shared, 2, tables);
    snprintf(script, sizeof(script), "%s/script", directory);
    FILE *file = fopen(script, "w");
    fprintf(file,
            "exec 3>&1; say() { printf '%%s|' \"$@\" >&3; }; mkdir() { say mkdir \"$@\"; }\n"
            "mount() { say mount \"$@\"; }\n%s",
            json_string_value(json_object_get(part, "content")));
    fclose(file);
    json_decref(parts);
    snprintf(shell, sizeof(shell),
             "cd %s && sed 's|^smbios=.*|smbios=DMI|; s|^state=.*|state=.|' script | sh && "
             "rm started",
             directory);
    FILE *pipe = popen(shell, "r");
    output[fread(output, 1, sizeof(output) - 1, pipe)] = 0;
    ck_assert_int_eq(pclose(pipe), 0);
    unlink(script);
    unlink(tables);
    ck_assert_str_eq(output, "mkdir|-m|755|.|"
                             "mkdir|-p|/srv/a 'b' $(id) \\ %s|"
                             "mount|-t|virtiofs|share-1|/srv/a 'b' $(id) \\ %s|"
                             "mkdir|-p|/srv/a 'b' $(id) \\ %s/io.ferry.share:\xff |"
                             "mount|-t|virtiofs|a|/srv/a 'b' $(id) \\ %s/io.ferry.share:\xff |");
}
END_TEST

// The user's file arrives as it is, whatever its bytes are.
START_TEST(user_data)
{
    struct seed seed = make_seed();
    size_t length;
    char bytes[3000] = "\x1f\x8b";
    for (size_t i = 2; i < sizeof(bytes); i++)
        bytes[i] = (char)(i * 7);
    seed.user_data = bytes;
    seed.user_data_length = sizeof(bytes);
    write_seed(&seed);
    const char *text = read_file("user-data", &length);
    ck_assert_uint_eq(length, sizeof(bytes));
    ck_assert_mem_eq(text, bytes, length);
}
END_TEST

START_TEST(kinds_of_user_data)
{
    static const struct {
        const char *text;
        bool known;
    } cases[] = {
        {"#cloud-config\npackages: [nginx]\n", true},
        {"#!/bin/bash\n", true},
        {"Content-Type: multipart/mixed; boundary=x\n", true},
        {"## template: jinja\n#cloud-config\n", true},
        {"", false},
        {"packages: [nginx]\n", false},
        {"\n #cloud-config\n", true},
        {"\n#!/bin/sh\n", false},
        {"a: b\n#cloud-config\n", false},
        {"#cloud", false},
    };
    struct error err;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++)
        ck_assert_msg((seed_check_user_data(cases[i].text, strlen(cases[i].text), &err) == 0) ==
                          cases[i].known,
                      "%s", cases[i].text);
    char *large = calloc(1, SEED_USER_DATA_LIMIT + 1);
    memcpy(large, "#!", 2);
    ck_assert_int_eq(seed_check_user_data(large, SEED_USER_DATA_LIMIT, &err), 0);
    ck_assert_int_eq(seed_check_user_data(large, SEED_USER_DATA_LIMIT + 1, &err), -EINVAL);
    free(large);
}
END_TEST

START_TEST(users_in_user_data)
{
    static const struct {
        const char *text, *user; // "": the file names none
    } cases[] = {
        {"#cloud-config\nhostname: a\nuser: deploy\npassword: b\n", "deploy"},
        {"#cloud-config\r\n\"user\" : 'deploy' # mine\r\n", "deploy"},
        {"#cloud-config\nuser: {shell: /bin/sh,\n  name: deploy}", "deploy"},
        {"#cloud-config\nuser: # mine\n\n  a:\n    name: no\n  name: deploy", "deploy"},
        {"#cloud-config\n{\"user\": {\"name\": \"deploy\"}}", "deploy"},
        {"## template: jinja\n#cloud-config\nuser: deploy\n", "deploy"},
        {"## template: jinja\n#cloud-config\nuser: {{ v1.name }}\n", ""},
        {"#cloud-config\nuser:\n  shell: /bin/sh\nname: no\n", ""},
        {"#cloud-config\nusers:\n- name: no\nfiles:\n  user: no\n", ""},
        {"\n#cloud-config\nuser: deploy\n", "deploy"},
        {"#cloud-config\r\nsystem_info:\r\n  default_user:\r\n    name: deploy\r\n", "deploy"},
        {"#cloud-config\nsystem_info: {default_user: {name: no}}\nuser: deploy", "deploy"},
        {"#cloud-config\n{\"system_info\": {\"default_user\": {\"name\": \"deploy\"}}}", "deploy"},
        {"#cloud-config\nsystem_info:\n default_user:\n  shell: sh\n other:\n  name: no", ""},
        {"#cloud-config\nuser: null\n", ""},
        {"#cloud-config\nuser: {", ""},
        {"#cloud-config\nuser:", ""},
        {"#cloud-config", ""},
        {"#!/bin/sh\nuser: no\n", ""},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char name[40];
        const bool found = user_data_find_user(cases[i].text, name, sizeof(name));
        ck_assert_msg(strcmp(found ? name : "", cases[i].user) == 0, "%s", cases[i].text);
    }
}
END_TEST

START_TEST(user_names)
{
    static const char *const good[] = {"anna", "_x", "a-b_9", "a2345678901234567890123456789012"},
                             *const bad[] = {"",
                                             "Anna",
                                             "9a",
                                             "a b",
                                             "a\nb",
                                             "-a",
                                             "a;id",
                                             "a$",
                                             "corp\\anna",
                                             "a.b",
                                             "../a",
                                             "a%s",
                                             "a23456789012345678901234567890123"};
    for (size_t i = 0; i < sizeof(good) / sizeof(good[0]); i++)
        ck_assert_msg(seed_user_is_valid(good[i]), "%s", good[i]);
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(!seed_user_is_valid(bad[i]), "%s", bad[i]);
}
END_TEST

START_TEST(credentials)
{
    static const char *const names[] = {"system.hostname", "ssh.authorized_keys.root",
                                        "tmpfiles.extra"};
    struct seed seed = make_seed();
    char *strings[SEED_CREDENTIALS], prefix[80];
    ck_assert_int_eq(seed_credentials(&seed, strings), 0);
    for (int i = 0; i < SEED_CREDENTIALS; i++) {
        size_t start = (size_t)sprintf(prefix, "io.systemd.credential.binary:%s=", names[i]);
        ck_assert_msg(strncmp(strings[i], prefix, start) == 0, "%s", strings[i]);
        size_t length = strlen(strings[i] + start);
        ck_assert_int_eq(base64_decode((uint8_t *)strings[i] + start, &length), 0);
        if (i == 1) {
            ck_assert_uint_eq(length, strlen(keys[0]) + strlen(keys[1]) + 2);
            ck_assert_mem_eq(strings[i] + start, keys[0], strlen(keys[0]));
        }
        free(strings[i]);
    }
    seed.user_data = "#cloud-config";
    seed.has_program = true;
    ck_assert_int_eq(seed_credentials(&seed, strings), 0);
    ck_assert_ptr_null(strings[SEED_SECRET_CREDENTIAL]);
    free(strings[0]);
    free(strings[1]);
}
END_TEST

START_TEST(failures)
{
    struct seed seed = make_seed();
    struct error err = {0};
    write_seed(&seed);
    ck_assert_int_eq(seed_write(&seed, path, &err), -EEXIST);
    ck_assert_int_eq(seed_write(&seed, "/nowhere/seed", &err), -ENOENT);
    ck_assert_msg(strstr(err.message, "/nowhere/seed") != NULL, "%s", err.message);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("seed");
    TCase *tests = tcase_create("seed");
    tcase_add_checked_fixture(tests, setup, teardown);
    tcase_add_test(tests, who_may_log_in);
    tcase_add_test(tests, networks);
    tcase_add_test(tests, one_nic_is_required);
    tcase_add_test(tests, guests_can_make_their_own_host_key);
    tcase_add_test(tests, shares);
    tcase_add_test(tests, user_data);
    tcase_add_test(tests, kinds_of_user_data);
    tcase_add_test(tests, users_in_user_data);
    tcase_add_test(tests, user_names);
    tcase_add_test(tests, credentials);
    tcase_add_test(tests, failures);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
