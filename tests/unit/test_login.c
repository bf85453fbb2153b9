// Who may log in to a new machine, the port that leads there, and the files for ssh.
#include <arpa/inet.h>
#include <check.h>
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "host/machines/login.h"
#include "tests/unit/run_suite.h"

static char directory[] = "/tmp/ferry,login-XXXXXX"; // a comma ends a path in --disk options
static char command[400], output[8192];
static struct machine_config config;
static struct login_options options;
static struct error err;

static void setup(void)
{
    strcpy(directory + sizeof(directory) - 7, "XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(directory));
    ck_assert_int_eq(setenv("HOME", directory, 1), 0);
    ck_assert_int_eq(machine_config_init(&config), 0);
    snprintf(config.name, sizeof(config.name), "web");
    options = (struct login_options){.user = "anna"};
    err = (struct error){0};
}

static void teardown(void)
{
    machine_config_free(&config);
    login_keys_free(&options.keys);
    snprintf(command, sizeof(command), "rm -rf '%s'", directory);
    ck_assert_int_eq(system(command), 0);
}

// Runs a command in the directory and returns its output.
static const char *sh(const char *text)
{
    snprintf(command, sizeof(command), "cd '%s' && { %s; } 2>&1", directory, text);
    FILE *pipe = popen(command, "r");
    size_t length = fread(output, 1, sizeof(output) - 1, pipe);
    output[length] = 0;
    ck_assert_msg(pclose(pipe) == 0, "%s: %s", text, output);
    return output;
}

static void create(void)
{
    ck_assert_msg(login_create(&config, directory, &options, &err) == 0, "%s", err.message);
}

START_TEST(files_for_ssh)
{
    ck_assert_int_eq(machine_config_add_net(&config, "user,tcp=8080:80", &err), 0);
    create();
    ck_assert_uint_ge(login_find_port(&config), 20000);
    ck_assert_str_eq(sh("cat ssh_config"), "    User anna\n");
    sh("ssh-keygen -F web.ferry -f known_hosts");
    ck_assert(login_host_key_is_pinned(directory));
    ck_assert_int_eq(login_set_host_key(&config, directory, "ssh-rsa \xff", false, &err), -EPROTO);
    // The guest's private key is only in the seed, and others can't read the files.
    ck_assert_str_eq(sh("ls; stat -c %a seed.iso ssh_key"),
                     "known_hosts\nseed.iso\nssh_config\nssh_host_key.pub\nssh_key\nssh_key.pub\n"
                     "600\n600\n");
    ck_assert_uint_eq(config.disk_count, 1);
    ck_assert(config.disks[0].read_only);
    ck_assert_int_eq(access(config.disks[0].path, R_OK), 0);
}
END_TEST

// systemd reads credentials from the SMBIOS tables, which machines with firmware have.
START_TEST(credentials_for_root)
{
    options.user = "root";
    config.firmware = FIRMWARE_UEFI;
    create();
    ck_assert_uint_eq(config.oem_string_count, 2);
    ck_assert_ptr_nonnull(strstr(config.oem_strings[1], "ssh.authorized_keys.root="));
    // The private host key is no part of the configuration.
    login_load_secret(&config, directory);
    ck_assert_ptr_nonnull(strstr(config.secret_oem_string, "tmpfiles.extra="));
    json_auto_t *config_json = machine_config_to_json(&config), *login = login_export(directory);
    auto_free char *text = json_dumps(config_json, 0), *exported = json_dumps(login, 0);
    ck_assert_ptr_null(strstr(text, "tmpfiles.extra="));
    ck_assert_ptr_nonnull(strstr(exported, config.secret_oem_string));
}
END_TEST

// OpenSSH must be able to sign with the private key, for the public key.
START_TEST(openssh_accepts_the_keys)
{
    create();
    sh("echo \"me $(cat ssh_key.pub)\" >signers && ssh-keygen -q -Y sign -n test -f ssh_key "
       "signers && "
       "ssh-keygen -q -Y verify -n test -f signers -I me -s signers.sig <signers");
}
END_TEST

START_TEST(no_port_without_user_net)
{
    ck_assert_int_eq(machine_config_add_net(&config, "tap=x", &err), 0);
    create();
    ck_assert_uint_eq(login_find_port(&config), 0);
}
END_TEST

// A port that another program has taken while the machine was off.
START_TEST(port_is_renewed)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    ck_assert_int_eq(machine_config_add_net(&config, "user", &err), 0);
    create();
    uint16_t port = login_find_port(&config);
    ck_assert_int_eq(login_renew_port(&config, directory, &err), 0);
    ck_assert_uint_eq(login_find_port(&config), port);

    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    address.sin_port = htons(port);
    ck_assert_int_eq(bind(fd, (struct sockaddr *)&address, sizeof(address)), 0);
    ck_assert_int_eq(login_renew_port(&config, directory, &err), 0);
    uint16_t other = login_find_port(&config);
    ck_assert_uint_ne(other, port);
    ck_assert_uint_ge(other, 20000);
    ck_assert_str_eq(sh("sed -n 's/ *User //p' ssh_config"), "anna\n");
    close(fd);
}
END_TEST

START_TEST(keys)
{
    static const struct {
        const char *text, *first; // NULL: refused
        unsigned count;
    } cases[] = {
        {"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 a\"b: {c}\n",
         "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 a\"b: {c}", 1},
        {"ssh-rsa AAAAC3NzaC1lZDI1NTE5 M\xfcller\r\n", "ssh-rsa AAAAC3NzaC1lZDI1NTE5", 1},
        {"# two\n\nssh-rsa AAAAC3NzaC1lZDI1NTE5\nsk-ssh-ed25519@openssh.com AAAAC3NzaC1lZDI1NTE5 "
         "x\n"
         "ssh-rsa AAAAC3NzaC1lZDI1NTE5",
         "ssh-rsa AAAAC3NzaC1lZDI1NTE5", 2},
        {"", NULL, 0},
        {"\n#\n", NULL, 0},
        {"command=\"rm\" ssh-rsa AAAAC3NzaC1lZDI1NTE5\n", NULL, 0},
        {"ssh-rsa AAAA\"C3NzaC1lZDI1NTE5\n", NULL, 0},
        {"ssh-rsa\n", NULL, 0},
        {"-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n", NULL, 0},
    };
    char path[100];
    snprintf(path, sizeof(path), "%s/key", directory);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        FILE *file = fopen(path, "w");
        fputs(cases[i].text, file);
        fclose(file);
        int r = login_keys_add(&options.keys, path, &err);
        ck_assert_msg((r == 0) == (cases[i].first != NULL), "%zu: %s", i, err.message);
        if (!r)
            ck_assert_str_eq(options.keys.lines[0], cases[i].first);
        if (!r)
            ck_assert_uint_eq(options.keys.count, cases[i].count);
        login_keys_free(&options.keys);
    }
    ck_assert_ptr_nonnull(strstr(err.message, ".pub"));
}
END_TEST

// The caller's own keys, among them files that are none.
START_TEST(own_keys)
{
    sh("mkdir .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id && echo x >.ssh/x.pub && "
       "mkfifo .ssh/fifo.pub");
    create();
    ck_assert_uint_eq(options.keys.count, 2);
}
END_TEST

START_TEST(options_are_checked)
{
    char path[100];
    ck_assert_int_eq(login_check(&options, NULL, &err), 0);
    options.user = "anna; rm";
    ck_assert_int_eq(login_check(&options, NULL, &err), -EINVAL);
    options.user = NULL;
    snprintf(path, sizeof(path), "%s/user-data", directory);
    options.user_data = path;
    ck_assert_int_eq(login_check(&options, NULL, &err), -ENOENT);
    sh("echo 'packages: [nginx]' >user-data");
    ck_assert_int_eq(login_check(&options, NULL, &err), -EINVAL);
    ck_assert_msg(strstr(err.message, "#cloud-config") != NULL, "%s", err.message);
    sh("echo '#cloud-config' >user-data");
    ck_assert_int_eq(login_check(&options, NULL, &err), 0);
}
END_TEST

START_TEST(published_ports)
{
    static const struct {
        const char *text, *forward; // NULL: refused
    } cases[] = {
        {"8080:80", "tcp=8080:80"},
        {"8080", "tcp=8080"},
        {"53:53/udp", "udp=53:53"},
        {"127.0.0.1:8080:80/tcp", "tcp=127.0.0.1/8080:80"},
        {"[::1]:8080:80", "tcp=::1/8080:80"},
        {"8000-8010:9000-9010", "tcp=8000-8010:9000-9010"},
        {"8080:80/sctp", NULL},
        {"8080:http", NULL},
        {"8080:80,udp=1", NULL},
        {"", NULL},
        {":", NULL},
        {"::", NULL},
        {"[]:1", NULL},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        int r = machine_config_publish(&config, cases[i].text, &err);
        ck_assert_msg((r == 0) == (cases[i].forward != NULL), "'%s': %d", cases[i].text, r);
        if (!r)
            ck_assert_str_eq(config.nets[0].forwards, cases[i].forward);
        while (config.net_count)
            machine_config_remove_net(&config, 0);
    }
    ck_assert_int_eq(machine_config_add_net(&config, "tap=x", &err), 0);
    ck_assert_int_eq(machine_config_publish(&config, "80", &err), -EINVAL);
    ck_assert_ptr_nonnull(strstr(err.message, "--net user"));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("login");
    TCase *tests = tcase_create("login");
    tcase_add_checked_fixture(tests, setup, teardown);
    tcase_add_test(tests, files_for_ssh);
    tcase_add_test(tests, credentials_for_root);
    tcase_add_test(tests, no_port_without_user_net);
    tcase_add_test(tests, openssh_accepts_the_keys);
    tcase_add_test(tests, port_is_renewed);
    tcase_add_test(tests, keys);
    tcase_add_test(tests, own_keys);
    tcase_add_test(tests, options_are_checked);
    tcase_add_test(tests, published_ports);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
