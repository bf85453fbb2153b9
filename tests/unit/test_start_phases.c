// The phases of a start, as recognised from a console's output.
#include <arpa/inet.h>
#include <check.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "programs/ferry/text/start_phases.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/runtime_root.h"

static struct start_phases phases;

static void put(const char *text)
{
    start_phases_read(&phases, text, strlen(text));
}

static void setup(void)
{
    phases = (struct start_phases){0};
}

// Lines of a Debian 12 that boots by UEFI.
START_TEST(debian)
{
    static const struct {
        const char *text;
        enum start_phase phase;
    } steps[] = {
        {"BdsDxe: starting Boot0001 \"UEFI Misc Device\"\r\n", START_FIRMWARE},
        {"\033[2J\033[01;01H\033[0m\033[2;24HGNU GRUB  version 2.06", START_BOOT_LOADER},
        {"\033[5;78H Loading Linux 6.1.0-59-cloud-amd64 ...\r\n", START_BOOT_LOADER},
        {"[    0.000000] Linux version 6.1.0\r\n", START_KERNEL},
        {"[[0;32m  OK  [0m] Reached target slices.target\r\n", START_KERNEL},
        {"[  178.338155] cloud-init[397]: Cloud-init v. 22.4.2 running\r\n", START_CLOUD_INIT},
        {"systemd-boot is not here\r\n", START_CLOUD_INIT}, // never back
        {"\r\nweb login: ", START_LOGIN},
    };
    for (size_t i = 0; i < sizeof(steps) / sizeof(steps[0]); i++) {
        put(steps[i].text);
        ck_assert_msg(phases.phase == steps[i].phase, "%s", steps[i].text);
    }
    ck_assert(phases.prompted);
}
END_TEST

START_TEST(repairs)
{
    put("You can repair it\r\n");
    ck_assert(!phases.repair);
    put("You are in emergency mode. After logging in, type \"journalctl -xb\"");
    ck_assert(phases.repair);
}
END_TEST

// Each byte comes alone, and a word is cut by an escape sequence.
START_TEST(pieces)
{
    static const char text[] = "x\033[0;1mGNU \033(BGRUB\r\n";
    for (const char *c = text; *c; c++)
        start_phases_read(&phases, c, 1);
    ck_assert_int_eq(phases.phase, START_BOOT_LOADER);
    ck_assert_str_eq(phases.lines[0], "xGNU GRUB");
}
END_TEST

// A guest may print anything: without newlines, with all bytes, and with escapes that don't end.
START_TEST(hostile)
{
    char noise[5000];
    for (size_t i = 0; i < sizeof(noise); i++)
        noise[i] = (char)(i * 31 + i / 256);
    for (int i = 0; i < 20; i++)
        start_phases_read(&phases, noise, sizeof(noise));
    memset(noise, 'x', sizeof(noise));
    put("\n");
    start_phases_read(&phases, noise, sizeof(noise));
    put("\033[");
    start_phases_read(&phases, noise, 0);
    put("1;1;1;1;1;");
    for (int i = 0; i < START_LINES; i++)
        for (const char *c = phases.lines[i]; *c; c++)
            ck_assert_msg((unsigned char)*c >= ' ' && *c != 0x7f, "%d", *c);
    ck_assert_int_eq(phases.phase, START_FIRMWARE);
}
END_TEST

static struct sockaddr_in server;

static bool find_server(const void *opaque, struct sockaddr_in *address)
{
    (void)opaque;
    *address = server;
    return true;
}

// Greets only the second client. Returns NULL if the first one has greeted, and reset its
// connection.
static void *greet_second(void *listener)
{
    char greeting[16];
    int connection = accept(*(int *)listener, NULL, NULL);
    bool reset = recv(connection, greeting, 15, MSG_WAITALL) == 15 &&
                 memcmp(greeting, "SSH-", 4) == 0 && read(connection, greeting, 1) < 0 &&
                 errno == ECONNRESET;
    close(connection);
    connection = accept(*(int *)listener, NULL, NULL);
    (void)!write(connection, "SSH-2.0-test\r\n", 14);
    return reset ? NULL : listener;
}

// A connection that ends in the usual way would still reach the guest, and take its CPU time.
START_TEST(connections)
{
    struct runtime_machine machine;
    ck_assert_int_eq(runtime_machine_claim(&dir, "web", &machine, &err), 0);
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    server = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    ck_assert_int_eq(bind(listener, (struct sockaddr *)&server, sizeof(server)), 0);
    ck_assert_int_eq(listen(listener, 100), 0);
    ck_assert_int_eq(
        getsockname(listener, (struct sockaddr *)&server, &(socklen_t){sizeof(server)}), 0);
    pthread_t thread;
    void *kept;
    ck_assert_int_eq(pthread_create(&thread, NULL, greet_second, &listener), 0);
    ck_assert_int_eq(start_phases_show(&dir, "web", START_KERNEL, find_server, NULL, NULL, &err),
                     0);
    AWAIT_CALL(pthread_join(thread, &kept));
    close(listener);
    // Nobody answers now, but the last answer is still valid. The time of its file is in the
    // future, so that a slow test can't miss it.
    char path[PATH_MAX];
    struct timespec later = {.tv_sec = time(NULL) + 3600};
    ck_assert_int_eq(utimensat(AT_FDCWD, runtime_machine_path(&machine, "ssh-answer", path),
                               (struct timespec[2]){later, later}, 0),
                     0);
    ck_assert_int_eq(start_phases_show(&dir, "web", START_KERNEL, find_server, NULL, NULL, &err),
                     0);
    ck_assert_msg(!kept, "the first client didn't greet, or didn't reset its connection");
    runtime_machine_release(&dir, &machine, true);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("start phases");
    TCase *tests = tcase_create("start phases");
    tcase_add_checked_fixture(tests, setup, NULL);
    tcase_add_test(tests, debian);
    tcase_add_test(tests, repairs);
    tcase_add_test(tests, pieces);
    tcase_add_test(tests, hostile);
    suite_add_tcase(suite, tests);
    TCase *running = tcase_create("a running machine");
    tcase_add_checked_fixture(running, set_up, tear_down);
    tcase_add_test(running, connections);
    suite_add_tcase(suite, running);
    return run_suite(suite);
}
